"""Refuses a retry whose saved steps may have come from other results of its parents than it would now take.

The retry of a dead job inherits the job's saved values, and takes the latest retries of its parents. Using old steps
with a new input gives a wrong result, and dropping them could repeat a payment, so the user has to choose.

The check only reads, with the caller's rights. A *pair* is a parent that has run again, as (queue, offset of the run
that the job has taken, offset of the latest retry).
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import batched
from typing import Any, Final

from ...common.errors import InvalidArgument, PermissionDenied, ProtocolError
from ...protocol import values
from ...protocol.job_status import UNFINISHED, JobStatus
from ...protocol.large_values import inline_size
from ..connection.steps import AllOf, Steps
from ..session.request import Request
from ..types.job_ids import array_id, spans_of
from .inputs import replace_instances
from .outcomes import JobOutcome, fetch_large

JOBS_AT_ONCE: Final = 100  # The most jobs whose details are read at the same time.
PAIRS_AT_ONCE: Final = 16  # The most pairs whose results are read at the same time.
NAMED_MAX: Final = 20  # The most ranges of jobs that a hint names for one queue.
INTERNAL_PREFIX: Final = "penstock."  # The start of the names of the values that Penstock saves for itself.
UNCHANGED: Final = "nothing was retried"
FRESH: Final = "fresh=True"
KEEP_STEPS: Final = "keep_steps=True"

Job = tuple[str, int]  # A queue and an offset.
Pair = tuple[str, int, int]


def must_check_steps(fresh: bool, keep_steps: bool) -> bool:
    """Return whether the caller has left open what becomes of the saved steps. Raises InvalidArgument."""
    if fresh and keep_steps:
        raise InvalidArgument("a retry cannot both discard and keep the saved steps", f"give {FRESH} or {KEEP_STEPS}")
    return not (fresh or keep_steps)


@contextmanager
def spell_choices(fresh: str, keep_steps: str) -> Iterator[None]:
    """Make the hint of a refused retry name the two choices as another interface than Python spells them."""
    try:
        yield
    except InvalidArgument as error:
        error.hint = error.hint.replace(FRESH, fresh).replace(KEEP_STEPS, keep_steps)
        raise


def has_saved_steps(info: Mapping[str, Any]) -> bool:
    """Return whether a job's task has saved a step or its state. `info` is the reply to `job_info`."""
    return any(not name.startswith(INTERNAL_PREFIX) for name in info["saved"])


def check_saved_steps(jobs: Iterable[Job], rerun_too: Container[Job] = ()) -> Steps[None]:
    """Raise InvalidArgument if one of these dead jobs has saved steps, and its retry may get other inputs.

    `rerun_too` has the jobs that the caller is about to run again, so that their results are not yet known.
    """
    check = _Check(rerun_too)
    for chunk in batched(sorted({*jobs}), JOBS_AT_ONCE, strict=False):
        requests = [Request("job_info", {"queue": queue, "offset": offset}) for queue, offset in chunk]
        yield AllOf(requests)
        for job, request in zip(chunk, requests, strict=True):
            if has_saved_steps(request.body):
                yield from check.add(job, request.body)

    if check.refused:
        raise _make_refusal(check.refused)


class _Check:
    """Collects the jobs whose parents may have changed, each with the reason.

    A parent that is only in `after` counts too, since a step may have used `parent_results`.
    """

    def __init__(self, rerun_too: Container[Job]) -> None:
        self.refused: dict[Job, str] = {}
        self._rerun_too = rerun_too
        self._reasons: dict[tuple[Pair, ...], str | None] = {}  # Many jobs may have the same parents.

    def add(self, job: Job, info: Mapping[str, Any]) -> Steps[None]:
        """Compare the parents of a job with their latest retries. `info` is the reply to `job_info`."""
        old_parents = _list_jobs(info["parents"])
        new_parents = _list_jobs(info.get("latest_parents", info["parents"]))
        pairs = [
            (*old_parent, new_parent[1])
            for old_parent, new_parent in zip(old_parents, new_parents, strict=True)
            if old_parent != new_parent or new_parent in self._rerun_too
        ]
        if reason := (yield from self._find_change(pairs)):
            self.refused[job] = reason

    def _find_change(self, pairs: Iterable[Pair]) -> Steps[str | None]:
        """Return why the result of one of these parents may have changed, or None if all results are the same."""
        key = (*pairs,)
        for queue, old_offset, new_offset in key:
            if (queue, new_offset) in self._rerun_too:
                return f"this retry also runs its parent {queue}/{old_offset} again"
        if key not in self._reasons:
            self._reasons[key] = yield from _compare_pairs(key)
        return self._reasons[key]


