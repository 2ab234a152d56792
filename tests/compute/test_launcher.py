"""The command that starts MPI, made from a template."""

import os
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from kit.waiting import wait_until

from penstock.common.errors import InvalidArgument, NotFound
from penstock.compute.pool.launcher import command_of, environment, start_mpi
from penstock.compute.process import program_runner
from penstock.compute.process.process_table import started_ticks

pytestmark = pytest.mark.mpi
RANK = [sys.executable, "-m", "mpi4py", "-m", "penstock.compute.rank"]


def test_the_default_starts_as_many_ranks_as_asked() -> None:
    program, *rest = command_of(None, 3)
    assert program.endswith("/mpiexec")
    assert rest == ["-n", "3", *RANK]


def test_a_short_template_gets_the_rank_program() -> None:
    program, *rest = command_of("mpiexec -prepend-rank -n {ranks}", 2)
    assert program.endswith("/mpiexec")
    assert rest == ["-prepend-rank", "-n", "2", *RANK]


def test_a_whole_template_is_taken_as_it_is() -> None:
    template = "env A=b {bin}/mpiexec -n {ranks} {python} -u -m mpi4py -m penstock.compute.rank"
    words = command_of(template, 2)
    assert words[1] == "A=b"
    assert words[-6:] == [sys.executable, "-u", "-m", "mpi4py", "-m", "penstock.compute.rank"]


def test_an_unknown_program_is_not_found_and_the_error_says_what_to_install() -> None:
    with pytest.raises(NotFound, match=r"pip install .*mpich"):
        command_of("no-such-launcher -n {ranks}", 2)


def test_an_unknown_word_in_braces_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="hosts"):
        command_of("mpiexec -f {hosts} -n {ranks}", 2)


def test_the_ranks_divide_the_cores_unless_a_number_of_threads_is_given(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(8)))
    names = ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS")
    for ranks, threads in ((2, "4"), (3, "2"), (16, "1")):
        assert [environment({}, ranks)[name] for name in names] == [threads] * 3
    assert (
        environment({"OMP_NUM_THREADS": "5", "MKL_NUM_THREADS": "1"}, 2).items()
        >= {"OMP_NUM_THREADS": "5", "OPENBLAS_NUM_THREADS": "5", "MKL_NUM_THREADS": "1"}.items()
    )
    monkeypatch.setenv("OMP_NUM_THREADS", "6")
    assert environment({}, 2)["OMP_NUM_THREADS"] == "6"


def test_without_setpriv_the_launcher_still_dies_with_the_thread_that_started_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    real = shutil.which
    monkeypatch.setattr(shutil, "which", lambda name, **where: None if name == "setpriv" else real(name, **where))
    started: list[subprocess.Popen[bytes]] = []
    null = os.open(os.devnull, os.O_WRONLY)
    thread = threading.Thread(target=lambda: started.append(start_mpi(["/bin/sh", "-c", "sleep 60"], {}, null)))
    thread.start()
    thread.join()
    with started[0] as process:
        assert process.wait(timeout=60) == -signal.SIGKILL
    os.close(null)


def test_a_launcher_for_other_hosts_ends_with_all_that_it_has_started_but_not_by_sigterm() -> None:
    read_end, write_end = os.pipe()
    script = "sleep 60 & echo $!; wait"
    with start_mpi(["/bin/sh", "-c", script], dict(os.environ), write_end, remote=True) as process:
        ssh = int(os.read(read_end, 100))
        process.terminate()
        status = Path(f"/proc/{process.pid}/status")
        wait_until(lambda: "ShdPnd:\t0000000000000000" in status.read_text(), "the signal to be taken")
        process.send_signal(program_runner.KILL)  # as the kernel does when the pool has ended
        assert process.wait(timeout=60) == -signal.SIGKILL
    assert started_ticks(ssh) is None
    os.close(read_end)
    os.close(write_end)
