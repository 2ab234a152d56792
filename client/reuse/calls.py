"""Turns the calls of an executor into futures, which take stored results where possible."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple, TypeAlias

from ...peers.job_status import JobStatus
from ...peers.reuse import CONTINUE, FOUND_MAX, SAVED_VALUES, Stored
from ..connection.steps import Deadline, Steps
from ..jobs.array_reading import ArrayReading
from ..jobs.completions import present_cursor
from ..jobs.futures import Begun, FutureReader, JobFuture, StoredResult
from ..jobs.outcomes import JobOutcome, Unpacker
from ..jobs.submit import SUBMIT_BYTES, Batch, PackedJob
from ..types.job_ids import spans_of
from .reports import FORCED, Tally
from .stored import Found, StoredResults

CALLS_MAX: Final = FOUND_MAX  # the most calls that are looked up together


# The job for a call, and a function to call with its future once the call has finished.
Made: TypeAlias = tuple[PackedJob, Callable[[Any], object] | None]


class Planned(NamedTuple):
    """A call that may have a stored result. `make` returns its job, and is called only if the call has to run.

    `id` is None if the call has no fingerprint, and `doubt` then says why. `is_fixed` is false if `make` reads objects
    that the program may still change.
    """

    id: str | None
    make: Callable[[], Made]
    is_fixed: bool = True
    doubt: str = ""


class Target(NamedTuple):
    """Where the calls of one function go, and how their results are read. `lookup_ms` is None for forced calls."""

    reader: FutureReader
    stored: StoredResults
    lookup_ms: int | None
    is_pickled: bool = False
    unpack: Unpacker | None = None


def submit_planned(target: Target, calls: Iterable[Planned], tally: Tally, begun: Begun) -> None:
    """Add a future for each call to `begun`. Calls are looked up together unless their arguments may change."""
    for some in _groups(calls):
        _submit(target, some, tally, begun)


def _groups(calls: Iterable[Planned]) -> Iterator[list[Planned]]:
    some: list[Planned] = []
    for call in calls:
        some.append(call)
        if len(some) >= CALLS_MAX or not call.is_fixed:
            yield some
            some = []
    if some:
        yield some


def _submit(target: Target, calls: Sequence[Planned], tally: Tally, begun: Begun) -> None:
    reader = target.reader
    if target.lookup_ms is None:  # Equal calls that are forced to run all run, but only the first can have the id.
        first = {call.id: call for call in reversed(calls)}
        calls = [
            call if first[call.id] is call else call._replace(id=None, doubt=call.doubt or FORCED) for call in calls
        ]
    cursor = reader._run(present_cursor())  # Jobs that are unfinished at the lookup will finish after this position.
    ids = [*dict.fromkeys(call.id for call in calls if call.id is not None)]
    found = dict(zip(ids, reader._run(target.stored.find(ids, target.lookup_ms)), strict=True))
    done = sorted(each.offset for each in found.values() if each.offset is not None and each.state == Stored.DONE)
    results = reader._run(_results(reader.queue, done, target.unpack))
    futures: list[JobFuture | StoredResult | None] = [None] * len(calls)
    states = [call.doubt if call.id is None else found[call.id].state for call in calls]
    offsets = {id: each.offset for id, each in found.items() if each.state == Stored.UNFINISHED}
    missing: dict[str, int] = {}  # the index of the first call with each id that has to run
    try:
        for index, call in enumerate(calls):
            if call.id is None:
                made = call.make()
                futures[index] = _watched(reader.submit(made[0], target.is_pickled, None, target.unpack), made)
            elif (outcome := results.get(found[call.id].offset)) is not None:
                futures[index] = StoredResult(reader, outcome, target.is_pickled)
            elif call.id in offsets or missing.setdefault(call.id, index) != index:
                states[index] = Stored.UNFINISHED
            elif states[index] == Stored.DONE:  # The result was deleted just now.
                states[index] = Stored.GONE
        for id, made, offset, is_new in _added(target, {id: calls[index] for id, index in missing.items()}, found):
            offsets[id], index = offset, missing[id]
            future = reader.adopt(offset, cursor, made[0] if is_new else None, target.is_pickled, target.unpack)
            futures[index], states[index] = _watched(future, made), states[index] if is_new else Stored.UNFINISHED
        for index, call in enumerate(calls):
            if futures[index] is None and (joined := offsets[str(call.id)]) is not None:
                futures[index] = reader.adopt(joined, cursor, None, target.is_pickled, target.unpack)
    finally:  # After an error or Ctrl-C, the caller cancels the calls that were submitted.
        begun.extend(filter(None, futures))
    tally.add(states)


def _results(queue: str, offsets: Sequence[int], unpack: Unpacker | None) -> Steps[dict[int | None, JobOutcome]]:
    reading, found = ArrayReading(queue, spans_of(offsets), Deadline(None), 0, unpack), dict[int | None, JobOutcome]()
    while not reading.over:
        found |= {it.offset: it for it in (yield from reading.more()) if it.status == JobStatus.DONE and it.data}
    return found


def _added(
    target: Target, calls: Mapping[str, Planned], found: Mapping[str, Found]
) -> Iterator[tuple[str, Made, int, bool]]:
    """Submit the jobs of these calls, and yield the id, the job, its offset and whether it is new for each."""
    producer = target.reader._producer

    def shape(pair: tuple[str, Made]) -> tuple[Mapping[str, Any], str]:
        """Return the arguments of the request, and the id if the call continues and so needs a request of its own."""
        id, (job, _) = pair
        is_continued = found[id].has_saved and SAVED_VALUES in job.args
        return ({**job.args, SAVED_VALUES: CONTINUE}, id) if is_continued else (job.args, "")

    for some in _batches(calls, producer.max_batch):
        for (args, _), same in groupby(some, shape):
            ids, jobs = zip(*same, strict=True)
            batch = Batch([job.body for job, _ in jobs], [job.header for job, _ in jobs], args)
            added = target.reader._run(target.stored.add(producer, batch, ids, target.lookup_ms))
            yield from ((id, made, *pair) for id, made, pair in zip(ids, jobs, added, strict=True))


def _batches(calls: Mapping[str, Planned], count_max: int) -> Iterator[list[tuple[str, Made]]]:
    some: list[tuple[str, Made]] = []
    size = 0
    for id, call in calls.items():
        made = call.make()
        if some and (len(some) >= count_max or size + len(made[0].body) > SUBMIT_BYTES):
            yield some
            some, size = [], 0
        some.append((id, made))
        size += len(made[0].body)
    if some:
        yield some


def _watched(future: JobFuture, made: Made) -> JobFuture:
    if (when_done := made[1]) is not None:
        future.add_done_callback(when_done)
    return future
