"""Submits Snakemake's jobs, monitors them, and reattaches to jobs that an earlier Snakemake run left behind."""

# mypy runs without Snakemake installed, so it cannot check this file.
# mypy: ignore-errors

import asyncio
import logging
import os
import shlex
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.jobs import JobExecutorInterface
from snakemake_interface_executor_plugins.settings import SharedFSUsage

from .misfits import Misfits
from .needs import needs_of, runtime_s
from .records import Record, Records, work_of

if TYPE_CHECKING:
    import penstock

COMMANDS: Final = "commands"  # The default queue of pools that run commands.
LOGS: Final = Path(".snakemake/penstock_logs")
WAIT_S: Final = 1.0  # Seconds to wait for a job to finish before returning control to Snakemake.
IDLE_S: Final = 0.1  # Seconds to sleep while there are no active jobs.
OVER_TIME: Final = 124  # The exit code of the `timeout` command when the time runs out.
# A longer command is written to a script file, because Linux limits a single argument to 128 KiB.
SCRIPT_BYTES: Final = 100_000
KNOWN: Final = ("done", "dead")
ENDED: Final = (*KNOWN, "cancelled", "expired", "unknown")
# The variables that locate the rules' software. They are sent along because the pool may run in another environment.
SOFTWARE: Final = ("PATH", "LD_LIBRARY_PATH", "PYTHONPATH", "CONDA_PREFIX", "VIRTUAL_ENV")
# Without a shared file system, each job runs in its own temporary directory.
IN_NEW_FOLDER: Final = 'folder=$(mktemp -d) && trap \'rm -rf "$folder"\' EXIT && cd "$folder"'


