"""The handle of a job, which is a queue message with a status and a result.

A `Job` holds only the queue, the offset and, once the job has finished, its outcome. It asks the broker for everything
else, so any process can create a handle from a job id, and the handle survives a fail-over.

`BaseJob` describes each operation as a generator that yields requests and receives replies, without doing I/O. `Job`
runs these steps in the calling thread, and `AsyncJob` runs them in an event loop.

A long wait is a series of requests that each wait at the broker for at most `LONG_POLL_MS`. A single unlimited request
would never notice a connection that broke silently.
"""

__lazy_modules__ = ["penstock.client.jobs.outcomes", "penstock.client.jobs.read_ahead"]

from contextlib import suppress
from copy import copy
from importlib import import_module
from typing import Any, Self

from ...common.errors import Closed, InvalidArgument, NoQuorum, NotFound, Timeout, make_overdue
from ...common.units import Duration
from ...protocol.job_status import UNFINISHED, JobStatus
from ...protocol.reuse import SAVED_TYPES
from .. import types
from ..connection import operations
from ..connection.base_connection import BaseConnection, Consistency
from ..connection.clock import monotonic
from ..connection.queue_ref import QueueRef
from ..connection.steps import Deadline, Steps, within
from ..connection.sync_methods import TiedMethods
from ..large.stubs import read_saved_inline
from ..session.request import OneWayRequest, Request
from ..types.guesses import explain_attributes
from ..types.info import JobInfo, Reason
from ..types.job_ids import parse_id
from . import other_code
from .idle import explain_on_timeout, with_idle_warning
from .inputs import Handle, Source
from .outcomes import LONG_POLL_MS, JobOutcome, Unpacker, complete_outcomes
from .read_ahead import read_ahead_of


