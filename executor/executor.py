"""An implementation of `concurrent.futures.Executor` that runs calls in pools.

Each call becomes a job, so it survives a restart of the broker and runs again if its pool dies. This module checks
the arguments, and `Submitter` does the work. Its modules are imported on first use, so that a private broker can start
in the meantime.
"""

import os
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent import futures
from contextlib import suppress
from functools import partial
from importlib import import_module
from operator import index, length_hint
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, Unpack

import penstock.executor

from ..client.connection.steps import Deadline
from ..client.jobs.functions import FUNCTIONS_QUEUE
from ..client.jobs.inputs import Handle, contains
from ..client.jobs.reuse_options import NO_REUSE, check_version, read_patterns, retention_options, reuse_ms_of
from ..client.jobs.spec import JOB_NAMES, Reuse, check_job_names, list_job_options, spec_for, with_lists
from ..client.jobs.support import EXECUTOR, LOCAL
from ..client.types.checks import check_list
from ..client.types.guesses import explain_attributes, explain_keywords, list_options, refuse_option
from ..client.types.message_options import JobOptions
from ..common.errors import InvalidArgument, PenstockError, shown
from ..common.library_values import to_built_in
from ..common.moved import keep_stored_names
from ..common.signatures import read_signature
from ..common.units import Duration
from ..common.warnings import warn_once
from ..protocol.headers import FUNCTION, PICKLED
from .cluster_settings import (
    START_ONCE_HINT,
    UNSUPPORTED_OPTION_HINTS,
    allocator_fields,
    count_script_copies,
    warn_of_unused_nodes,
)
from .local.broker import LocalBroker
from .local.lifetime import take_over
from .study import study_in

if TYPE_CHECKING:
    from ..client.code.program import BundleSettings
    from .futures.futures import Begun
    from .submitter import Submitter


SEEN_KEYWORDS_MAX = 1_000  # An executor checks at most this many different pairs of a function and its keywords.
NOT_HERE = {
    "max_workers": "the ranks of the pools decide how many calls run at once; for fewer, use map(..., buffersize=N), "
    "or limit the queue for all programs: penstock queue configure NAME --max-leased N; "
    "for processes of your own, use Executor.local(max_workers=N)",
    "mp_context": "the pool starts the processes",
    "max_tasks_per_child": "start the pool with --jobs-per-process N",
}


