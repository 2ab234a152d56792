"""One client that asks for too much does not keep the others waiting."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import zmq
from kit.raw_client import RawClient
from kit.world import Client, World

import penstock
from penstock.broker.daemon import flow_control
from penstock.broker.daemon.backlog import Arrival
from penstock.broker.daemon.connection_gate import ConnectionGate
from penstock.broker.daemon.flow_control import Connection, FlowControl
from penstock.broker.node.turn_context import SHARE_MAX, WORK_MAX, Counters
from penstock.broker.requests.job_outcomes import SCAN_MAX
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.login.keys import log_in
from penstock.protocol import wire
from penstock.protocol.users.addresses import Address, Token

from .test_access import Office, key

FLOOD = 10_000  # requests: far more than the broker can answer while the admin is asking
HEAVY = {"queue": "jobs", "limit": 1_000, "text": "rare"}


def end_every_second_job(client: Client) -> None:
    """So a list of jobs has to look at each of them."""
    client.append("jobs", *[b""] * 10_000)
    lease = client.pull("jobs", 10_000).ok["lease"]
    assert client.do("ack", lease=lease, ranges=[[offset, 1] for offset in range(0, 10_000, 2)]).ok == {}


@pytest.fixture
def world() -> World:
    world = World()
    client = Client(world, "owner")
    client.do("create", name="jobs", kind="queue")
    end_every_second_job(client)
    return world


def heavy(client: Client, count: int) -> list[tuple[bytes, list[bytes]]]:
    return [(client.route, wire.request("jobs", client.number("jobs"), HEAVY)) for _ in range(count)]


def ping(client: Client) -> tuple[bytes, list[bytes]]:
    return client.route, wire.request("ping", client.number("ping"), {})


@pytest.mark.long
@pytest.mark.slow
def test_a_light_request_is_answered_in_the_turn_in_which_others_have_sent_many_heavy_ones(world: World) -> None:
    greedy, honest = Client(world, "greedy"), Client(world, "honest")
    world.turn([*heavy(greedy, 60), ping(honest)])
    assert len(honest.heard()) == 1
    assert world.node.context.state.work < WORK_MAX
    served = len(greedy.heard())
    while world.postponed:
        world.turn([ping(honest)])
        assert len(honest.heard()) == 1
        served += len(greedy.heard())
    assert served == 60


@pytest.mark.slow
def test_the_requests_of_each_connection_stay_in_order(world: World) -> None:
    greedy, honest = Client(world, "greedy"), Client(world, "honest")
    requests = [some for pair in zip(heavy(greedy, 20), heavy(honest, 20), strict=True) for some in pair]
    world.turn(requests)
    while world.postponed:
        world.turn()
    for client in (greedy, honest):
        sequences = [reply.sequence for reply in client.heard()]
        assert sequences == sorted(sequences, reverse=True)
        assert len(sequences) == 20


@pytest.mark.slow
def test_many_connections_of_one_user_have_one_share() -> None:
    office = Office()
    office.admin.do("create", name="jobs", kind="queue")
    end_every_second_job(office.admin)
    greedy = [Client(office, f"admin {number}", key=key("admin")) for number in range(50)]
    paul = office["paul"]
    office.turn([*(request for client in greedy for request in heavy(client, 1)), ping(paul)])
    assert len(paul.heard()) == 1
    assert office.node.context.state.work < 2 * SHARE_MAX + SCAN_MAX * 4
    assert office.postponed


def test_a_sender_who_is_alone_gets_no_more_than_a_share(world: World) -> None:
    greedy = Client(world, "greedy")
    world.turn(heavy(greedy, 60))
    assert world.node.context.state.work < 2 * SHARE_MAX + SCAN_MAX * 4
    assert world.postponed


def test_a_flood_of_new_tokens_is_spread_over_short_turns() -> None:
    office = Office()
    paul = office["paul"]
    tokens = [{"public": key(f"flood {number}"), "kind": "token", "name": f"flood {number}"} for number in range(20)]
    office.turn([(paul.route, wire.request("key_add", paul.number("key_add"), args)) for args in tokens])
    for _ in range(10):
        assert [reply.status for reply in paul.heard()] == ["ok", "ok"]
        office.turn()
    assert not office.postponed


@pytest.mark.slow
def test_what_is_rare_is_looked_for_step_by_step(world: World) -> None:
    ana, after, steps = Client(world, "ana"), -1, 0
    while True:
        found = ana.do("jobs", queue="jobs", text="rare", after=after).ok
        assert not found["jobs"]
        steps += 1
        if not found["more"]:
            break
        assert found["next"] > after
        after = found["next"]
    assert steps > 2


# -- the lines in which requests wait for the node ---------------------------------------------------------------------


@pytest.fixture
def flow(monkeypatch: pytest.MonkeyPatch) -> Iterator[FlowControl]:
    monkeypatch.setattr(flow_control, "time", SimpleNamespace(monotonic=lambda: 1_000.0))
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    gate = ConnectionGate(context, Counters())
    flow = FlowControl(gate, Counters())
    yield flow
    gate.close()
    context.term()


def line(flow: FlowControl, name: bytes, count: int) -> Connection:
    connection = Connection(name, name, Arrival())
    flow.put_back(connection, [[b"%d" % number] for number in range(count)])
    return connection


def test_each_line_gives_as_many_requests(flow: FlowControl) -> None:
    long, short = line(flow, b"long", 1_000), line(flow, b"short", 2)
    taken = flow.take(10, 1_000_000)
    assert taken == [*((b"long", [b"%d" % number]) for number in range(5)), (b"short", [b"0"]), (b"short", [b"1"])]
    assert long.is_held
    assert not short.is_held
    flow.put_back(long, [[b"4"]])
    flow.hold(long, [b"new"])
    assert flow.take(2, 1_000_000) == [(b"long", [b"4"]), (b"long", [b"5"])]
    rest = flow.take(10_000, 1_000_000)
    assert [frames for _, frames in rest] == [*([b"%d" % number] for number in range(6, 1_000)), [b"new"]]
    assert long.arrival.held_bytes == 0
    assert not flow.lines


def test_lines_that_had_no_turn_come_first(flow: FlowControl) -> None:
    for name in (b"a", b"b", b"c"):
        line(flow, name, 2)
    names = [name for _ in range(3) for name, _ in flow.take(2, 1_000_000)]
    assert names == [b"a", b"b", b"c", b"a", b"b", b"c"]


def test_what_waits_of_a_connection_that_has_ended_is_dropped(flow: FlowControl) -> None:
    gone = line(flow, b"gone", 10)
    flow.forget(gone)
    assert flow.take(10, 1_000_000) == []
    assert gone.arrival.held_bytes == 0


# -- a real broker -----------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.slow
def test_a_token_that_may_only_push_keeps_nobody_waiting(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    batch = wire.pack_payload([b""] * 50_000)
    with PrivateDaemon("[security]\nauth = true\n") as daemon:
        password = (daemon.data / "admin.login").read_text().strip()
        login = log_in(Address.parse((daemon.data / "address").read_text()), "admin", password)
        with penstock.connect(token=str(login)) as admin:
            admin.create_queue("orders")
            admin.users.set_role("buyer", ["push:orders"])
            admin.users.add("shop", roles=["buyer"])
            token = Token.parse(admin.users.add_token("flood", user="shop"))
            with RawClient(daemon.endpoint, token=token) as greedy:
                greedy.hello()
                for _ in range(2):
                    assert greedy.do("append", batch, queue="orders", count=50_000, ttl_ms=1).status == "ok"
                for _ in range(FLOOD):
                    greedy.say_later("jobs", next(greedy.numbers), {"queue": "orders", "limit": 1_000})
                greedy.receive()
                for _ in range(5):
                    assert [queue.name for queue in admin.list_queues()] == ["orders"]
                handled = admin.status()["counters"]["heard"]
                assert handled < FLOOD, "an admin does not wait for what others have asked"
            assert admin.status()["counters"]["heard"] < FLOOD, "what it has asked is dropped"
