"""An implementation of `concurrent.futures.Executor` that runs calls in pools.

Each call becomes a job, so it survives a restart of the broker and runs again if its pool dies. `CallMaker` turns a
call into a job, and `FutureReader` resolves the futures.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent import futures
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from operator import index
from types import BuiltinFunctionType, FunctionType, TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar, Unpack

from ..peers import values
from ..peers.errors import Closed, InvalidArgument, PenstockError, shown
from ..peers.headers import FUNCTION, PICKLED
from ..peers.reuse import DISCARD, SAVED_VALUES
from ..peers.units import Duration
from .client import Client
from .code.calls import NO_HEADER, CallMaker, CallOptions, Prepared
from .code.local_broker import LocalBroker
from .code.program import BundledTask, Wishes, delay_of
from .code.study import study_in
from .code.surroundings import matching_files, named_variables
from .connection.forks import after_fork_in_child
from .connection.operations import describe
from .connection.steps import Deadline
from .factory import connect
from .jobs.functions import FUNCTIONS_QUEUE, TaskLike
from .jobs.futures import Begun, FutureReader, JobFuture, StoredResult, as_future, broken_pool, withdraw
from .jobs.submit import PackedJob, pack_job, unpacker_of, with_queue
from .reuse.options import ExecutorReuse, check_version, keeping, reuse_ms_of

# The reading thread would otherwise import these on first use, perhaps while the program exits after Ctrl-C. Defining a
# named tuple then makes CPython forget the interrupt, and exit with 1 instead of by the signal.
from .types import job_search, queues  # noqa: F401
from .types.checks import several
from .types.headers import with_headers
from .types.message_options import JobOptions

if TYPE_CHECKING:
    from .reuse.calls import Made
    from .reuse.code import Parts
    from .reuse.executors import Arguments, Reuser
    from .reuse.values import Doubt

T = TypeVar("T")

NOT_HERE = {
    "max_workers": "the ranks of the pools decide how many calls run at once; for fewer, use map(..., buffersize=N), "
    "or limit the queue for all programs: penstock queue configure NAME --max-leased N; "
    "for processes of your own, use Executor.local(max_workers=N)",
    "mp_context": "the pool starts the processes",
    "max_tasks_per_child": "start the pool with --jobs-per-process N",
    "id": "each call is a job of its own",
    "if_exists": "each call is a job of its own",
}


class Executor(futures.Executor):
    """An executor that runs functions in pools. Use it like `concurrent.futures.ProcessPoolExecutor`.

    `Executor()` sends calls to a running broker, whose pool must allow the function's module with `--allow`.
    `Executor.local()` starts a private broker and pool instead. The functions need no `@task`. There is no
    `max_workers`: the ranks of the pools decide how many calls run at once.

    **Code.** Your program's own modules, meaning the `.py` files that are not installed, are read at the first call and
    sent as a bundle of at most 256 MiB. A pool with `--allow '*'` runs the bundle. Any other pool runs its own files,
    and you get a warning if they differ. Installed libraries and compiled extensions are not sent. A function from the
    script or a notebook needs a pool with the same Python version. The script's globals that it uses are sent along,
    and must be picklable. Worker processes import modules again, so set anything that you have changed in a module,
    such as `numpy.random.seed`, in the `initializer`.

    **Working directory.** Calls run in the pool's working directory, unless the function is from a module that the pool
    lacks. With `initializer`, `env`, `files` or `bundle=True`, the executor gets worker processes of its own, which run
    in your program's working directory; these options imply `pickled=True`. If the pool's host lacks that directory,
    the calls run in a temporary copy, and files that they write there are deleted later.

    **Large values.** A large value that several pickled calls share is stored only once, and may exceed `max_message`.
    Each call gets its own copy of an argument. A `numpy.memmap` argument that is read-only or larger than 256 MiB is
    mapped from its file; above that size, the pool must be able to see the file. A `numpy.memmap` that is a global
    writes to its file, or is read-only if the pool cannot see the file.

    **Output.** What a call prints, logs or warns appears in your program about once a second, up to the latest 1,000
    lines each time. The output of C code and subprocesses goes only to the pool's stderr.

    **Errors.** A future raises a built-in exception such as `ValueError` unchanged, and its `__cause__` is a
    `JobFailed` with the traceback. For other exceptions, it raises the `JobFailed` itself, unless results are pickled.
    A call is retried if its process or pool is lost, and fails after five crashes. After an exception, it is retried
    only if you pass `max_failures`.

    Args:
        endpoint: The broker's endpoint, as for `connect`, or a `Client`, which the executor leaves open.
        queue: The queue of the pool that runs the functions. The jobs of a task go to the task's own queue.
        pickled: Send functions and arguments as pickles, which only a pool with `--allow '*'` accepts. You need this
            for functions that are defined in the script, in a notebook, or inside another function.
        pickled_results: Also return results and exceptions as pickles, so that they can be any objects. **Anyone who
            may pull from the queue can then run code in your program.** Dask needs this option.
        initializer: A function that each worker process calls before its first call. If it raises an exception, the
            futures raise `BrokenProcessPool`. Its run time counts towards the first call's `time_limit`.
        initargs: The arguments of `initializer`.
        env: The names of environment variables to send. No other variables are sent. The worker process is already
            running when it gets them, so `LD_LIBRARY_PATH` has no effect.
        files: Paths or glob patterns of data files to send, for pools that do not share your disk. A directory stands
            for its files. Hidden files match only if the pattern has the dot.
        bundle: `None` sends your modules, and `False` sends only the calls. `True` also gives the executor worker
            processes of its own.
        reuse: `True`, or the greatest age of a result, such as `"30d"`. A call with the same arguments and the same
            code as an earlier call of yours then takes that call's result, or waits for it. The code is the syntax of
            your own modules that the function can reach, the values of the globals and closure variables that it uses,
            and `initializer`, `env` and `files`. Other files and variables, library upgrades and unseeded randomness
            are not noticed.
        version: With `reuse`, a string that stands for the code and the globals. Results are reused until you change
            the string. Closure variables, `initargs`, `env` and `files` still count.
        **options: The `JobOptions` for all calls, such as `priority` or `time_limit`, except `id` and `if_exists`.

    Raises:
        InvalidArgument: An option is invalid or not supported.
    """

    _broker: LocalBroker | None = None
    _is_study = False

    def __init__(
        self,
        endpoint: str | Sequence[str] | Client | None = None,
        *,
        queue: str = FUNCTIONS_QUEUE,
        pickled: bool = False,
        pickled_results: bool = False,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        env: Iterable[str] = (),
        files: Iterable[str | os.PathLike[str]] = (),
        bundle: bool | None = None,
        reuse: bool | Duration = False,
        version: str | None = None,
        **options: Unpack[JobOptions],
    ) -> None:
        for name in NOT_HERE.keys() & {name for name, value in options.items() if value is not None}:
            raise InvalidArgument(f"a Penstock executor has no {name}", NOT_HERE[name])
        self._options: dict[str, Any] = {name: value for name, value in options.items() if name not in NOT_HERE}
        pack_job(None, None, self._options)  # reject invalid options early
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        patterns = _patterns(files)
        wishes = _wishes(bundle, initializer is not None, env, patterns, self._broker)
        age_ms = reuse_ms_of(reuse)
        check_version(version, age_ms is not None)
        self._reuse = None if age_ms is None else ExecutorReuse(age_ms, False, version, patterns, os.getcwd())
        self._reuser: Reuser | None = None
        self._first_start: Parts | Doubt = {}  # the fingerprint of the initializer, from when it was pickled
        self._calls = CallOptions(
            wishes,
            is_pickled=pickled or pickled_results or (wishes is not None and wishes.is_isolated),
            pickled_results=pickled_results,
            is_final="max_failures" not in options,
            delay_s=delay_of(options),
            initializer=None if initializer is None else partial(initializer, *initargs),
            is_local=self._broker is not None,
        )
        self._queue = queue
        self._owns_client = not isinstance(endpoint, Client)
        self._client = endpoint if isinstance(endpoint, Client) else connect(endpoint)
        self._maker: CallMaker | None = None
        self._readers: dict[str, FutureReader] = {}
        # The task and headers of the latest call, and a job with these headers, so that they are packed only once.
        self._latest: tuple[str, Mapping[str, str], Mapping[str, str], PackedJob] | None = None
        self._lock = threading.RLock()
        self._closed = False
        self._fork_error: Closed | None = None  # set in the child after a fork
        _executors.add(self)

    @classmethod
    def local(
        cls,
        directory: str | os.PathLike[str] | None = None,
        *,
        max_workers: int | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        max_tasks_per_child: int | None = None,
        **options: Any,
    ) -> Self:
        """Return an executor with a private broker and pool on this machine. Nothing needs to be running.

        Arguments and results may be any picklable objects. The worker processes inherit your environment and working
        directory. The script needs no `if __name__ == "__main__":`, and notebooks work too. No other user can reach the
        broker. Its processes and files disappear at `shutdown`, or when your program exits, even after `kill -9`.

        Args:
            directory: A directory in which results are kept for later runs, even after a crash or a reboot. It is
                created if needed, and only one program can use it at a time. It implies `reuse=True`, and with
                `reuse=False` all calls run again. Results stay until you run `penstock study prune`. A call that did
                not finish continues with the values and steps that it has saved.
            max_workers: The number of worker processes, by default one for each core.
            initializer: A function that each worker process calls before its first call.
            initargs: The arguments of `initializer`.
            max_tasks_per_child: Replace each worker process after this many calls.
            **options: Other arguments of `Executor`, except `endpoint` and `queue`.

        Raises:
            ValueError: `max_workers` or `max_tasks_per_child` is less than 1.
            AlreadyExists: Another program is using `directory`.
            InvalidArgument: An option is invalid or not supported.
        """
        for name, number in (("max_workers", max_workers), ("max_tasks_per_child", max_tasks_per_child)):
            if number is not None and index(number) < 1:
                raise ValueError(f"{name} must be greater than 0")
        for name in sorted(options.keys() & {"endpoint", "queue"}):
            raise InvalidArgument(f"a local executor has no {name}", f"leave it out, or write Executor({name}=...)")
        if not isinstance(directory, str | os.PathLike | None):
            raise InvalidArgument(f"directory is {shown(directory)}", 'write Executor.local("study", max_workers=4)')
        is_forced = directory is not None and options.get("reuse") is False
        if directory is not None and (is_forced or "reuse" not in options):
            options["reuse"] = True
        study = None if directory is None else study_in(directory, must_exist=False)
        executor = cls.__new__(cls)
        broker = LocalBroker(
            max_workers and index(max_workers), max_tasks_per_child and index(max_tasks_per_child), study
        )
        executor._broker, executor._is_study = broker, study is not None
        try:
            options = {"pickled_results": True, "bundle": True, **options}
            Executor.__init__(executor, broker.endpoint, initializer=initializer, initargs=initargs, **options)
        except BaseException:
            broker.close()
            raise
        executor._reuse = executor._reuse and executor._reuse._replace(is_forced=is_forced)
        parts = executor._readers, executor._client
        broker.when_lost(partial(_give_up, *parts))
        weakref.finalize(executor, _close_later, *parts, broker, os.getpid()).atexit = False
        return executor

    @property
    def num_workers(self) -> int:
        """The number of calls that can run at once, which is the number of ranks in all pools of the queue."""
        if self._broker is not None:
            return self._broker.ranks
        return sum(pool.ranks for pool in self._client.pools() if self._queue in pool.queues)

    @property
    def _max_workers(self) -> int:
        """Dask reads this attribute to decide how many calls it submits at once."""
        return self.num_workers or os.cpu_count() or 1

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> JobFuture:
        """Run `fn(*args, **kwargs)` in a pool, and return a future for its result. `fn` may also be a task.

        If no pool takes the call, it waits, and a warning is logged after about 3 seconds.

        Raises:
            InvalidArgument: A pool could not find the function by its name, or an argument cannot be sent.
            NotFound: The queue does not exist. The default queue, `functions`, and the queues of tasks are created
                automatically.
            RuntimeError: The executor has been shut down.
        """
        is_task = _is_task(fn)
        if self._reuse is None and not (is_task and self._has_own_reuse(fn)):
            return self._submit(fn, args, kwargs, is_task)
        return as_future(self._submit_reusing(fn, [(args, kwargs)], deque())[0])

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        unordered: bool = False,
        reuse: bool = True,
    ) -> Iterator[T]:
        """Call `fn` for each item of the iterables, and return an iterator over the results.

        If a call fails, or you stop iterating, the calls that have not started are cancelled. Ctrl-C also cancels the
        running calls. The iterator raises the exception of a failed call.

        Args:
            fn: A function or a task.
            *iterables: The positional arguments of the calls, as for the built-in `map`.
            timeout: The seconds from now after which the iterator raises `TimeoutError`. `None` waits forever.
            chunksize: Accepted for compatibility. It has no effect, because pools group short calls automatically.
            buffersize: The maximum number of submitted calls whose results you have not read. This also limits how many
                calls run at once. `None` submits all calls immediately.
            unordered: If true, yield results as they finish instead of in order. It cannot be combined with
                `buffersize`.
            reuse: If false, these calls run even if results are stored, and their results replace the stored ones.
        """
        calls: Iterable[Any] = zip(*iterables, strict=False)
        if self._reuse is not None and buffersize is None and all(map(_is_ready, iterables)):
            calls = [*calls]
        return self.starmap(fn, calls, timeout, chunksize, buffersize, unordered, reuse)

    def starmap(
        self,
        fn: Callable[..., T],
        iterable: Iterable[Iterable[Any]],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        unordered: bool = False,
        reuse: bool = True,
    ) -> Iterator[T]:
        """Call `fn(*item)` for each item of `iterable`, and return an iterator over the results.

        The other arguments are the same as for `map`.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be 1 or more")
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer, or None")
        if buffersize is not None and (buffersize < 1 or unordered):
            raise ValueError("buffersize must be 1 or more, and cannot be combined with unordered")
        deadline = Deadline(timeout)
        begun: Begun = deque()
        is_task = _is_task(fn)
        prepared = None if is_task or buffersize is not None else self._call_maker().prepare(fn)
        calls: Iterator[object] = (self._submit(fn, tuple(each), {}, is_task, prepared, begun) for each in iterable)
        try:
            with _withdrawn(begun):
                if self._reuse is not None or (is_task and self._has_own_reuse(fn)):
                    if not isinstance(reuse, bool):
                        raise InvalidArgument(f"reuse is {shown(reuse)}", "give True or False")
                    send = partial(self._submit_reusing, fn, begun=begun, is_forced=not reuse)
                    arguments: Iterator[Arguments] = ((tuple(each), {}) for each in iterable)
                    if buffersize is None:
                        send(arguments, prepared=prepared, is_lazy=not _is_ready(iterable), reports=True)
                    calls = (send([each]) for each in arguments)
                deque(islice(calls, buffersize), maxlen=0)
                # The results in a private broker are read only by this program, as soon as they exist.
                if buffersize is None and len(begun) > 1 and self._broker is None:
                    begun[0]._reader.keep(begun)
        finally:
            if prepared is not None and self._maker is not None:
                self._maker.release(prepared.used)
        return _results_as_they_come(begun, deadline) if unordered else _results_in_order(begun, calls, deadline)

    def cancel_all(self) -> None:
        """Cancel all unfinished calls. Running calls are killed after the pool's `--cancel-grace`, by default 5 s."""
        for reader in self._readers.values():
            reader.withdraw_all(running=True)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop accepting calls, and release the executor's resources once all calls have finished.

        Args:
            wait: If true, return only when all futures are done. Otherwise the calls continue in the background, and
                the program does not exit before they finish.
            cancel_futures: If true, cancel the calls that no pool has leased yet.
        """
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
        self, error_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if isinstance(error, KeyboardInterrupt):
            with suppress(PenstockError):
                for reader in self._readers.values():
                    reader.let_calls_save()
                self.cancel_all()
        self.shutdown()

    def _forked(self) -> None:
        self._lock, self._maker, self._reuser = threading.RLock(), None, None
        self._fork_error = Closed(
            "this executor was made in the parent process", "create a new executor after the fork"
        )
        for reader in self._readers.values():
            reader.forked(self._fork_error)

    def _finish(self) -> None:
        for reader in self._readers.values():
            reader.join()
        if self._reuser is not None:
            self._reuser.report()
        maker, self._maker = self._maker, None
        if maker is not None and self._broker is None and not any(it.has_failures for it in self._readers.values()):
            maker.remove()
        if self._owns_client:
            self._client.close()
        if self._broker is not None:
            self._broker.close()

    def _submit(
        self,
        function: Any,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        is_task: bool,
        prepared: Prepared | None = None,
        begun: Begun | None = None,
    ) -> JobFuture:
        if is_task and self._broker is None:
            sender = _Sender(partial(self._send_task, begun))
            future: JobFuture = function.options(**self._options).submit(sender, *args, **kwargs)
            return future
        if is_task:  # the private pool knows no tasks, so it runs the task's function like any other function
            function = function.function
        with self._lock:
            job, when_done = self._job_of(function, prepared, args, kwargs, NO_HEADER)
            future = self._readers[self._queue].submit(job, self._calls.pickled_results, begun)
        if when_done is not None:
            future.add_done_callback(when_done)
        return future

    def _job_of(
        self,
        function: Any,
        prepared: Prepared | None,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        more: Mapping[str, str],
    ) -> Made:
        """Return the job for a call of a plain function, with the headers `more`. The caller holds the lock."""
        maker = self._call_maker()
        task, body, header, used = maker.make(function, args, kwargs, prepared)
        if self._latest is None or self._latest[0] != task or self._latest[1] is not header or self._latest[2] != more:
            job = pack_job(None, task, with_headers(self._options, {**header, **more}))
            if self._is_study:
                job = job._replace(args={**job.args, SAVED_VALUES: DISCARD})
            self._latest = task, header, more, job
        same = self._latest[3]
        return PackedJob(values.pack(body), same.header, same.args), partial(_release, maker, used) if used else None

    def _has_own_reuse(self, task: Any) -> bool:
        return self._broker is None and getattr(task, "_reuse_ms", None) is not None

    def _submit_reusing(
        self,
        function: Any,
        calls: Iterable[Arguments],
        begun: Begun,
        is_forced: bool = False,
        prepared: Prepared | None = None,
        is_lazy: bool = False,
        reports: bool = False,
    ) -> Begun:
        """Add the futures of these calls to `begun`, and return it. With `reports`, print the counts at once."""
        from .reuse.executors import Reuser  # imported here because few programs need it

        with self._lock:
            self._check_open()
            reuser = self._reuser = self._reuser or Reuser(self)
        reuser.submit(function, calls, begun, is_forced, prepared, is_lazy, reports)
        return begun

    def _call_maker(self) -> CallMaker:
        with self._lock:
            self._check_open()
            if self._maker is None:
                task = PICKLED if self._calls.is_pickled else FUNCTION
                create = self._options.get("create", self._queue == FUNCTIONS_QUEUE)
                if create is True and self._reuse is not None:
                    create = keeping([self._reuse.age_ms])
                reader = self._reader(self._queue, task, create)
                maker = CallMaker(self._client._connection, self._queue, self._calls)
                if self._reuse is not None:
                    from .reuse.executors import start_parts

                    self._first_start = start_parts(maker, self._calls, self._reuse)
                self._maker, reader.why_never = maker, maker.why_never
            return self._maker

    def _send_task(
        self, begun: Begun | None, queue: str, args: Any, *, task: str | None = None, **options: Any
    ) -> JobFuture:
        self._check_open()
        reader, options = self._for_task(queue, task, options)
        job = pack_job(args, task, options)
        with self._lock:
            self._check_open()
            return reader.submit(job, False, begun, unpacker_of(task))

    def _for_task(self, queue: str, task: str | None, options: dict[str, Any]) -> tuple[FutureReader, dict[str, Any]]:
        """Return the reader for a task's queue, and the options of its jobs with the headers for its bundle."""
        create = options.pop("create", False)
        if isinstance(task, BundledTask):
            options = self._client._run(self._client._with_bundle(queue, task, options))
        with self._lock:
            return self._reader(queue, task, create), options

    def _check_open(self) -> None:
        if self._fork_error is not None:
            raise self._fork_error
        if self._closed:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def _reader(self, queue: str, task: str | None, create: Any) -> FutureReader:
        """Return the FutureReader for a queue, creating the reader on first use.

        With `create`, also create a missing queue.
        """
        if queue not in self._readers:
            # Describe the queue, so that a missing queue raises an error or is created now.
            self._client._run(with_queue(queue, create, lambda: describe(queue), task))
            prints = self._broker is None or not self._broker.prints
            self._readers[queue] = FutureReader(self._client.producer(queue), prints, self._broker is not None)
            if self._is_study and self._broker is not None:
                self._readers[queue].interrupt_study = self._broker.interrupt
        return self._readers[queue]


