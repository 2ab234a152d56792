"""Loads the results of a job's parents where its arguments refer to them. `client/jobs/inputs.py` is the other side."""

from bisect import bisect_right
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import accumulate, groupby
from typing import TYPE_CHECKING, Any, Final

from ...client.connection.queue_ref import QueueRef
from ...client.connection.steps import AllOf, Deadline, Steps
from ...client.jobs.array_reading import ArrayReading
from ...client.jobs.decoders import attach_parent_decoders
from ...client.jobs.inputs import CLASSES, contains, replace_instances
from ...client.jobs.outcomes import JobOutcome, fetch_large
from ...client.large.files import files_of
from ...client.large.stubs import open_pickle
from ...client.session.request import Request
from ...client.types.job_ids import spans_of
from ...client.values.plain_values import PACKED
from ...common.errors import InvalidArgument, NotFound, PermissionDenied
from ...protocol.headers import AFTER, PARENT_QUEUES, client_header
from ...protocol.job_status import JobStatus
from ...protocol.large_values import is_stub
from ...protocol.values import ParentValue, is_marked, unpack_marked
from ..tasks.current_job import running_call
from ..tasks.job_metadata import Headers
from ..tasks.saved_values import JobOrigin
from .shipped_programs import shipped_programs

if TYPE_CHECKING:
    from ..tasks.signature import Signature

SINGLE_READS_MAX: Final = (
    16  # Up to this many parents of one queue are read with a request each, which saves a round trip.
)
Job = tuple[str, int]


class ParentValues:
    """The results of one job's parents. A future that a pickled call has twice is one object, as in a plain call."""

    def __init__(self, origin: JobOrigin, headers: Headers, references: list[ParentValue]) -> None:
        """Fetch the outcomes of all parents that the `references` in the job's arguments stand for."""
        self._origin = origin
        # `_parents` has (queue, first offset, count) ranges. In the flat list of all parents, `_starts` has the
        # position at which each range starts, followed by the total number.
        self._parents = client_header(headers, AFTER) or ()
        self._starts = [*accumulate((count for _, _, count in self._parents), initial=0)]
        self._outcomes: dict[Job, JobOutcome] = {}
        self._values: dict[int, Any] = {}  # by the `id` of their references

        # Read the outcomes queue by queue. `ref` makes sure that it is still the parent's queue, and not a new one.
        needed_jobs = sorted({job for reference in references for job in self._list_jobs(reference)})
        try:
            for queue, jobs in groupby(needed_jobs, lambda job: job[0]):
                ref = QueueRef.of_parent(queue, (headers or {}).get(PARENT_QUEUES))
                outcomes = origin.read(partial(_fetch_outcomes, ref, [offset for _, offset in jobs]))
                self._outcomes |= {(queue, outcome.offset): outcome for outcome in outcomes}
        except (NotFound, PermissionDenied) as error:
            raise InvalidArgument(f"the pool cannot read the result of a parent: {error.message}", error.hint) from None

    def _list_jobs(self, reference: ParentValue) -> Iterator[Job]:
        """Yield the (queue, offset) of each parent that a reference stands for. `place` counts from the last parent."""
        first = self._starts[-1] + reference.place
        count = 1 if reference.number is None else reference.number
        if count and not 0 <= first <= self._starts[-1] - count:
            raise InvalidArgument(f"an argument is {reference}, but the job lacks that parent", "submit the job again")
        for position in range(first, first + count):
            index = bisect_right(self._starts, position) - 1
            yield self._parents[index][0], self._parents[index][1] + position - self._starts[index]

    def value(self, reference: ParentValue, is_rebuilt: bool = False) -> Any:
        """Return the result, or the list of results, that a reference stands for. Each reference is loaded once.

        Raises InvalidArgument if a parent has no result. With `is_rebuilt`, the caller converts the value to an
        annotated type.
        """
        if id(reference) not in self._values:
            outcomes = [self._outcomes[job] for job in self._list_jobs(reference)]
            if not reference.is_pickled and outcomes:  # Plain results need their large values and their decoders first.
                self._origin.read(lambda client: client._run(_prepare_outcomes(outcomes)))
            # Raise for the first parent that has an error, if there is one.
            for error in filter(None, (outcome.error for outcome in outcomes)):
                raise InvalidArgument(f"an argument is the result of a job that has none: {error.message}") from error
            load = self._unpickle if reference.is_pickled else partial(_unpack_value, is_rebuilt)
            loaded = [*map(load, outcomes)]
            # `number` is None for a single parent, and otherwise the number of parents in a list.
            self._values[id(reference)] = loaded[0] if reference.number is None else loaded
        return self._values[id(reference)]

    def _unpickle(self, outcome: JobOutcome) -> Any:
        """Unpickle a parent's result.

        A large result is only a stub that refers to a stored value, which is then read.
        """
        if outcome.data is None or not is_stub(outcome.data):
            return shipped_programs.load_support().unpickle(outcome.value)
        files = files_of(self._origin.client._connection)

        def run(steps: Any) -> Any:
            return self._origin.read(lambda client: client._run(steps()))

        with open_pickle(run, files, outcome.queue, outcome.offset, outcome.data, is_old=True) as file:
            return shipped_programs.load_support().unpickle(file)


