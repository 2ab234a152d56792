"""The connection for threads: leaders, wakeups, lost connections and forks; mostly against a fake broker."""

import os
import select
import signal
import threading
import time
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

import pytest
from kit.waiting import wait_until

import penstock
from penstock.client.connection.connection import Connection
from penstock.client.connection.io_loop import IoLoop
from penstock.client.session.request import Request
from penstock.client.session.session import Session
from penstock.protocol import wire

from .conftest import Answer, FakeDaemon

LIMIT_S = 60.0
Readable = list[tuple[int, int]]


@pytest.fixture
def connection(fake: FakeDaemon) -> Iterator[Connection]:
    connection = Connection([fake.endpoint], {"version": 1, "client": "test"}, retry_for_ms=10_000)
    yield connection
    connection.close()


def test_a_call_brings_its_answer(fake: FakeDaemon, connection: Connection) -> None:
    fake.handle = lambda request: ("ok", {"op": request.op}, b"data")
    request = connection.call("describe", {"name": "q"})
    assert (request.body, request.data) == ({"op": "describe"}, b"data")


def test_a_refusal_is_raised(fake: FakeDaemon, connection: Connection) -> None:
    fake.handle = lambda request: ("NotFound", {"message": "no such queue"}, None)
    with pytest.raises(penstock.NotFound, match="no such queue"):
        connection.call("describe", {"name": "q"})


def test_answers_are_read_without_a_waiting_thread(fake: FakeDaemon, connection: Connection) -> None:
    request = Request("ack", {})
    with connection.lock:
        connection.ask(request)
    wait_until(lambda: request.done, "the answer arrives")


@pytest.mark.slow
def test_answers_come_also_when_the_background_thread_has_learned_to_look_seldom(
    fake: FakeDaemon, connection: Connection
) -> None:
    for _ in range(3):
        enough = time.monotonic() + 0.06
        while time.monotonic() < enough:
            connection.call("describe", {})
        request = Request("ack", {})
        with connection.lock:
            connection.ask(request)
        wait_until(lambda request=request: request.done, "the answer arrives")


def test_a_polling_thread_reads_the_answers_for_other_threads(fake: FakeDaemon, connection: Connection) -> None:
    fake.handle = lambda request: None if request.op == "pull" else ("ok", {}, None)
    heard, never = [], Request("pull", {}, wait_ms=60_000)

    def lead() -> None:
        with connection.lock:
            connection.ask(never)
            connection.wait(lambda: len(heard) == 20, LIMIT_S)

    thread = threading.Thread(target=lead)
    thread.start()
    wait_until(lambda: any(request.op == "pull" for request in fake.heard), "the broker receives the pull")
    for _ in range(20):
        with connection.lock:
            connection.ask(Request("ack", {}, then=heard.append))
    thread.join(LIMIT_S)
    assert len(heard) == 20


class GatedPoll:
    """Takes the place of a `select.poll`: `gate` gets its method and decides when it is called."""

    def __init__(self, poll: select.poll, gate: Callable[[Callable[[int], Readable], int], Readable]) -> None:
        self._poll, self._gate = poll, gate

    def poll(self, timeout_ms: int) -> Readable:
        return self._gate(self._poll.poll, timeout_ms)


@pytest.mark.slow
def test_the_background_thread_wakes_the_new_leader_whose_answer_it_received(
    fake: FakeDaemon, connection: Connection
) -> None:
    request = Request("describe", {"name": "q"})
    background_polls, leader_polls, answer_came = threading.Event(), threading.Event(), threading.Event()
    found: list[Readable] = []

    def background(poll: Callable[[int], Readable], timeout_ms: int) -> Readable:
        background_polls.set()
        readable = poll(timeout_ms)
        answer_came.wait(LIMIT_S)
        return readable

    def leader(poll: Callable[[int], Readable], timeout_ms: int) -> Readable:
        socket = connection._io_loop.socket
        assert socket is not None
        leader_polls.set()
        wait_until(lambda: socket.fds[0] in dict(poll(100)), "the answer has come, and nobody has read it")
        connection._wake_app.clear()
        answer_came.set()
        wait_until(lambda: request.done, "the background thread reads the answer")
        found.append(poll(1000))
        return found[-1]

    def install() -> bool:
        connection.call("describe", {"name": "q"})  # now the background thread does not lead for a while
        with connection.lock:
            if connection._leader is not None:
                return False
            for wakeup, gate in ((connection._wake_io, background), (connection._wake_app, leader)):
                connection._polls[wakeup] = GatedPoll(connection._new_poll(wakeup), gate)  # type: ignore[assignment]
            return True

    wait_until(install, "both threads poll through a gate")
    assert background_polls.wait(LIMIT_S)

    def late(asked: wire.Request) -> Answer:
        leader_polls.wait(LIMIT_S)  # an answer that comes earlier is read without a poll
        return "ok", {}, None

    fake.handle = late
    connection.do(request)
    assert found[0], "the leader polled until its time was over"


