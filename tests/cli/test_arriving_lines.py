"""`penstock push QUEUE -` publishes lines as they arrive, and says where a signal has stopped it."""

import signal
import subprocess
import sys

import pytest
from kit.waiting import wait_until

import penstock

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("number", [signal.SIGTERM, pytest.param(signal.SIGINT, marks=pytest.mark.long)])
def test_lines_arrive_while_the_input_is_open(daemon, queue, number):
    command = [sys.executable, "-P", "-m", "penstock", "push", queue, "-", "--endpoint", daemon.endpoint]
    with (
        penstock.connect(daemon.endpoint) as client,
        subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0) as push,
    ):
        for count, data in (1, b"first\nsec"), (3, b"ond\r\nthird\nhalf"):
            push.stdin.write(data)
            wait_until(lambda count=count: client.describe(queue).ready == count, "the lines")
        push.send_signal(number)
        push.stdin.close()  # Ctrl-C also ends the program that writes the lines.
        assert push.wait(60) == 128 + number
        assert b"lines 1 to 3 are stored: continue with `tail -n +4`" in push.stderr.read()
        assert [it.body for it in client.peek(queue)] == [b"first", b"second", b"third"]


def test_a_full_queue_counts_the_lines_of_all_earlier_batches(here, name):
    here.ok("queue", "create", name, "--max-messages", "30000")
    done = here("push", name, "-", stdin="".join(f"{number:09}\n" for number in range(40_000)))
    assert "lines 1 to 30000 are stored" in done.stderr