def _patterns(files: Iterable[Any]) -> list[str]:
    """Validate the option `files`, and return its patterns as strings."""
    patterns = several(files, "files", 'paths or patterns, such as ["data/*.csv"]')
    if wrong := [each for each in patterns if not isinstance(each, str | os.PathLike)]:
        raise InvalidArgument(f"files has {shown(wrong[0])}", 'give paths or patterns, such as ["data/*.csv"]')
    patterns = [*map(os.fspath, patterns)]
    matching_files(patterns, os.getcwd())
    return patterns


def _wishes(
    bundle: bool | None, has_initializer: bool, env: Iterable[str], patterns: list[str], broker: LocalBroker | None
) -> Wishes | None:
    """Validate the bundle options of an executor, and return what its bundle should contain."""
    names = [*named_variables(several(env, "env", 'names of variables, such as ["DATA_SET"]'))]
    is_isolated = bool(bundle or has_initializer or names or patterns)
    if bundle is False and is_isolated:
        raise InvalidArgument("initializer, env and files travel in the bundle", "leave out bundle=False")
    if broker is not None:
        return Wishes(True, True, names, (), broker.environment, broker.secrets)
    return None if bundle is False else Wishes(is_isolated, is_isolated, names, patterns)


def _is_task(function: object) -> bool:
    """Return whether `function` is a task. Plain functions are ruled out first, because the protocol check is slow."""
    return not isinstance(function, FunctionType | BuiltinFunctionType | partial) and isinstance(function, TaskLike)


