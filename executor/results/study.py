"""Chooses the rows of a study's table: one for each call of its latest run.

A *run* is one execution of the study's program, and its *record* lists the calls that it has made. A `Point` describes
one row: its *labels* (the first columns), its parameters, its *remarks* (the columns behind the result) and its job. A
*variant* is a digest of a function's code and of the globals that it uses.
"""

import os
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from ...client.client import Client
from ...client.factory import connect
from ...client.jobs.commands import COMMANDS_QUEUE
from ...client.jobs.functions import FUNCTIONS_QUEUE
from ...common.errors import InvalidArgument, NotFound, SessionExpired, Timeout
from ...protocol.job_status import JobStatus
from ...sources.own_files import LOCK, OWN
from ..client_access import connection_of, offsets_of
from ..reuse.run_record import RecordedCall, flush_open_records
from ..study import DATA, user_of
from ..study_reader import serve_study_read_only
from .cells import Cells
from .changed_files import ChangedFiles
from .latest_run import RecordedRun, read_runs, select_current_calls
from .parameters import RecordedParameters
from .study_jobs import StudyJobs
from .study_table import StudyTable
from .table import Point, ResultTable

# A program that is killed may have submitted jobs for this long after the last row of its record.
UNRECORDED_MS: Final = 2_000
RETRY_S: Final = 25.0
RUNNING_RETRY_S: Final = 2.0  # After this time without its broker, a running study is taken to have ended.


class Selection(NamedTuple):
    """Which rows the user has asked for."""

    function: str | None = None
    has_earlier_results: bool = False


def read_study[T](directory: str | os.PathLike[str], selection: Selection, use_table: Callable[[ResultTable], T]) -> T:
    """Call `use_table` with the table of a study, and return its result. Raises NotFound.

    If the study's program ends while its rows are read, `use_table` is called again with a new table.
    """
    study = Path(directory).expanduser().absolute() / OWN
    if not (study / DATA).is_dir():
        hint = 'name the directory of Executor.local("study"), or of `penstock job run --resume`'
        raise NotFound(f"{directory} is not a study directory", hint)
    if os.name == "nt":
        raise InvalidArgument("reading a study needs Linux or macOS", "read it in WSL 2, and save it with --csv")
    flush_open_records()

    def read(retry_for: float) -> T:
        with serve_study_read_only(study) as broker, connect(broker.endpoint, retry_for=retry_for) as client:
            # Only a copy of a study has a `moment`. The broker of a running program has none.
            is_running = broker.moment is None
            return use_table(_choose_table(client, study, is_running, selection))

    # If a program holds the study's lock, try its broker first, with a short timeout.
    if user_of(study) is not None:
        with suppress(Timeout, SessionExpired):  # The second attempt reads what the program has left.
            return read(RUNNING_RETRY_S)
    return read(RETRY_S)


def _choose_table(client: Client, study: Path, is_running: bool, selection: Selection) -> ResultTable:
    """Return the table of a study's calls or of its commands. A directory rarely has both."""
    # `queue.next` is the next offset, so it is 0 if the queue has never had a job.
    queues = {queue.name for queue in client.list_queues() if queue.next} & {FUNCTIONS_QUEUE, COMMANDS_QUEUE}
    # Show the commands if the study has nothing else, or if the user has asked for them in place of a function.
    is_for_commands = COMMANDS_QUEUE in queues and (len(queues) == 1 or selection.function == COMMANDS_QUEUE)
    queue = COMMANDS_QUEUE if is_for_commands else FUNCTIONS_QUEUE
    if not queues:
        return ResultTable(connection_of(client), queue, [], ["the study has no calls yet"])

    table = _TableMaker(client, queue, study, is_running, selection).make_table()
    if len(queues) > 1 and selection.function is None:
        table.warnings.append(f"the study also has commands: ask for the function {COMMANDS_QUEUE}")
    return table