def _list_jobs(ranges: Iterable[Sequence[Any]]) -> list[Job]:
    return [(queue, offset) for queue, first, count in ranges for offset in range(first, first + count)]


def _compare_pairs(pairs: Sequence[Pair]) -> Steps[str | None]:
    """Return why the two results of one of these pairs may differ, or None if those of each pair are the same."""
    for chunk in batched(pairs, PAIRS_AT_ONCE, strict=False):
        requests = [Request("job_status", {"queue": queue, "offsets": offsets}) for queue, *offsets in chunk]
        try:
            yield AllOf(requests)
        except PermissionDenied:
            return "a parent has run again, and you may not read its results to compare them"
        for pair, request in zip(chunk, requests, strict=True):
            old_info, new_info = request.body["jobs"]
            if doubt := _explain_missing_result(old_info["status"], new_info["status"]):
                return _describe_pair(pair, doubt)

        requests = [
            Request("job_result", {"queue": queue, "offset": offset}) for queue, *offsets in chunk for offset in offsets
        ]
        yield AllOf(requests)
        for pair, replies in zip(chunk, batched(requests, 2, strict=True), strict=True):
            old, new = (JobOutcome.from_answer(pair[0], reply.args["offset"], reply) for reply in replies)
            if doubt := (yield from _compare_results(old, new)):
                return _describe_pair(pair, doubt)
    return None


def _describe_pair(pair: Pair, doubt: str) -> str:
    queue, old_offset, new_offset = pair
    return f"its parent {queue}/{old_offset} was retried as {queue}/{new_offset}, {doubt}"


def _explain_missing_result(old_status: str, new_status: str) -> str | None:
    """Return why the results of a parent and its retry cannot be compared, or None if both are there."""
    if new_status in UNFINISHED:
        return "which has not finished"
    if new_status != JobStatus.DONE:
        return f"which is {new_status}"
    if old_status in (JobStatus.DEAD, JobStatus.CANCELLED):
        return "and had no result before"
    if old_status != JobStatus.DONE:
        return "and its old result is no longer kept"
    return None


def _compare_results(old: JobOutcome, new: JobOutcome) -> Steps[str | None]:
    """Return why the results of a parent and its retry may differ, or None if they are the same."""
    # Different stubs may stand for the same large result.
    if old.data != new.data and inline_size(old.data or b"") == inline_size(new.data or b""):
        yield from fetch_large([old, new])
    if doubt := _explain_missing_result(old.status, new.status):  # A result was dropped a moment ago.
        return doubt
    return None if _is_same_value(old.data or b"", new.data or b"") else "which has another result"


def _is_same_value(old_data: bytes, new_data: bytes) -> bool:
    """Return whether two packed values are the same, apart from the order of their sets, which varies by process."""
    if old_data == new_data:
        return True
    if len(old_data) != len(new_data):
        return False
    try:
        return _pack_with_sorted_sets(old_data) == _pack_with_sorted_sets(new_data)
    except InvalidArgument, ProtocolError:  # This process cannot unpack the values, so only their bytes count.
        return False


def _pack_with_sorted_sets(data: bytes) -> bytes:
    value = values.unpack(data)
    for kind in (set, frozenset):
        value = replace_instances(value, kind, lambda items: {type(items).__name__: sorted(map(values.pack, items))})
    return values.pack(value)


def _make_refusal(reasons: Mapping[Job, str]) -> InvalidArgument:
    (queue, offset), reason = next(iter(reasons.items()))
    message = f"job {queue}/{offset} has saved steps that may come from another input: {reason}"
    if len(reasons) > 1:
        message += f"; in all, {len(reasons):,} jobs have such steps"
    return InvalidArgument(
        message,
        f"{UNCHANGED}; retry {_format_ids([*reasons])} with {FRESH} to run the steps again, or with {KEEP_STEPS} to "
        "use the saved ones",
    )


def _format_ids(jobs: Sequence[Job]) -> str:
    """Return the ids of these sorted jobs, as one array of up to NAMED_MAX ranges for each queue."""
    offsets_by_queue: dict[str, list[int]] = {}
    for queue, offset in jobs:
        offsets_by_queue.setdefault(queue, []).append(offset)

    spans_by_queue = {queue: spans_of(offsets) for queue, offsets in offsets_by_queue.items()}
    ids = " ".join(array_id(queue, spans[:NAMED_MAX]) for queue, spans in spans_by_queue.items())
    return ids + " and others" * any(len(spans) > NAMED_MAX for spans in spans_by_queue.values())
