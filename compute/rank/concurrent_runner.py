"""Runs the jobs of concurrent tasks in a worker process, many at once.

While there are concurrent jobs, the main thread runs the process's event loop and reads frames inside it, so new jobs
start immediately. Coroutines run in this loop. Ordinary `async def` tasks use the same loop, so they can all share
connections. Plain functions run in threads, which the loop awaits.

A coroutine that is cancelled or exceeds its time limit gets a CancelledError at its next `await`. Its subprocesses are
then killed. If it has left a thread, or the handle of such a subprocess, the process takes no more jobs, and exits once
its other jobs have finished.

If a failure may have broken the process, it refuses last attempts, and goes on with other jobs. A later success ends
that doubt. Otherwise the supervisor replaces the process once it is idle (`dispatch/concurrent_load.py`).

A job that runs in a thread cannot be cancelled, so it fails with the thread's stack trace, and the supervisor replaces
the process (`stuck_s`). Before that, all jobs of the process are interrupted (`kill_notice.py`).
"""

import asyncio
import logging
import math
import socket
import sys
import threading
import traceback
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from itertools import islice
from time import perf_counter
from typing import Any, NamedTuple

from ...common.errors import JobCancelled
from ...protocol.runs import IN_TURN, SHARED, Run
from ..process.garbage import garbage
from ..process.job_meter import MEASURED_S, meter, total_cpu_us, wall_us
from ..process.stacks import describe_handled
from ..process.worker_exit import kill_busy_executors
from ..protocol.frames import BatchRuns, EndedJob, Fault, Frame, Kind, pack, pack_ended, read, unpack_jobs
from ..protocol.job_errors import format_timeout, make_cancelled_fault, pack_error, stack_of, with_stacks
from ..tasks.current_job import Reporter, Running, outside_job_logs
from ..tasks.ending import Killed
from ..tasks.job_metadata import JobMetadata
from ..tasks.task import Task
from .attempt_work import AttemptWork
from .kill_notice import claim_cancellation
from .task_caller import TaskCaller

log = logging.getLogger("penstock")

WORK_END_S = 0.5  # How long the threads and pipes of a stopped coroutine get to notice that its subprocesses are gone.
POLL_INTERVAL_S = 0.2  # The interval between checks for cancelled jobs.
TOGETHER_S = 0.2  # A stuck thread is reported this late, so that jobs that started with it reach their own limits.


class _Job(NamedTuple):
    task: Task[..., Any]
    frame: Frame
    job_index: int
    body: bytes
    metadata: JobMetadata
    reporter: Reporter | None
    is_last_attempt: bool


class _Ended(NamedTuple):
    job: _Job
    seconds: float
    outcome: bytes | Fault
    is_stuck: bool
    started_s: float
    charged_s: float  # The job's share of the rank's time.
    cpu_us: int  # The CPU time that the whole process used while the job ran.


class _ShareClock:
    """A clock that runs slower the more jobs are running, so that it measures each job's share of the rank's time."""

    def __init__(self) -> None:
        self._running = 0
        self._time_s = self._changed_s = 0.0

    def change(self, more: int, now_s: float) -> float:
        """Record that `more` jobs have started, or have ended if it is negative, and return the clock's time."""
        if self._running:
            self._time_s += (now_s - self._changed_s) / self._running
        self._running = self._running + more
        self._changed_s = now_s
        return self._time_s


