"""Goal: a program may end while threads of a client still wait. Method: a program of its own, which looks when all
else has been cleared away."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow


PROGRAM = """
import atexit

bells = []
atexit.register(lambda: (bells[0].set(), bells[0].wait(0), print("heard")))  # the first one registered comes last

from penstock.client.connection.wakeup import Wakeup

bells.append(Wakeup())
"""


def test_a_wakeup_works_until_the_program_has_ended() -> None:
    ended = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60, check=False)
    assert (ended.stdout, ended.stderr) == ("heard\n", "")
