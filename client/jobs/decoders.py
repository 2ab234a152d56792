"""Finds the decoders of jobs that are known only by their ids, among the tasks that this process has imported.

Values such as decimals and enums are converted to plain values when they are sent. A decoder uses a task's annotations
to give them their types back. A converted result is *marked*: its MessagePack header is longer than it needs to be.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ...common.errors import InvalidArgument, PermissionDenied
from ...protocol.headers import BUNDLED, CALL, PICKLED, TARGET, TYPED, pool_option, without_suffix
from ...protocol.limits import ITEMS_MAX
from ...protocol.values import is_marked, unpack
from ..connection.operations import search_jobs
from ..connection.steps import Steps
from ..session.request import Request
from .outcomes import JobOutcome
from .spec import decoders

if TYPE_CHECKING:
    from ..types.job_search import JobRow

log = logging.getLogger("penstock")

_LONG_HEADERS: Final = (
    b"\xdd\xdf"  # Very long lists and dictionaries start like this, whether or not they were converted.
)
_UNKNOWN_TASK_REASON: Final = "its task is unknown here: import the task's module, and submit jobs with the task's name"
_PICKLED_REASON: Final = "an executor has pickled it: call pickle.loads if you trust the queue's workers"


def fetch_rows(queue: str, first: int, end: int, arguments: bool) -> Steps[dict[int, JobRow]]:
    """Return the JobRow of each job whose offset is in [first, end), keyed by offset."""
    rows: dict[int, JobRow] = {}
    after: int | None = first - 1
    while after is not None and after < end - 1:
        page = yield from search_jobs(queue, False, min(ITEMS_MAX, end - 1 - after), after, arguments, {})
        rows |= {offset: job for job in page.jobs if (offset := int(job.id.rpartition("/")[2])) < end}
        after = page.next
    return rows


class Decoders:
    """Gives the jobs of one queue their decimals and enums, and warns once if it cannot.

    `decoder` is the decoder of all jobs, if it is known. With `typed`, results get all their types or raise an error.
    """

    def __init__(self, queue: str, decoder: Any = None, typed: bool = False) -> None:
        self._queue = queue
        self._common_decoder = decoder
        self._typed = typed
        self._has_warned = False
        self._by_name = decoders.get(queue, dict)()  # the decoders of the imported tasks, by the tasks' names
        self._names: dict[int, str] = {}  # the names of the jobs' tasks, by offset
        self._is_converted: dict[str, bool] = {}  # whether the first job of each unknown task had converted arguments

    def learn(self, offsets: Sequence[int], rows: Mapping[int, JobRow]) -> Steps[None]:
        """Record the name of each job's task, which selects the job's decoder.

        `rows` has the search results that the caller already has, by offset. The broker is asked only about the jobs
        whose rows do not say enough. Nothing is needed if all jobs have a common decoder.
        """
        for offset in () if self._common_decoder else offsets:
            # A job without a row is treated like a job from a code bundle, whose real task is named only in a header.
            name = (rows[offset].task or "") if offset in rows else BUNDLED
            # The row is enough if it names the real task, and that task is imported or has been asked about before.
            # Otherwise read the job's headers.
            if without_suffix(name) == BUNDLED or not (name in self._by_name or name in self._is_converted):
                info = (yield Request("job_info", {"queue": self._queue, "offset": offset})).body
                # For a job from a bundle, the header TARGET has the form "module:name". Prefer the full name if a
                # task is imported under it, then the short name, and then the task that the job itself names.
                module, _, short_name = str(info["headers"].get(TARGET, "")).partition(":")
                full_name = f"{module}.{short_name}"
                name = full_name if full_name in self._by_name else short_name or info["task"] or ""
                self._is_converted[name] = TYPED in info["headers"]  # This header marks converted arguments.
            self._names[offset] = name

    def attach(self, outcomes: Sequence[JobOutcome]) -> Steps[None]:
        """Make the outcomes of consecutive jobs decode their results with the decoders of their tasks.

        No request is sent if no result may need decoding.
        """
        # If an imported task has a return annotation, any result may need decoding. Otherwise only a result that looks
        # converted or pickled does.
        has_types = any(decoder and decoder.returns is not None for decoder in self._by_name.values())
        candidates = [
            outcome for outcome in outcomes if outcome.data and (has_types or _may_need_decoding(outcome.data))
        ]

        # Find out the candidates' tasks, with one search of their offsets. The False leaves out the jobs' arguments.
        rows: dict[int, JobRow] = {}
        with suppress(PermissionDenied):  # A worker may lack the right to search, and `learn` then asks for each job.
            if candidates:
                rows = yield from fetch_rows(self._queue, candidates[0].offset, candidates[-1].offset + 1, False)
            else:
                rows = {}

        yield from self.learn([outcome.offset for outcome in candidates], rows)
        for outcome in candidates:
            outcome._unpack = partial(self.result, outcome.offset)

    def result(self, offset: int, data: bytes) -> Any:
        """Decode a job's result with its task's return annotation, or else return it as a plain value.

        If the result may have lost its type, a warning is logged, or with `typed`, InvalidArgument is raised.
        """
        name = self._names.get(offset, "")
        # If the task is imported and has a return annotation, use it. Otherwise check whether the plain value may have
        # lost something.
        if (decoder := self._common_decoder or self._by_name.get(name)) and decoder.returns is not None:
            try:
                return decoder.result(data, self._typed)
            except InvalidArgument as error:
                self._report_lost_type(offset, f"it does not fit this version of its task: {error.message}")
        elif is_marked(data) or (
            # A very long list or dictionary cannot show a mark, so it may have been converted too. That is ruled out
            # if its task is imported, or is built into pools (it has a `pool_option`).
            data[0] in _LONG_HEADERS and not (decoder or name in self._by_name or pool_option(name))
        ):
            self._report_lost_type(offset, _UNKNOWN_TASK_REASON)
        elif name.startswith((CALL, PICKLED)) and _is_pickle(data):
            self._report_lost_type(offset, _PICKLED_REASON)
        return unpack(data)

    def arguments(self, offset: int, arguments: Any) -> Any:
        """Return a job's arguments with the types that its task's annotations give them.

        An argument that cannot get its type back stays as it is. A warning is then logged, or with `typed`,
        InvalidArgument is raised.
        """
        name = self._names.get(offset, "")
        if (decoder := self._common_decoder or self._by_name.get(name)) and isinstance(arguments, dict):
            arguments = dict(arguments)
            for key, value in arguments.items():
                try:
                    arguments[key] = decoder.decode_argument(key, value)
                except InvalidArgument as error:
                    self._report_lost_type(offset, f"it does not fit its annotation: {error.message}")
        elif self._is_converted.get(name):  # The task is not imported, and its arguments were converted.
            self._report_lost_type(offset, _UNKNOWN_TASK_REASON)
        return arguments

    def _report_lost_type(self, offset: int, reason: str) -> None:
        text = f"a value of job {self._queue}/{offset} cannot get its type back, because {reason}"
        if self._typed:
            raise InvalidArgument(text)
        if not self._has_warned:
            self._has_warned = True
            log.warning("%s. You get plain values, such as a dictionary for a dataclass.", text)


def unwrap_django_result(result: Any) -> Any:
    """Return the value that a task has returned. A Django task stores it together with a description of the call."""
    match result:
        case {"return_value": return_value, "call": {"args": _, "kwargs": _, "about": _}} if len(result) == 2:
            return return_value
    return result


def attach_parent_decoders(queue: str, outcomes: Sequence[JobOutcome], typed: bool) -> Steps[None]:
    """Make the outcomes of a job's parents decode their results, so that the job can take them as arguments."""

    def decode_return_value(decode: Callable[[bytes], Any], data: bytes) -> Any:
        return unwrap_django_result(decode(data))

    yield from Decoders(queue, typed=typed).attach(outcomes)
    for outcome in outcomes:
        outcome._unpack = partial(decode_return_value, outcome._unpack or unpack)


def _may_need_decoding(data: bytes) -> bool:
    return is_marked(data) or data[0] in _LONG_HEADERS or _is_pickle(data)


def _is_pickle(data: bytes) -> bool:
    """Return whether a result consists of bytes that start and end like a pickle."""
    return data[0] in b"\xc4\xc5\xc6" and b"\x80" in data[2:6] and data.endswith(b".")