class ConcurrentRunner:
    """Runs concurrent jobs in the event loop of a worker process.

    `send_soon` schedules a function to run in another thread a few milliseconds later. `count` is called with the
    number of jobs that are starting, and returns whether the process accepts more jobs after them. `is_doomed` returns
    whether the process is about to be killed.
    """

    def __init__(
        self,
        caller: TaskCaller,
        tasks: Mapping[str, Task[..., Any]],
        stream: socket.socket,
        send_soon: Callable[[Callable[[], None]], None],
        count: Callable[[int], bool],
        is_doomed: Callable[[], bool],
    ) -> None:
        self._is_doomed = is_doomed
        self._caller = caller
        self._tasks = tasks
        self._calling = caller.calling
        self._count = count
        self._stream = stream
        self._ended_jobs = _EndedJobs(caller, send_soon)
        self._shares = _ShareClock()
        self._jobs: set[asyncio.Task[None]] = set()  # The asyncio task of each unfinished job.
        # The running, cancellable coroutines, by (batch, job index).
        self._coroutines: dict[tuple[int, int], tuple[asyncio.Task[None], Running]] = {}
        self._has_stuck_thread = False
        self._latest_frame = Frame(Kind.CONCURRENT)  # The latest frame with jobs, without its payload.
        self._stop_position = (math.inf, 0)  # The (chunk, job index) from which on jobs are left to other processes.
        # The latest chunk with a refused job. Its remaining jobs are left to the supervisor too.
        self._refused_chunk = 0
        self.is_spoiled = False  # Whether a stopped coroutine has left a thread or a dead subprocess handle behind.
        # One executor per task. Threads are reused, so they can keep connections open.
        self._threads: dict[str, ThreadPoolExecutor] = {}

    def run(self, frame: Frame) -> None:
        """Run the jobs in this frame and any jobs that arrive in the meantime. Return when all have finished.

        Raises `Killed` if this process must wait to be killed, for example because a job's thread is stuck.
        """
        loop = self._calling.hooks.runner.get_loop()
        meter.start()
        serving = loop.create_task(self._serve(frame))
        while not serving.done():
            # An asyncio task that a job started may call `sys.exit()`. That stops the loop, so resume it for the other
            # jobs.
            with suppress(SystemExit, KeyboardInterrupt):
                loop.run_until_complete(serving)
        self._ended_jobs.send()
        if self._has_stuck_thread or self._is_doomed():
            raise Killed
        if self.is_spoiled:
            kill_busy_executors()

    async def _serve(self, frame: Frame) -> None:
        """Start the jobs in this frame, then read further frames and stop cancelled coroutines until no job is left."""
        loop = asyncio.get_running_loop()
        self._idle = loop.create_future()  # `_leave` completes this future.
        loop.add_reader(self._stream, self._read)
        self._begin(frame)
        while not self._idle.done():
            await asyncio.wait([self._idle], timeout=POLL_INTERVAL_S)
            for key in [key for key in self._coroutines if self._caller.is_cancelled(*key)]:
                _cancel(*self._coroutines.pop(key))
        self._idle.result()  # This raises the error from reading a frame, if there was one.

    def _read(self) -> None:
        try:
            frame = read(self._stream)
            if frame is None:  # The supervisor has exited, and this process is about to be killed.
                self._leave()
            elif frame.kind is not Kind.NOTICE:
                self._begin(frame)
        except Exception as error:  # The event loop would only log the error, and this frame's jobs would never finish.
            self._leave(error)

    def _leave(self, error: Exception | None = None) -> None:
        """Stop reading frames immediately, and make `_serve` return, or raise `error` if it is given.

        The next frame may hold ordinary jobs, which must not run in the event loop.
        """
        asyncio.get_running_loop().remove_reader(self._stream)
        if error is None:
            self._idle.set_result(None)
        else:
            self._idle.set_exception(error)

    def _begin(self, frame: Frame) -> None:
        """Start an asyncio task for each job in a frame.

        If the process has reached a limit, take no jobs after these.
        """
        assert frame.kind is Kind.CONCURRENT, frame.kind
        jobs = unpack_jobs(frame.payload)
        loop = asyncio.get_running_loop()
        task = self._tasks[jobs.task]
        reporter = self._caller.reporter(frame.batch)
        last_offsets = {*jobs.metadata.last}  # The jobs that are on their last attempt.
        if jobs.metadata.harmless:  # These are failures that other processes have survived.
            self._caller.failures.learn(jobs.metadata.harmless)

        for index, (body, metadata) in enumerate(zip(jobs.bodies, jobs.metadata.iter_jobs(), strict=True), frame.first):
            job = _Job(task, frame, index, body, metadata, reporter, metadata.offset in last_offsets)
            self._jobs.add(loop.create_task(self._run(job), context=self._calling.hooks.context.copy()))
        self._latest_frame = frame._replace(payload=b"")
        if not self._count(frame.size):  # This process has reached its job or memory limit.
            self._close(frame, frame.first + frame.size)

    def _close(self, frame: Frame, index: int) -> None:
        """Take no further jobs, and hand back the jobs from index `index` of this frame onwards."""
        if (frame.chunk, index) < self._stop_position:
            self._stop_position = frame.chunk, index
            asyncio.get_running_loop().remove_reader(self._stream)
            self._caller.send_results(Frame(Kind.CLOSING, frame.chunk, frame.batch, index, rank=frame.rank))

    def _may_begin(self, job: _Job) -> bool:
        """Return whether a job may start in this process. Otherwise the supervisor gives it to another process.

        A last attempt is refused if an earlier failure may have broken the process. The supervisor is then told, and
        the rest of the job's chunk is refused too.
        """
        frame = job.frame
        failures = self._caller.failures
        # Refuse the job silently if the process is about to be killed, or has already handed this job back.
        if (
            self._is_doomed()
            or (frame.chunk, job.job_index) >= self._stop_position
            or frame.chunk == self._refused_chunk
        ):
            return False
        if job.is_last_attempt and failures.refuse_concurrent(job.task.name, job.metadata):
            self._refused_chunk = frame.chunk
            self._send_doubts(Frame(Kind.DOUBTS, frame.chunk, frame.batch, job.job_index, rank=frame.rank))
            return False
        return True

    def _send_doubts(self, frame: Frame) -> None:
        """Send this frame with the names of the tasks whose last attempts this process currently refuses."""
        self._caller.send_notice(frame._replace(payload=pack([*self._caller.failures.doubts])))

    async def _run(self, job: _Job) -> None:
        """Run one job unless it is refused, and queue its outcome for the supervisor.

        After the last job, stop serving.
        """
        try:
            ended = await self._measure(job) if self._may_begin(job) else None
        except Killed:
            ended = None  # The supervisor decides what becomes of the job.

        # A success may have shown that the process is not broken, so that it can run last attempts again.
        if self._caller.failures.doubts and self._caller.failures.end_doubts():
            self._send_doubts(Frame(Kind.DOUBTS, rank=job.frame.rank))

        self._jobs.discard(_this_task())
        if not self._jobs and not self._idle.done():
            self._leave()
        if ended is not None:
            self._ended_jobs.add(ended)
        if garbage.has_garbage:  # The job's frames are still referred to until the asyncio task has ended.
            asyncio.get_running_loop().call_soon(garbage.collect)

    async def _measure(self, job: _Job) -> _Ended:
        """Run a job as a coroutine or in a thread, unless it is cancelled.

        Return its outcome and the time that it used.
        """
        started_s = perf_counter()
        is_stuck = False
        share_s = self._shares.change(1, started_s)
        cpu_us = total_cpu_us()

        if self._caller.is_cancelled(job.frame.batch, job.job_index):
            outcome: bytes | Fault = make_cancelled_fault(job.job_index, job.frame.rank)
        elif job.task.is_coroutine:
            failure_count = self._caller.failures.count
            outcome = await self._await(job)
            # A success matters only if there were earlier failures, which it shows to be harmless.
            if failure_count or type(outcome) is Fault:
                self._caller.record_call_end(job.task.name, (job.metadata,), (outcome,), failure_count)
        else:
            try:
                outcome, is_stuck = await self._call_in_thread(job)
            except RuntimeError as error:  # The system cannot start another thread.
                outcome = self._caller.fault(job.job_index, error, job.task, job.metadata)

        now_s = perf_counter()
        # Replace the readings from the job's start with the amounts used. The CPU time of a very short job is not
        # measured.
        share_s = self._shares.change(-1, now_s) - share_s
        cpu_us = total_cpu_us() - cpu_us if now_s - started_s >= MEASURED_S else 0
        return _Ended(job, now_s - started_s, outcome, is_stuck, started_s, share_s, cpu_us)

    async def _await(self, job: _Job) -> bytes | Fault:
        """Run a job's coroutine within its time limit, and return its packed result or its failure.

        If the job is cancelled or exceeds its limit, also stop the subprocesses that it has started. Raises `Killed` if
        the pool has interrupted the job for another reason.
        """
        key = (job.frame.batch, job.job_index)
        stack = ""  # Where the coroutine was when it raised, for the error of a timeout.
        running = Running(self._calling.origin, (job.metadata,), job.reporter, job.job_index, task=job.task.name)
        running.task = job.task
        coroutine = _this_task()
        work = AttemptWork()  # This tracks the subprocesses and threads that the coroutine starts.
        is_late = False  # Whether the coroutine was cancelled because of its time limit.
        self._coroutines[key] = coroutine, running

        def expire() -> None:
            nonlocal is_late
            is_late = _cancel(coroutine, running)

        # `frame.seconds` is the time limit, or 0 if there is none.
        timer = coroutine.get_loop().call_later(job.frame.seconds, expire) if job.frame.seconds else None
        try:
            with running:
                outcome: bytes | Fault = await self._calling.acall(job.task, job.body, job.metadata.headers)
        except Killed as error:
            if not is_late or running.failure is not None:
                raise
            return _make_timeout_fault(job, _stack_at(error.__context__ or error))
        except BaseException as error:  # This includes SystemExit, which fails the job instead of exiting the process.
            outcome = self._judge_error(job, running, error, is_late)
            stack = _stack_at(error.__cause__ or error)
        finally:
            self._coroutines.pop(key, None)
            if timer is not None:
                timer.cancel()

        garbage.clear_frames()
        if is_late or (coroutine.cancelling() and self._caller.is_cancelled(*key)):
            await self._stop_work(job, work)
        # `running.failure` is set if the task had already raised, and was only waiting for its steps. That error wins.
        return _make_timeout_fault(job, stack) if is_late and running.failure is None else outcome

    def _judge_error(self, job: _Job, running: Running, error: BaseException, is_late: bool) -> Fault:
        """Return the failure of a coroutine that has raised `error`. `is_late` is true after its time limit."""
        # Find out why the job has stopped. It is cancelled only if it has also reacted to that, or had failed already.
        has_failed = running.failure is not None  # The task had already raised, and was waiting for its running steps.
        is_stopped = has_failed or isinstance(error, asyncio.CancelledError | JobCancelled)
        is_cancelled = is_stopped and self._caller.is_cancelled(job.frame.batch, job.job_index)
        # The job is cut off if `error` comes from the time limit, and is not the task's own exception.
        is_cut_off = is_late and not (has_failed and isinstance(error, Exception))

        logged_job = None if is_cancelled or is_cut_off else job.metadata  # The supervisor logs timeouts.
        fault = self._caller.fault(job.job_index, error, job.task, logged_job)
        if is_cancelled:
            return make_cancelled_fault(job.job_index, job.frame.rank)
        return (running.failure or fault) if is_cut_off else fault

    async def _stop_work(self, job: _Job, work: AttemptWork) -> None:
        """Stop what a cancelled coroutine has started, so that it does not run beside the job's next attempt.

        If something cannot be stopped, log a warning, and take no further jobs, so that this process is replaced.
        """
        loop = asyncio.get_running_loop()
        deadline_s = perf_counter() + WORK_END_S
        work.kill_subprocesses()
        while (work.is_running or work.killed) and perf_counter() < deadline_s:
            await asyncio.sleep(WORK_END_S / 10)
            work.kill_subprocesses()  # A thread may have started the next one.

        if work.is_running:
            problem = "has left a thread or a call in a process pool running"
            loop.set_default_executor(ThreadPoolExecutor())  # The other jobs must not wait for the stuck threads.
        elif work.has_dead_handles:
            problem = "had started a subprocess that is still in use, and that was killed with it"
        else:
            return

        # Let the jobs that have already arrived finish, and accept none after them.
        self._close(self._latest_frame, self._latest_frame.first + self._latest_frame.size)
        if not self.is_spoiled:
            with outside_job_logs():
                log.warning("a stopped job of %s %s, so its worker is replaced", job.task.name, problem)
        self.is_spoiled = True

    async def _call_in_thread(self, job: _Job) -> tuple[bytes | Fault, bool]:
        """Run a job in a thread. Return its outcome, and whether the thread is still running after a timeout."""
        name = job.task.name
        loop = asyncio.get_running_loop()
        if name not in self._threads:
            self._threads[name] = ThreadPoolExecutor(job.task.concurrency, thread_name_prefix=name)
        thread_ids: list[int] = []

        def call() -> bytes | Fault:
            thread_ids.append(threading.get_ident())
            # The time limit of 0.0 means none, because the limit is enforced below.
            outcome = self._caller.run_alone(job.task, job.body, job.metadata, job.job_index, job.reporter, 0.0)
            garbage.clear_frames()
            return outcome

        future = loop.run_in_executor(self._threads[name], copy_context().run, call)
        await asyncio.wait([future], timeout=job.frame.seconds or None)
        if self._is_doomed():  # The thread is cleaning up, which must not count as exceeding its time limit.
            await asyncio.wait([future])
        if future.done():
            return future.result(), False

        # The time limit has passed. If other jobs are running, wait a little before the process is given up.
        fault = _make_timeout_fault(job, _stack_of_thread(thread_ids[0]) if thread_ids else "")
        if len(self._jobs) > 1:
            await asyncio.wait([future], timeout=TOGETHER_S)
            if future.done() and future.exception() is None:
                return future.result(), False
        future.cancel()  # Otherwise asyncio would log the exception with which the thread is interrupted.
        self._has_stuck_thread = True
        return fault, True