@explain_attributes("Job")
class BaseJob(Handle):
    """The state and request logic that `Job` and `AsyncJob` share."""

    __slots__ = (
        "__weakref__", "_connection", "_index", "_outcome", "_ref", "_terms", "_unpack", "cursor", "has_ended", "info",
        "offset", "queue",
    )  # fmt: skip

    def __init__(self, connection: BaseConnection, queue: str | QueueRef, offset: int, cursor: int = 0) -> None:
        self._connection: Any = connection
        self._ref = queue if isinstance(queue, QueueRef) else QueueRef(queue)
        self.queue = self._ref.name
        self.offset = offset
        self.cursor = cursor  # the log position from which `as_completed` reads outcomes; 0 if unknown
        # These two attributes help to notice that a restore from a backup has lost the job. See `restores.py`.
        self._terms = connection.session.terms.count  # the number of term changes when the job was last checked
        self._index = cursor and cursor + 1  # the earliest log index at which the job was stored; 0 if unknown
        self.info: JobInfo | None = None  # the reply to the latest status request
        self.has_ended = False  # set once the job's array knows that the job has finished
        self._outcome: JobOutcome | None = None
        self._unpack: Unpacker | None = None  # rebuilds a typed result; set if the job was submitted through a task

    @property
    def id(self) -> str:
        """The id of the job, `QUEUE/OFFSET`. `Client.job` turns it into a handle again, in any process."""
        return f"{self.queue}/{self.offset}"

    def ended(self, outcome: JobOutcome) -> None:
        """Store the job's outcome in this handle. The client calls this; applications do not."""
        if outcome._unpack is not self._unpack:  # another handle for the job may share the outcome, so change a copy
            outcome = copy(outcome)
            outcome._unpack = self._unpack
        self._outcome = outcome

    @property
    def outcome(self) -> JobOutcome | None:
        """The `JobOutcome`, once you have waited for the job through this handle or its array, and `None` before."""
        if self._outcome is None and self.has_ended:
            self._read_outcome()
        return self._outcome

    def _read_outcome(self) -> None:
        """Fetch a finished job's outcome for the `outcome` property.

        AsyncJob does nothing, as a property cannot await.
        """

    def _source(self) -> Source:
        return Source(self._connection, self.queue, [(self.offset, 1)], incarnation=self._ref.incarnation, holder=self)

    # -- steps -----------------------------------------------------------------------------------------------------

    def _check_kept(self) -> Steps[None]:
        from .restores import check_handles  # imported here because few programs need it

        return check_handles([self])

    def _status(self) -> Steps[str]:
        if self._outcome is not None:
            return self._outcome.status
        body = (yield Request("job_status", {"queue": self.queue, "offsets": [self.offset]})).body
        self.info = JobInfo.from_body(body["jobs"][0])
        return self.info.status

    def _wait(self, timeout: Duration | None) -> Steps[str]:
        return (yield from self._wait_for_outcome(timeout)).status

    def _result(self, timeout: Duration | None, remove: bool) -> Steps[Any]:
        outcome = yield from self._wait_for_outcome(timeout)
        # Forgetting a command with a shortened result would delete the only copy of its whole output.
        if remove and outcome.status != JobStatus.EXPIRED and not outcome._is_shortened:
            yield OneWayRequest("job_forget", self._job_args)
        return outcome.result()

    def _cancel(self) -> Steps[str]:
        return str((yield Request("job_cancel", self._job_args)).body["status"])

    def _retry(self, fresh: bool, keep_steps: bool, once: str | None = None) -> Steps[Self]:
        """Retry the job, and return the handle of the new job. `Job.retry` describes the arguments."""
        from .repairs import is_stalled, plan_repair  # imported here because few programs need it
        from .retries import check_key, finish_retry, retry_part
        from .saved_steps import check_saved_steps, must_check_steps

        once = check_key(once)
        checks_steps = must_check_steps(fresh, keep_steps)
        try:
            # Retry a dead job. The result is a list of (first offset, count), here with the one new job.
            retry_reply = yield from retry_part("job_retry", self._job_args, fresh, once, checks_steps=checks_steps)
            ((offset, _),) = yield from finish_retry(self.queue, retry_reply)
        except InvalidArgument, NotFound:
            # The broker retries only dead jobs. A *stalled* job, which a failed parent has cancelled, needs a repair of
            # its pipeline instead. If it was retried already, only a call with `once` may return that retry.
            (info,) = (yield Request("job_status", {"queue": self.queue, "offsets": [self.offset]})).body["jobs"]
            if not is_stalled(info["status"], info.get("reason")) or (info.get("retried_as") and once is None):
                raise
            if info.get("retried_as"):
                offset = parse_id(info["retried_as"])[1]  # An id is parsed into (queue, offset).
            else:
                repair = yield from plan_repair(self.queue, [self.offset])
                if checks_steps:
                    yield from check_saved_steps(repair.with_steps)
                ((offset, _),) = yield from repair.run({"fresh": bool(fresh)})

        new_job = type(self)(self._connection, self._ref, offset, self.cursor)
        new_job._unpack = self._unpack
        new_job._index = 0  # The log index of the new job is unknown.
        return new_job

    def _read_saved(self, name: str) -> Steps[Any]:
        """Return the value that the job has saved under `name`, or None if there is none.

        The types of all saved values are stored in a separate saved value, and are restored where possible.
        """
        from ..values.saved_types import SavedTypes  # imported here because few programs need it

        data = yield from read_saved_inline(self.queue, self.offset, name)
        if data is None:
            return None

        types = SavedTypes((yield from read_saved_inline(self.queue, self.offset, SAVED_TYPES)))
        # The two reads are not atomic. If the types do not match the value, check whether the value has changed.
        is_missing = name in types.shapes and not types.find_entry(name, data)
        if is_missing and data != (yield from read_saved_inline(self.queue, self.offset, name)):
            return (yield from self._read_saved(name))  # The job has replaced the value and its types in the meantime.
        return types.unpack(data, types.find_entry(name, data), is_needed=False)

    def _wait_for_outcome(self, timeout: Duration | None) -> Steps[JobOutcome]:
        """Wait until the job has finished, and return its outcome. Raises Timeout or NotFound.

        If the program reads results in order, the outcomes of the following jobs are fetched in advance.
        """
        deadline = Deadline(timeout)
        if self._outcome is not None:
            return (yield from self._poll_outcome(deadline))  # This sends no request.

        connection = self._connection
        read_ahead = read_ahead_of(self._connection)
        started_s = monotonic()
        # If the broker's term has changed since the last check, a restore from a backup may have lost the job. Check
        # that now, unless the client is disconnected (not `stands`).
        if self._terms != connection.session.terms.count and connection.stands:
            yield from self._check_kept()

        # Use the outcome if an earlier call has fetched it in advance.
        if (outcome := read_ahead.take(connection, self._ref, self.offset)) is not None:
            self.ended(outcome)
            return (yield from self._poll_outcome(deadline))

        # Ask the broker. Unless the caller only polls, explain why the job is late if no pool takes it.
        steps = within(deadline, self._poll_outcome(deadline))
        if deadline.timeout_s != 0:
            steps = with_idle_warning(
                connection, self.queue, self.offset, explain_on_timeout(deadline, self.queue, self.offset, steps)
            )

        outcome = yield from steps
        # `record_read` tells whether it is worth fetching the following outcomes now. That fetch does not wait for
        # them.
        if read_ahead.record_read(connection, outcome, monotonic() - started_s):
            with suppress(Timeout, NoQuorum, Closed):  # The caller has its result, and the next call gets the error.
                yield from within(Deadline(0), read_ahead.fetch(connection, self._ref, self.offset + 1))
        return outcome

    def _poll_outcome(self, deadline: Deadline) -> Steps[JobOutcome]:
        """Ask the broker until the job has finished, and then store and return its outcome.

        Raises Timeout at the deadline, and NotFound if the job never existed.
        """
        while self._outcome is None:
            wait_ms = deadline.wait_ms(LONG_POLL_MS)
            request = yield Request("job_result", {**self._job_args, "wait_ms": wait_ms}, wait_ms=wait_ms)
            status = str(request.body["status"])
            if status not in UNFINISHED:
                outcome = JobOutcome.from_answer(self.queue, self.offset, request)
                # Prepare the warning if another version of the code has computed the result.
                yield from other_code.mark(self.queue, request.body, [outcome])
                # Download a large result, or find the cause of a cancellation.
                yield from complete_outcomes([outcome])
                self.ended(outcome)
            elif deadline.over:
                when_text = f"within {deadline.timeout_s:g} s" if deadline.timeout_s else "yet"
                raise make_overdue(f"job {self.id} is {status} and did not end {when_text}", "wait longer")

        if self._outcome.status == JobStatus.UNKNOWN:
            raise NotFound(f"job {self.id} does not exist")
        return self._outcome

    @property
    def _job_args(self) -> dict[str, Any]:
        return {"queue": self.queue, "offset": self.offset}

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id}>"


