"""The files that ranks have open, and what a pool says if there are too few for them."""

import os
import resource
import select
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.common.errors import LimitReached
from penstock.compute.pool.config import PoolConfig, plan_of

pytestmark = pytest.mark.slow


RANK = """
import os
from penstock.compute.process.open_files import close_foreign_pipes
close_foreign_pipes()
print([fd for fd in map(int, os.environ["GIVEN"].split()) if os.path.exists(f"/proc/self/fd/{fd}")])
"""
WAITING_RANK = """
from penstock.compute.process.open_files import socket_that_closes_first
stream = socket_that_closes_first()
stream.connect("s")
stream.recv(1)
"""


@pytest.mark.parametrize("launcher", ["MPICH", "another"])
def test_a_rank_of_mpich_closes_the_pipes_of_the_ranks_before_it(launcher: str) -> None:
    reader, writer = os.pipe()
    folder = os.open(".", os.O_RDONLY)
    given = (reader, writer, folder)
    env = {**os.environ, "GIVEN": " ".join(map(str, given))} | ({"PMI_FD": str(folder)} if launcher == "MPICH" else {})
    left = subprocess.run([sys.executable, "-c", RANK], env=env, pass_fds=given, capture_output=True, check=True).stdout
    for each in given:
        os.close(each)
    assert left.decode().strip() == str([folder] if launcher == "MPICH" else [*given])


def test_the_supervisor_hears_of_the_death_of_a_rank_before_its_launcher(tmp_path: Path) -> None:
    launcher, to_launcher = socket.socketpair()
    with launcher, socket.socket(socket.AF_UNIX) as listener, select.epoll() as hangups:
        listener.bind(str(tmp_path / "s"))
        listener.listen()
        with to_launcher:  # its number is higher than the first free one of the rank
            rank = subprocess.Popen([sys.executable, "-c", WAITING_RANK], cwd=tmp_path, pass_fds=[to_launcher.fileno()])
        with rank, listener.accept()[0] as supervisor:
            for each in (launcher, supervisor):
                hangups.register(each, select.EPOLLRDHUP)
            rank.kill()
            rank.wait()
            assert hangups.poll(0)[0][0] == supervisor.fileno()


def test_more_ranks_than_there_are_files_for_are_refused_before_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "prlimit", lambda pid, which: (1_024, 4_000))
    with pytest.raises(LimitReached, match=r"2000 ranks need 4100 open files, but .* is 4000 .*at most 1950 ranks"):
        plan_of(PoolConfig("", "work", "sample_tasks", ranks=2_000, mpi=False))
    plan_of(PoolConfig("", "work", "sample_tasks", ranks=1_950, mpi=False))
