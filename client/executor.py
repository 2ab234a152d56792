"""`Executor`: pools behind the interface of `concurrent.futures.Executor`.

A program that uses `ProcessPoolExecutor` or `mpi4py.futures` changes the line that creates the executor. Each call
becomes a job, so it survives a restart of the daemon and runs again if its pool dies. `client/jobs/functions.py` says
which functions a pool can find, `client/jobs/futures.py` how the futures learn their results.
"""

from __future__ import annotations

import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent import futures
from contextlib import contextmanager, suppress
from itertools import islice
from types import TracebackType
from typing import Any, TypeVar, Unpack

from ..peers.errors import Closed, InvalidArgument, PenstockError
from .client import Client
from .connection.forks import after_fork_in_child
from .connection.operations import describe
from .connection.steps import Deadline
from .factory import connect
from .jobs.functions import FUNCTIONS_QUEUE, TaskLike, function_job
from .jobs.futures import FutureReader, JobFuture, withdraw
from .jobs.submit import pack_job, with_queue
from .types.message_options import JobOptions

T = TypeVar("T")

PREPARE = "let the function get what it needs from another one with @functools.cache: each process calls that once"
NOT_HERE = {
    "max_workers": "the ranks of the pools decide how many calls run at once; for fewer, use map(..., buffersize=N), "
    "or limit the queue for all programs: penstock queue configure NAME --max-leased N",
    "initializer": PREPARE,
    "initargs": PREPARE,
    "mp_context": "the pool starts the processes",
    "max_tasks_per_child": "the pool replaces a process that has crashed",
    "id": "each call is a job of its own",
    "if_exists": "each call is a job of its own",
}


