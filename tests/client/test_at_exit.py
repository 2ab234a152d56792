"""Programs that end without closing their producers and consumers."""

import os
import subprocess
import sys

import pytest

import penstock
from penstock.testing import Broker

LIMIT_S = 120
pytestmark = pytest.mark.slow

SENDS = """
import penstock
def send(count, **options):
    producer = penstock.connect().producer("q", **options)
    for number in range(count):
        producer.send(b"%d" % number)
"""


def ended(program: str, broker: Broker) -> subprocess.CompletedProcess[str]:
    """Run a program to its end."""
    env = os.environ | {"PENSTOCK_ENDPOINT": " ".join(broker.endpoints)}
    program = f"import logging; logging.getLogger('penstock.connecting').disabled = True\n{program}"  # if it is slow
    return subprocess.run([sys.executable, "-c", program], env=env, capture_output=True, text=True, timeout=LIMIT_S)


@pytest.mark.long_except("send(1000, linger='1h')")
@pytest.mark.parametrize(
    "end",
    [
        "send(1000)",
        "send(1000, linger='1h')",
        "send(1000); raise SystemExit(3)",
        "import multiprocessing as m; p = m.get_context('fork').Process(target=send, args=[1000]); p.start(); p.join()",
    ],
)
def test_all_messages_are_stored(end: str, timed: penstock.Client, broker: Broker) -> None:
    result = ended(SENDS + end, broker)
    assert (result.stderr, result.returncode) == ("", 3 if "SystemExit" in end else 0)
    assert timed.describe("q").ready == 1000


def test_the_child_of_a_fork_sends_nothing_of_its_parent(timed: penstock.Client, broker: Broker) -> None:
    # Python warns of any fork in a process with threads, such as those of ZeroMQ.
    program = SENDS + "import os, warnings; warnings.filterwarnings('ignore', 'This process .* is multi-threaded')\n"
    program += "send(1000, linger='1h'); child = os.fork(); child and os.waitpid(child, 0)"
    assert ended(program, broker).stderr == ""
    assert timed.describe("q").ready == 1000


def test_a_finalizer_can_close_the_client_while_python_exits(timed: penstock.Client, broker: Broker) -> None:
    program = """
import penstock
class Service:
    client = penstock.connect()
    def __del__(self):
        self.client.close()
        print("closed")
service = Service()
"""
    end = ended(program, broker)
    assert (end.stdout, end.stderr) == ("closed\n", "")


def test_acks_are_stored(timed: penstock.Client, broker: Broker) -> None:
    timed.submit_many("q", range(100))
    program = """
import penstock
consumer = penstock.connect().consumer("q")
for _ in range(100):
    consumer.receive().ack()
"""
    assert ended(program, broker).stderr == ""
    info = timed.describe("q")
    assert (info.ready, info.leased) == (0, 0)


def test_refused_messages_are_named(timed: penstock.Client, broker: Broker) -> None:
    timed.create_queue("small", max_messages=1)
    end = ended(SENDS.replace('"q"', '"small"') + "send(2)", broker)
    assert "messages for 'small' were refused" in end.stderr


@pytest.mark.long
def test_what_no_daemon_has_confirmed_is_counted(timed: penstock.Client, broker: Broker) -> None:
    """The messages of an event loop that has ended cannot be sent any more."""
    program = """
import asyncio, penstock
async def main():
    client = await penstock.connect_async()
    producer = await client.producer("q", linger="1h")
    for _ in range(7):
        await producer.send(b"")
asyncio.run(main())
"""
    end = ended(program, broker)
    assert "7 messages for 'q' may be lost" in end.stderr
    assert end.returncode == 1


def test_it_does_not_wait_for_ever(timed: penstock.Client, broker: Broker) -> None:
    program = (
        SENDS
        + """
from penstock.client.messages import at_exit
at_exit.WAIT_S = 0.2
producer = penstock.connect().producer("q", linger="1h")
producer.send(b"")
producer.connection.ask = lambda request: None  # it reaches nobody
"""
    )
    end = ended(program, broker)
    assert "1 messages for 'q' may be lost" in end.stderr
    assert end.returncode == 1