def _fetch_outcomes(queue: QueueRef, offsets: list[int], client: Any) -> list[JobOutcome]:
    outcomes: list[JobOutcome] = client._run(queue.tie(_read_outcomes(queue.name, offsets)))
    return outcomes


def _read_outcomes(queue: str, offsets: list[int]) -> Steps[list[JobOutcome]]:
    """Read the outcomes of finished jobs. Large results stay stubs, which only refer to the stored values."""
    if len(offsets) <= SINGLE_READS_MAX:
        requests = [Request("job_result", {"queue": queue, "offset": offset}) for offset in offsets]
        yield AllOf(requests)
        return [JobOutcome.from_answer(queue, *pair) for pair in zip(offsets, requests, strict=True)]

    # Read many outcomes in pages, as for a job array.
    reading = ArrayReading(queue, spans_of(offsets), Deadline(None))
    outcomes = list[JobOutcome]()
    reading.keeps_stubs = True
    while not reading.over:
        outcomes += yield from reading.more()
    return outcomes


def _prepare_outcomes(outcomes: list[JobOutcome]) -> Steps[None]:
    """Download the large results among the outcomes of one queue, and give the outcomes the decoders of their tasks."""
    yield from fetch_large(outcomes)
    done = sorted(
        (outcome for outcome in outcomes if outcome.status == JobStatus.DONE), key=lambda outcome: outcome.offset
    )
    yield from attach_parent_decoders(outcomes[0].queue, done, typed=True)


def _unpack_value(is_rebuilt: bool, outcome: JobOutcome) -> Any:
    try:
        return outcome.value
    except InvalidArgument as error:
        if is_rebuilt and outcome.data and is_marked(outcome.data):
            return unpack_marked(outcome.data)
        error.hint = "import the parent's task in the pool, or annotate the parameter with the type of the result"
        raise


def fill_function_arguments(
    args: Any, kwargs: Mapping[str, Any], headers: Headers, may_unpickle: bool
) -> tuple[Any, Any]:
    """Return the arguments of an executor's call with the results of its parents in place of the references."""
    call = args, {name: value for name, value in kwargs.items() if name != CLASSES}
    filled: tuple[Any, Any] = replace_instances(call, ParentValue, _parents_of(call, headers, may_unpickle).value)
    return filled


def fill_task_arguments(
    arguments: Mapping[str, Any], headers: Headers, signature: Signature | None, origin: JobOrigin | None
) -> dict[str, Any]:
    """Return those arguments of a task that refer to its parents, with the results in place of the references.

    The other arguments are left out. With a `signature`, the results are converted to the annotated types.
    """
    parents = _parents_of(arguments, headers, False, origin)  # False: a task's parents must not be unpickled.
    filled = {}
    for name, value in arguments.items():
        if contains(value, ParentValue):
            is_rebuilt = signature is not None and signature.conversion_of(name) is not None
            filled[name] = replace_instances(value, ParentValue, partial(parents.value, is_rebuilt=is_rebuilt))
    if signature is None:
        return filled
    return signature.conversions.rebuild(signature.conversions.simplify(filled), PACKED)


def _parents_of(value: Any, headers: Headers, may_unpickle: bool, origin: JobOrigin | None = None) -> ParentValues:
    running = running_call()
    references = dict[int, ParentValue]()
    origin = origin if running is None else running.origin
    assert origin is not None
    replace_instances(value, ParentValue, lambda reference: references.setdefault(id(reference), reference))
    if not may_unpickle and any(reference.is_pickled for reference in references.values()):
        raise InvalidArgument("an argument is a pickled result, but the call is not pickled")
    return ParentValues(origin, headers, [*references.values()])