@pytest.mark.slow
def test_many_threads_share_a_connection(fake: FakeDaemon, connection: Connection) -> None:
    fake.handle = lambda request: ("ok", dict(request.args), None)
    wrong: list[object] = []

    def work(number: int) -> None:
        for turn in range(50):
            body = connection.call("describe", {"who": [number, turn]}).body
            if list(body["who"]) != [number, turn]:
                wrong.append(body)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(LIMIT_S)
        assert not thread.is_alive()
    assert wrong == []


def test_a_thread_that_waits_long_does_not_hold_up_the_others(fake: FakeDaemon, connection: Connection) -> None:
    fake.handle = lambda request: None if request.op == "pull" else ("ok", {}, None)
    parked = Request("pull", {}, wait_ms=60_000)

    def park() -> None:
        with connection.lock:
            connection.ask(parked)
            connection.wait(lambda: parked.done, None)

    thread = threading.Thread(target=park, daemon=True)
    thread.start()
    wait_until(lambda: any(request.op == "pull" for request in fake.heard), "the broker receives the pull")
    for _ in range(20):
        connection.call("describe", {})
    assert not parked.done
    connection.close()
    thread.join(LIMIT_S)
    assert isinstance(parked.error, penstock.Closed)


@pytest.mark.slow
def test_a_wait_ends_when_its_time_is_over(fake: FakeDaemon, connection: Connection) -> None:
    fake.handle = lambda request: None
    request = Request("describe", {})
    with connection.lock:
        connection.ask(request)
        assert not connection.wait(lambda: request.done, 0.02)


@pytest.mark.slow
def test_a_signal_handler_may_use_the_client_that_waits(fake: FakeDaemon, connection: Connection) -> None:
    fake.handle = lambda request: None if request.op == "pull" else ("ok", {}, None)
    parked, seen = Request("pull", {}, wait_ms=60_000), []

    def handler(number: int, frame: object) -> None:
        seen.append(connection.call("describe", {}).done)

    before = signal.signal(signal.SIGUSR1, handler)
    try:
        timer = threading.Timer(0.05, os.kill, (os.getpid(), signal.SIGUSR1))
        timer.start()
        with connection.lock:
            connection.ask(parked)
            connection.wait(lambda: bool(seen), LIMIT_S)
    finally:
        signal.signal(signal.SIGUSR1, before)
        timer.join()
    assert seen == [True]