class Executor(futures.Executor):
    """Runs functions in pools. Use it like `concurrent.futures.ProcessPoolExecutor`.

    `endpoint`: as `connect` has it, or a client, which stays open. `queue`: of the pool that runs the functions, see
    `penstock pool start --allow`; jobs of a task go to the queue of the task. `pickled`: send functions and arguments
    as pickles, which a pool accepts only with `--allow '*'`. `pickled_results`: results and exceptions, too, so that
    they may be any objects. Then everybody who may pull from the queue can run code in this program. `options`: of all
    jobs, such as priority or time_limit; see JobOptions in `penstock/client/types/message_options.py`. A call is tried
    again if its pool was lost, but after an exception of the function only if `max_failures` is given.

    A future raises the exception of the function if it is one of Python itself, such as ValueError; its `__cause__` is
    a JobFailed with the traceback. For all others it raises that JobFailed, unless there are `pickled_results`.
    """

    def __init__(
        self,
        endpoint: str | Sequence[str] | Client | None = None,
        *,
        queue: str = FUNCTIONS_QUEUE,
        pickled: bool = False,
        pickled_results: bool = False,
        **options: Unpack[JobOptions],
    ) -> None:
        for name in NOT_HERE.keys() & {name for name, value in options.items() if value is not None}:
            raise InvalidArgument(f"an executor of Penstock has no {name}", NOT_HERE[name])
        pack_job(None, None, options)  # a wrong option is refused now
        self._options = options
        self._queue = queue
        self._pickled = pickled
        self._pickled_results = pickled_results
        self._owns_client = not isinstance(endpoint, Client)
        self._client = endpoint if isinstance(endpoint, Client) else connect(endpoint)
        self._readers: dict[str, FutureReader] = {}
        self._lock = threading.Lock()
        self._closed = False
        self._fault: Closed | None = None  # in the child of a fork
        _executors.add(self)

    @property
    def num_workers(self) -> int:
        """How many calls can run at once: the ranks of all pools that work on the queue now."""
        return sum(pool.ranks for pool in self._client.pools() if self._queue in pool.queues)

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> JobFuture:
        """Run a function, or a task, with these arguments in a pool. The future has its result.

        Without a pool the call waits, and a warning is logged. Raises InvalidArgument if a pool could not find the
        function or if an argument cannot travel, NotFound if there is no such queue (the usual one, `functions`, and
        those of tasks are created), and RuntimeError after `shutdown`.
        """
        if isinstance(fn, TaskLike):
            future: JobFuture = fn.options(**self._options).submit(_Sender(self._send), *args, **kwargs)
            return future
        final = "max_failures" not in self._options
        task, call = function_job(fn, args, kwargs, self._pickled, final, self._pickled_results)
        return self._send(self._queue, call, task=task, pickled=self._pickled_results, **self._options)

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        unordered: bool = False,
    ) -> Iterator[T]:
        """The results of `fn` for the items of the iterables, in order; `unordered`: as they come.

        `timeout`: in seconds, from this call on. `chunksize` changes nothing: a pool gathers short calls by itself.
        `buffersize`: how many calls may be ahead of the result that is read; None: all. The calls that no pool has
        begun are cancelled when one fails, or when nobody asks for the next result any more; after Ctrl-C also those
        that run.
        """
        return self.starmap(fn, zip(*iterables, strict=False), timeout, chunksize, buffersize, unordered)

    def starmap(
        self,
        fn: Callable[..., T],
        iterable: Iterable[Iterable[Any]],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        unordered: bool = False,
    ) -> Iterator[T]:
        """As `map`, but each item holds all arguments of one call."""
        if chunksize < 1:
            raise ValueError("chunksize must be 1 or more")
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer, or None")
        if buffersize is not None and (buffersize < 1 or unordered):
            raise ValueError("buffersize must be 1 or more, and cannot be combined with unordered")
        deadline = Deadline(timeout)
        calls = (self.submit(fn, *each) for each in iterable)
        begun = deque(islice(calls, buffersize))
        return _results_as_they_come(begun, deadline) if unordered else _results_in_order(begun, calls, deadline)

    def cancel_all(self) -> None:
        """Cancel all calls that have not ended, also those that run: a pool ends these."""
        for reader in self._readers.values():
            reader.withdraw_all(running=True)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more calls. `wait`: return when all futures are done. `cancel_futures`: cancel the calls that no
        pool has begun. Without `wait` the calls go on, and the program ends after them."""
        with self._lock:
            self._closed = True
        if cancel_futures:
            for reader in self._readers.values():
                reader.withdraw_all()
        if wait:
            self._finish()
        else:
            threading.Thread(target=self._finish, name="end of an executor").start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, KeyboardInterrupt):
            with suppress(PenstockError):
                self.cancel_all()
        self.shutdown()

    def _forked(self) -> None:
        self._lock = threading.Lock()
        self._fault = Closed("this executor was made in the parent process", "make a new one after the fork")
        for reader in self._readers.values():
            reader.forked(self._fault)

    def _finish(self) -> None:
        for reader in self._readers.values():
            reader.join()
        if self._owns_client:
            self._client.close()

    def _send(
        self, queue: str, args: Any, *, task: str | None = None, pickled: bool = False, **options: Any
    ) -> JobFuture:
        if self._fault is not None:
            raise self._fault
        create = options.pop("create", queue == FUNCTIONS_QUEUE)  # nobody has mistyped that one
        job = pack_job(args, task, options)
        with self._lock:
            if self._closed:
                raise RuntimeError("cannot schedule new futures after shutdown")
            reader = self._readers.get(queue)
            if reader is None:
                self._check_exists(queue, task, create)  # here, and not in each future
                reader = self._readers[queue] = FutureReader(self._client.producer(queue))
            return reader.submit(job, pickled)

    def _check_exists(self, queue: str, task: str | None, create: Any) -> None:
        """With `create`, the calls wait in the new queue for the first pool."""
        self._client._run(with_queue(queue, create, lambda: describe(queue), task))


def _results_in_order(begun: deque[JobFuture], calls: Iterator[JobFuture], deadline: Deadline) -> Iterator[Any]:
    with _withdrawn(begun):
        while begun:
            result = begun[0].result(deadline.left_s)
            begun.popleft()
            begun.extend(islice(calls, 1))
            yield result


def _results_as_they_come(begun: deque[JobFuture], deadline: Deadline) -> Iterator[Any]:
    with _withdrawn(begun):
        for future in futures.as_completed(begun, deadline.left_s):
            yield future.result()


@contextmanager
def _withdrawn(calls: Iterable[JobFuture]) -> Iterator[None]:
    """At its end, cancel the calls that no pool has begun. Ctrl-C does not reach the processes of a pool, as it does
    those that a program has started itself: so it cancels those that run, too."""
    try:
        yield
    except KeyboardInterrupt:
        withdraw(calls, running=True)
        raise
    except BaseException:
        withdraw(calls)
        raise


_executors: weakref.WeakSet[Executor] = weakref.WeakSet()


def _after_fork_in_child() -> None:
    for executor in list(_executors):
        executor._forked()


after_fork_in_child(_after_fork_in_child)


class _Sender:
    """Stands for the client when a task submits its job."""

    def __init__(self, send: Callable[..., JobFuture]) -> None:
        self.submit = send
