"""How the supervisor of a pool learns that a child process has ended."""

import os
import subprocess
from selectors import EVENT_READ, DefaultSelector

import pytest

from penstock.compute.process.child_end import ChildEnd

LIMIT_S = 20.0


@pytest.mark.parametrize("reaped_by_another", [False, True])
def test_a_selector_is_told_when_a_child_ends(reaped_by_another: bool) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child, DefaultSelector() as selector:
        end = ChildEnd(child.pid)
        selector.register(end, EVENT_READ)
        end.wait(0)
        assert not selector.select(0)
        assert child.stdin is not None
        child.stdin.close()
        if reaped_by_another:
            assert child.wait(LIMIT_S) == 0
        assert selector.select(LIMIT_S)
        assert child.wait() == 0  # it was still there to be reaped
        selector.unregister(end)
        end.close()


def test_what_the_child_has_started_may_live_longer() -> None:
    """It has all open files of the child."""
    with subprocess.Popen(["sh", "-c", "cat & exit 3"], stdin=subprocess.PIPE) as child:
        end = ChildEnd(child.pid)
        end.wait(LIMIT_S)
        end.close()
        assert os.waitstatus_to_exitcode(os.waitpid(child.pid, os.WNOHANG)[1]) == 3
        child.returncode = 3