@explain_attributes("Executor")
class Executor(futures.Executor):
    """An executor that runs functions in pools. Use it like `concurrent.futures.ProcessPoolExecutor`.

    `Executor()` sends calls to a running broker, whose pool must allow the function's module with `--allow`.
    `Executor.local()` starts a private broker and pool instead. The functions need no `@task`. There is no
    `max_workers`: the ranks of the pools decide how many calls run at once.

    **Code.** Your program's own modules, meaning the `.py` files that are not installed, are read at the first call and
    sent as a bundle of at most 256 MiB. A pool with `--allow '*'` runs the bundle. Any other pool runs its own files,
    and the call fails if they differ in more than comments and layout. Installed libraries and compiled extensions are
    not sent. After `importlib.reload` or IPython's autoreload, later calls run the new code.

    **The script.** A function from the script or a notebook needs a pool with the same Python version. Such functions
    and classes travel by value, so move them into a module if their identity or their qualified names matter. The
    script's globals that they use are sent along, and must be picklable. Each worker keeps its copy between calls. A
    NumPy view arrives as an array of its own, unless it and its base are both globals.

    **Tasks.** A task's jobs go to the task's queue, where a pool runs its own copy of the task. The executor's job
    options apply to them, the stricter `reuse` wins, and a new `version` runs them again. An executor with
    `initializer`, `env`, `files` or `state` refuses tasks. With `bundle=True`, it accepts only tasks that have that
    option too.

    **State.** Worker processes import modules again. With `Executor.local()` or `state=True`, they also get what your
    program has changed in its own modules, common settings of libraries, and `sys.argv`. Otherwise calls fail if
    they read your program's arguments or a variable that it has set, or can reach a global with another value in the
    pool. If the script has configured a library with a setter that workers do not repeat, `submit` raises
    `InvalidArgument` unless there is an `initializer`. If a worker's import would empty a file that your program has
    open for writing, the call fails instead. Modules may open files for appending, and empty lock files in any mode.

    **Working directory.** Calls run in the pool's working directory, unless the function is from a module that the pool
    lacks. If the pool's host can see your directory, a call fails if it opens a relative path that is another file
    there. With `initializer`, `env`, `files`, `state` or `bundle=True`, the executor gets worker processes of its own,
    which run in your program's working directory; these options imply `pickled=True`. If the pool's host lacks that
    directory, the calls run in a temporary copy. A call that leaves a new or changed file there fails with an error
    that names the file, because the pool deletes the copy. Return the data instead, and keep caches in
    `tempfile.gettempdir()`. The lines that a `logging.FileHandler` writes there arrive on your program's stderr.

    **Large values.** Arguments and results may exceed `max_message`, and a large value that several calls share is
    stored only once. Each call gets its own, writable copy of an argument. A `numpy.memmap` argument that is read-only
    or larger than 256 MiB is mapped from its file; above that size, the pool must be able to see the file. A
    `numpy.memmap` that is a global writes to its file, or is read-only if the pool cannot see the file. Changes to an
    argument never reach its file. A call sees an array as it was at `submit`. `Executor.local()` passes large values
    through files in `TMPDIR`, so choose a directory on a large disk. The results of `map` wait in memory until you read
    them. With `buffersize`, a stream of any length needs constant memory and disk space.

    **Output.** What a call prints, logs or warns appears in your program about once a second, or less often if it
    prints much. All of it arrives before the result, up to 64 MiB for each call. Of a task, an MPI call, a call that
    is killed, or a study's call in a notebook or on a cluster, only the latest 1,000 lines or 64 KiB may arrive each
    time, with 2,000 characters each. Missing lines are logged as an error, and never fail the call. The output of C
    code and subprocesses goes only to the pool's stderr.

    **Errors.** A future raises a built-in exception such as `ValueError` unchanged, and its `__cause__` is a
    `JobFailed` with the traceback. For other exceptions, it raises the `JobFailed` itself, unless results are pickled.
    A call is retried if its process or pool is lost, and fails after five crashes, with a `JobFailed` that is also a
    `BrokenProcessPool`. After an exception, it is retried only if you pass `max_failures`. `sys.exit` in a call raises
    `JobFailed` in the program.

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
            for its files. Hidden files match only if the pattern has the dot. Calls open the files by a relative path,
            or relative to `__file__`. A pool that shares your disk reads the originals. With `reuse`, this option
            also declares the input files that Penstock cannot notice, and `[]` says that there are none. A call that
            has used a subprocess or unknown compiled code is reused only with that declaration.
        bundle: `None` sends your modules. `False` sends only the calls, and compares nothing. `True` also gives
            the executor worker processes of its own.
        state: Send the values that your program has changed in its own modules, the settings of libraries, and
            `sys.argv`. **Anyone who may read the queue can then read them.**
        reuse: `True`, or the greatest age of a result, such as `"30d"`. A call with the same arguments and the same
            code as an earlier call of yours then takes that call's result, or waits for it. The code is the syntax of
            your own modules that the function can reach, the values of the globals and closure variables that it uses,
            and `initializer`, `env` and `files`. A call runs again if a file, an environment variable or a library
            that it has used has changed. A call that has used a server or the date is reused only if you give an age.
            Equal calls are separate samples if they are in one `map`, or if you have not yet read the result of the
            earlier one.
        version: With `reuse`, a string that stands for the code, the globals and the libraries. Results are reused
            until you change the string. Closure variables, `initargs`, environment variables and files still count.
        **options: The `JobOptions` for all calls, such as `priority` or `time_limit`, except `id`, `if_exists` and
            `once`.

    Raises:
        InvalidArgument: An option is invalid or not supported.
    """

    _broker: LocalBroker | None = None

    def __init__(
        self,
        endpoint: str | Sequence[str] | penstock.Client | None = None,
        *,
        queue: str = FUNCTIONS_QUEUE,
        pickled: bool = False,
        pickled_results: bool = False,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        env: Iterable[str] = (),
        files: Iterable[str | os.PathLike[str]] | None = None,
        bundle: bool | None = None,
        state: bool = False,
        reuse: bool | Duration = NO_REUSE,
        version: str | None = None,
        **options: Unpack[JobOptions],
    ) -> None:
        from .calls import CallOptions
        from .specs import Specs
        from .submitter import Submitter

        _refuse_process_options(endpoint, options := with_lists(options))
        _check_names(options, "Executor")
        job_options: dict[str, Any] = {name: value for name, value in options.items() if name not in NOT_HERE}
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")

        # Validate the options, and collect those that determine how calls and their code are sent.
        patterns = _patterns(files)
        bundle_settings = _wishes(bundle, initializer is not None, env, patterns or [], state, self._broker)
        reuse_age_ms = reuse_ms_of(reuse)
        check_version(version, reuse_age_ms is not None)
        is_isolated = bundle_settings is not None and bundle_settings.is_isolated
        call_options = CallOptions(
            bundle_settings,
            is_pickled=pickled or pickled_results or is_isolated,
            pickled_results=pickled_results,
            setup=self._broker.setup if self._broker else "",
            initializer=None if initializer is None else partial(initializer, *initargs),
            is_local=self._broker is not None,
            is_study=self._broker is not None and self._broker.study is not None,
        )

        # Build the spec, which holds the queue and the job options of the calls.
        # Only the default queue is created unasked. A new queue keeps its results long enough for `reuse`.
        create = to_built_in(options.get("create", queue == FUNCTIONS_QUEUE))
        spec_options = {**job_options, "create": retention_options([reuse_age_ms]) if create is True else create}
        spec = spec_for(
            LOCAL if self._broker else EXECUTOR, queue, PICKLED if call_options.is_pickled else FUNCTION, spec_options
        )
        spec.pack(b"")  # reject invalid options early
        # `Specs` derives the spec of each call from this spec. If the user has passed `reuse=False`, it also makes
        # tasks run although their results are stored.
        spec = spec._replace(reuse=None if reuse_age_ms is None else Reuse(reuse_age_ms, False, version))
        worker_options = {
            "initializer": initializer is not None,
            "env": bundle_settings is not None and bundle_settings.env,
            "files": patterns,
            "state": state,
            "bundle": bundle,
        }
        given_names = [name for name, value in worker_options.items() if value]
        self._specs = Specs(spec, job_options, self._broker, to_built_in(reuse) is False, given_names)

        self._seen_keywords: set[tuple[object, ...]] = set()  # See `_warn_of_options`.
        try:
            self._submitter = Submitter(endpoint, self._broker, self._specs, call_options, patterns)
        # A user who passes a directory as the endpoint probably wants `Executor.local`.
        except InvalidArgument as error:
            if error.message.startswith("endpoint is") and (directory := _read_directory(endpoint)):
                hint = f'for a directory, write Executor.local({directory!r}); for a broker, give "tcp://HOST:PORT"'
                raise InvalidArgument(error.message, hint) from None
            raise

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

        Arguments and results may be any picklable objects. The worker processes get your environment, your working
        directory and the state of your modules. The script needs no `if __name__ == "__main__":`, and notebooks work
        too. No other user can reach the broker. Its processes and files disappear at `shutdown`, or when your program
        exits, even after `kill -9`.

        A task runs with the options that it sets, such as its time limit, retries, cores, `validate`, `reuse` and
        `version`. If this machine lacks what a call needs, you get a warning, and the call runs with what there is.
        The arguments are pickled, so they need not fit the annotations. A call that raises an exception is retried only
        if the task has `max_failures` or another retry option. A batch task without `ranks` gets one job from keyword
        arguments, or the list of jobs that you pass. If a call has futures as arguments, the worker runs `validate`,
        and a refusal fails the call.

        A task's `rate` limits its calls and their retries, together with the other tasks of its queue. Calls that wait
        for their turn hold no worker, and may start in another order.

        A task runs with the `around_job` and `around_worker` hooks that its module defines or imports, and with those
        that the script defines. Their code and inputs count for `reuse`. The hooks of Penstock's Django app do not run.
        If a hook of the script uses a global that cannot be pickled, such as a `ContextVar`, the call is refused, so
        move that global into a module. An `around_worker` hook starts once, after the `initializer` and before the
        worker's first call of such a task. If it raises an exception, that call fails. On MPI ranks, it counts for that
        call's time limit.

        Plain functions, including `task.function`, have neither a rate nor hooks. They share the worker processes with
        tasks, and so see the globals that a hook has set there.

        Args:
            directory: A directory in which results are kept for later runs, even after a crash or a reboot. It is
                created if needed, and only one program can use it at a time. It implies `reuse=True`, and with
                `reuse=False` all calls run again. Results stay until you run `penstock study prune`. The next run of a
                script that was interrupted keeps all its finished calls, and the others continue with the values and
                steps that they have saved. If an earlier executor of this program still has the directory, as when a
                notebook cell runs again, its calls are awaited and it is shut down.
            max_workers: The number of worker processes, by default one for each core.
            initializer: A function that each worker process calls before its first call.
            initargs: The arguments of `initializer`.
            max_tasks_per_child: Replace each worker process after this many calls.
            **options: Other arguments of `Executor`, except `endpoint` and `queue`.

        Raises:
            ValueError: `max_workers` or `max_tasks_per_child` is less than 1.
            AlreadyExists: Another program is using `directory`, or an executor inside its `with` block is.
            InvalidArgument: An option is invalid or not supported.
        """
        if max_workers is not None and index(max_workers) < 1:
            raise ValueError("max_workers must be greater than 0")
        if not isinstance(directory, str | os.PathLike | None):
            raise InvalidArgument(f"directory is {shown(directory)}", 'write Executor.local("study", max_workers=4)')
        warn_of_unused_nodes()
        options |= {"initializer": initializer, "initargs": initargs}
        # The None says that there are no settings for a cluster.
        return cls._private(directory, max_workers and index(max_workers), max_tasks_per_child, None, options)

    @classmethod
    def cluster(
        cls,
        directory: str | os.PathLike[str],
        *,
        time: Duration = "1h",
        cpus: int | None = None,
        node_ranks: int | None = None,
        node_memory: int | str | None = None,
        node_gpus: int = 0,
        nodes: int = 1,
        min_nodes: int = 0,
        max_nodes: int = 10,
        waiting: int = 10,
        idle: Duration = "5m",
        save: Duration = "60s",
        setup: str | Sequence[str] = "",
        options: str | Sequence[str] = (),
        manager: str | None = None,
        address: str = "",
        **more: Any,
    ) -> Self:
        """Return an executor like `Executor.local(directory)` that runs its calls on the nodes of Slurm or PBS.

        On a login node, it requests nodes while calls are waiting, and releases them when the program ends. Inside a
        batch job, it uses all nodes and CPUs of that job, and ignores the settings that describe allocations. Without a
        batch system, it runs the calls on this machine, with a warning.

        The nodes must see `directory`, your working directory and your Python environment under the same paths. Their
        connections are encrypted, with keys that last for this run. If no nodes can be had, the futures of the waiting
        calls raise a `PenstockError` with the reason.

        Args:
            directory: The study directory, as for `Executor.local`. Each of the two reuses the other's results.
            time: How long an allocation lasts. Calls that are still running at its end start again on another node.
            cpus: The CPUs to request on each node. By default, whole nodes are requested.
            node_ranks: How many calls run at once on a node. The default is one for each GPU, or else for each CPU.
            node_memory: The memory to request on each node, such as `"64GiB"`.
            node_gpus: The GPUs to request on each node.
            nodes: The nodes of one allocation. An MPI call that needs more gets a larger allocation.
            min_nodes: Keep this many nodes even when no call is waiting.
            max_nodes: The most nodes at once, including the pending ones.
            waiting: The most pending allocations.
            idle: Release an allocation that has had no calls for this long.
            save: How long before the end of an allocation its calls are asked to save their state.
            setup: Shell commands that an allocation runs first, such as `"module load cuda"`. They also run in your own
                batch job. Results are computed again if these commands, the files that they `source` or the modules
                that they load have changed. After any other change of their effect, pass `reuse=False`. Runs
                with and without a `setup` share, with a warning, the results of calls that have neither run a command
                nor read an environment variable.
            options: Options for `sbatch` or `qsub`, such as `["--partition=main"]`.
            manager: `"slurm"` or `"pbs"`. By default, the one that is installed.
            address: `"HOST"` or `"HOST:PORT"`, at which the nodes reach this machine. By default, they try all its
                addresses, at a free port.
            **more: Other arguments of `Executor.local`, except `max_workers`. `ranks`, `memory` and `gpus` are options
                of the calls, and not of the nodes.

        Raises:
            AlreadyExists: Another program is using `directory`.
            InvalidArgument: A setting is invalid, or `srun` or `mpirun` has started several copies of the script.
        """
        settings = allocator_fields(locals())  # It picks the settings from this method's arguments.
        for name in sorted(more.keys() & UNSUPPORTED_OPTION_HINTS.keys()):
            raise InvalidArgument(f"Executor.cluster has no {name}", UNSUPPORTED_OPTION_HINTS[name])
        if not isinstance(directory, str | os.PathLike):
            raise InvalidArgument(f"directory is {shown(directory)}", 'write Executor.cluster("study", time="2h")')
        if (copies := count_script_copies()) > 1:
            raise InvalidArgument(f"srun or mpirun has started {copies} copies of this script", START_ONCE_HINT)
        return cls._private(directory, None, more.pop("max_tasks_per_child", None), settings, more)

    @classmethod
    def _private(
        cls, directory: Any, ranks: int | None, per_child: int | None, cluster: Mapping[str, Any] | None,
        options: dict[str, Any],
    ) -> Self:  # fmt: skip
        """Start a private broker, and return its executor. `cluster` has the settings for nodes, or is None.

        `ranks` and `per_child` are `max_workers` and `max_tasks_per_child`. A study is the `directory` in which results
        are kept.
        """
        if per_child is not None and index(per_child) < 1:
            raise ValueError("max_tasks_per_child must be greater than 0")
        for name in sorted(options.keys() & {"endpoint", "queue"}):
            hint = f"leave it out, or write Executor({name}=...)"
            hint += '; a queue of PBS goes into options=["-q", "NAME"]' * bool(cluster and name == "queue")
            raise InvalidArgument(f"a {'cluster' if cluster else 'local'} executor has no {name}", hint)

        _check_names(options, "Executor.cluster" if cluster else "Executor.local")
        # A study always stores its results. There, `reuse=False` only forces the calls to run again.
        is_forced = directory is not None and to_built_in(options.get("reuse")) is False
        if directory is not None and (is_forced or "reuse" not in options):
            options["reuse"] = True
        study = None if directory is None else study_in(directory, must_exist=False)
        if study is not None:
            take_over(study)  # Shut down an earlier executor of this process that uses the same study.

        # Create the executor without its constructor, which `_use_broker` calls after it has set the broker.
        executor = cls.__new__(cls)
        Executor._use_broker(
            executor,
            LocalBroker(ranks, per_child and index(per_child), study, cluster, meanwhile=_import_parts),
            options,
            is_forced,
        )
        return executor

    def _use_broker(self, broker: LocalBroker, options: Mapping[str, Any], is_forced: bool) -> None:
        """Initialize this executor for its private broker, and close the broker if that fails.

        With `is_forced`, calls run again even if their results are stored.
        """
        from .specs import force_rerun

        self._broker = broker
        try:
            Executor.__init__(self, broker.endpoint, **{"pickled_results": True, "bundle": True, **options})
        except BaseException:
            broker.close()
            raise
        self._specs.plain = force_rerun(self._specs.plain, is_forced)

    @property
    def num_workers(self) -> int:
        """The number of calls that can run at once, which is the number of ranks in all pools of the queue."""
        return self._submitter.count_workers()

    @property
    def _max_workers(self) -> int:
        """Dask reads this attribute to decide how many calls it submits at once."""
        return self.num_workers or os.cpu_count() or 1

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> penstock.JobFuture:
        """Run `fn(*args, **kwargs)` in a pool, and return a future for its result. `fn` may also be a task.

        An argument may be a future, a job or a job array, also inside lists, tuples and dictionaries. The call then
        waits for it, and gets its result. If it fails, the returned future raises its exception.

        If no pool takes the call, it waits, and a warning is logged after about 3 seconds.

        Raises:
            InvalidArgument: A pool could not find the function by its name, or an argument cannot be sent.
            NotFound: The queue does not exist. The default queue, `functions`, and the queues of tasks are created
                automatically.
            RuntimeError: The executor has been shut down.
        """
        # Warn once about keywords that look like job options, but that the function does not accept.
        if kwargs and (id(fn), *kwargs) not in self._seen_keywords:
            _warn_of_options(fn, kwargs, self._seen_keywords)
        spec, fn = self._specs.resolve(fn)
        return self._submitter.submit(spec, fn, args, kwargs)

    def options(
        self, *, reuse: bool | Duration | None = None, version: str | None = None, **options: Unpack[JobOptions]
    ) -> penstock.executor.Stage:
        """Return this executor with other options for some calls, as in `executor.options(cores=2).submit(fit, data)`.

        The result has the methods `submit`, `map` and `starmap`, and uses this executor's workers. With `ranks=N`, a
        function runs on N MPI ranks, which share `MPI.COMM_WORLD`, and its future gets the result of rank 0.

        Args:
            reuse: As for the executor. `False` runs these calls even if their results are stored.
            version: As for the executor, for these calls.
            **options: The `JobOptions`, except `id`, `if_exists` and `once`. They override the options of the executor
                and of a task.

        Raises:
            InvalidArgument: An option is invalid or not supported.
        """
        from .stages import Stage

        check_job_names(options, EXECUTOR, Executor.options)
        options = with_lists(options)
        # Pack an empty job, only to reject invalid options early.
        spec_for(LOCAL if self._broker else EXECUTOR, self._specs.plain.queue, FUNCTION, options).pack(b"")
        check_version(version, reuse_ms_of(reuse) is not None or self._specs.plain.reuse is not None)
        reuse_options = {name: value for name, value in (("reuse", reuse), ("version", version)) if value is not None}
        return Stage(self, {**options, **reuse_options})

    def __repr__(self) -> str:
        broker = self._broker
        pending = sum(reader.count_pending() for reader in [*self._submitter.readers.values()])
        location = f"for the queue {self._specs.plain.queue}"
        if broker is not None:
            location = (
                f"with {broker.ranks} local workers" if broker.nodes is None else f"on up to {broker.nodes.most} nodes"
            )
            location += f" in {broker.study.parent}" if broker.study else ""
        return f"<{type(self).__name__} {location}, {'shut down, ' * self._submitter.is_closed}{pending} pending>"

    @explain_keywords
    def map[T](
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        unordered: bool = False,
        reuse: bool = True,
        progress: bool = False,
    ) -> Iterator[T]:
        """Call `fn` for each item of the iterables, and return an iterator over the results.

        If a call fails, or you stop iterating, the calls that have not started are cancelled. Ctrl-C also cancels the
        running calls. The iterator raises the exception of a failed call.

        Args:
            fn: A function or a task.
            *iterables: The positional arguments of the calls, as for the built-in `map`.
            timeout: The seconds from now after which the iterator raises `TimeoutError`. `None` waits forever.
            chunksize: How many calls share one job, which makes tiny calls much faster. Each call still fails alone,
                and has its own seed and steps. After a crash, finished calls of the job may run again. Calls stay
                single jobs if they need to: tasks, calls with `reuse`, `time_limit`, `max_failures`, `ttl` or
                `max_tasks_per_child`, and in a queue with a rate limit or a result queue.
            buffersize: The maximum number of submitted calls whose results you have not read. This also limits how many
                calls run at once. `None` submits all calls immediately. Without `reuse`, a shared broker deletes
                the results that have been received whenever they add up to 128 MiB.
            unordered: If true, yield results as they finish instead of in order. It cannot be combined with
                `buffersize`.
            reuse: If false, these calls run even if results are stored, and their results replace the stored ones.
            progress: If true, show how many calls are done, failed and reused, and the time left.
        """
        # The zip's class tells `starmap` whether all items already exist, and `iterables` lets it inspect them.
        calls: Any = (_ReadyZip if all(map(_is_ready, iterables)) else _Zip)(*iterables, strict=False)
        calls.iterables = iterables
        return self.starmap(fn, calls, timeout, chunksize, buffersize, unordered, reuse, progress)

    @explain_keywords
    def starmap[T](
        self,
        fn: Callable[..., T],
        iterable: Iterable[Iterable[Any]],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        unordered: bool = False,
        reuse: bool = True,
        progress: bool = False,
    ) -> Iterator[T]:
        """Call `fn(*item)` for each item of `iterable`, and return an iterator over the results.

        The other arguments are the same as for `map`.
        """
        from .map_results import yield_as_completed, yield_in_order
        from .specs import force_rerun

        if index(chunksize) < 1:
            raise ValueError("chunksize must be 1 or more")
        buffersize = to_built_in(buffersize)
        reuse = to_built_in(reuse)
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer, or None")
        if buffersize is not None and (buffersize < 1 or unordered):
            raise ValueError("buffersize must be 1 or more, and cannot be combined with unordered")

        deadline = Deadline(timeout)
        spec, fn = self._specs.resolve(fn)
        if spec.reuse is not None and not isinstance(reuse, bool):
            raise InvalidArgument(f"reuse is {shown(reuse)}", "give True or False")
        # `map` passes a `_Zip`, which keeps the original iterables. They are inspected here without consuming them.
        columns = iterable.iterables if isinstance(iterable, _Zip) else (iterable,)
        # Calls that take futures or jobs as arguments (each a `Handle`) cannot share a job.
        # With a `chunksize` of 1, the search for such arguments is skipped.
        chunksize = 1 if chunksize == 1 or contains(columns, Handle) else chunksize
        spec = force_rerun(spec, not reuse)
        # `is_ready` says that all arguments already exist, so that iterating cannot change an earlier one.
        is_ready = _is_ready(iterable) or type(iterable) is _ReadyZip
        begin = partial(self._submitter.begin_map, spec, fn, iterable, is_ready, chunksize, buffersize)

        # `begin` submits the first calls, and adds their futures to its argument. It returns an iterator that submits
        # the other calls.
        if not progress:
            begun: Begun = deque()
            calls = begin(begun)
            return yield_as_completed(begun, deadline) if unordered else yield_in_order(begun, calls, deadline)

        from .map_progress import CountedCalls

        # A `CountedCalls` collects the futures too, and shows the progress.
        # The label is the name of the function, or of a partial's function. The total is estimated from the shortest
        # iterable.
        name = getattr(getattr(fn, "func", fn), "__name__", "calls")
        counter = CountedCalls(name, min(map(length_hint, columns), default=0))
        try:
            calls = begin(counter)
        except BaseException:
            counter.close()
            raise
        # Without a `buffersize`, all calls have been submitted by now, so the total is final.
        if buffersize is None:
            counter.mark_complete()
        return counter.close_after(
            yield_as_completed(counter, deadline) if unordered else yield_in_order(counter, calls, deadline)
        )

    def cancel_all(self) -> None:
        """Cancel all unfinished calls. Running calls are killed after the pool's `--cancel-grace`, by default 5 s."""
        for reader in self._submitter.readers.values():
            reader.withdraw_all(running=True)

    def terminate_workers(self) -> None:
        """Stop all calls, including the running ones, and shut the executor down without waiting.

        Calls that have not started are cancelled. With `Executor.local()`, the futures of running calls raise
        `BrokenProcessPool`, and the worker processes exit within a few seconds. A shared pool keeps running: only this
        executor's calls are cancelled, as by `cancel_all`.
        """
        self._submitter.refuse_calls()
        try:
            for reader in self._submitter.readers.values():
                reader.abort(fails_leased=self._broker is not None)
        finally:
            self.shutdown(wait=False)

    def kill_workers(self) -> None:
        """Do the same as `terminate_workers`, which also kills the calls that ignore the request to stop."""
        self.terminate_workers()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stop accepting calls, and release the executor's resources once all calls have finished.

        Args:
            wait: If true, return only when all futures are done. Otherwise the calls continue in the background, and
                the program does not exit before they finish.
            cancel_futures: If true, cancel the calls that no pool has leased yet. After Ctrl-C, a private executor also
                stops its running calls, unless the program has submitted another call since then.
        """
        self._submitter.shutdown(wait, cancel_futures)

    def __enter__(self) -> Self:
        self._submitter.is_entered = True
        return self

    def __exit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Shut down, and wait for all calls.

        After Ctrl-C, first let running calls save their state, and cancel them.
        """
        self._submitter.is_entered = False
        if isinstance(error, KeyboardInterrupt):
            with suppress(PenstockError):
                for reader in self._submitter.readers.values():
                    reader.let_calls_save()
                self.cancel_all()
        self.shutdown()


