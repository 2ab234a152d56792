"""A broker of its own for the tests of this room, one whose clock the test turns, and one that says what a test tells
it to say."""

import shutil
import tempfile
import threading
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import zmq
from faults.workers import daemon_at

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.protocol import wire
from penstock.protocol.version import VERSION
from penstock.testing import Broker
from penstock.testing.fixtures import broker as broker

from .loops import FACTORIES, Play, Run, Scene, run_in
from .programs.patience import allow_late_answers

START_S = 20.0
LIMITS = {
    "max_message": 2**20, "max_batch": 10_000, "window": 64, "session_timeout_ms": 60_000, "parked": 16,
}  # fmt: skip

_numbers = count()


@pytest.fixture(autouse=True)
def late_answers() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patches:  # not the fixture: what a test patches would outlive its fixtures
        allow_late_answers(patches)
        yield


@pytest.fixture(scope="package")
def daemon() -> Iterator[PrivateDaemon]:
    with tempfile.TemporaryDirectory(prefix="pc") as folder, daemon_at(Path(folder)) as daemon:
        yield daemon


@pytest.fixture
def own_daemon() -> Iterator[PrivateDaemon]:
    """One that a test may kill."""
    with tempfile.TemporaryDirectory(prefix="pc") as folder, daemon_at(Path(folder)) as daemon:
        yield daemon


@pytest.fixture
def client(daemon: PrivateDaemon) -> Iterator[penstock.Client]:
    with penstock.connect(daemon.endpoint, retry_for=START_S) as client:
        yield client


@pytest.fixture
def timed(broker: Broker) -> penstock.Client:
    """A client of `broker`, whose clock the test turns."""
    client = broker.connect()
    client.create_queue("q")
    return client


@pytest.fixture
def queue(client: penstock.Client) -> str:
    name = f"queue-{next(_numbers)}"
    client.create_queue(name)
    return name


Answer = tuple[str, dict[str, Any], bytes | None]


class FakeDaemon:
    """A ROUTER that greets, remembers what it is asked, and answers with what `handle` returns (None: not at all)."""

    def __init__(self) -> None:
        self.heard: list[wire.Request] = []
        self.handle: Callable[[wire.Request], Answer | None] = lambda request: ("ok", {}, None)
        self.ended_wait: Answer | None = None  # The answer to a waiting request when `end_wait` names it.
        self.greetings = 0
        self._folder = Path(tempfile.mkdtemp(prefix="penstock-"))
        self.endpoint = f"ipc://{self._folder}/socket"
        self._context = zmq.Context()
        self._ends = threading.Event()
        self._router = self._context.socket(zmq.ROUTER)
        self._router.linger = 0
        self._router.bind(self.endpoint)
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        while not self._ends.is_set():
            if not self._router.poll(20):
                continue
            route, *frames = self._router.recv_multipart()
            request = wire.parse_request(frames)
            if request.op == "hello":
                self.greetings += 1
                body = {
                    "session": request.args.get("session", "s1"),
                    "last": 0,
                    "limits": LIMITS,
                    "release": VERSION,
                    "revision": wire.REVISION,
                }
                answer: Answer | None = ("ok", body, None)
            else:
                self.heard.append(request)
                answer = self.handle(request)
            if request.op == "end_wait" and self.ended_wait is not None:
                self._router.send_multipart([route, *wire.reply(request.args["sequence"], *self.ended_wait)])
            if answer is not None:
                self._router.send_multipart([route, *wire.reply(request.sequence, *answer)])

    def close(self) -> None:
        self._ends.set()
        self._thread.join()
        self._router.close()
        self._context.term()
        shutil.rmtree(self._folder)


@pytest.fixture
def fake() -> Iterator[FakeDaemon]:
    fake = FakeDaemon()
    yield fake
    fake.close()


@pytest.fixture(params=FACTORIES)
def run(request: pytest.FixtureRequest) -> Run:
    """Runs a coroutine in a loop of its own."""
    return lambda main: run_in(request.param, main)


@pytest.fixture
def with_client(run: Run, daemon: PrivateDaemon) -> Play:
    """Runs a function with a client, and the name of a queue of its own."""

    def with_client(play: Scene) -> None:
        async def main() -> None:
            async with penstock.connect_async(daemon.endpoint, retry_for=START_S) as client:
                name = f"async-{next(_numbers)}"
                await client.create_queue(name)
                await play(client, name)

        run(main())

    return with_client
