"""Sends the calls of a `map` with `chunksize` in blocks. `compute/calls/blocks.py` is the worker's side.

A block is a job whose body has the flag `block`, and whose only argument is a list with the arguments of its calls.
Whatever a block has not run, for example because a call has crashed the worker, is submitted again as single jobs.

A block's result has three parts: a list with an entry for each call that it has run, the results that are still
serialized, and the exceptions. The last two are dictionaries by the number of the call.

A *template* is a job that has its headers and options, but not yet its body. `used_values` collects the ids of the
large values that are stored for a block, so that they can be released after it.
"""

import io
import pickle
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import Any, Final

from ..client.jobs.functions import VERSIONED_CALL
from ..client.jobs.outcomes import JobOutcome
from ..client.jobs.spec import JobSpec, PackedJob
from ..client.types.job_errors import INITIALIZER_FAILED, kind_of
from ..protocol import values
from ..protocol.headers import TASK
from ..protocol.job_status import JobStatus
from ..protocol.large_values import LARGE_BYTES
from .calls import CallMaker, Prepared
from .futures.call import Call
from .futures.futures import Begun, JobFuture
from .futures.loading import exception_of
from .futures.reader import FutureReader

# With one of these options, each call needs a job of its own.
SINGLE_JOB_OPTIONS: Final = frozenset({"time_limit", "max_failures", "ttl", "ranks"})
NUMBERS: Final = frozenset({type(None), bool, int, float})


def _submit_nothing(first: int) -> list[JobFuture]:
    return []


class _BlockCall(Call):
    def settle(self, outcome: JobOutcome) -> None:
        """Resolve the future. A dead block counts as one that has run no call, so that its calls become single jobs."""
        if outcome.status == JobStatus.DEAD and kind_of(outcome.data) != INITIALIZER_FAILED:
            self.succeed(([], {}, {}))
        else:
            super().settle(outcome)


class BlockFuture(JobFuture):
    """The future of a block. `submit_singles` submits its calls from a given number on, and returns their futures."""

    _call_class = _BlockCall
    single_futures: Sequence[JobFuture] = ()  # the futures of the calls that the block has left to single jobs

    def __init__(self, count: int, submit_singles: Callable[[int], list[JobFuture]], *arguments: Any) -> None:
        super().__init__(*arguments)
        self.count = count
        self._submit_singles = submit_singles

    def set_result(self, result: Any) -> None:
        """Submit the calls that the block has not run as single jobs, unless it was cancelled, and set the result."""
        run_count = len(result[0])
        if run_count < self.count and not self._call.is_withdrawn and not self.done():
            self.single_futures = self._submit_singles(run_count)
        self._submit_singles = _submit_nothing  # It refers to the arguments of all calls.
        super().set_result(result)

    def results(self, timeout: float | None) -> Iterable[Any]:
        """Wait for the block, and return the results of the calls that it has run. A failed call raises in its turn."""
        outcomes: tuple[list[Any], Any, Any] = self.result(timeout)
        results, packed, errors = outcomes
        is_complete = len(results) + len(self.single_futures) == self.count
        if is_complete and not packed and not errors:
            return results
        return self._decode_results(results, packed, errors, is_complete)

    def _decode_results(
        self, results: list[Any], packed: dict[int, bytes], errors: dict[int, bytes], is_complete: bool
    ) -> Iterator[Any]:
        """Yield the results of a block's calls in order, and raise the exception of a failed call in its place.

        `packed` holds the results that are still serialized and `errors` the exceptions, both by the number of the
        call. Unless `is_complete`, some calls were never run, so raise CancelledError at the end.
        """
        call = self._call
        load: Callable[[bytes], Any] = pickle.loads if call.is_pickled else values.unpack
        for number, value in enumerate(results):
            if number in errors:
                # Wrap the error in the outcome of a dead job, so that it is raised like the error of a single job.
                outcome = JobOutcome(call.reader.queue, call.receipt.wait(), JobStatus.DEAD, errors[number], None)
                assert outcome.error is not None
                raise exception_of(outcome, outcome.error, call.is_pickled, None)
            yield load(packed.pop(number)) if number in packed else value
        if not is_complete:
            raise CancelledError


class _NotBuiltin(Exception):
    """Interrupts a `_BuiltinPickler`."""


class _BuiltinPickler(pickle.Pickler):
    """A pickler for built-in data, which cannot refer to the program's code."""

    def reducer_override(self, obj: Any) -> Any:
        raise _NotBuiltin


