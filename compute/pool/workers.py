"""The worker processes of a pool, one for each rank. They call the tasks, see `compute/rank/worker_process.py`.

A worker process that dies is replaced. Its running slot names the job that it ran, and `died` is told, so that this job
fails and the others run elsewhere. From the first death on there is a spare process: it has imported the tasks, which
may take seconds, and takes over at once.

Everything that a task has started belongs to the process group of its worker process. The group is killed before the
dead worker process is reaped: after that its pid could belong to another process.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from selectors import EVENT_READ, BaseSelector

from ..dispatch.processes import Death
from ..process.child_end import ChildEnd
from ..process.stacks import ask_for_stacks, take_stacks
from ..protocol.frame_stream import FrameStream
from ..protocol.frames import Frame, Kind
from ..protocol.job_errors import how_it_ended, pack_error, with_stacks, worker_died
from ..protocol.running_slots import RENEWED, Running, RunningSlots
from .launcher import StartedWorker

DEATHS_MAX = 3  # of worker processes in a row that ran no job: then the jobs are not the cause


@dataclass(slots=True)
class _Worker:
    process: subprocess.Popen[bytes]
    stream: FrameStream
    ended: ChildEnd
    gpus: tuple[str, ...]
    ready: bool = False
    killed: tuple[Running | None, bytes] | None = None  # the job for which the supervisor has killed it, and its error


class Workers:
    """`start` starts a process that sees these GPUs, `gpus_of` says which ones a rank has. `handle` gets the frames of
    all processes. `died` returns whether a job was running. `end_s`: how long an idle process may take to end by
    itself, since it exports its traces. `error`: why no more processes can run. `restarts`: how many were replaced."""

    def __init__(
        self,
        selector: BaseSelector,
        start: Callable[[tuple[str, ...]], StartedWorker],
        gpus_of: Callable[[int], tuple[str, ...]],
        stack_file: Callable[[int], Path],
        slots: RunningSlots,
        handle: Callable[[Frame], None],
        died: Callable[[Death], bool],
        end_s: float = 0.0,
    ) -> None:
        self._selector = selector
        self._start = start
        self._gpus_of = gpus_of
        self._stack_file = stack_file
        self._slots = slots
        self._handle = handle
        self._died = died
        self._end_s = end_s
        self._workers: dict[int, _Worker] = {}
        self._spare: StartedWorker | None = None
        self._deaths = 0
        self.restarts = 0
        self.error = ""

    @property
    def ready(self) -> bool:
        """Have all of them imported the tasks?"""
        return all(worker.ready for worker in self._workers.values())

    @property
    def pids(self) -> dict[int, int]:
        """By rank."""
        return {rank: worker.process.pid for rank, worker in sorted(self._workers.items())}

    def add(self, ranks: Iterable[int]) -> None:
        """Start the processes of these ranks."""
        for rank in ranks:
            self._add(rank, self._gpus_of(rank))

    def show_gpus(self, rank: int, gpus: tuple[str, ...]) -> None:
        """Replace the process of this rank, which has no job, if it sees other GPUs: those that it has used stay its
        own until it ends."""
        if rank in self._workers and self._workers[rank].gpus != gpus:
            self._end(rank)
            self._slots.clear(rank)
            self._add(rank, gpus)

    def remove(self, rank: int) -> None:
        """End the process of this rank, which has no job."""
        self._end(rank)

    def send(self, frame: Frame) -> None:
        self._workers[frame.rank].stream.send(frame)

    def kill(self, rank: int, running: Running, kind: str, message: str) -> None:
        """Kill the process because of the job that it runs. `died` gets the error, with the place where its Python code
        was."""
        worker = self._workers[rank]
        if worker.killed is not None:
            return
        pid = worker.process.pid
        stacks = ask_for_stacks({rank: (pid, self._stack_file(pid))})
        if self._slots.read(rank) != running:  # it has ended in the meantime
            return
        worker.killed = running, pack_error(kind, message, rank, with_stacks(f"{kind}: {message}\n", stacks))
        self._kill_group(pid)

    def restart(self, rank: int) -> None:
        """Kill the process without blame for any of its jobs."""
        worker = self._workers[rank]
        worker.killed = worker.killed or (None, b"")
        self._kill_group(worker.process.pid)

    def close(self) -> None:
        """End all processes beside each other, and kill those that run a job."""
        idle = [worker for rank, worker in self._workers.items() if self._slots.read(rank) is None]
        for worker in idle:
            worker.stream.close()
        deadline_s = time.monotonic() + self._end_s
        for worker in idle:
            worker.ended.wait(max(0.0, deadline_s - time.monotonic()))
        for worker in self._workers.values():
            self._kill_group(worker.process.pid)
        for rank in list(self._workers):
            self._end(rank)
        if self._spare is not None:
            self._spare.stream.close()
            self._kill_group(self._spare.process.pid)
            self._spare.process.wait()
            self._spare = None

    def _add(self, rank: int, gpus: tuple[str, ...], spare: StartedWorker | None = None) -> None:
        started = spare or self._start(gpus)

        def handle(frame: Frame) -> None:
            if frame.kind is Kind.READY:
                worker.ready = True
            self._handle(frame)

        stream = FrameStream(started.stream, self._selector, handle)
        worker = _Worker(started.process, stream, ChildEnd(started.process.pid), gpus)
        self._workers[rank] = worker
        self._selector.register(worker.ended, EVENT_READ, lambda: self._replace(rank))

    def _replace(self, rank: int) -> None:
        worker = self._workers[rank]
        worker.stream.receive()  # results that have arrived count: their jobs must not run again
        pid = worker.process.pid
        status = self._end(rank)
        running, error = worker.killed or (self._slots.read(rank), b"")
        self._slots.clear(rank)
        stacks = take_stacks({rank: self._stack_file(pid)})
        how = how_it_ended(status)
        ran = self._died(Death(rank, running, error or worker_died(how, rank, stacks)))
        self._deaths = 0 if ran or worker.killed is not None or status == RENEWED else self._deaths + 1
        if self._deaths >= DEATHS_MAX:
            self.error = f"{DEATHS_MAX} worker processes ended without a job; the last one {how}"
            return
        self.restarts += status != RENEWED
        gpus = self._gpus_of(rank)
        self._add(rank, gpus, self._spare)
        self._spare = None if gpus else self._start(())

    def _end(self, rank: int) -> int:
        """Returns the exit code of the process, which may have ended by itself."""
        worker = self._workers.pop(rank)
        worker.stream.close()
        if self._end_s and self._slots.read(rank) is None:
            worker.ended.wait(self._end_s)
        self._selector.unregister(worker.ended)
        self._kill_group(worker.process.pid)
        worker.ended.close()
        return worker.process.wait()

    def _kill_group(self, pid: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)
