"""Reads the record of a study's runs, and finds the calls that are current.

A *run* is one execution of a study's script, or one executor in a notebook. A *point* is a function with its arguments.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from ...client.connection.connection import Connection
from ..reuse.run_record import Context, RecordedCall, Run, scan_record, unpack_calls


@dataclass
class RecordedRun:
    """What the record still has of one run. `end` is None unless the run has closed its record."""

    run: Run
    written_ms: int = 0
    end: int | None = None
    functions: set[str] = field(default_factory=set)
    contexts: dict[int, Context] = field(default_factory=dict)
    calls: list[RecordedCall] = field(default_factory=list)


def read_runs(connection: Connection, queue: str) -> list[RecordedRun]:
    """Return the recorded runs, starting with the oldest. Each has its calls in the order of its program."""
    runs: list[RecordedRun] = []
    # A run is stored as several consecutive rows, each with some of its calls. Merge them.
    for row in scan_record(connection, queue):
        fields = row.value
        run = Run(*fields["run"])
        if not runs or runs[-1].run.number != run.number:
            runs.append(RecordedRun(run))

        recorded = runs[-1]
        recorded.written_ms = fields["written_ms"]
        recorded.end = fields.get("end")
        recorded.calls += unpack_calls(fields)
        if fields["function"]:
            recorded.functions.add(fields["function"])
        if "context" in fields:
            context = Context(*fields["context"])
            recorded.contexts[context.number] = context

    for recorded in runs:
        recorded.calls.sort(key=lambda call: call.number)
    return runs


def select_current_calls(recorded: RecordedRun, succeeded: set[int]) -> list[RecordedCall]:
    """Return the calls that no later call of the same run has replaced. `succeeded` has the offsets of done jobs.

    A job has one row, however often it was asked for. A call that is repeated after a failure takes the failure's
    row. In a notebook, a cell that runs again always replaces its rows.
    """
    current: list[RecordedCall] = []
    positions: dict[str, int] = {}  # where the latest call of each point is in `current`
    for call in recorded.calls:
        position = positions.get(call.key)
        if position is not None and _is_replaced(current[position], call, recorded.run, succeeded):
            current[position] = call
        else:
            positions[call.key] = len(current)
            current.append(call)

    if not recorded.run.is_script:
        current = _drop_redefined(current, recorded.calls)
    return current


def _is_replaced(earlier: RecordedCall, later: RecordedCall, run: Run, succeeded: set[int]) -> bool:
    # A script may get several results for one point, with `reuse=False` or by changing an input file.
    return not run.is_script or earlier.offset == later.offset or earlier.offset not in succeeded


def _drop_redefined(current: list[RecordedCall], all_calls: list[RecordedCall]) -> list[RecordedCall]:
    """Leave out the calls whose code a notebook has since defined again, and the descendants of old calls."""
    # A variant is a digest of a function's code and globals. `argument_code` has the digests of the classes and
    # functions among a call's arguments. For each name, the last call decides which digest is the newest.
    newest_variants = {call.version.function: call.version.variant for call in all_calls}
    newest_code: dict[str, str] = {}
    for call in all_calls:
        newest_code |= call.argument_code or {}

    def has_newest_code(call: RecordedCall) -> bool:
        """Return whether a call has used the newest definition of its function, and of the code in its arguments."""
        if call.version.is_redefinable and call.version.variant != newest_variants[call.version.function]:
            return False
        return (call.argument_code or {}).items() <= newest_code.items()

    current = [*filter(has_newest_code, current)]

    # A call that has used the result of an outdated call is outdated too. `parents` has the spans of their offsets.
    outdated = {call.offset for call in all_calls} - {call.offset for call in current}
    if not outdated:
        return current
    for call in sorted(current, key=lambda call: call.offset):  # A parent is older than its children.
        if _has_any(call.parents, outdated):
            outdated.add(call.offset)
    return [call for call in current if call.offset not in outdated]


def _has_any(spans: Iterable[Iterable[int]], offsets: set[int]) -> bool:
    return any(not offsets.isdisjoint(range(first, first + count)) for first, count in spans)