class Executor(RemoteExecutor):
    def __post_init__(self) -> None:
        try:
            import penstock
        except ImportError:
            raise WorkflowError(
                "Penstock is not installed in the environment of Snakemake: install it there."
            ) from None
        if self.workflow.remote_execution_settings.immediate_submit:
            raise WorkflowError("--immediate-submit cannot be combined with --executor penstock: leave it out.")
        # The settings may be None if Snakemake is called through its API.
        self._penstock, settings = penstock, self.workflow.executor_settings
        self._umask = _umask()
        self._warnings = _Warnings(self.logger)
        logging.getLogger("penstock").addHandler(self._warnings)
        try:
            self._client = penstock.connect(getattr(settings, "endpoint", None))
        except penstock.PenstockError as error:
            raise WorkflowError(f"There is no connection to the broker: {error}") from None
        self._queue = getattr(settings, "queue", None) or COMMANDS
        self._check_queue()
        self._records = Records(Path(self.workflow.persistence.aux_path) / "penstock")
        self._kept: dict[JobExecutorInterface, Record] = {}
        self._infos: dict[str, SubmittedJobInfo] = {}  # The unfinished jobs, keyed by Penstock job id.
        self._running = self._client.as_completed([])
        self._misfits = Misfits(self._client, self.logger)

    def _check_queue(self) -> None:
        """Fail early if the queue does not exist.

        A failed submission would make Snakemake delete the job's old output.
        """
        if self._queue == COMMANDS:
            return  # The default queue is created by the first job, which then waits for a pool.
        try:
            self._client.describe(self._queue)
        except self._penstock.NotFound as error:
            self._client.close()
            raise WorkflowError(f"The queue for the jobs does not exist: {error}") from None

    # -- submitting --------------------------------------------------------------------------------------------------

    def run_job(self, job: JobExecutorInterface) -> None:
        self.run_jobs([job])

    def run_jobs(self, jobs: Sequence[JobExecutorInterface]) -> None:
        """Submit the jobs in one request, except for jobs that the broker already has from an earlier run."""
        new = []
        for job in jobs:
            self.run_job_pre(job)
            try:
                if not self._goes_on(job):
                    new.append(job)
            except self._penstock.PenstockError as error:
                self._not_submitted([job], error)
        if not new:
            return
        records = [self._records.keep(job) for job in new]
        is_shared = self.workflow.storage_settings.assume_common_workdir
        try:
            submitted = self._client.submit_commands(
                [self._command(job) for job in new],
                queue=self._queue,
                cwd=self.workflow.workdir_init if is_shared else "/",
                env=self._environment(),
                needs=[needs_of(job) for job in new],
                ids=[record.id for record in records],
                if_exists="return",
            )
        except self._penstock.PenstockError as error:
            self._not_submitted(new, error)
            return
        for job, record, handle in zip(new, records, submitted, strict=True):
            self._follow(job, self._records.submitted(record, handle.id), handle)

    def _not_submitted(self, jobs: Sequence[JobExecutorInterface], error: Exception) -> None:
        """Report that jobs could not be submitted.

        They may run anyway, so their records are kept for the next attempt.
        """
        for job in jobs:
            self.report_job_error(SubmittedJobInfo(job), msg=f"It could not be submitted: {error}. ")

    def _goes_on(self, job: JobExecutorInterface) -> bool:
        """Reattach to `job` if an earlier Snakemake run has submitted it, and return whether that was the case."""
        for record in self._records.overlapping(job):
            if not record.job:
                continue  # The submission was never confirmed, so it will be repeated with the same id.
            handle = self._client.job(record.job)
            try:
                status = handle.status()
            except self._penstock.NotFound:  # The job's queue has been deleted.
                continue
            if record.work != work_of(job):
                if status not in ENDED:
                    self.logger.info(f"{record.job} is cancelled: its command, its input or its group has changed.")
                    with suppress(self._penstock.InvalidArgument):  # The job has just finished.
                        handle.cancel()
            elif status not in ENDED or (status in KNOWN and self._has_missed_the_end(job, record)):
                self.logger.info(f"Job {job.jobid} goes on as {record.job}, which is {status}.")
                self._follow(job, record, handle)
                return True
        return False

    def _has_missed_the_end(self, job: JobExecutorInterface, record: Record) -> bool:
        """Return whether a job finished without Snakemake noticing, so that its output still has to be collected.

        If Snakemake did notice, the job has already reported its outcome through the shared file system, and is being
        rerun for another reason.
        """
        return record.job in self.workflow.persistence.external_jobids(job)

    def _follow(self, job: JobExecutorInterface, record: Record, handle: penstock.Job) -> None:
        info = SubmittedJobInfo(job, external_jobid=handle.id)
        self._kept[job], self._infos[handle.id] = record, info
        self.report_job_submission(info)
        self._running.add(handle)

    def _command(self, job: JobExecutorInterface) -> list[str]:
        script = self.format_job_exec(job)
        if not self.is_default_jobscript or len(script) > SCRIPT_BYTES:
            path = self.get_jobscript(job)
            self.write_jobscript(job, path)
            script = f"exec {shlex.quote(str(path))}"
        words = ["sh", "-c", f"umask {self._umask:03o}; {script}"]
        limit_s = runtime_s(job)
        return words if limit_s is None else ["timeout", "-k", "10", str(limit_s), *words]

    def get_job_exec_prefix(self, job: JobExecutorInterface) -> str:
        return "" if self.workflow.storage_settings.assume_common_workdir else IN_NEW_FOLDER

    def get_job_args(self, job: JobExecutorInterface) -> str:
        """Limit the job to the cores that were reserved for it.

        The job evaluates the workflow again, so `workflow.cores` has to keep its value if the user has given one.
        """
        option = "--cores" if self.cores == "all" else "--max-threads"
        return f"{super().get_job_args(job)} {option} {max(1, job.threads)}"

    def _environment(self) -> dict[str, str]:
        is_shared = SharedFSUsage.SOFTWARE_DEPLOYMENT in self.workflow.storage_settings.shared_fs_usage
        own = {name: os.environ[name] for name in SOFTWARE if name in os.environ} if is_shared else {}
        return own | self.envvars()

    # -- following ---------------------------------------------------------------------------------------------------

    async def check_active_jobs(self, active_jobs: Sequence[SubmittedJobInfo]) -> AsyncIterator[SubmittedJobInfo]:
        """Report the finished jobs and yield the jobs that are still active.

        Snakemake calls this in a loop, even before `__post_init__` has returned. There are no jobs at that point.
        """
        if not active_jobs:
            await asyncio.sleep(IDLE_S)
            return
        for handle in await asyncio.to_thread(self._ended):
            info = self._infos.pop(handle.id, None)
            if info is not None:  # A cancelled job is no longer in `_infos`.
                self._report(info, handle)
        for info in active_jobs:
            if info.external_jobid in self._infos:
                yield info

    async def sleep(self) -> None:
        """Do not sleep, because `check_active_jobs` already blocks until a job finishes or WAIT_S passes."""

    def _ended(self) -> Sequence[penstock.Job]:
        try:
            ended = self._running.ended(WAIT_S)
        except (self._penstock.Timeout, self._penstock.NoQuorum, self._penstock.SessionExpired) as error:
            self.logger.warning(f"The broker does not answer, but the jobs keep running: {error}")
            time.sleep(WAIT_S)
            return []
        with suppress(self._penstock.PenstockError):  # The next wait for the jobs reports a missing broker.
            self._misfits.look({id: info.job for id, info in [*self._infos.items()]})
        return ended

    def _report(self, info: SubmittedJobInfo, handle: penstock.Job) -> None:
        errors = self._penstock
        try:
            handle.result(WAIT_S)
        except (errors.JobFailed, errors.JobCancelled, errors.NotFound) as error:
            message = f"{handle.id} {_how(error, info.job)} "
            self.report_job_error(info, msg=message, aux_logs=[self._write_log(info, error)])
        except errors.PenstockError:  # The broker is unreachable at the moment, so check this job again later.
            self._infos[handle.id] = info
            self._running.add(handle)
        else:
            self.report_job_success(info)

    def _write_log(self, info: SubmittedJobInfo, error: Exception) -> str:
        """Save a failed job's output to a file and return the file's path.

        The broker keeps the output only for a limited time.
        """
        path = LOGS / f"{info.job.name}-{info.external_jobid}.log".replace("/", "-")
        path.parent.mkdir(parents=True, exist_ok=True)
        printed = f"{getattr(error, 'stdout', '')}{getattr(error, 'stderr', '')}"
        path.write_text(printed or f"{error}\n{getattr(error, 'traceback', '')}")
        return str(path.absolute())

    def handle_job_success(self, job: JobExecutorInterface) -> None:
        """Delete the job's record, now that Snakemake has checked its files and marked them complete."""
        self._forget(job)

    def handle_job_error(self, job: JobExecutorInterface) -> None:
        self._forget(job)

    def _forget(self, job: JobExecutorInterface) -> None:
        if (record := self._kept.pop(job, None)) is not None:
            self._records.drop(record)

    # -- cancelling and shutting down --------------------------------------------------------------------------------

    def cancel_jobs(self, active_jobs: Sequence[SubmittedJobInfo]) -> None:
        """Cancel all jobs in `_infos`. `active_jobs` omits the jobs that `check_active_jobs` is currently checking."""
        infos, self._infos = self._infos, {}
        offsets: defaultdict[str, list[int]] = defaultdict(list)
        for job_id in infos:
            queue, _, offset = job_id.rpartition("/")
            offsets[queue].append(int(offset))
        try:
            for queue, some in offsets.items():
                self._client.job_array(f"{queue}/{','.join(map(str, sorted(some)))}").cancel()
        except self._penstock.PenstockError as error:
            self.logger.warning(f"The jobs keep running, because they could not be cancelled: {error}")
            return  # Keep the records, so that the next Snakemake run finds these jobs.
        for info in infos.values():
            self._forget(info.job)

    def shutdown(self) -> None:
        super().shutdown()
        logging.getLogger("penstock").removeHandler(self._warnings)
        with suppress(self._penstock.PenstockError):  # Nothing is lost if the broker is unreachable now.
            self._client.close()


class _Warnings(logging.Handler):
    """Forwards Penstock's warnings, such as that no pool is taking the jobs, to Snakemake's logger."""

    def __init__(self, logger: Any) -> None:
        super().__init__(logging.WARNING)
        self._logger = logger

    def emit(self, record: logging.LogRecord) -> None:
        self._logger.warning(record.getMessage())


def _umask() -> int:
    """Return Snakemake's umask, so that the outputs get the same permissions as without Penstock."""
    umask = os.umask(0o077)
    os.umask(umask)
    return umask


def _how(error: Any, job: JobExecutorInterface) -> str:
    """Describe how an unsuccessful job ended."""
    code, limit_s = getattr(error, "exit_code", None), runtime_s(job)
    if code == OVER_TIME and limit_s is not None:
        return f"ran longer than its runtime of {limit_s // 60} minutes and was ended."
    if code is not None:
        return f"ended with exit code {code}."
    return f"did not succeed: {error}."