def submitter_of(executor: Executor) -> Submitter:
    """Return the internal side of an executor, for adapters."""
    return executor._submitter  # noqa: SLF001


def _import_parts() -> None:
    """Import the modules that the first call of a private executor needs."""
    for name in (".submitter", "..capture.objects.pickling"):
        import_module(name, __package__)


def _refuse_process_options(endpoint: object, options: Mapping[str, object]) -> None:
    """Raise InvalidArgument for the arguments of `ProcessPoolExecutor` that a shared pool cannot follow."""
    if isinstance(endpoint, int):
        hint = f'give an endpoint such as "tcp://127.0.0.1:7470", or write Executor.local(max_workers={endpoint})'
        raise InvalidArgument(f"endpoint is {endpoint}", hint)
    for name in NOT_HERE.keys() & {name for name, value in options.items() if value is not None}:
        raise InvalidArgument(f"a Penstock executor has no {name}", NOT_HERE[name])


def _check_names(options: Iterable[str], call: str) -> None:
    """Raise InvalidArgument if an option is unknown to `call`, which is "Executor" or one of its class methods."""
    for name in options:
        if name not in JOB_NAMES and name not in NOT_HERE and name not in _OF_CONSTRUCTOR:
            refuse_option(name, call, _list_options(call))


def _list_options(call: str) -> list[str]:
    """Return all options of `call`, which passes those that it does not know on to the constructor."""
    names = list_job_options(EXECUTOR, Executor.__init__)
    if call == "Executor":
        return names
    names = list_options(Executor.local) + [name for name in names if name not in ("endpoint", "queue")]
    if call == "Executor.cluster":
        names = list_options(Executor.cluster) + [name for name in names if name not in UNSUPPORTED_OPTION_HINTS]
    return [*dict.fromkeys(names)]