class _EndedJobs:
    """Collects finished jobs for a few milliseconds, and sends them to the supervisor together. Thread-safe."""

    def __init__(self, caller: TaskCaller, send_soon: Callable[[Callable[[], None]], None]) -> None:
        self._caller = caller
        self._send_soon = send_soon
        self._ended: list[_Ended] = []
        self._lock = threading.Lock()

    def add(self, ended: _Ended) -> None:
        with self._lock:
            self._ended.append(ended)
            is_first = len(self._ended) == 1
        if is_first:
            self._send_soon(self.send)

    def send(self) -> None:
        """Send the collected jobs, with their results, failures and run times, in one ENDED frame."""
        with self._lock:
            ended = self._ended
            self._ended = []
        if not ended:
            return

        # Sort by job index, so that the supervisor can report consecutive jobs to the broker together.
        ended.sort(key=lambda entry: (entry.job.frame.batch, entry.job.job_index))
        # Each job reports its share of the rank's time. `run_s * is_stuck` is the run time of a job whose thread is
        # stuck, and otherwise 0.
        jobs = [
            EndedJob(job.frame.chunk, job.frame.batch, job.job_index, run_s / job.task.concurrency, run_s * is_stuck)
            for job, run_s, _, is_stuck, *_ in ended
        ]
        outcomes = [entry.outcome for entry in ended]
        results = [None if isinstance(outcome, Fault) else outcome for outcome in outcomes]
        # In this frame, the index of a failure refers to `jobs`.
        faults = [
            outcome._replace(job_index=index) for index, outcome in enumerate(outcomes) if isinstance(outcome, Fault)
        ]

        payload = pack_ended(jobs, results, faults, _runs_of(ended))
        first_frame = ended[0].job.frame
        self._caller.send_results(Frame(Kind.ENDED, batch=first_frame.batch, rank=first_frame.rank, payload=payload))