@pytest.mark.slow
def test_a_wait_may_be_ended_while_its_request_is_being_sent(
    fake: FakeDaemon, connection: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As by a signal handler that interrupts the sending thread: the broker must learn of it after the request."""
    parked, make_frames = Request("pull", {"wait_ms": 60_000}, wait_ms=60_000), wire.request

    def interrupted(op: str, *args: Any) -> list[bytes]:
        frames = make_frames(op, *args)
        if op == "pull" and not parked.sequence:
            connection.end_wait(parked)
        return frames

    fake.handle = lambda request: None if request.op == "pull" else ("ok", {}, None)
    connection.call("ping", {})
    monkeypatch.setattr(wire, "request", interrupted)
    with connection.lock:
        connection.ask(parked)
        connection.wait(lambda: len(fake.heard) == 3, LIMIT_S)
    assert [request.op for request in fake.heard] == ["ping", "pull", "end_wait"]
    assert fake.heard[2].args == {"sequence": parked.sequence}


def test_a_garbled_answer_makes_a_new_connection(fake: FakeDaemon, connection: Connection) -> None:
    answers = iter([("ok", ["no", "map"], None), ("ok", {"fine": True}, None)])
    fake.handle = lambda request: next(answers, ("ok", {}, None))  # type: ignore[return-value]
    assert connection.call("describe", {}).body == {"fine": True}
    assert fake.greetings == 2


def test_an_unanswered_publish_is_asked_again_with_the_same_sequence(fake: FakeDaemon, connection: Connection) -> None:
    answers = iter([("Closed", {"message": "stopping"}, None), ("ok", {}, None)])
    fake.handle = lambda request: next(answers, ("ok", {}, None))
    connection.call("append", {"queue": "q", "count": 1}, b"payload")
    assert [(request.op, request.sequence, request.payload) for request in fake.heard] == [
        ("append", 1, b"payload")
    ] * 2


def test_large_frames_arrive_whole(fake: FakeDaemon, connection: Connection) -> None:
    payload = os.urandom(900_000)
    connection.call("append", {}, payload)
    assert fake.heard[0].payload == payload


def test_closing_ends_the_session(fake: FakeDaemon, connection: Connection) -> None:
    connection.call("ping", {})
    connection.close()
    assert fake.heard[-1].op == "bye"


def test_a_connection_closes_although_an_interrupt_has_left_its_lock_held(connection):
    def close_with_the_lock():
        connection.lock.acquire()
        connection.close()

    wait_until(lambda: connection._leader == connection._io_thread.ident, "the background thread polls")
    closer = threading.Thread(target=close_with_the_lock, daemon=True)
    closer.start()
    closer.join(LIMIT_S)
    assert not closer.is_alive()
    assert not connection._io_thread.is_alive()


def test_a_closed_connection_refuses_calls(connection: Connection) -> None:
    connection.close()
    with pytest.raises(penstock.Closed):
        connection.call("list", {})


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_after_a_fork_the_child_has_to_connect_again(fake: FakeDaemon, connection: Connection) -> None:
    connection.call("ping", {})
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            connection.call("ping", {})
        except penstock.Closed as closed:
            os.write(writer, str(closed).encode())
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        assert b"after the fork" in pipe.read()
    connection.call("ping", {})  # the parent's goes on


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_a_client_can_be_closed_after_a_fork_while_another_thread_used_it(client: penstock.Client) -> None:
    producer = client.producer("any")
    is_held, may_end = threading.Event(), threading.Event()

    def use() -> None:
        with client._connection.lock:
            is_held.set()
            may_end.wait(LIMIT_S)

    user = threading.Thread(target=use)
    user.start()
    assert is_held.wait(LIMIT_S)
    child = os.fork()
    if child == 0:
        signal.alarm(10)
        producer.close()
        client.close()
        os._exit(0)
    may_end.set()
    user.join()
    assert os.waitpid(child, 0)[1] == 0


@pytest.mark.slow
def test_connecting_without_a_daemon_fails_after_retry_for() -> None:
    with pytest.raises(penstock.Timeout, match=r"no broker at ipc:///nowhere/at/all within 0\.2 s.*`penstock up`"):
        penstock.connect("ipc:///nowhere/at/all", retry_for=0.2)


@pytest.mark.parametrize("endpoint", ["127.0.0,1:7470", [], [1], ""])
def test_an_invalid_endpoint_is_refused_at_once(endpoint: object) -> None:
    with pytest.raises(penstock.InvalidArgument, match="endpoint"):
        penstock.connect(endpoint)  # type: ignore[arg-type]


def test_the_second_of_two_endpoints_is_found(fake: FakeDaemon) -> None:
    with penstock.connect(["ipc:///nowhere/at/all", fake.endpoint], retry_for=LIMIT_S):
        assert fake.greetings >= 1  # a node of several that answers late is greeted again


def test_the_default_endpoint_comes_from_the_environment(
    client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PENSTOCK_ENDPOINT", f"ipc:///nobody-listens-here {client.status()['primary']}")
    with penstock.connect() as other:
        assert other.status()["primary"] == client.status()["primary"]
    monkeypatch.setenv("PENSTOCK_ENDPOINT", "nonsense")
    with pytest.raises(penstock.InvalidArgument, match="PENSTOCK_ENDPOINT is"):
        penstock.connect()


def test_a_node_that_refuses_is_not_taken_for_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """A refused connection has two events: the refusal, and its end."""

    class Refusing:
        def __init__(self, _: Any, endpoint: str, *__: Any) -> None:
            self.endpoint, self.refusal = endpoint, penstock.Unauthenticated(f"{endpoint} refused")
            self.events = ["the handshake was refused", "the connection was lost"] if endpoint == "tcp://a:1" else []

        def read_event(self) -> str | None:
            return self.events.pop(0) if self.events else None

        def receive(self) -> None: ...

        def close(self) -> None: ...

    monkeypatch.setattr("penstock.client.connection.io_loop.NodeSocket", Refusing)
    session = Session(["tcp://a:1", "tcp://b:1"], {"version": 1, "client": "test"}, 25_000, Random(1), 0)
    loop, request = IoLoop(session), Request("list", {})
    session.ask(request, 0)
    loop.turn(0)
    assert (session.endpoint, request.error) == ("tcp://b:1", None)
    loop.end()