def _read_directory(endpoint: object) -> str:
    """Return an invalid endpoint as a path if it may be meant as one, or else ""."""
    is_path = isinstance(endpoint, os.PathLike) or (isinstance(endpoint, str) and ":" not in endpoint)
    return str(endpoint) if is_path else ""


def _warn_of_options(function: Any, keywords: Collection[str], seen: set[tuple[object, ...]]) -> None:
    """Warn of keywords that the function lacks, if they are options of jobs here or in other tools.

    The function's id and the keywords are added to `seen`, so that the caller can skip further calls of this kind.
    """
    if len(seen) >= SEEN_KEYWORDS_MAX:
        return
    seen.add((id(function), *keywords))

    wrapped = function.func if isinstance(function, partial) else function
    if hasattr(wrapped, "__signature__"):  # A wrapper may accept more than it declares.
        return
    try:
        parameters = read_signature(function, follow_wrapped=False).parameters
    except TypeError, ValueError:  # Some compiled functions have no signature.
        return
    if any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters.values()):
        return

    for name in keywords:
        if name not in parameters:
            _warn_of_option(name)


def _warn_of_option(name: str) -> None:
    """Warn that the keyword `name` was passed to the function, if it is a job option here or in another tool."""
    from ..protocol.option_hints import translate_option  # Only mistakes need this table.

    accepted = list_job_options(EXECUTOR, Executor.options)
    advice = f"pass {name} there" if name in accepted else translate_option(name, "Executor.options", accepted)
    if advice:
        warn_once(
            f"submit passes {name} to the function, which has no such parameter. "
            f"Options of a call go into executor.options(...).submit(...): {advice}"
        )


