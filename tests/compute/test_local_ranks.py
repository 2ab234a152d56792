"""Which MPI rank has ended first, and how. The ranks are sockets of the test."""

import socket
from collections.abc import Iterator
from pathlib import Path
from selectors import DefaultSelector

import pytest

from penstock.compute.pool.local_ranks import LocalRanks
from penstock.compute.pool.output import Output
from penstock.compute.protocol.frames import Frame, Kind, write
from penstock.compute.protocol.pool_settings import PoolSettings

PID = 2**23  # of rank 0; no process of Linux has such a high one


class World:
    """`size` ranks that are ready."""

    def __init__(self, folder: Path, size: int) -> None:
        self.settings = PoolSettings(str(folder), ("work",), "sample_tasks", [], (), 2**20)
        self.output, self._selector = Output(), DefaultSelector()
        self.ranks = LocalRanks(self.settings, self._selector, self.output, lambda frame: None)
        self.sockets = [socket.socket(socket.AF_UNIX) for _ in range(size)]
        for rank, each in enumerate(self.sockets):
            each.connect(self.settings.ranks_socket)
            write(each, Frame(Kind.READY, rank=rank, size=PID + rank))
        while len(self.ranks.processes) < size:
            self.turn()

    def turn(self) -> bool:
        for key, _ in self._selector.select(0):
            key.data()
        return self.ranks.alive()

    def close(self) -> None:
        for each in self.sockets:
            each.close()
        self.ranks.close()
        self.output.close()
        self._selector.close()


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    world = World(tmp_path, 8)
    yield world
    world.close()


def test_the_first_of_all_ranks_that_have_ended_is_named_with_its_host(world: World) -> None:
    """The launcher ends the others at once, and MPICH then names the lowest that a signal has ended."""
    write(world.sockets[0], Frame(Kind.MEMBER_RESULT, rank=0))  # so this socket is the first one to be read
    for rank in (5, 0, 1, 2, 3, 4, 6, 7):
        world.sockets[rank].close()
    assert world.turn(), "the launcher has a moment to say how"
    cause = world.ranks.end(9)
    assert (cause.rank, cause.text) == (5, f"MPI rank 5 on {socket.gethostname()} exited with status 9")


def test_a_rank_that_dies_right_after_it_has_sent_something_is_named_however_late_the_supervisor_looks(
    world: World,
) -> None:
    write(world.sockets[5], Frame(Kind.MEMBER_RESULT, rank=5))
    world.turn()
    for rank in (5, 7, 0, 1, 2, 3, 4, 6):
        world.sockets[rank].close()
    world.turn()
    assert world.ranks.end(9).rank == 5


def test_the_signal_of_a_fault_is_that_which_the_rank_has_noted(world: World) -> None:
    """The launcher adds up the statuses of all ranks."""
    stack = 'Fatal Python error: Aborted\n\nCurrent thread 0x1 (most recent call first):\n  File "a.py", line 1 in f\n'
    world.settings.stack_file(PID + 2).write_text(stack)
    world.sockets[2].close()
    world.turn()
    cause = world.ranks.end(15)
    assert cause.text.endswith("was killed by SIGABRT")
    assert list(cause.stacks) == [2]
