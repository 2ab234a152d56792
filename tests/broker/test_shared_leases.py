"""Leases that belong to all sessions of a user: a client without state pulls in one process and settles in another."""

import pytest
from kit.world import Client, World

from penstock.broker.node import leasing
from penstock.broker.node.turn_context import Limits
from penstock.peers import commands as cmd
from penstock.protocol import wire

from .test_access import REALM, Office, key
from .test_limits import LONG_MS

NONE_LOST = {"lost": (), "cancelled": ()}


def start(*bodies: bytes, **options: object) -> tuple[World, Client]:
    world = World(limits=Limits(session_timeout_ms=10_000))
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options=options)
    ana.append("jobs", *bodies)
    return world, ana


def status(client: Client, offset: int) -> tuple[str, int]:
    info = client.do("job_info", queue="jobs", offset=offset).ok
    return info["status"], info["failures"]


@pytest.mark.parametrize("clean", [True, False, None])
@pytest.mark.parametrize("gone", ["bye", "silent", "lost"])
def test_another_session_settles_what_one_that_is_gone_has_pulled(gone: str, clean: bool | None) -> None:
    world, _ = start(b"a", b"b", b"c", b"d")
    puller = Client(world, "web 1")
    lease = puller.pull("jobs", 4, shared=True, lease_ms=60_000).ok["lease"]
    if gone == "bye":
        puller.do("bye")
    elif gone == "lost":
        world.node.forget_connections([puller.route], world.now_ms)
        world.advance(2_000)
    else:
        world.advance(20_000)
    if clean is not None:
        world.restart(clean)
    other = Client(world, "web 2")
    assert other.do("job_info", queue="jobs", offset=0).ok["owner"] == "web 1"
    assert other.do("extend", leases=[lease], lease_ms=60_000).ok == NONE_LOST
    assert other.do("job_progress", lease=lease, offset=1, progress=0.5).ok == {}
    assert other.do("complete", wire.pack_payload([b"result"]), lease=lease, ranges=[[1, 1]]).ok == {}
    assert other.do("ack", lease=lease, ranges=[[0, 1]]).ok == {}
    assert other.do("transact", wire.pack_payload([]), ack=[[lease, [[2, 1]]]]).status == "ok"
    assert other.do("release", lease=lease).ok == {}
    assert other.do("ack", lease=lease, ranges=[[3, 1]]).status == "LeaseLost"
    assert other.pull("jobs", 4).offsets == [3]
    assert status(other, 3)[1] == 0


def test_two_sessions_settle_in_turn_and_each_message_once() -> None:
    world, ana = start(b"a", b"b", b"c")
    bob = Client(world, "bob")
    lease = ana.pull("jobs", 3, shared=True).ok["lease"]
    assert bob.do("ack", lease=lease, ranges=[[1, 1]]).ok == {}
    assert ana.do("ack", lease=lease, ranges=[[1, 1]]).status == "LeaseLost"
    assert ana.do("ack", lease=lease, ranges=[[0, 1]]).ok == {}
    assert bob.do("nack", lease=lease, ranges=[[2, 1]]).ok == {"dead": 0}
    assert world.node.context.state.shared_leases == {}


def test_the_lease_of_a_session_stays_its_own() -> None:
    world, ana = start(b"a")
    lease = ana.pull("jobs").ok["lease"]
    assert Client(world, "bob").do("ack", lease=lease, ranges=[[0, 1]]).status == "LeaseLost"


def test_a_repeated_pull_gets_its_shared_lease_again() -> None:
    world, ana = start(b"a", b"b")
    first = ana.pull("jobs", shared=True)
    again = ana.call("pull", ana.other, {"queue": "jobs", "messages": 1, "shared": True})
    assert (again.ok["lease"], again.offsets) == (first.ok["lease"], [0])
    world.restart(clean=True)
    back = Client(world, "ana", ana.session)
    later = back.call("pull", ana.other, {"queue": "jobs", "messages": 1, "shared": True})
    assert (later.ok["lease"], later.offsets) == (first.ok["lease"], [0])


def test_a_lease_that_is_extended_for_certain_messages_still_holds_them() -> None:
    _, ana = start(b"a", b"b", b"c")
    lease = ana.pull("jobs", 3, shared=True).ok["lease"]
    ana.do("ack", lease=lease, ranges=[[0, 1]])
    ana.do("job_cancel", queue="jobs", offset=1)
    asked = {"leases": [lease], "lease_ms": 1_000}
    assert ana.do("extend", **asked, ranges=[[0, 1]]).status == "LeaseLost"
    assert ana.do("extend", **asked, ranges=[[1, 2]]).status == "LeaseLost"
    assert ana.do("extend", **asked, ranges=[[2, 1]]).ok == NONE_LOST
    assert ana.do("extend", leases=[lease, 1], lease_ms=1, ranges=[[2, 1]]).status == "InvalidArgument"


def test_a_refusal_names_the_messages_that_the_lease_does_not_hold() -> None:
    _, ana = start(*[b"x"] * 10)
    lease = ana.pull("jobs", 8, shared=True).ok["lease"]
    ana.do("ack", lease=lease, ranges=[[0, 1], [3, 2], [7, 1]])
    for ranges, missing in {
        ((0, 8),): ((0, 1), (3, 2), (7, 1)),
        ((1, 2), (4, 4)): ((4, 1), (7, 1)),
        ((2, 1), (8, 5)): ((8, 5),),
        ((3, 1), (0, 1)): ((3, 1), (0, 1)),
    }.items():
        refused = ana.do("ack", lease=lease, ranges=ranges)
        assert (refused.status, refused.body["ranges"]) == ("LeaseLost", missing)
    assert "ranges" not in ana.do("ack", lease=lease + 1, ranges=[[1, 1]]).body
    assert len(ana.do("ack", lease=lease, ranges=[[first, 1] for first in range(100, 300)]).body["ranges"]) == 100