def _patterns(files: Iterable[Any] | None) -> list[str] | None:
    """Validate the option `files`, and return its patterns as strings, or None without that option."""
    from ..capture.code.surroundings import matching_files

    patterns = read_patterns(files)
    matching_files(patterns or (), os.getcwd())  # This raises InvalidArgument if a pattern matches no file.
    return patterns


def _wishes(
    bundle: bool | None, has_initializer: bool, env: Iterable[str], patterns: list[str], state: bool,
    broker: LocalBroker | None,
) -> BundleSettings | None:  # fmt: skip
    """Validate the options for the bundle, which carries the program's code to the pools, and return its settings.

    Return None if no bundle is sent. An isolated executor has worker processes of its own, which a private `broker`
    always provides.
    """
    from ..capture.code.surroundings import read_variables
    from ..client.code.program import BundleSettings

    variable_names = [*read_variables(check_list(env, "env", 'names of variables, such as ["DATA_SET"]'))]
    state = to_built_in(state)
    bundle = to_built_in(bundle)
    if not isinstance(state, bool):
        raise InvalidArgument(f"state is {shown(state)}", "give True or False")

    is_isolated = bool(bundle or has_initializer or variable_names or patterns or state)
    if bundle is False and is_isolated:
        raise InvalidArgument("initializer, env, files and state travel in the bundle", "leave out bundle=False")
    # The first two fields are `is_isolated` and `is_exclusive`, and the last is `sends_state`.
    if broker is not None:
        return BundleSettings(True, True, variable_names, (), broker.environment, broker.secrets, True)
    return (
        None
        if bundle is False
        else BundleSettings(is_isolated, is_isolated, variable_names, patterns, sends_state=state)
    )


def _is_ready(iterable: object) -> bool:
    """Return whether all items already exist, so that iterating runs no code that could change an earlier item."""
    return type(iterable) in (list, tuple, range, set) or type(iterable).__name__ in ("ndarray", "Series")


class _Zip(zip):  # type: ignore[type-arg]
    """A `zip` that knows its iterables."""

    iterables: Sequence[Iterable[Any]]


class _ReadyZip(_Zip):
    """A `zip` of iterables whose items already exist."""


_OF_CONSTRUCTOR = frozenset(Executor.__init__.__kwdefaults__ or ())

keep_stored_names(__name__)
