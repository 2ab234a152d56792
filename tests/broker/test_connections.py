"""Connections of clients to a real broker: nobody inherits another's, and none may cost the broker too much."""

import math
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from struct import pack

import psutil
import pytest
import zmq
from kit.raw_client import RawClient
from kit.waiting import wait_for_log, wait_until

import penstock
from penstock.broker.config import Limits
from penstock.broker.daemon.backlog import BUSY_S, REQUEST_BYTES, Arrival, Backlog
from penstock.broker.daemon.client_socket import HEARTBEAT_MS, ClientSocket
from penstock.broker.daemon.connection_gate import UNGREETED_BYTES, ConnectionGate
from penstock.broker.node.turn_context import Counters
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.common.sockets.kernel_socket import KernelSocket
from penstock.protocol import wire

pytestmark = pytest.mark.slow


FIRST_UNSEEDED = 0x6B8B4567  # what the C library's rand() begins with in every process, if nobody seeds it
MIB = 1 << 20
STALL_S = 3.0  # for so long a busy machine may hold up any process
HONEST_S = 1.0 + STALL_S  # an honest client waits no longer, whatever others do
IMPATIENT = """
[storage]
map_size = "1GiB"

[limits]
hello_timeout = "1s"
unread_bytes = "1MiB"
unread_timeout = "3s"
backlog_bytes = "64MiB"
"""


@pytest.fixture(scope="module")
def daemon() -> Iterator[PrivateDaemon]:
    with PrivateDaemon() as daemon:
        yield daemon


@pytest.fixture(scope="module", params=["tcp", "ipc"])
def impatient(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PrivateDaemon]:
    """It gives up on clients after a few seconds."""
    listen = "tcp://127.0.0.1:*" if request.param == "tcp" else f"ipc://{tmp_path_factory.mktemp('ipc')}/socket"
    with PrivateDaemon(IMPATIENT, listen=listen) as daemon:
        yield daemon


def counter(daemon: PrivateDaemon, name: str) -> int:
    with penstock.connect(daemon.endpoint) as client:
        found: int = client.status()["counters"][name]
        return found


def stranger(daemon: PrivateDaemon) -> socket.socket:
    host, port = daemon.endpoint.removeprefix("tcp://").split(":")
    return socket.create_connection((host, int(port)))


def slowest_s(daemon: PrivateDaemon, meanwhile: Callable[[], object]) -> float:
    """The longest that an honest client waits for an answer until `meanwhile` is true."""
    slowest = 0.0
    with penstock.connect(daemon.endpoint) as honest:

        def ask() -> object:
            nonlocal slowest
            start = time.monotonic()
            honest.status()
            slowest = max(slowest, time.monotonic() - start)
            return meanwhile()

        wait_until(ask, "the broker has dealt with the others")
    return slowest


# -- a client that is gone --------------------------------------------------------------------------------------------

CONSUMER = """
import sys, time, penstock
consumer = penstock.connect(sys.argv[1]).consumer("left", lease="1h")
print(consumer.receive().body.decode(), flush=True)
time.sleep(60)
"""


def test_the_messages_of_a_killed_consumer_go_to_another_one_before_their_lease_ends(daemon: PrivateDaemon) -> None:
    with penstock.connect(daemon.endpoint) as client:
        client.create_queue("left")
        with client.producer("left") as producer:
            producer.send(b"x")
        command = [sys.executable, "-c", CONSUMER, daemon.endpoint]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as killed:
            assert killed.stdout is not None
            assert killed.stdout.readline() == "x\n"
            killed.kill()
        with client.consumer("left") as consumer:  # test_delivery_rules.py checks the exact time.
            message = consumer.receive(timeout=20)
        assert message is not None
        assert (message.body, message.attempt) == (b"x", 2)


VICTIM = """
import os, signal, sys, penstock
with penstock.connect(sys.argv[1]) as client, client.consumer("mixed") as consumer:
    while (info := client.describe("mixed")).done + info.dead < 100:  # what a killed one held comes a while later
        while (message := consumer.receive(timeout=0.5)) is not None:
            if message.body == b"poison":
                os.kill(os.getpid(), signal.SIGKILL)
            message.ack()
"""


@pytest.mark.long
def test_one_message_that_kills_its_consumers_costs_no_other_one(daemon: PrivateDaemon) -> None:
    with penstock.connect(daemon.endpoint) as client:
        client.create_queue("mixed", max_failures=3)
        with client.producer("mixed") as producer:
            producer.send_many([b"poison", *[b"innocent"] * 99]).wait()
        killed = [-signal.SIGKILL] * 3
        command = [sys.executable, "-c", VICTIM, daemon.endpoint]
        assert [subprocess.run(command, check=False, timeout=60).returncode for _ in range(4)] == [*killed, 0]
        info = client.describe("mixed")
        assert (info.done, info.dead, info.ready, info.leased) == (99, 1, 0, 0)