class Blocks:
    """Submits the calls of one `map` as blocks of up to `size` calls."""

    def __init__(
        self, maker: CallMaker, reader: FutureReader, spec: JobSpec, function: Any, prepared: Prepared | None, size: int
    ) -> None:
        """Prepare to submit calls of `function`. `prepared` is that function if it was already pickled, or None."""
        self._maker = maker
        self._reader = reader
        self._spec = spec
        self._size = size
        self._function = function
        self._prepared = prepared
        self._is_pickled = maker.options.is_pickled
        self._has_code = False  # Whether any argument has contained code that needs this version of Python.

    def submit(self, calls: Iterator[Iterable[Any]], is_ready: bool, begun: Begun) -> JobFuture | None:
        """Submit the next block, and return its future, or None if there are no more calls.

        `is_ready` says that all arguments already exist. Otherwise taking the next call may change the arguments of an
        earlier one. `begun` holds the futures of this `map` whose results have not been read.
        """
        used_values = list[str]()
        items = list[Any]()
        try:
            self._collect(map(tuple, islice(calls, self._size)), is_ready, items, used_values)
            future = self._send(items, used_values, begun) if items else None
        except BaseException:
            self._maker.release(used_values)
            raise
        if future is not None and used_values:
            future.add_done_callback(partial(self._release, used_values))
        return future

    def _collect(
        self, calls: Iterable[tuple[Any, ...]], is_ready: bool, items: list[Any], used_values: list[str]
    ) -> None:
        """Add the arguments of each call to `items`, and the ids of any stored large values to `used_values`.

        Arguments are serialized, except that a tuple of only numbers stays as it is if the executor uses pickles.
        """
        # If all arguments already exist and are numbers, add them in one step.
        if is_ready and self._is_pickled:
            calls = [*calls]
            if NUMBERS.issuperset(map(type, chain.from_iterable(calls))):
                items += calls
                return

        for args in calls:
            if not self._is_pickled:
                items.append(values.pack([*args]))
            elif NUMBERS.issuperset(map(type, args)):
                items.append(args)
            else:
                items.append(self._pickle_arguments(args, used_values))

    def _pickle_arguments(self, args: tuple[Any, ...], used_values: list[str]) -> bytes | list[Any]:
        """Return the pickled arguments of one call.

        Small built-in data becomes plain bytes. Anything else is packed into a list, as for a single job, and the ids
        of its stored large values are added to `used_values`.
        """
        file = io.BytesIO()
        with suppress(_NotBuiltin, RecursionError):
            _BuiltinPickler(file, pickle.HIGHEST_PROTOCOL).dump((args, {}))
            if file.tell() < LARGE_BYTES:
                return file.getvalue()

        new_values = list[str]()
        body, template = self._maker.body_of(self._spec, self._function, self._prepared, args, {}, new_values)
        used_values += new_values
        self._has_code |= (template.header or {}).get(TASK) == VERSIONED_CALL
        packed: list[Any] = body["arguments"]
        return packed

    def _send(self, items: list[Any], used_values: list[str], begun: Begun) -> JobFuture:
        """Submit one job that runs a call for each of `items`, and return its future.

        The ids of further stored large values are added to `used_values`.
        """
        new_values = list[str]()
        body, template = self._maker.body_of(self._spec, self._function, self._prepared, (items,), {}, new_values)
        used_values += new_values

        # The job's header lists the stored values that it needs, and says if it depends on this version of Python.
        header = template.header
        if used_values or self._has_code:
            header = self._maker.program.add_value_ids(header or {}, used_values)
            if self._has_code:
                header = header | {TASK: VERSIONED_CALL}
        template = template._replace(header=self._maker.with_name(header, self._spec, self._function, self._prepared))

        # The future gets a function that resubmits the calls that the block has not run.
        make_future = partial(BlockFuture, len(items), partial(self._submit_singles, body, template, items))
        packed = self._maker.pack_body({**body, "block": True})
        # After one crash, the calls become single jobs. More attempts would only repeat the calls before the crash.
        job = template._replace(body=packed, args={**template.args, "max_failures": 1})
        return self._reader.submit(job, self._maker.options.pickled_results, begun, make=make_future)

    def _submit_singles(
        self, body: dict[str, Any], template: PackedJob, items: list[Any], first: int
    ) -> list[JobFuture]:
        """Submit the calls of a block from the number `first` on as single jobs. This needs no lock of the executor."""
        futures = []
        for item in items[first:]:
            job = template._replace(body=self._maker.pack_body(body | self._make_argument_fields(body, item)))
            futures.append(self._reader.submit(job, self._maker.options.pickled_results))
        return futures

    def _make_argument_fields(self, block_body: dict[str, Any], item: Any) -> dict[str, Any]:
        """Return the fields that turn the body of a block into that of a single job for one of its items."""
        if not self._is_pickled:
            # The block's last argument is the list of all items. Replace it with the arguments of this call.
            return {"args": [*block_body["args"][:-1], *values.unpack(item)]}

        if type(item) is tuple:  # The arguments are numbers, which `_collect` has not pickled.
            item = pickle.dumps((item, {}))
        if type(item) is bytes:  # A pickle of built-in data has no buffers and no nested pickles.
            item = [item, [], []]
        return {"arguments": item}

    def _release(self, used_values: list[str], block: Any) -> None:
        """Release the stored values of a block once its single jobs, if it has any, are done too."""
        if block.single_futures:
            # Each job holds its values at the broker, and the last job is sent after all others.
            block.single_futures[-1].add_done_callback(lambda _: self._maker.release(used_values))
        else:
            self._maker.release(used_values)
