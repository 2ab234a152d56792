"""Compares one synchronous sender with the time that ZeroMQ and LMDB alone need on this machine.

Confirming a single message takes at least one round trip between two processes and one commit to disk. Both are
measured without Penstock: a ZeroMQ DEALER that waits for a ROUTER's reply, and an LMDB transaction that stores the
message and calls fsync. Their sum is called the floor. Penstock's journal saves one of the commit's two flushes, so on
a slow disk a message can beat the floor.

Disk speed varies from second to second, and back-to-back operations are faster than isolated ones. To keep the
comparison fair, each message is followed by one round trip and one commit.
"""

import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from statistics import median
from time import monotonic

import lmdb
import zmq

from ...client import connect
from ..local.ports import ReservedPorts
from .clients import IDLE_TIMEOUT_S, WARM_UP, Measurement
from .processes import Ready, run_processes

MAP_BYTES = 1 << 30

Action = Callable[[], object]


def send_and_compare(
    endpoint: str, queue: str, size: int, seconds: float, directory: Path, timeout_s: float
) -> Measurement:
    """Time single messages for `seconds`, alternating with bare ZeroMQ round trips and bare LMDB commits.

    `directory` must be on the broker's disk. The result's `extra` holds `round_trip_s` and `commit_s`, the median
    times of the two bare operations.
    """
    with closing(ReservedPorts()) as ports:
        echo_endpoint = ports.endpoint()
        sender = (_measure_alternately, (endpoint, queue, size, seconds, str(directory), echo_endpoint))
        measurement: Measurement = run_processes([(_serve_echo, (echo_endpoint,)), sender], timeout_s)[1]
    return measurement


def _measure_alternately(
    ready: Ready, endpoint: str, queue: str, size: int, seconds: float, directory: str, echo_endpoint: str
) -> Measurement:
    """Time a confirmed message, a bare round trip and a bare commit in turn, until the messages have taken `seconds`.

    Return the latencies of the messages. The medians of the two bare operations are in `extra`.
    """
    body = os.urandom(size)
    with (
        connect(endpoint) as client,
        client.producer(queue) as producer,
        _open_echo_client(echo_endpoint, body) as round_trip,
        _open_bare_lmdb(directory, body) as commit,
    ):
        ready()

        def send() -> None:
            producer.send(body).wait(timeout=IDLE_TIMEOUT_S)

        for action in (send, round_trip, commit):
            for _ in range(WARM_UP):
                action()

        sent_s: list[float] = []
        round_trips_s: list[float] = []
        commits_s: list[float] = []
        while sum(sent_s) < seconds:
            for action, durations_s in ((send, sent_s), (round_trip, round_trips_s), (commit, commits_s)):
                start_s = monotonic()
                action()
                durations_s.append(monotonic() - start_s)

    medians_s = {"round_trip_s": median(round_trips_s), "commit_s": median(commits_s)}
    # Give 0 as the start and the messages' total time as the end, so that the rate leaves out the bare operations.
    return Measurement(len(sent_s), 0.0, sum(sent_s), sent_s, medians_s)


def measure_bare_commits(size: int, seconds: float, directory: Path) -> Measurement:
    """Commit messages one at a time to an LMDB file in `directory`, to measure the limit of its disk."""
    durations_s: list[float] = []
    with _open_bare_lmdb(str(directory), os.urandom(size)) as commit:
        for _ in range(WARM_UP):
            commit()
        first_s = last_s = monotonic()
        while last_s < first_s + seconds:
            start_s = last_s
            commit()
            last_s = monotonic()
            durations_s.append(last_s - start_s)
    return Measurement(len(durations_s), first_s, last_s, durations_s)


def _serve_echo(ready: Ready, endpoint: str) -> None:
    """Echo each request back to its sender until an empty request arrives."""
    with zmq.Context() as context, context.socket(zmq.ROUTER) as socket:
        socket.bind(endpoint)
        ready()
        while True:
            sender, body = socket.recv_multipart()
            socket.send_multipart([sender, body])
            if not body:
                return


@contextmanager
def _open_echo_client(endpoint: str, body: bytes) -> Iterator[Action]:
    """Yield a function that sends `body` to the echo process and waits for the reply."""
    with zmq.Context() as context, context.socket(zmq.DEALER) as socket:
        socket.connect(endpoint)

        def round_trip() -> None:
            # An empty message would stop the echo process.
            socket.send(body or b"x")
            socket.recv()

        yield round_trip
        socket.send(b"")  # This stops the echo process.
        socket.recv()


@contextmanager
def _open_bare_lmdb(directory: str, body: bytes) -> Iterator[Action]:
    """Yield a function that commits `body` to an LMDB file in a temporary directory inside `directory`."""
    with (
        tempfile.TemporaryDirectory(dir=directory) as temporary,
        lmdb.open(temporary, map_size=MAP_BYTES + 10_000 * len(body), sync=True, metasync=True) as env,
    ):
        keys = iter(range(1 << 62))

        def commit() -> None:
            with env.begin(write=True) as transaction:
                transaction.put(next(keys).to_bytes(8, "big"), body, append=True)

        yield commit