class _TableMaker:
    """Makes the table for one queue of a study."""

    def __init__(self, client: Client, queue: str, study: Path, is_running: bool, selection: Selection) -> None:
        self._client = client
        self._queue = queue
        self._study = study
        self._is_running = is_running
        self._selection = selection
        self._jobs = StudyJobs(connection_of(client), queue, is_running)
        self._incomplete_count = 0  # the number of rows whose parameters are not known
        self._table = StudyTable(connection_of(client), queue)
        self._warnings = self._table.warnings

    def make_table(self) -> ResultTable:
        """Return the table. Its rows come from the record of the latest run, or from the jobs if there is none."""
        runs = read_runs(connection_of(self._client), self._queue)
        if runs and self._is_latest(runs[-1]):
            points = self._list_recorded_points(runs)
        else:
            points = self._list_unrecorded_points()

        if self._incomplete_count:
            self._warnings.append(
                f"{self._incomplete_count:,} rows lack their parameters, which Penstock 0.5.0 and older did not keep"
            )
        self._table.set_points(points)
        return self._table

    def _is_last_user(self, recorded: RecordedRun) -> bool:
        """Return whether the lock file names the program of this run."""
        try:
            return (self._study / LOCK).read_text() == recorded.run.user
        except FileNotFoundError:  # People delete lock files, and backups leave them out.
            return False

    def _is_latest(self, recorded: RecordedRun) -> bool:
        """Return whether no program has submitted jobs since this run. Penstock 0.9.0 keeps no record."""
        if self._is_last_user(recorded):
            return True
        if recorded.end is not None:
            return self._client.describe(self._queue).next <= recorded.end
        later_jobs = self._client.jobs(self._queue, since=(recorded.written_ms + UNRECORDED_MS) / 1000)
        return not later_jobs

    def _is_selected(self, function: str) -> bool:
        """Return whether the user has asked for a function. Its module and the classes around it may be left out."""
        requested = self._selection.function
        if requested is None:
            return True
        dotted_name = "." + function.replace(":", ".")
        return dotted_name.endswith("." + requested.replace(":", "."))

    # -- a study with a record ---------------------------------------------------------------------------------------

    def _list_recorded_points(self, runs: list[RecordedRun]) -> list[Point]:
        """Return a point for each selected call of the chosen run that no later call has replaced.

        Also add warnings to the table, and add the results of earlier runs if the user has asked for them.
        """
        recorded = self._choose_run(runs)
        # Drop the calls that were replaced. Parameters may come from any call, so select by function only afterwards.
        self._jobs.fetch_states(call.offset for call in recorded.calls)
        calls = select_current_calls(recorded, self._jobs.list_succeeded())
        parameters = RecordedParameters(calls, recorded.calls, self._jobs.list_parameters)
        calls = [call for call in calls if self._is_selected(call.version.function)]

        # Collect the source files that have changed since the run. A context lists the files of some calls.
        self._table.changed_files = ChangedFiles(recorded.run, self._study)
        for number in {call.version.context for call in calls} & recorded.contexts.keys():
            self._table.changed_files.check_sources(recorded.contexts[number].files)

        points = self._make_points(calls, parameters, recorded)
        # Warn if the parameter columns cannot tell two different calls apart.
        if (lookalike := _find_lookalike(calls, points)) is not None:
            advice = "pass a name or a number as well"
            if not recorded.run.is_script:
                advice += ". If a cell has run again with new data, a new executor starts a new table"
            self._warnings.append(
                f"some rows look alike although their arguments differ, such as {self._queue}/{lookalike}: {advice}"
            )

        if self._selection.has_earlier_results:
            return self._add_earlier_results(points, calls)
        self._warn_of_earlier_results(runs, recorded, points)
        return points

    def _choose_run(self, runs: list[RecordedRun]) -> RecordedRun:
        """Return the latest run that has called the selected function. Raises NotFound.

        Add a warning if there is a later run, or if the run was killed before it could close its record.
        """
        matches = [recorded for recorded in runs if any(map(self._is_selected, recorded.functions))]
        if not matches:
            raise self._make_unknown_function_error(function for recorded in runs for function in recorded.functions)

        recorded = matches[-1]
        is_alive = self._is_running and self._is_last_user(recorded)
        if recorded is not runs[-1]:
            self._warnings.append(f"the latest run has not called {self._selection.function}, so its rows are older")
        elif recorded.end is None and not is_alive:
            self._warnings.append("the latest run was killed, so its last calls may have no row")
        return recorded

    def _make_unknown_function_error(self, functions: Iterable[str]) -> NotFound:
        names = ", ".join(sorted({*_shorten_names(functions).values()}))
        return NotFound(f"the study has not called a function {self._selection.function}", f"give one of: {names}")

    def _make_points(
        self, calls: list[RecordedCall], parameters: RecordedParameters, recorded: RecordedRun
    ) -> list[Point]:
        """Return a point for each call, with its function's name, its parameters and a loader for its result."""
        labels = self._make_labels(call.version.function for call in calls)
        remarks = self._number_variants(calls)
        points = []
        for call in calls:
            version = call.version
            cells = parameters.list_cells(call)
            load = self._table.choose_loader(version.is_pickled, recorded.contexts.get(version.context))
            remarks_of_call = remarks[version.function, version.variant]
            state = self._jobs.get_state(call.offset)
            points.append(Point(labels[version.function], cells, remarks_of_call, call.offset, state, load))
        return points

    def _make_labels(self, functions: Iterable[str]) -> dict[str, Cells]:
        """Return the first cells for the rows of each function. A table of one function needs no such column."""
        names = _shorten_names(functions)
        has_column = len(names) > 1 or self._selection.has_earlier_results
        if not has_column:
            return {function: {} for function in names}
        return {function: {"function": name} for function, name in names.items()}

    def _number_variants(self, calls: list[RecordedCall]) -> dict[tuple[str, str], Cells]:
        """Return the remarks for each function and variant, and add a warning if a function has changed during the run.

        If so, the remarks have the column `variant`, which numbers the variants of each function from 1. Otherwise,
        they are empty.
        """
        numbers: dict[str, dict[str, int]] = defaultdict(dict)  # function -> variant -> number
        first_variants: dict[tuple[str, int], str] = {}  # by function and settings
        changed_functions = set()
        # Many calls share one `Version` object, so look at each object only once.
        distinct_versions = {id(call.version): call.version for call in calls}
        for version in distinct_versions.values():
            variants = numbers[version.function]
            variants.setdefault(version.variant, len(variants) + 1)
            # `settings` is a hash of the function's closure, attributes and defaults. These are parameters of the
            # study, so only another variant with the same settings counts as an edit.
            first_variant = first_variants.setdefault((version.function, version.settings), version.variant)
            if first_variant != version.variant:
                changed_functions.add(version.function)

        changed = _shorten_names(sorted(changed_functions))
        if changed:
            names = ", ".join(changed.values())
            self._warnings.append(f"the code or the globals of {names} changed during the run: see the column variant")
        return {
            (function, variant): {"variant": number} if changed else {}
            for function, variants in numbers.items()
            for variant, number in variants.items()
        }

    def _warn_of_earlier_results(self, runs: list[RecordedRun], recorded: RecordedRun, points: list[Point]) -> None:
        """Add a warning if the study has results of the selected function that are not among the table's `points`."""
        # A job stores only the last part of its function's name, as its task.
        task = None
        if self._selection.function is not None and self._queue == FUNCTIONS_QUEUE:
            task = _get_last_name(self._selection.function)

        # The newest calls of a running program may not be in its record yet, so the search leaves out its jobs.
        until = recorded.run.started_s if self._is_running else None
        stored_offsets = {*offsets_of(self._client.jobs(self._queue, status="done", task=task, until=until))}
        # Add the results that this run has asked for, and count those that have no row.
        requested_offsets = {call.offset for call in recorded.calls if self._is_selected(call.version.function)}
        stored_offsets |= requested_offsets & self._jobs.list_succeeded()
        omitted_count = len(stored_offsets - {point.offset for point in points})
        if not omitted_count:
            return

        warning = f"the table leaves out {omitted_count:,} earlier result{'' if omitted_count == 1 else 's'}"
        earlier_functions = {function for run in runs for function in run.functions} - recorded.functions
        if earlier_functions and self._selection.function is None:
            warning += f", including those of {', '.join(sorted(_shorten_names(earlier_functions).values()))}"
        self._warnings.append(f"{warning}: --all or all=True adds them")

    def _add_earlier_results(self, points: list[Point], calls: list[RecordedCall]) -> list[Point]:
        """Return `points`, followed by a point for each other stored result of the selected function.

        All points get the columns `current`, which is true for the original points, and `code`.
        """
        current_offsets = {call.offset for call in calls}
        self._jobs.fetch_all()
        points = [self._mark_point(point, is_current=True) for point in points]
        for offset in self._jobs.list_offsets():
            function = self._jobs.get_function(offset)
            is_done = self._jobs.get_state(offset)["status"] == JobStatus.DONE
            if is_done and offset not in current_offsets and self._is_selected_job(function):
                point = self._make_unrecorded_point(offset, {"function": function})
                points.append(self._mark_point(point, is_current=False))
        return points

    def _mark_point(self, point: Point, is_current: bool | None) -> Point:
        remarks = {**point.remarks, "current": is_current, "code": self._jobs.get_code(point.offset)}
        return point._replace(remarks=remarks)

    # -- jobs without a record ---------------------------------------------------------------------------------------

    def _is_selected_job(self, function: str) -> bool:
        """Like `_is_selected`, for the name in a job, which lacks the module and the classes."""
        return self._selection.function is None or function == _get_last_name(self._selection.function)

    def _list_unrecorded_points(self) -> list[Point]:
        """Return a point for each result, and for each failure that no later job has repeated.

        This is for a run without a record, so the points come from all jobs in the queue, and the table gets a warning.
        """
        self._jobs.fetch_all()
        offsets = (offset for offset in self._jobs.list_offsets() if not self._is_blank(offset))
        functions = {offset: self._jobs.get_function(offset) for offset in offsets}
        selected = {offset: function for offset, function in functions.items() if self._is_selected_job(function)}
        if self._selection.function is not None and "" in functions.values():
            message = "an earlier release has stored some calls without the names of their functions"
            raise InvalidArgument(message, "leave out the function")
        if functions and not selected:
            raise self._make_unknown_function_error(functions.values())

        # Go from the newest job to the oldest, so that `later_calls` shows whether a job was repeated.
        labels = self._make_labels(selected.values())
        points = []
        later_calls = set()
        for offset, function in reversed(selected.items()):
            point = self._make_unrecorded_point(offset, labels[function])
            call = function, repr(point.parameters or offset)  # A job without parameters equals no other job.
            if point.job["status"] == JobStatus.DONE or call not in later_calls:
                points.append(self._mark_point(point, is_current=None))
            later_calls.add(call)

        self._warnings.append(
            "the latest run has left no record of its calls, as Penstock 0.9.0 and older do, so these rows may include "
            "old code and old inputs: run the study once more, which reuses the results that are current"
        )
        return points[::-1]

    def _is_blank(self, offset: int) -> bool:
        """Return whether nothing is left of a job, not even what would show that a later job has repeated it."""
        return self._jobs.get_state(offset)["status"] == JobStatus.CANCELLED and self._jobs.lacks_parameters(offset)

    def _make_unrecorded_point(self, offset: int, labels: Cells) -> Point:
        self._incomplete_count += self._jobs.lacks_parameters(offset)
        parameters = self._jobs.list_parameters(offset)
        load = self._table.choose_loader(self._jobs.has_pickled_result(offset), None)
        return Point(labels, parameters, {}, offset, self._jobs.get_state(offset), load)


def _get_last_name(function: str) -> str:
    return function.replace(":", ".").rpartition(".")[2]


def _shorten_names(functions: Iterable[str]) -> dict[str, str]:
    """Return the name that a table shows for each function. It has the module only if that is needed."""
    last_names = {function: _get_last_name(function) for function in functions}
    is_ambiguous = len({*last_names.values()}) < len(last_names)
    if is_ambiguous:
        return {function: function.removeprefix("__main__:").replace(":", ".") for function in last_names}
    return last_names


def _find_lookalike(calls: list[RecordedCall], points: list[Point]) -> int | None:
    """Return the offset of a call whose row has the same parameters as the row of a call with other arguments."""
    arguments_by_appearance: dict[int, int] = {}
    for call, point in zip(calls, points, strict=True):
        appearance = hash(repr((point.labels, point.parameters, point.remarks)))
        if arguments_by_appearance.setdefault(appearance, call.arguments) != call.arguments:
            return call.offset
    return None
