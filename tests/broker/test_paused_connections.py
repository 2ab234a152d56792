"""What a node does for clients that do not read, and how many replies it makes in one turn."""

import pytest
from kit.world import Client, World

from penstock.broker.node.turn_context import REPLY_BYTES_MAX
from penstock.protocol import wire

LARGE = bytes(REPLY_BYTES_MAX // 4)
WAIT = {"messages": 1, "wait_ms": 1_000}


@pytest.fixture
def world() -> World:
    return World()


def offsets(client: Client) -> list[int]:
    return [offset for reply in client.heard() for offset in reply.offsets]


def test_a_paused_connection_is_granted_no_lease_and_others_get_the_messages(world: World) -> None:
    deaf, ana, publisher = (Client(world, name) for name in ("deaf", "ana", "publisher"))
    publisher.do("create", name="jobs", kind="queue")
    for client in (deaf, ana):
        client.ask("pull", queue="jobs", **WAIT)
    world.node.surroundings.paused.add(deaf.route)
    publisher.append("jobs", b"0")
    publisher.append("jobs", b"1")
    assert (offsets(deaf), offsets(ana)) == ([], [0])
    assert ana.pull("jobs").offsets == [1], "who comes later is not held up either"
    publisher.append("jobs", b"2")
    world.node.surroundings.paused.clear()
    world.turn()
    assert offsets(deaf) == [2]


def test_the_wait_of_a_paused_connection_ends_in_time_also_if_the_topic_is_gone(world: World) -> None:
    deaf, publisher = Client(world, "deaf"), Client(world, "publisher")
    for name in ("news", "other"):
        publisher.do("create", name=name, kind="topic")
        deaf.ask("read", topic=name, start="latest", wait_ms=1_000)
    world.node.surroundings.paused.add(deaf.route)
    publisher.do("delete", name="news")
    world.advance(1_001)
    assert sorted(reply.status for reply in deaf.heard()) == ["NotFound", "ok"]


def test_requests_wait_for_the_next_turn_when_one_has_made_enough_replies(world: World) -> None:
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", LARGE)
    world.turn([(ana.route, wire.request("peek", -sequence, {"name": "jobs"})) for sequence in range(100, 110)])
    counts = [len(ana.heard())]
    while world.postponed:
        world.turn()
        counts.append(len(ana.heard()))
    assert counts == [4, 4, 2]


@pytest.mark.slow
def test_leases_wait_for_the_next_turn_when_one_has_delivered_enough(world: World) -> None:
    ana, publisher = Client(world, "ana"), Client(world, "publisher")
    publisher.do("create", name="jobs", kind="queue")
    for _ in range(10):
        ana.ask("pull", queue="jobs", **WAIT)
    publisher.append("jobs", *[LARGE] * 10)
    counts = [len(ana.heard())]
    while world.node.wait_ms(world.now_ms) == 0:
        world.turn()
        counts.append(len(ana.heard()))
    assert counts == [4, 4, 2]
