"""Determines which version of the code ran a job.

A pool's client name contains the version of the pool's own code, and every outcome stores that name. For a job that was
submitted with its own code (a bundle), the version is in a header of its result, or in its dead letter. So no command
or row needs a field for the version.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby, pairwise
from typing import Any, Final

from msgpack import packb, unpackb

from ...protocol.bundles import DECLARED_CODE, code_of_owner, reference_in
from ...protocol.headers import BUNDLE, CODE
from ...protocol.job_status import JobStatus
from ..queues.message_ranges import Extent, Outcome
from ..queues.queue import Queue
from ..state.access import Caller
from ..state.job_status import job_queue
from ..state.state import State
from .payload_reader import PayloadReader, ReadResult
from .proposals import Args

WORK_MAX: Final = 8_000  # The most work that one `job_codes` request may do, in the units of `State.work`.
OUTCOME_WORK: Final = 4
_BUNDLE_KEY = packb(BUNDLE)
_CODE_KEY = packb(CODE)


def job_codes(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Count the completed jobs in a range by the version of the code that ran them.

    `next` in the reply is the offset from which a further request should continue.
    """
    end = args["offset"] + args["count"]
    work_max = state.work + WORK_MAX
    codes: Counter[str] = Counter()

    for outcome in job_queue(state, args["queue"]).outcomes.between(args["offset"], end):
        if state.work >= work_max:
            end = outcome.first
            break
        state.work += OUTCOME_WORK
        if outcome.status == JobStatus.DONE:
            for code, count in _count_result_codes(outcome, payload):
                codes[code] += count
    return ReadResult({"codes": [*codes.items()], "next": end})


def pool_code(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Return what a pool has declared about a version of its code. The values are empty if the version is unknown."""
    code = job_queue(state, args["queue"]).task_options.get(DECLARED_CODE + args["version"], {})
    return ReadResult({name: code.get(name, "") for name in ("default", "modules")})


def group_by_code(queue: Queue, outcomes: Iterable[tuple[str, int, int]]) -> dict[str, Any]:
    """Return the field `codes` for a reply, given the owner, first offset and end of each outcome in it.

    The owner is the client name of the pool that ran the jobs. `codes` lists (task, version of the code, ranges of
    jobs). Versions that no pool has declared are left out, and the result is empty if nothing remains.
    """
    ranges_by_code: dict[tuple[str, str], list[list[int]]] = {}
    # Cache the last lookup of a task: the jobs [start, stop) are known to have this task.
    task = ""
    start = 0
    stop = 0
    if queue.task_options:
        for owner, first, end in outcomes:
            version = code_of_owner(owner)[0] or ""  # The version of the pool's own code.
            # Split the outcome's jobs by task. The loop is skipped if no pool has declared this version.
            while first < end and DECLARED_CODE + version in queue.task_options:
                if not start <= first < stop:
                    origin, run_end = queue.submitters.run_at(first)
                    task = origin.task or ""
                    start = first
                    stop = run_end or max(end, queue.next)
                # Add the range from `first` to the last job that has this task, and move `first` past it.
                ranges_by_code.setdefault((task, version), []).append([first, first := min(stop, end)])
    return {"codes": [(*key, ranges) for key, ranges in ranges_by_code.items()]} if ranges_by_code else {}


def code_of(outcome: Outcome | None, offset: int, message: tuple[Extent, int] | None, payloads: PayloadReader) -> str:
    """Return the version of the code that ran a job, or "" if it is unknown.

    `message` is the location of the job's dead letter, as (extent, index of the body in its log entry).
    """
    if outcome is None:
        return ""
    if outcome.status == JobStatus.DONE:
        return next((code for code, _ in _count_result_codes(outcome.part(offset, offset + 1), payloads)), "")

    # The job has no result. If its pool also runs bundles, the dead letter's headers say whether the job had one.
    pool_version, runs_bundles = code_of_owner(outcome.owner)
    if not runs_bundles:
        return pool_version or ""
    if message is None:
        return ""

    packed_headers = next(_read_headers(payloads, message[0].entry_index, message[1], 1))
    # `reference` names the job's bundle, or is None if the job has none. The pool's own version is the fallback.
    reference = reference_in(unpackb(packed_headers, strict_map_key=False))
    return (reference and reference.version) or pool_version or ""


def bundle_versions(payloads: PayloadReader, extent: Extent, start: int, stop: int) -> list[bytes]:
    """Return, for each job in [start, stop), a packed CODE header with the version of its submitted code.

    The item is b"" for a job that was submitted without a bundle of code. If no job has one, the list may be empty.
    """
    code_headers: list[bytes] = []
    # Locate the jobs' messages, as (log index, index of the first body, count). A `plain` entry has no headers.
    messages = extent.entry_index, extent.start + start - extent.first, stop - start
    if extent.plain or not _may_have_key(_BUNDLE_KEY, payloads, *messages):
        return code_headers

    # Adjacent jobs often have identical headers, so unpack each run of them only once.
    for header, run in groupby(_read_headers(payloads, *messages)):
        reference = reference_in(unpackb(header, strict_map_key=False)) if _BUNDLE_KEY in header else None
        # Repeat the header, or b"", once for each job in the run.
        code_headers += [_CODE_KEY + packb(reference.version) if reference and reference.version else b""] * len([*run])
    return code_headers


def _count_result_codes(outcome: Outcome, payloads: PayloadReader) -> Iterator[tuple[str, int]]:
    """Yield (version of the code, number of jobs) for the completed jobs of an outcome.

    Yields nothing if the client that ran them has no version in its name.
    """
    pool_version, runs_bundles = code_of_owner(outcome.owner)
    if pool_version is None:
        return
    if not runs_bundles or outcome.start < 0:  # A negative `start` means that no results are stored.
        yield pool_version, outcome.count
        return

    # The result of a job that ran a bundle has the header CODE. All other jobs ran the pool's own code.
    payloads.state.work += outcome.count // 4  # Scanning four results costs one unit of the request's work budget.
    results = outcome.entry_index, outcome.start, outcome.count
    if not _may_have_key(_CODE_KEY, payloads, *results):
        yield pool_version, outcome.count
        return
    for header in _read_headers(payloads, *results):
        code = unpackb(header, strict_map_key=False).get(CODE) if _CODE_KEY in header else None
        yield (code if type(code) is str else pool_version), 1


def _may_have_key(key: bytes, payloads: PayloadReader, entry_index: int, start: int, count: int) -> bool:
    """Return whether a packed key occurs anywhere in the headers of some messages of a log entry."""
    raw = payloads(entry_index)
    positions = payloads.bounds(entry_index, raw).headers
    return positions is not None and raw.find(key, positions[start], positions[start + count]) >= 0


def _read_headers(payloads: PayloadReader, entry_index: int, start: int, count: int) -> Iterator[bytes]:
    """Yield the packed headers of some messages of a log entry."""
    raw = payloads(entry_index)
    positions = payloads.bounds(entry_index, raw).headers
    if positions is None:
        return iter([packb(None)] * count)
    return (raw[begin:end] for begin, end in pairwise(positions[start : start + count + 1]))
