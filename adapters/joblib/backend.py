"""The joblib backend, which submits each batch of calls as a job through an `Executor`."""

import os
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, Unpack

from joblib.parallel import AutoBatchingMixin, ParallelBackendBase, SequentialBackend

from ...client import Client
from ...client.jobs.functions import FUNCTIONS_QUEUE
from ...client.types.message_options import JobOptions
from ...executor.executor import Executor, submitter_of
from ...executor.futures.futures import JobFuture
from ...protocol.headers import NO_GRACE
from .arrays import ArrayFolder, count_shared_arrays, run, run_isolated

LEAST_JOBS: Final = 2  # With n_jobs=1, joblib would bypass the backend and run the calls in the calling process.
NAMESPACE: Final = os.urandom(6).hex()


class PenstockBackend(AutoBatchingMixin, ParallelBackendBase):
    """A joblib backend that runs calls in Penstock pools. Calls and results are pickled.

    `endpoint`, `queue` and `options` are passed to `penstock.Executor`.
    """

    supports_retrieve_callback = True
    default_n_jobs = -1

    def __init__(
        self,
        endpoint: str | Sequence[str] | Client | None = None,
        *,
        queue: str = FUNCTIONS_QUEUE,
        nesting_level: int | None = None,
        inner_max_num_threads: int | None = None,
        **options: Unpack[JobOptions],
    ) -> None:
        super().__init__(nesting_level=nesting_level, inner_max_num_threads=inner_max_num_threads)
        # A joblib call does not check whether it was cancelled, so a grace period would only keep its worker busy.
        options["headers"] = {**(options.get("headers") or {}), NO_GRACE: True}
        self._connect = partial(Executor, endpoint, queue=queue, pickled_results=True, **options)
        self._open_executor: Executor | None = None
        self._arrays: ArrayFolder | None = None  # The shared directory for large arrays, if `configure` has set one up.

    @property
    def _executor(self) -> Executor:
        if self._open_executor is None:
            self._open_executor = self._connect()
            submitter = submitter_of(self._open_executor)
            # Share one namespace, so that the workers' caches stay warm from one `Parallel` to the next, and let calls
            # write to a `numpy.memmap`. joblib's default backend, loky, behaves the same way.
            submitter.options = submitter.options._replace(
                namespace=f"{NAMESPACE}{os.getpid()}", writes_mapped=True, recipient="joblib.parallel_config"
            )
        return self._open_executor

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return the degree of parallelism. A negative `n_jobs` counts back from the pools' current number of ranks.

        joblib submits twice this many batches at once.
        """
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        return max(LEAST_JOBS, self._count_ranks() + 1 + (n_jobs or -1))  # -1 or None means all ranks, -2 all but one.

    def _count_ranks(self) -> int:
        if self._open_executor is not None:
            return self._open_executor.num_workers
        # Use a temporary connection, because joblib may never call `terminate` after a mere query.
        with self._connect() as executor:
            return executor.num_workers

    def configure(
        self,
        n_jobs: int | None = 1,
        parallel: Any = None,
        temp_folder: str | None = None,
        max_nbytes: int | None = None,
        **_: Any,
    ) -> int:
        """Prepare for a `Parallel` call. joblib calls this method first.

        Arrays larger than `max_nbytes` are stored in `temp_folder`, which the pools must share. Without `temp_folder`,
        they are sent through the broker. joblib's other options apply only to local processes and are ignored.
        """
        self.parallel = parallel
        if temp_folder is not None and max_nbytes is not None:
            self._arrays = ArrayFolder(temp_folder, max_nbytes)
        return self.effective_n_jobs(n_jobs)

    def submit(self, func: Callable[[], Any], callback: Callable[[Future[Any]], object] | None = None) -> JobFuture:
        """Submit a batch of calls as one job, and return its future. `callback` is called when the job has finished.

        With a shared directory, large arrays are passed in files. Without one, the batch runs through `run_isolated` if
        its calls share a large array, and if all pools can run blocks, which are jobs with several calls.
        """
        if (
            self._arrays is None
            and count_shared_arrays(func)
            and submitter_of(self._executor).call_maker().takes_blocks()
        ):
            future = self._executor.submit(run_isolated, func)
        elif self._arrays is None:
            future = self._executor.submit(func)
        else:
            future = self._executor.submit(run, self._arrays.pack(func))
        if callback is not None:
            future.add_done_callback(callback)
        return future

    def retrieve_result_callback(self, out: JobFuture) -> Any:
        return out.result()

    def get_nested_backend(self) -> tuple[ParallelBackendBase, None]:
        """Run nested `Parallel` calls sequentially.

        If they were submitted as jobs, all ranks could end up waiting for jobs that have no free rank.
        """
        return SequentialBackend(nesting_level=(self.nesting_level or 0) + 1), None

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Cancel all calls, and kill the running ones. joblib calls this after a failure, a timeout or Ctrl-C."""
        self._executor.cancel_all()

    def terminate(self) -> None:
        if self._open_executor is not None:
            self._open_executor.shutdown()
            self._open_executor = None
        if self._arrays is not None:
            self._arrays.remove()
            self._arrays = None
        self.reset_batch_stats()