# -- who is who -------------------------------------------------------------------------------------------------------


def test_a_client_that_takes_the_routing_id_of_the_next_connection_does_not_end_the_daemon(
    daemon: PrivateDaemon,
) -> None:
    with ExitStack() as thieves:
        for number in range(40):
            route = b"\0" + pack(">I", FIRST_UNSEEDED + number)
            thief = thieves.enter_context(RawClient(daemon.endpoint, route=route))
            thief.say_later("hello", 0, {"version": 1})
        for _ in range(3):
            with RawClient(daemon.endpoint) as honest:
                honest.hello()
    assert daemon.running


@pytest.mark.long
def test_a_client_that_leaves_while_its_requests_are_not_read_does_not_end_the_daemon(daemon: PrivateDaemon) -> None:
    """The second connection with a routing id is never read. libzmq aborted the process at its next heartbeat."""
    with RawClient(daemon.endpoint, route=b"taken") as first:
        first.hello()
        with ExitStack() as others:
            for _ in range(4):
                other = others.enter_context(RawClient(daemon.endpoint, route=b"taken"))
                for _ in range(1_000):
                    other.send([b"PS1", b""])
            time.sleep(1)
        time.sleep(HEARTBEAT_MS / 1000 + 1)
        assert first.ask("ping").status == "ok"
    assert daemon.running


def test_nobody_inherits_the_session_of_a_client_that_has_left(daemon: PrivateDaemon) -> None:
    with RawClient(daemon.endpoint, route=b"worker-7") as victim:
        victim.hello()
        assert victim.do("create", name="inherited", kind="queue").status == "ok"

    def heir() -> wire.Reply | None:
        """libzmq ignores a client whose routing id is still in use."""
        with RawClient(daemon.endpoint, route=b"worker-7") as client:
            client.say_later("delete", 2, {"name": "inherited"})
            return client.receive() if client.socket.poll(500) else None

    reply = wait_until(heir, "the routing id is free")
    assert (reply.status, reply.body["hint"]) == ("ProtocolError", "say hello first")


def test_a_client_may_choose_a_routing_id_but_not_one_of_those_that_libzmq_gives(daemon: PrivateDaemon) -> None:
    with RawClient(daemon.endpoint, route=b"my-worker") as client:
        client.hello()
    with RawClient(daemon.endpoint, route=b"\0" + pack(">I", FIRST_UNSEEDED - 1)) as client:
        client.say_later("hello", 0, {"version": 1})
        assert client.silent(0.5)


def test_replies_to_clients_that_have_gone_are_counted(daemon: PrivateDaemon) -> None:
    before = counter(daemon, "dropped_replies")

    def leave() -> bool:
        with RawClient(daemon.endpoint) as client:
            client.socket.setsockopt(zmq.LINGER, 2_000)  # its requests still reach the broker
            client.hello()
            for sequence in range(1, 500):
                client.say_later("status", -sequence, {})
        return counter(daemon, "dropped_replies") > before

    wait_until(leave, "a reply found nobody")


# -- strangers --------------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("impatient", ["tcp"], indirect=True)  # strangers use plain sockets
def test_who_says_no_hello_in_time_is_disconnected_and_others_stay(impatient: PrivateDaemon) -> None:
    before = counter(impatient, "closed_connections")
    with RawClient(impatient.endpoint) as reader, ExitStack() as silent:
        assert reader.say("hello", 0, {"version": 1, "read_only": True}).status == "ok"
        for _ in range(50):
            silent.enter_context(stranger(impatient))
        talker = silent.enter_context(RawClient(impatient.endpoint))
        assert talker.ask("ping").status == "ProtocolError"
        assert slowest_s(impatient, lambda: counter(impatient, "closed_connections") >= before + 51) < HONEST_S
        assert reader.ask("ping").status == "ok", "a connection that is read-only needs no session"
    wait_for_log(impatient.log, "did not say hello")


def test_a_client_whose_hello_waits_for_the_daemon_is_not_late() -> None:
    ours, theirs = socket.socketpair()
    with zmq.Context() as context, ours, theirs:
        gate = ConnectionGate(context, Counters())
        found = KernelSocket.of(theirs.fileno())
        assert found is not None
        gate._ungreeted[theirs.fileno()] = Arrival(0, found)
        gate.read_s = time.monotonic() - 10  # since then the broker's loop has been busy with a long turn
        gate._check_ungreeted(1)
        assert gate._ungreeted
        gate.read_s = math.inf  # it waits for requests
        gate._check_ungreeted(1)
        assert not gate._ungreeted
        assert ours.recv(1) == b"", "it was disconnected"
        gate.close()