def test_each_shared_lease_counts_as_a_consumer_when_it_ends() -> None:
    """Nobody knows which of them belong to the same process. A message that is alone under one is to blame for it."""
    world, ana = start(*[b"job"] * 5, max_failures=3)
    ana.pull("jobs", shared=True, lease_ms=1_000)
    ana.pull("jobs", 4, shared=True, lease_ms=1_000)
    world.advance(1_500)
    assert [status(ana, offset) for offset in range(5)] == [("failed", 1), *[("queued", 0)] * 4]
    # The last of four deaths is that of a message which was alone, although the session has pulled others meanwhile.
    ana.do("job_cancel", queue="jobs", offset=0)
    ana.pull("jobs", 4, shared=True, lease_ms=1_000)
    world.advance(1_500)
    assert [ana.pull("jobs", 4, shared=True, lease_ms=1_000).offsets for _ in range(4)] == [[1], [2], [3], [4]]
    world.advance(1_500)
    assert {status(ana, offset)[0] for offset in range(1, 5)} == {"dead"}


def test_shared_leases_do_not_make_their_session_a_silent_one() -> None:
    """A message that a consumer has alone is to blame for its death, whatever became of shared leases."""
    world, ana = start(b"a", b"b", max_failures=1)
    ana.pull("jobs", shared=True, lease_ms=1_000)
    ana.pull("jobs", lease_ms=2_000)
    world.advance(3_000)
    assert [status(ana, offset)[0] for offset in range(2)] == ["dead", "dead"]


def test_sessions_that_come_and_go_cannot_lease_more_than_one_that_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leasing, "LEASES_MAX", 3)
    world = World(limits=Limits(session_timeout_ms=LONG_MS, leased_max=8))
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", *[b"x"] * 30)

    def pulled(number: int, messages: int) -> int:
        guest = Client(world, f"guest {number}")
        found = guest.pull("jobs", messages, shared=True, lease_ms=LONG_MS).offsets
        guest.do("bye")
        return len(found)

    assert [pulled(number, 5) for number in range(3)] == [5, 3, 0], "messages"
    world.restart(clean=True)
    assert pulled(4, 5) == 0
    again = Client(world, "ana", ana.session)
    waits = again.ask("pull", queue="jobs", messages=1, wait_ms=60_000, shared=True)
    assert again.heard() == []
    (lease, _) = sorted(world.node.context.state.leases)
    replies = again.say("release", again.number("release"), {"lease": lease})
    assert [reply.offsets for reply in replies if reply.sequence == waits] == [[0]], "the wait ends when there is room"
    assert [pulled(number, 1) for number in (5, 6)] == [1, 0], "leases"
    again.other = ana.other - 10
    assert len(again.pull("jobs", 8).offsets) == 8, "its own leases have a limit of their own"


def test_a_row_cannot_end_with_a_shared_lease() -> None:
    _, ana = start(b"a")
    ana.do("create", name="t", kind="table")
    lease = ana.pull("jobs", shared=True).ok["lease"]
    refused = ana.do("transact", wire.pack_payload([b"v"]), put=[["t", "k", None, None, lease]])
    assert (refused.status, "is shared" in refused.body["message"]) == ("InvalidArgument", True)


def test_shared_leases_from_the_time_before_there_were_users_end_with_the_first_user() -> None:
    world, ana = start(b"a")
    ana.pull("jobs", shared=True, lease_ms=LONG_MS)
    world.node.first_user = cmd.Secure(REALM, "admin", key("admin"))
    world.turn()
    state = world.node.context.state
    assert (state.leases, state.shared_leases, state.queues["jobs"].groups[""].leased) == ({}, {}, 0)


def test_a_shared_lease_belongs_to_the_sessions_of_its_user_that_may_pull() -> None:
    """46"""
    office = Office(Limits(session_timeout_ms=LONG_MS))
    office.admin.append("q", b"a", b"b", b"c")
    lea = office["lea"]
    lease = lea.pull("q", 3, shared=True, lease_ms=LONG_MS).ok["lease"]
    ack = {"lease": lease, "ranges": [[0, 1]]}
    assert office["max"].do("ack", **ack).status == "LeaseLost", "of another user"
    for op, args in {
        "ack": ack,
        "extend": {"leases": [lease], "lease_ms": 1},
        "release": {"lease": lease},
        "transact": {"payload": wire.pack_payload([]), "ack": [[lease, [[0, 1]]]]},
    }.items():
        assert office.token("lea", f"see {op}", scope=["see:q"]).do(op, **args).status == "LeaseLost"
    assert office.token("lea", "pull", scope=["pull:q"]).do("ack", **ack).ok == {}
    assert office.node.context.state.queues["q"].groups[""].leased_by == {lea_id(office): 2}
    assert office.admin.do("user_set", name="lea", disabled=True).ok
    assert office.node.context.state.leases == {}, "they are released with the sessions of the user"
    assert office.admin.pull("q", 3).offsets == [1, 2]


def lea_id(office: Office) -> int:
    user = office.node.context.state.access.find("lea")
    assert user is not None
    return user.id
