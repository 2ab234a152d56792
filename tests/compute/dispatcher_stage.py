"""A dispatcher with fake processes and a fake queue, for tests."""

import time
from collections.abc import Collection, Sequence
from itertools import groupby
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from penstock.client.tracing import Tracing
from penstock.compute.dispatch.chunks import ChunkScheduler
from penstock.compute.dispatch.clock import Clock
from penstock.compute.dispatch.job_dispatcher import JobDispatcher
from penstock.compute.dispatch.job_source import Backlog, JobSpec
from penstock.compute.dispatch.leasing import QueueShares
from penstock.compute.dispatch.processes import Team
from penstock.compute.process.resources import Resources
from penstock.compute.protocol.cancel_flags import CancelFlags
from penstock.compute.protocol.frames import Fault, Frame, Kind, pack_results
from penstock.compute.protocol.running_slots import CONCURRENT, Running, RunningSlots
from penstock.compute.tasks.ending import NEVER, Ending
from penstock.compute.tasks.job_metadata import BatchMetadata
from penstock.compute.tasks.progress import JobReport
from penstock.compute.tasks.task import Task
from penstock.protocol.headers import COMMAND
from penstock.protocol.job_needs import NOTHING, Needs, Room
from penstock.protocol.runs import Run
from penstock.protocol.values import pack

JOBS = 10
ERROR = pack({"type": "E", "message": "", "traceback": "", "rank": 0, "arguments": None})


class FakeSource:
    """Records how jobs ended, by number."""

    def __init__(self) -> None:
        self.gathers = False
        self.backlog = Backlog()
        self.done: list[int] = []
        self.failed: list[int] = []
        self.rejected: list[int] = []
        self.released: list[int] = []
        self.delays_s: dict[int, float] = {}
        self.interrupted: dict[int, str] = {}
        self.left: list[tuple[str, set[str | None]]] = []
        self.to_cancel: list[Any] = []
        self.reports: list[tuple[int, Any, list[str]]] = []

    def spec_of(self, message: SimpleNamespace) -> JobSpec:
        return JobSpec("q", message.task, message.time_limit_s, message.needs)

    def metadata_of(self, messages: Sequence[Any]) -> BatchMetadata:
        return BatchMetadata("work", [(message.number, 1, 1, 1, 0, 0) for message in messages])

    def interrupt(self):
        """No call of this source waits."""

    def gather(self, gathers):
        self.gathers = gathers

    def prefer(self, queues, together=1):
        assert queues == ["q"]

    def take_only(self, room: Room, until_s: float) -> None:
        self.limits = room, until_s

    def take_cancelled(self) -> list[Any]:
        found, self.to_cancel = self.to_cancel, []
        return found

    def send_report(self, message: Any, report: JobReport) -> None:
        self.reports.append((message.number, report.progress, report.lines))

    def group_by_spec(self, messages):
        return groupby(messages, self.spec_of)

    def find_last_retries(self, messages):
        return {}

    def find_only_attempts(self, messages):
        return ()

    def priority_of(self, messages):
        return 0

    def backlog_of(self, message):
        return self.backlog

    def report_start(self, started):
        for messages, run in started:
            assert run.count == len(messages)
            for message in messages:
                self.send_report(message, JobReport())

    def record(self, messages: Sequence[Any], run: Run) -> None:
        assert run.count == len(messages)

    def complete(self, messages: Sequence[Any], results: Sequence[bytes]) -> None:
        self.done += [message.number for message in messages]

    def fail(self, messages: Sequence[Any], errors: Sequence[bytes]) -> None:
        self.failed += [message.number for message in messages]

    def reject(self, message: Any, reason: str, error: bytes) -> None:
        self.rejected.append(message.number)

    def release(self, messages: Sequence[Any], delay_s: float = 0.0, interrupted: str = "") -> None:
        self.released += [message.number for message in messages]
        self.delays_s |= {message.number: delay_s for message in messages if delay_s}
        self.interrupted |= {message.number: interrupted for message in messages if interrupted}

    def leave(self, queue: str, tasks: Collection[str | None]) -> None:
        self.left.append((queue, set(tasks)))


class FakePrefetcher:
    """Has the jobs that a test gives it, and records how many it may lease."""

    def __init__(self) -> None:
        self.taken = 0
        self.limit = 0
        self._batches: list[list[Any]] = []

    def give(
        self,
        numbers: Sequence[int],
        task: str | None = None,
        size: int = 1,
        time_limit_s: float | None = None,
        needs: Needs = NOTHING,
    ) -> list[Any]:
        self.taken += len(numbers)
        fields = {"task": task, "body": bytes(size), "time_limit_s": time_limit_s, "needs": needs}
        self._batches.append([SimpleNamespace(number=number, **fields) for number in numbers])
        return self._batches[-1]

    def take_batches(self) -> list[list[Any]]:
        found, self._batches = self._batches, []
        return found

    def allow(self, limit: int, step: int = 1) -> None:
        self.limit = limit


class FakeProcesses:
    """Record frames and kills."""

    def __init__(self) -> None:
        self.sent: list[Frame] = []
        self.killed: list[tuple[int, str]] = []
        self.gpus: dict[int, tuple[str, ...]] = {}

    def send(self, frame: Frame) -> None:
        self.sent.append(frame)

    def kill(self, rank: int, running: Running, kind: str, message: str) -> None:
        self.killed.append((running.first, kind))

    def restart(self, rank: int) -> None:
        self.killed.append((rank, "restart"))

    def use(self, rank: int, kind: Any) -> None:
        """These processes are all alike."""

    def show_gpus(self, rank: int, gpus: tuple[str, ...]) -> None:
        self.gpus[rank] = gpus