class Job[T = Any](TiedMethods, BaseJob):
    """A thread-safe handle for one job. `Client.submit`, `Task.enqueue` and `Client.job` return one.

    The broker keeps a job's result until the queue's `keep_results` or `result_ttl` drops it. If the queue is
    deleted, the methods raise `NotFound`, even if a new queue has the same name.

    Attributes:
        queue: The name of the job's queue.
        offset: The job's number in its queue.
        info: The `JobInfo` from the latest status request, or `None`.
    """

    __slots__ = ()

    def _read_outcome(self) -> None:
        self._run(self._wait_for_outcome(0))

    def status(self, *, consistency: Consistency = "primary") -> str:
        """Return the current status of the job.

        | status | meaning |
        |---|---|
        | `"queued"` | The job is waiting for a pool or consumer. |
        | `"delayed"` | Its time has not come. |
        | `"waiting"` | It is waiting for its parent jobs. |
        | `"leased"` | A pool or consumer has it, but may not have started it. |
        | `"running"` | It has started. Pools report this only for jobs that take longer than 0.2 seconds. |
        | `"failed"` | An attempt has failed, and the job will be retried. |
        | `"done"` | It has succeeded. |
        | `"dead"` | It has failed for the last time. |
        | `"cancelled"` | It was cancelled. |
        | `"expired"` | Its `ttl` ran out, or its outcome is no longer kept. |
        | `"unknown"` | It never existed. |

        Args:
            consistency: With `"local"`, any node answers from its own copy.
        """
        return self._run(self._status(), consistency)

    def wait(self, timeout: Duration | None = None) -> str:
        """Wait until the job has finished, and return `"done"`, `"dead"`, `"cancelled"` or `"expired"`.

        Args:
            timeout: How long to wait, in seconds or as a string such as `"1h"`. `None` waits forever.

        Raises:
            Timeout: The job did not finish in time. It keeps running.
            NotFound: The job never existed.
        """
        return self._run(self._wait(timeout))

    def result(self, timeout: Duration | None = None, *, remove: bool = False) -> T:
        """Wait until the job has finished, and return the value that its task returned.

        If no pool takes the job, a warning is logged after about 3 seconds. A handle from the task itself rebuilds
        dataclasses and models from the return annotation; a handle from `Client.job` returns plain values.

        Args:
            timeout: How long to wait, in seconds or as a string such as `"1h"`. `None` waits forever.
            remove: If true, delete the outcome from the broker after reading it, as `forget` does.

        Raises:
            JobFailed: The job is dead, or so is a job whose result it takes as an argument. The error has the traceback
                and the rank.
            JobCancelled: The job was cancelled or replaced, or it expired before it was done.
            Timeout: The job did not finish in time. It keeps running.
            NotFound: The job never existed, its result is no longer kept, or a consumer acked it without a result.
        """
        value: T = self._run(self._result(timeout, remove))
        return value

    def cancel(self) -> str:
        """Cancel the job, and return its new status.

        A job that has not started never starts. In a running job, `current_job().cancelled` becomes true, and the pool
        kills the job after its `--cancel-grace`, by default 5 seconds. Its result is refused in any case. Raises
        `InvalidArgument` if the job has already finished.
        """
        return self._run(self._cancel())

    def forget(self) -> None:
        """Delete the outcome of a finished job, with its log and saved values.

        If unfinished jobs have this job as a parent, the outcome stays until they have finished. Raises
        `InvalidArgument` if the job has not finished.
        """
        return self._run(operations.command("job_forget", **self._job_args))

    def retry(self, *, fresh: bool = False, keep_steps: bool = False, once: str | None = None) -> Job[T]:
        """Submit a dead job again, and return the new job. The old job stays dead.

        For a job that was cancelled because an earlier stage has failed, this repairs the pipeline. It retries the dead
        jobs that this job needs, the jobs that were cancelled because of them, and this job.

        The new job takes the latest retries of its parents, and inherits the saved steps and values. If it has any, and
        a parent may now have another result, you must choose `fresh` or `keep_steps`. That includes a parent that is
        only in `after`, and results that cannot be compared: the parent's retry has not finished or has failed, the old
        result is gone, or you may not read it. It is best to let the parent's retry succeed first, because its failure
        would cancel this job, and a cancelled job runs again without its steps.

        Args:
            fresh: If true, the new job does not inherit the saved steps and values, and gets new step ids.
            keep_steps: If true, the new job inherits them even if the result of a parent has changed.
            once: An idempotency key of up to 90 characters. If the same user repeats the call with this key within 24
                hours, the same new job is returned.

        Raises:
            InvalidArgument: The job is neither dead nor cancelled by a parent, or it needs a job that was cancelled by
                hand or has expired, or saved steps may come from another input. Nothing is retried.
            PermissionDenied: You may not retry one of the jobs. Nothing is retried.
        """
        return self._run(self._retry(fresh, keep_steps, once))

    def run_here(self, *, current: bool = False, trust: bool = False, tasks: str | None = None) -> T:
        """Run the job in this process, and return its result. Its exception is raised here, so you can debug it.

        The job gets its arguments, its seed and the steps that it has saved, and nothing changes in the broker. A job
        that brought a bundle runs the code in that bundle, which replaces this process's modules, working directory and
        variables during the call. So do not call this method while other threads are working. Any other job runs your
        local code, with a warning if that differs from the code that ran the job. An MPI task runs on a single rank.

        Args:
            current: If true, run the code as it is now, to check a fix.
            trust: If true, run the job even if another user chose its code.
            tasks: The module that defines the job's task. It is needed only if that module is not imported, is not in
                the current directory, and no pool of the queue is running.

        Raises:
            PermissionDenied: Another user chose the job's code, and `trust` is false.
            NotFound: The job's arguments are no longer kept.
            InvalidArgument: The job's code cannot be found.
        """
        # A module of the client must not depend on the code of pools, which Windows cannot import.
        running = import_module(f"{__name__.partition('.')[0]}.compute.debugging.running")
        result: T = running.run_here(self, current, trust, tasks)
        return result

    def saved(self, name: str = "") -> Any:
        """Return the result of the job's step with this name, or by default the state from `current_job().save`.

        The result is `None` if nothing was saved. `describe().saved` lists the names. Raises `NotFound` if the job
        never existed.
        """
        return self._run(self._read_saved(name))

    def describe(self) -> types.JobDetails:
        """Return the details of the job, such as its times, submitter, history, progress, log and error.

        Raises `NotFound` if the job never existed.
        """
        return self._run(operations.describe_job(self.queue, self.offset))

    def explain(self) -> list[Reason]:
        """Return the reasons why the job is not running, such as a paused queue, a delay or a missing pool.

        Raises `NotFound` if the job never existed.
        """
        from .explaining import explain_job  # Few programs need this module.

        return self._run(explain_job(self.queue, self.offset))
