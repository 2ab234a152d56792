"""The rules of delivery, one by one. test_model_property.py and tests/sim test all of them together."""

import pytest
from kit.world import Client, World

from penstock.broker.node import fair_turn
from penstock.broker.node.turn_context import Limits
from penstock.peers.commands import AppendMessages, ExpireLease, Pull
from penstock.protocol import wire


def start(**options: object) -> tuple[World, Client]:
    world = World(limits=Limits(in_flight_max=5))
    client = Client(world, "ana")
    client.do("create", name="jobs", kind="queue", options=options)
    return world, client


def test_rule_28_a_lease_is_in_the_log_before_its_delivery_and_the_attempt_never_falls() -> None:
    world, client = start()
    client.append("jobs", b"x")
    attempts = []
    for _ in range(3):
        delivery = client.pull("jobs").ok
        grants = [entry.index for entry in world.disk.replay() if type(entry.command) is Pull]
        assert grants[-1] == delivery["lease"]
        attempts.append(delivery["ranges"][0][2])
        client.do("release", lease=delivery["lease"])
    assert attempts == [1, 2, 3]


def test_rule_28_settling_without_the_live_lease_changes_nothing() -> None:
    _, client = start()
    client.append("jobs", b"x")
    lease = client.pull("jobs").ok["lease"]
    client.do("release", lease=lease)
    fresh = client.pull("jobs").ok["lease"]
    before = client.do("describe", name="jobs").ok
    for op in ("ack", "nack", "reject", "release"):
        assert client.do(op, lease=lease, ranges=[[0, 1]]).status == "LeaseLost"
    assert client.do("extend", leases=[lease], lease_ms=1000).ok["lost"] == (lease,)
    assert client.do("describe", name="jobs").ok == before
    assert client.do("ack", lease=fresh, ranges=[[0, 1]]).ok == {}


def test_rule_29_a_lease_ends_by_a_command_that_also_appends_the_dead_letters() -> None:
    world, client = start(max_failures=1)
    client.append("jobs", b"x")
    client.pull("jobs", lease_ms=1000)
    world.advance(2000)
    commands = [entry.command for entry in world.disk.replay()]
    assert [type(command) for command in commands].count(ExpireLease) == 1
    # No entry of its own put it there: the end of the lease and the dead letter are one.
    assert [type(command) for command in commands].count(AppendMessages) == 1
    assert client.do("describe", name="jobs").ok["dead"] == 1
    assert client.pull("jobs.dead").bodies == [b"x"]


def test_rule_30_acked_ranges_are_all_kept_and_the_number_of_leased_messages_is_bounded() -> None:
    _, client = start()
    for number in range(40):
        client.append("jobs", b"%d" % number)
    held = client.pull("jobs", 1).ok["lease"]  # the first one stays open: everything behind it is kept as ranges
    for _ in range(39):
        delivery = client.pull("jobs", 1)
        client.do("ack", lease=delivery.ok["lease"], ranges=[[delivery.offsets[0], 1]])
    group = client.do("describe", name="jobs").ok["groups"][0]
    assert (group["floor"], group["done"], group["leased"]) == (0, 39, 1)
    client.do("release", lease=held)
    assert client.pull("jobs", 100).offsets == [0]
    for number in range(10):
        client.append("jobs", b"%d" % number)
    assert len(client.pull("jobs", 100).offsets) == 4  # one is in flight, five may be


def test_rule_31_a_repeated_request_gets_the_first_answer_and_a_gap_is_an_error() -> None:
    _, client = start()
    first = client.append("jobs", b"x")
    again = client.call("append", first.sequence, {"queue": "jobs", "count": 1}, b"\x92\x91\xc4\x01x\xc0")
    assert again == first
    gap = client.call("append", client.sequence + 2, {"queue": "jobs", "count": 1}, b"\x92\x91\xc4\x01x\xc0")
    assert gap.status == "ProtocolError"
    assert client.do("describe", name="jobs").ok["next"] == 1


# -- a wait that its client ends ---------------------------------------------------------------------------------------


def test_a_client_may_end_the_wait_of_a_request() -> None:
    _, client = start()
    pull = client.ask("pull", queue="jobs", messages=1, wait_ms=60_000)
    waiting, ended = client.say("end_wait", -100, {"sequence": pull})
    assert (waiting.sequence, waiting.ok["lease"]) == (pull, None)
    assert (ended.sequence, ended.ok) == (-100, {})