class FakeWorld(FakeProcesses):
    """One MPI world that all calls share."""

    is_available = is_ready = True

    def take(self, ranks, bundle):
        return Team(self, {rank: rank for rank in ranks}) if self.is_ready else None


class Stage:
    """A dispatcher with fakes around it. Its one rank has the first four of ten jobs, in one chunk."""

    def __init__(
        self, folder: Path, ranks: int = 1, tracing: Tracing | None = None, ending: Ending = NEVER, gpus: int = 0
    ) -> None:
        self.source, self.prefetcher = FakeSource(), FakePrefetcher()
        self.slots = RunningSlots.create(folder / "slots", ranks)
        self.flags = CancelFlags.create(folder / "cancelled")
        tasks = {"t": Task(lambda n: n, queue="q"), "wide": Task(lambda comm: 1, queue="q", name="wide", ranks=2)}
        tasks["fetch"] = Task(lambda n: n, queue="q", name="fetch", concurrency=50, time_limit=60)
        tasks["spread"] = Task(lambda comm, jobs: jobs, queue="q", name="spread", batch=True, ranks="all")
        tasks["pairs"] = Task(lambda comm, jobs: jobs, queue="q", name="pairs", batch=True, ranks=2)
        tasks[COMMAND] = Task(lambda n: n, queue="q", name=COMMAND, time_limit=60)
        self.scheduler = ChunkScheduler(ranks, {"fetch": 50})
        resources = Resources(2 * ranks, ranks << 30, tuple(map(str, range(gpus))))
        self.now_s = time.monotonic  # A test may replace this clock.
        clock = Clock(lambda: self.now_s(), time.time_ns)
        self.dispatcher = JobDispatcher(
            clock, self.source, self.prefetcher, {"q": tasks}, QueueShares({"q": 1.0}),
            self.scheduler, resources, self.slots, self.flags, 0.0, tracing, ending,
        )  # fmt: skip
        self.workers, self.ranks = FakeProcesses(), FakeWorld()
        self.dispatcher.begin(self.workers)
        self.mpi = self.dispatcher.mpi
        self.mpi.worlds = self.ranks
        self.messages = self.prefetcher.give(range(JOBS))
        self.turn()

    def turn(self) -> None:
        self.dispatcher.take_prefetched()
        self.dispatcher.handle_cancelled()
        self.dispatcher.dispatch()

    def chunk(self, number: int = -1) -> Frame:
        return self.workers.sent[number]

    def end(self, first: int, size: int, seconds: float = 0.01, faults: Sequence[Fault] = ()) -> None:
        """Jobs of the last chunk have ended."""
        failed = {fault.job_index for fault in faults}
        packed = [None if place in failed else b"\x01" for place in range(first, first + size)]
        payload = pack_results(packed, list(faults))
        self.dispatcher.handle(
            self.chunk()._replace(kind=Kind.RESULTS, first=first, size=size, seconds=seconds, payload=payload)
        )

    def finish(self) -> None:
        """All jobs end at once."""
        for frame in self.workers.sent:  # it grows
            payload = pack_results([b"\x01"] * frame.size, [])
            self.dispatcher.handle(frame._replace(kind=Kind.RESULTS, seconds=0.001, payload=payload))
            self.turn()

    def run(self, first: int, size: int = 1, since_s: float = 0.0) -> None:
        """The worker process runs these jobs of the last chunk."""
        self.slots.mark(0, self.chunk().batch, first, size)
        if since_s:
            running = self.slots.read(0)
            assert running is not None
            old = running._replace(started_ns=time.monotonic_ns() - int(since_s * 1e9))
            self.slots.read = lambda rank: old  # type: ignore[method-assign]
            self.dispatcher._jobs.next_check_s = 0.0


def fetching(stage: Stage, count: int) -> None:
    """The worker process runs so many jobs of a concurrent task, and nothing else."""
    stage.finish()
    stage.source.done.clear()
    stage.dispatcher._jobs.ahead.forget_estimate()
    stage.prefetcher.give(range(100, 100 + count), "fetch")
    stage.turn()
    stage.slots.mark(0, CONCURRENT, 0, 0)


def wide_jobs(folder: Path, tracing: Tracing | None = None) -> Stage:
    """Two collective jobs run at once."""
    stage = Stage(folder, 4, tracing)
    stage.finish()
    stage.source.done.clear()
    stage.prefetcher.give([50, 51], "wide")
    stage.turn()
    assert [(frame.first, frame.rank) for frame in stage.ranks.sent] == [(0, 0), (0, 1), (1, 2), (1, 3)]
    return stage


def member(stage: Stage, place: int, rank: int, faults: Sequence[Fault] = ()) -> None:
    (frame,) = [each for each in stage.ranks.sent if (each.first, each.rank) == (place, rank)][-1:]
    payload = pack_results([None if faults else b"\x01"], [*faults])
    stage.dispatcher.handle(frame._replace(kind=Kind.MEMBER_RESULT, seconds=0.001, payload=payload))
    if not stage.mpi[frame.chunk].waiting:
        stage.dispatcher.handle(frame._replace(kind=Kind.CHECKED, size=0))


def needing(folder: Path, needs: Needs, task: str | None = None, gpus: int = 0) -> Stage:
    """A pool of 4 ranks, each with 2 cores and 1 GiB, gets one job after some others have ended."""
    stage = Stage(folder, 4, gpus=gpus)
    stage.finish()
    stage.source.done.clear()
    stage.workers.sent.clear()
    stage.prefetcher.give([50], task, needs=needs)
    stage.turn()
    return stage
