"""The process that runs many jobs at once, here in a thread."""

import asyncio
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from kit.calling import SETTINGS, plain_calling

from penstock.compute.protocol.cancel_flags import CancelFlags
from penstock.compute.protocol.frames import Frame, Jobs, Kind, pack_jobs, read, unpack_ended, write
from penstock.compute.protocol.running_slots import CONCURRENT, RunningSlots
from penstock.compute.rank.worker_process import WorkerProcess
from penstock.compute.tasks.current_job import current_job
from penstock.compute.tasks.job_metadata import BatchMetadata
from penstock.compute.tasks.task import Task
from penstock.protocol.values import pack, unpack

LIMIT_S = 20


class Supervisor:
    """Sends jobs, and reads how they ended: their results, or the types of their errors, by number."""

    def __init__(self, stream: socket.socket, slots: RunningSlots, flags: CancelFlags) -> None:
        self.stream, self.slots, self.flags = stream, slots, flags
        self.ended: dict[int, Any] = {}

    def send(self, *numbers: int, task: str = "work", kind: Kind = Kind.CONCURRENT) -> None:
        first, size = numbers[0], len(numbers)
        jobs = Jobs(task, [pack({"n": n}) for n in numbers], BatchMetadata("work", [(first, size, 1, 1, 0, 0)]))
        write(self.stream, Frame(kind, 1, batch=1, first=first, size=size, payload=pack_jobs(jobs)))

    def read_until(self, *numbers: int) -> None:
        while not self.ended.keys() >= {*numbers}:
            frame = read(self.stream)
            assert frame is not None
            if frame.kind is Kind.ENDED:
                jobs, results, faults, _ = unpack_ended(frame.payload)
                errors = {fault.job_index: unpack(fault.error)["type"] for fault in faults}
                for at, (job, result) in enumerate(zip(jobs, results, strict=True)):
                    self.ended[job.job_index] = errors[at] if result is None else unpack(result)


@contextmanager
def process(folder: Path, **functions: Callable[..., Any]) -> Iterator[Supervisor]:
    ours, theirs = socket.socketpair()
    ours.settimeout(LIMIT_S)
    slots, flags = RunningSlots.create(folder / "slots", 1), CancelFlags.create(folder / "cancelled")
    tasks = {name: Task(function, name=name, concurrency=9) for name, function in functions.items()}
    worker = WorkerProcess(slots, flags, tasks, plain_calling(), theirs, lambda: None, SETTINGS)
    thread = threading.Thread(target=worker.serve)
    thread.start()
    with ours, theirs:
        yield Supervisor(ours, slots, flags)
        ours.shutdown(socket.SHUT_RDWR)
        thread.join(LIMIT_S)
        worker.calling.hooks.close()
    assert not thread.is_alive()


def test_jobs_end_in_any_order_and_later_frames_join_them(tmp_path: Path) -> None:
    events: dict[int, asyncio.Event] = {}

    async def work(n: int) -> str:
        for each in (n, n - 1):
            events.setdefault(each, asyncio.Event())
        if n < 3:
            await events[n].wait()
        events[n - 1].set()
        return current_job().id

    with process(tmp_path, work=work) as supervisor:
        supervisor.send(0, 1, 2)
        supervisor.send(3)
        supervisor.read_until(0, 1, 2, 3)
        assert supervisor.ended == {n: f"work/{n}" for n in range(4)}


def test_ordinary_jobs_run_behind_them_in_the_same_event_loop(tmp_path: Path) -> None:
    loops = set()

    async def work(n: int) -> None:
        loops.add(asyncio.get_running_loop())

    with process(tmp_path, work=work) as supervisor:
        supervisor.send(0, 1)
        supervisor.read_until(0, 1)
        supervisor.send(2, kind=Kind.JOBS)
        while (frame := read(supervisor.stream)) is not None and frame.kind is not Kind.RESULTS:
            pass
    assert len(loops) == 1


def test_one_that_exits_in_an_asyncio_task_of_its_own_fails_alone(tmp_path: Path) -> None:
    failed = asyncio.Event()

    async def exits() -> None:
        sys.exit(3)

    async def work(n: int) -> int:
        if n == 0:
            try:
                await asyncio.create_task(exits())
            finally:
                failed.set()
        await failed.wait()
        return n

    with process(tmp_path, work=work) as supervisor:
        supervisor.send(0, 1)
        supervisor.read_until(0, 1)
    assert supervisor.ended == {0: "SystemExit", 1: 1}


@pytest.mark.slow
def test_a_cancelled_coroutine_cleans_up_and_one_that_has_not_begun_never_does(tmp_path: Path) -> None:
    begun, cleaned_up = threading.Event(), []

    async def work(n: int) -> None:
        begun.set()
        try:
            await asyncio.sleep(LIMIT_S)
        finally:
            await asyncio.sleep(0)
            cleaned_up.append(n)

    with process(tmp_path, work=work) as supervisor:
        supervisor.send(0)
        assert begun.wait(LIMIT_S)
        running = supervisor.slots.read(0)
        assert running is not None
        assert running.batch == CONCURRENT
        supervisor.flags.add(1, 0)
        supervisor.flags.add(1, 1)
        supervisor.send(1)
        supervisor.read_until(0, 1)
    assert supervisor.ended == {0: "JobCancelled", 1: "JobCancelled"}
    assert cleaned_up == [0]


def test_plain_functions_run_beside_coroutines(tmp_path: Path) -> None:
    both = threading.Barrier(2)

    def work(n: int) -> int:
        both.wait(LIMIT_S)
        return n

    async def other(n: int) -> int:
        await asyncio.to_thread(both.wait, LIMIT_S)
        return n

    with process(tmp_path, work=work, other=other) as supervisor:
        supervisor.send(0)
        supervisor.send(1, task="other")
        supervisor.read_until(0, 1)
    assert supervisor.ended == {0: 0, 1: 1}


def test_without_more_threads_a_job_fails_and_says_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*args: Any) -> None:
        raise RuntimeError("can't start new thread")

    with process(tmp_path, work=lambda n: n) as supervisor:
        monkeypatch.setattr(ThreadPoolExecutor, "submit", refuse)
        supervisor.send(0)
        supervisor.read_until(0)
    assert supervisor.ended == {0: "RuntimeError"}
