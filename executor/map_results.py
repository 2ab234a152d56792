"""The iterators that an executor's `map` returns. They keep no result that the program has read.

`begun` has the futures of the submitted calls whose results have not been read. A *block* is one job that runs several
calls. The calls that a block does not run become *single* jobs, whose futures are in the block's `single_futures`.
"""

from collections import deque
from collections.abc import Collection, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from queue import Empty, SimpleQueue
from typing import Any

from ..client.connection.steps import Deadline
from ..common.errors import PenstockError
from .blocks import BlockFuture
from .futures.futures import Begun, JobFuture, StoredResult, as_call, call_of


def yield_in_order(begun: Begun, calls: Iterator[object], deadline: Deadline) -> Iterator[Any]:
    """Yield the results in the order of `begun`. Taking an item of `calls` adds the next job to `begun`."""
    single_count = 0  # the number of single jobs at the start of `begun` that a block has left

    def take() -> Any:
        """Wait for the first result, remove its future, and submit the next job unless a block has single jobs left."""
        nonlocal single_count
        result = begun[0].result(deadline.remaining_s)
        begun.popleft()
        single_count = max(0, single_count - 1)
        if not single_count:
            next(calls, None)
        return result

    with withdraw_on_error(begun):
        while begun:
            if type(begun[0]) is not BlockFuture:
                yield take()  # Storing the result in a variable would keep it in memory until the next result is read.
                continue

            # Yield the block's own results, and put its single jobs in its place. The next job is submitted after them.
            yield from begun[0].results(deadline.remaining_s)
            singles = begun.popleft().single_futures  # type: ignore[union-attr]
            begun.extendleft(reversed(singles))
            single_count = len(singles)
            if not single_count:
                next(calls, None)
            del singles  # The variable would keep their results in memory.


def yield_as_completed(begun: Begun, deadline: Deadline) -> Iterator[Any]:
    """Yield the results in the order in which their jobs finish."""
    done: SimpleQueue[JobFuture | StoredResult] = SimpleQueue()
    unread: dict[JobFuture | StoredResult, None] = {}  # an ordered set of the calls whose results were not yielded

    def watch(call: JobFuture | StoredResult) -> None:
        """Put a call into `done` once it has finished. A stored result is finished already."""
        unread[call] = None
        # The method of a subclass would take the callback for a reader of the result.
        if isinstance(call, JobFuture):
            Future.add_done_callback(call, done.put)  # type: ignore[arg-type]
        else:
            done.put(call)

    def take(calls: list[JobFuture | StoredResult]) -> Any:
        """Return the result of the only call in `calls`. The list is emptied, so that no variable keeps the result."""
        del unread[calls[0]]
        return calls.pop().result()

    with withdraw_on_error(unread):
        while begun:
            watch(begun.popleft())
        while unread:
            try:
                calls = [done.get(timeout=deadline.remaining_s)]
            except Empty:
                raise TimeoutError(f"{len(unread)} futures unfinished") from None
            if type(calls[0]) is not BlockFuture:
                yield take(calls)
                continue

            # A block has finished. Watch all the single jobs that it has left, and yield the block's own results.
            # A deque without capacity consumes the iterator, like a loop that leaves no variable behind.
            deque(map(watch, calls[0].single_futures), maxlen=0)
            del unread[calls[0]]
            yield from calls[0].results(None)


@contextmanager
def withdraw_on_error(calls: Collection[JobFuture | StoredResult]) -> Iterator[None]:
    """Cancel the calls that have not started if the block raises an exception.

    On Ctrl-C, also cancel the running calls. The signal reaches a program's child processes, but not a pool's workers.
    """
    try:
        yield
    except KeyboardInterrupt:
        _withdraw(calls, running=True)
        raise
    except BaseException:
        _withdraw(calls)
        raise


def _withdraw(begun: Collection[JobFuture | StoredResult], running: bool = False) -> None:
    """Cancel the calls that no pool has leased yet. After Ctrl-C, pass `running` to stop the leased calls too.

    All calls must belong to one queue. Errors from the broker are ignored.
    """
    # Equal calls run separately only while an earlier result is unread. Nobody will read these results.
    for call in begun:
        as_call(call).mark_read()

    # Blocks may have left single jobs, which are cancelled too.
    singles = [future for call in begun if isinstance(call, BlockFuture) for future in call.single_futures]
    waiting = [call_of(future) for future in (*begun, *singles) if isinstance(future, JobFuture) and not future.done()]
    if not waiting:
        return

    reader = waiting[0].reader
    with suppress(PenstockError):
        if running:
            reader.let_calls_save(waiting)
        reader.withdraw(waiting, running)
