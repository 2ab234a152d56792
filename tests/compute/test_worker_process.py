"""The process that calls the tasks, here in a thread: when it sends results."""

import os
import socket
import threading
from pathlib import Path

from kit.calling import SETTINGS, plain_calling

from penstock.compute.protocol.cancel_flags import CancelFlags
from penstock.compute.protocol.frames import Frame, Jobs, Kind, pack_jobs, read, unpack_results, write
from penstock.compute.protocol.running_slots import RunningSlots
from penstock.compute.rank.worker_process import WorkerProcess
from penstock.compute.tasks.job_metadata import BatchMetadata
from penstock.compute.tasks.task import Task
from penstock.protocol.values import pack, unpack

LIMIT_S = 20


def test_the_result_of_a_short_job_does_not_wait_for_the_end_of_the_next_one(tmp_path: Path) -> None:
    """It waited as long as that one ran. If that one crashed, the short job ran a second time."""
    go_on = threading.Event()

    def work(n: int) -> int:
        if n == 2:
            assert go_on.wait(LIMIT_S)
        return n

    ours, theirs = socket.socketpair()
    ours.settimeout(LIMIT_S)
    slots, flags = RunningSlots.create(tmp_path / "slots", 1), CancelFlags.create(tmp_path / "cancelled")
    worker = WorkerProcess(slots, flags, {"work": Task(work)}, plain_calling(), theirs, lambda: None, SETTINGS)
    thread = threading.Thread(target=worker.serve)
    thread.start()
    with ours, theirs:
        jobs = Jobs("work", [pack({"n": n}) for n in range(3)], BatchMetadata("work", [(0, 3, 1, 1, 0, 0)]))
        write(ours, Frame(Kind.JOBS, 1, batch=1, size=3, payload=pack_jobs(jobs)))
        ready = read(ours)
        assert ready is not None
        assert (ready.kind, ready.size) == (Kind.READY, os.getpid())
        results: list[int] = []
        while len(results) < 2:
            results += results_of(read(ours))
        assert results == [0, 1]
        go_on.set()
        assert results_of(read(ours)) == [2]
        ours.shutdown(socket.SHUT_RDWR)
        thread.join(LIMIT_S)
    assert not thread.is_alive()


def results_of(frame: Frame | None) -> list[int]:
    assert frame is not None
    results, faults, _ = unpack_results(frame.payload)
    assert faults == []
    return [unpack(each) for each in results if each is not None]