def _runs_of(ended: list[_Ended]) -> BatchRuns:
    """Return the records of the time and memory that jobs have used, each with its batch number.

    `ended` must be sorted by batch and index. A job that took at least MEASURED_S has its own record. Adjacent shorter
    jobs share a record.
    """
    runs: list[tuple[int, Run]] = []
    now_s = perf_counter()
    peak_bytes = meter.peak_bytes() if any(entry.seconds >= MEASURED_S for entry in ended) else None

    position = 0
    while position < len(ended):
        job, seconds, _, _, started_s, charged_s, cpu_us = ended[position]
        batch = job.frame.batch
        count = 1
        started_us = wall_us(started_s, now_s)
        if seconds >= MEASURED_S:
            # A job with its own record has both its duration and its share of the rank's time (`charged_s`).
            run = Run(
                job.job_index,
                1,
                started_us,
                int(1e6 * seconds),
                SHARED,
                int(1e6 * charged_s),
                max(0, cpu_us),
                peak_bytes,
            )
        else:
            # Add the following short jobs, as long as they have consecutive indexes in the same batch.
            for neighbor in islice(ended, position + 1, None):
                if neighbor.seconds >= MEASURED_S or (neighbor.job.frame.batch, neighbor.job.job_index) != (
                    batch,
                    job.job_index + count,
                ):
                    break
                count = count + 1
                charged_s = charged_s + neighbor.charged_s
            # Such jobs are recorded as if they had run in turn, for the sum of their shares.
            run = Run(job.job_index, count, started_us, int(1e6 * charged_s), IN_TURN)
        runs.append((batch, run))
        position += count
    return runs


def _cancel(coroutine: asyncio.Task[None], running: Running) -> bool:
    """Cancel a job's coroutine and return True, unless it is already cleaning up."""
    if running.is_killed or not claim_cancellation(running):
        return False
    running.is_stopping = True
    return coroutine.cancel()


def _stack_at(error: BaseException) -> str:
    return stack_of(reversed([*traceback.walk_tb(error.__traceback__)]))


def _stack_of_thread(thread: int) -> str:
    """Return where a thread is, and which error it is handling."""
    frame = sys._current_frames().get(thread)
    if frame is None:
        return ""
    error = sys._current_exceptions().get(thread)
    return stack_of(traceback.walk_stack(frame)) + describe_handled(error)


def _make_timeout_fault(job: _Job, stack: str) -> Fault:
    message = format_timeout(job.frame.seconds)
    rank = job.frame.rank
    text = with_stacks(f"Timeout: {message}\n", {rank: stack} if stack else {})
    return Fault(job.job_index, pack_error("Timeout", message, rank, text))


def _this_task() -> asyncio.Task[Any]:
    task = asyncio.current_task()
    assert task is not None
    return task
