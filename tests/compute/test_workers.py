"""The worker processes of a pool as its supervisor sees them. Here they only sleep."""

import os
import signal
import socket
import subprocess
from pathlib import Path
from selectors import DefaultSelector

import pytest

from penstock.compute.pool.launcher import StartedWorker
from penstock.compute.pool.workers import Workers
from penstock.compute.protocol.running_slots import RunningSlots

RANKS = 4


def test_all_processes_are_killed_before_the_pool_waits_for_the_end_of_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a busy machine each end may take a second, and a batch system kills what is left after 30 s."""
    done: list[str] = []

    class Sleeper(subprocess.Popen[bytes]):
        def wait(self, timeout: float | None = None) -> int:
            done.append("wait")
            return super().wait(timeout)

    def start(_: tuple[str, ...]) -> StartedWorker:
        ours, theirs = socket.socketpair()
        theirs.close()
        return StartedWorker(Sleeper(["sleep", "600"], start_new_session=True), ours)

    def kill_group(pid: int, number: int) -> None:
        done.append("kill")
        os.kill(pid, number)

    monkeypatch.setattr(os, "killpg", kill_group)
    slots = RunningSlots.create(tmp_path / "slots", RANKS)
    with DefaultSelector() as selector:
        workers = Workers(
            selector, start, lambda _: (), lambda pid: tmp_path / str(pid), slots, lambda _: None, lambda _: False
        )
        workers.add(range(RANKS))
        pids = [*workers.pids.values()]
        workers.close(lambda rank: True, lambda: None)
    slots.close()
    assert done[: RANKS + 1] == ["kill"] * RANKS + ["kill"]
    assert done.count("wait") == RANKS
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