def _is_ready(iterable: object) -> bool:
    """Return whether all items already exist, so that iterating runs no code that could change an earlier item."""
    return type(iterable) in (list, tuple, range, set) or type(iterable).__name__ in ("ndarray", "Series")


def _release(maker: CallMaker, used: Sequence[str], future: futures.Future[Any]) -> None:
    """Release the large stored values that a finished call has used.

    A failed call keeps its values, because its job may be retried.
    """
    if future.cancelled() or future.exception() is None:
        maker.release(used)


def _give_up(readers: Mapping[str, FutureReader], client: Client) -> None:
    """Fail all calls of a local executor, because its broker or its pool has exited."""
    for reader in readers.values():
        reader.lost = broken_pool(Closed("the private broker or its pool has exited"))
    client._connection.end()


def _close_later(readers: Mapping[str, FutureReader], client: Client, broker: LocalBroker, pid: int) -> None:
    """Stop the processes of a local executor that was dropped without `shutdown`, once its calls have finished."""

    def close() -> None:
        for reader in readers.values():
            reader.join()
        client.close()
        broker.close()

    if os.getpid() == pid:
        threading.Thread(target=close, name="end of an executor", daemon=True).start()


def _results_in_order(begun: Begun, calls: Iterator[object], deadline: Deadline) -> Iterator[Any]:
    def take() -> Any:
        result = begun[0].result(deadline.left_s)
        begun.popleft()
        next(calls, None)  # submit the next call, which appends its future to `begun`
        return result

    with _withdrawn(begun):
        while begun:
            yield take()  # storing the result in a variable would keep it in memory until the next result is read


def _results_as_they_come(begun: Begun, deadline: Deadline) -> Iterator[Any]:
    with _withdrawn(begun):
        for future in futures.as_completed([*map(as_future, begun)], deadline.left_s):
            yield future.result()


@contextmanager
def _withdrawn(calls: Iterable[JobFuture | StoredResult]) -> Iterator[None]:
    """Cancel the calls that have not started if the block raises an exception.

    On Ctrl-C, also cancel the running calls. The signal reaches a program's child processes, but not a pool's workers.
    """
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
    """A stand-in for the client, passed to a task's `submit` so that the job goes through the executor."""

    def __init__(self, send: Callable[..., Any]) -> None:
        self.submit = send
