"""A worker keeps one runner for its commands, and nothing of one command reaches the next."""

import errno
import os
import signal

import pytest

from penstock.compute.process import program_runner
from penstock.compute.process.process_table import started_ticks
from penstock.compute.process.runners import Runners


@pytest.fixture
def runners():
    runners = Runners()
    runners.keeps_one = True
    yield runners
    runners.close()


def run(runners, script, cwd="/", env=(), umask=None, afterwards=lambda runner: None):
    with runners.borrow() as runner:
        stdout, stderr = runner.start("/bin/sh", ["sh", "-c", script], str(cwd), dict(env), umask)
        with open(stdout) as out, open(stderr):
            text = out.read()
        afterwards(runner)
        return text.split(), runner.finish()


def test_commands_share_the_runner_and_nothing_else(runners, tmp_path):
    script = "echo $PPID $PWD x$A; umask; ls /proc/self/fd"
    first, _ = run(runners, script, tmp_path, {"A": "1"}, 0o027, lambda late: late.send_signal(program_runner.KILL))
    second, ended = run(runners, script, umask=0o022)
    assert first[1:4] == [str(tmp_path), "x1", "0027"]
    assert (second, ended) == ([first[0], "/", "x", "0022", "0", "1", "2", "3"], (0, 0))


@pytest.mark.slow
def test_what_a_command_leaves_behind_is_killed_before_the_next_one(runners):
    (pid,), ended = run(runners, "setsid sleep 99 & echo $!; exit 3", env={"PATH": os.defpath})
    assert (ended, started_ticks(int(pid))) == ((3, 0), None)


@pytest.mark.slow
def test_a_runner_survives_bad_commands_and_is_replaced_when_it_dies(runners):
    assert run(runners, "x" * 3_000_000)[1] == (program_runner.CANNOT_START, errno.E2BIG)
    assert run(runners, "kill -9 $PPID")[1] == (-signal.SIGKILL, 0)
    assert run(runners, "echo again") == (["again"], (0, 0))