def test_a_client_may_send_a_large_request_as_soon_as_its_hello_was_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    arrival = Arrival()

    def greet(_socket: KernelSocket) -> int:
        """The broker's loop accepts the hello while the gate looks, and the client sends its first batch."""
        arrival.greeted = True
        return 2 * UNGREETED_BYTES

    monkeypatch.setattr(KernelSocket, "count_received_bytes", greet)
    with zmq.Context() as context:
        gate = ConnectionGate(context, Counters())
        gate.hello_timeout_s, gate.read_s = math.inf, math.inf
        gate._ungreeted[0] = arrival
        for _ in range(2):
            gate._check_ungreeted(1)
        assert not gate._ungreeted
        assert gate._counters.closed_connections == 0
        gate.close()


def test_small_requests_that_wait_count_with_the_memory_that_they_need() -> None:
    """50 MB of pings take more than 1 GB. Without a limit of libzmq only the gate bounds them."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        accepted, _ = server.accept()
        with accepted:
            found = KernelSocket.of(accepted.fileno())
            assert found is not None
            arrival = Arrival(1, found)
            client.sendall(bytes(30_000))
            wait_until(lambda: found.count_received_bytes() == 30_000, "the kernel has received it")
            arrival.read_bytes, arrival.read_count = 15_000, 1  # large requests so far
            assert arrival.backlog_bytes() == 15_000 + REQUEST_BYTES
            arrival.read_bytes, arrival.read_count = 16_500, 101  # and now those of 15 bytes
            assert arrival.backlog_bytes() == 13_500 * (1 + REQUEST_BYTES / 15)
            assert arrival.backlog_bytes() == 13_500 * (1 + REQUEST_BYTES / 15), "none was read since"


@pytest.mark.long
def test_strangers_that_send_much_before_their_hello_occupy_no_memory(daemon: PrivateDaemon) -> None:
    process = psutil.Process(daemon.pid)
    before, peak = process.memory_info().rss, 0
    greeting = b"\xff" + bytes(8) + b"\x7f\x03\0" + b"NULL".ljust(20, b"\0") + bytes(32)

    def flood(connection: socket.socket) -> None:
        nonlocal peak
        connection.sendall(greeting + b"\x06" + pack(">Q", 60 * MIB))
        for _ in range(60):
            connection.sendall(bytes(MIB))
            peak = max(peak, process.memory_info().rss)

    for _ in range(4):
        with stranger(daemon) as connection:
            connection.settimeout(2)  # the kernel may let the sender of a closed connection wait for half a minute
            with pytest.raises((ConnectionError, TimeoutError)):
                flood(connection)
    assert peak - before < 50 * MIB


# -- flow control -----------------------------------------------------------------------------------------------------


@pytest.mark.long_except("ping")
@pytest.mark.parametrize("op", ["ping", "describe"])
def test_every_request_gets_its_reply_however_many_are_in_flight(daemon: PrivateDaemon, op: str) -> None:
    with RawClient(daemon.endpoint) as client:
        client.hello()
        client.do("create", name=f"many-{op}", kind="queue")
        args = {"name": f"many-{op}"} if op == "describe" else {}
        for sequence in range(1, 5_001):
            client.say_later(op, -sequence, args)
        assert {client.receive().sequence for _ in range(5_000)} == {*range(-5_000, 0)}


@pytest.mark.long
def test_a_client_that_does_not_read_is_paused_then_disconnected(impatient: PrivateDaemon) -> None:
    process = psutil.Process(impatient.pid)
    with penstock.connect(impatient.endpoint) as client:
        client.create_queue("large")
        with client.producer("large") as producer:
            producer.send(bytes(20 * MIB)).wait()
    before, peak = process.memory_info().rss, 0
    closed, paused = (counter(impatient, f"{what}_connections") for what in ("closed", "paused"))

    def is_closed() -> bool:
        nonlocal peak
        peak = max(peak, process.memory_info().rss)
        return counter(impatient, "closed_connections") > closed

    with RawClient(impatient.endpoint, hwm=1) as deaf:
        deaf.hello()
        for _ in range(100):
            deaf.say_later("peek", next(deaf.numbers), {"name": "large", "limit": 1})
        assert slowest_s(impatient, is_closed) < HONEST_S
    assert counter(impatient, "paused_connections") > paused
    assert peak - before < 200 * MIB
    wait_for_log(impatient.log, "did not read its replies")


@pytest.mark.long
def test_a_slow_reader_gets_everything(impatient: PrivateDaemon) -> None:
    with RawClient(impatient.endpoint, hwm=1) as slow:
        slow.hello()
        slow.do("create", name="slow", kind="queue")
        slow.do("append", wire.pack_payload([bytes(MIB)]), queue="slow", count=1)
        for sequence in range(-1_000, -930):
            slow.say_later("peek", sequence, {"name": "slow", "limit": 1})
        for sequence in range(-1_000, -930):
            time.sleep(0.05)  # slower than the broker answers, and in all longer than the unread_timeout
            assert slow.receive().sequence == sequence


@pytest.mark.long
@pytest.mark.parametrize("impatient", ["tcp"], indirect=True)  # the kernel counts received bytes of TCP only
def test_who_sends_faster_than_the_daemon_can_write_fills_no_memory(impatient: PrivateDaemon) -> None:
    process = psutil.Process(impatient.pid)
    before, peak = process.memory_info().rss, 0
    payload = wire.pack_payload([bytes(20 * MIB)])

    def is_closed() -> bool:
        nonlocal peak
        peak = max(peak, process.memory_info().rss)
        return "much faster than they can be handled" in impatient.log.read_text()

    with RawClient(impatient.endpoint) as flood:
        flood.hello()
        flood.do("create", name="flooded", kind="queue")
        for sequence in range(2, 100):
            flood.say_later("append", sequence, {"queue": "flooded", "count": 1}, payload)
        wait_until(is_closed, "the connection is closed")
    assert peak - before < 1_000 * MIB


@pytest.mark.parametrize(("endpoint", "host"), [("tcp://127.0.0.1:*", "127.0.0.1"), ("ipc://*", "ipc")])
def test_where_a_client_was_is_known_when_it_has_left(endpoint: str, host: str) -> None:
    """The audit log has it."""
    server = ClientSocket([endpoint], 1 << 20, Limits(), Counters())
    with zmq.Context() as context, context.socket(zmq.DEALER) as client:
        client.connect(server.endpoints[0])
        client.send(b"the only request")
    wait_until(lambda: server.gate.last_number > 0 and not server.gate._arrivals, "the connection has ended")
    ((name, _),) = server.receive(lambda: 10_000, 1, 1 << 20)
    assert server.host_of(name) == host
    assert server.host_of(b"another") is None
    server.close()


def test_the_gate_asks_only_about_connections_over_which_something_has_come() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection(server.getsockname())) for _ in range(3)]
        accepted = [stack.enter_context(server.accept()[0]) for _ in clients]
        arrivals = {each.fileno(): Arrival(1, KernelSocket.of(each.fileno())) for each in accepted}
        backlog = stack.enter_context(closing(Backlog(arrivals)))
        for arrival in arrivals.values():
            backlog.watch(arrival.socket)
        assert backlog.check(1000, number_limit=2) is None
        assert select.select([backlog], [], [], 0)[0] == [], "an idle gate is not woken"
        clients[1].sendall(bytes(2000))
        assert len(accepted[1].recv(2000, socket.MSG_WAITALL)) == 2000  # as libzmq does, before the gate looks
        assert select.select([backlog], [], [], HONEST_S)[0] == [backlog]
        assert backlog.check(1000, number_limit=2) is arrivals[accepted[1].fileno()]
        arrivals[accepted[1].fileno()].read_bytes = 2000  # the loop has read it, and nothing new has come
        assert backlog.check(1000, number_limit=2) is None


def test_the_gate_also_notices_what_a_client_sends_that_reads_no_replies() -> None:
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        client = stack.enter_context(socket.create_connection(server.getsockname()))
        accepted = stack.enter_context(server.accept()[0])
        arrival = Arrival(1, KernelSocket.of(accepted.fileno()))
        backlog = stack.enter_context(closing(Backlog({accepted.fileno(): arrival})))
        while select.select([], [accepted], [], 0.1)[1]:
            accepted.send(bytes(MIB), socket.MSG_DONTWAIT)
        backlog.watch(arrival.socket)
        busy_s = time.process_time() + BUSY_S
        while time.process_time() <= busy_s:
            client.sendall(bytes(2000))
            accepted.recv(2000, socket.MSG_WAITALL)
        assert backlog.check(1000, number_limit=2) is arrival


def test_postponed_and_new_requests_share_the_bytes_of_one_turn() -> None:
    server = ClientSocket(["ipc://*"], 1 << 20, Limits(), Counters())
    with zmq.Context() as context, ExitStack() as stack:
        stack.callback(server.close)
        slow, fast = (stack.enter_context(context.socket(zmq.DEALER)) for _ in range(2))
        for client in (slow, fast):
            client.connect(server.endpoints[0])
        slow.send(b"s" * 100)
        server.put_back(server.receive(lambda: 10_000, 1, 1 << 20) * 9)

        def receive_with_a_new_request() -> list[bytes]:
            fast.send(b"f" * 100)
            assert server._socket.poll(10_000)
            return [frames[0][:1] for _, frames in server.receive(lambda: 0, 100, 150)]

        assert receive_with_a_new_request() == [b"f", b"s"]
        assert receive_with_a_new_request() == [b"s", b"s"]