def test_a_pull_whose_answer_is_on_its_way_leases_nothing_when_its_wait_is_ended() -> None:
    world, client = start()
    pull = client.ask("pull", queue="jobs", messages=1, wait_ms=1_000)
    world.advance(1_001)
    client.append("jobs", b"x")
    assert [reply.sequence for reply in client.say("end_wait", -100, {"sequence": pull})] == [-100]
    assert client.do("describe", name="jobs").ok["leased"] == 0


# -- a connection that breaks ------------------------------------------------------------------------------------------


def leave(world: World, client: Client) -> None:
    """Its connection breaks, and the broker notices it."""
    world.node.forget_connections([client.route], world.now_ms)


def test_messages_of_a_consumer_whose_connection_broke_go_to_another_one_within_3_s() -> None:
    world, dead = start()
    dead.append("jobs", b"x")
    dead.pull("jobs", lease_ms=30_000)
    other = Client(world, "bob")
    other.ask("pull", queue="jobs", messages=1, wait_ms=10_000)
    leave(world, dead)
    world.advance(3_000)
    (delivery,) = other.heard()
    assert (delivery.bodies, delivery.body["ranges"][0][2]) == ([b"x"], 2)


def test_a_client_that_connects_again_in_time_keeps_its_leases() -> None:
    world, client = start()
    client.append("jobs", b"x")
    lease = client.pull("jobs", lease_ms=30_000).ok["lease"]
    leave(world, client)
    world.advance(1_000)
    client.route = b"its next connection"
    client.call("hello", 0, {"version": 1, "session": client.session})
    world.advance(10_000)
    assert client.do("ack", lease=lease, ranges=[[0, 1]]).ok == {}


def test_a_client_that_has_another_connection_keeps_its_leases() -> None:
    world, client = start()
    client.append("jobs", b"x")
    lease = client.pull("jobs", lease_ms=30_000).ok["lease"]
    before, client.route = client.route, b"its next connection"
    client.call("hello", 0, {"version": 1, "session": client.session})
    world.node.forget_connections([before], world.now_ms)
    world.advance(10_000)
    assert client.do("ack", lease=lease, ranges=[[0, 1]]).ok == {}


def test_a_client_that_comes_back_late_has_lost_its_leases_but_not_its_session() -> None:
    world, client = start()
    client.append("jobs", b"x")
    lease = client.pull("jobs", lease_ms=30_000).ok["lease"]
    leave(world, client)
    world.advance(10_000)
    client.route = b"its next connection"
    assert client.call("hello", 0, {"version": 1, "session": client.session}).ok["last"] == client.sequence
    assert client.do("ack", lease=lease, ranges=[[0, 1]]).status == "LeaseLost"
    assert client.pull("jobs").bodies == [b"x"]


def test_no_lease_ends_while_the_hello_of_its_client_waits_unread(monkeypatch: pytest.MonkeyPatch) -> None:
    world, client = start()
    client.append("jobs", b"x")
    lease = client.pull("jobs", lease_ms=30_000).ok["lease"]
    leave(world, client)
    monkeypatch.setattr(fair_turn, "WORK_MAX", 0)  # each turn handles one request
    pings = [(client.route, wire.request("ping", 0, {}))] * 5
    client.route = b"its next connection"
    world.postponed = [*pings, (client.route, wire.request("hello", 0, {"version": 1, "session": client.session}))]
    while world.postponed:
        world.now_ms += 1_000
        world.turn()
    world.advance(10_000)
    assert client.do("ack", lease=lease, ranges=[[0, 1]]).ok == {}


def test_a_pull_whose_sequence_leaves_a_gap_is_refused_and_leases_nothing() -> None:
    _, client = start()
    client.append("jobs", b"x")
    assert client.call("pull", client.sequence + 2, {"queue": "jobs", "messages": 1}).status == "ProtocolError"
    assert client.pull("jobs").offsets == [0]


def test_adjacent_messages_in_one_delivery_keep_their_own_attempts() -> None:
    _, client = start()
    client.append("jobs", b"again", b"new")
    client.do("release", lease=client.pull("jobs").ok["lease"])
    assert [fields[:3] for fields in client.pull("jobs", 2).ok["ranges"]] == [(0, 1, 2), (1, 1, 1)]


@pytest.mark.parametrize("priority", [0, 3])
def test_an_expired_message_is_not_delivered_even_before_housekeeping_has_seen_it(priority: int) -> None:
    world, client = start()
    assert client.do("append", wire.pack_payload([b"old"]), queue="jobs", count=1, priority=priority, ttl_ms=100).ok
    client.append("jobs", b"new")
    world.now_ms += 200
    assert client.pull("jobs", 2).bodies == [b"new"]
