"""Housekeeping: nothing grows without end, and a node that was stopped ends no lease or session because of that."""

import pytest
from kit.world import Client, World

from penstock.broker.node import housekeeping
from penstock.broker.node.turn_context import Limits
from penstock.broker.node.wait_queues import STALE_MAX, Waiter, WaitQueues
from penstock.protocol import wire


@pytest.mark.long
@pytest.mark.slow
def test_outcomes_are_forgotten_as_fast_as_jobs_end() -> None:
    """Also if far more jobs end than one command forgets."""
    world = World()
    client = Client(world, "ana")
    client.do("create", name="jobs", kind="queue", options={"result_ttl_ms": 1_000})
    for _ in range(1_500):
        client.append("jobs", b"x")
        offset = client.pull("jobs").ok
        client.do("job_cancel", queue="jobs", offset=offset["ranges"][0][0])
    world.advance(20_000)
    queue = world.node.context.state.queues["jobs"]
    assert list(queue.outcomes.after(0)) == []
    world.node.context.limits.checkpoint_entries = 1
    client.do("pause", name="jobs")
    assert len(world.disk.log) < 10
    assert not world.disk.tables["steps"]
    assert not world.disk.tables["outcomes"]


@pytest.mark.slow
def test_a_topic_is_trimmed_as_fast_as_it_grows() -> None:
    world = World()
    client = Client(world, "ana")
    client.do("create", name="news", kind="topic", options={"retention_ms": 1_000})
    for _ in range(3_000):
        client.append("news", b"x")
    world.advance(20_000)
    info = client.do("describe", name="news").ok
    assert (info["first"], info["next"], info["bytes"]) == (3_000, 3_000, 0)


def test_a_silent_session_ends_and_its_leased_messages_count_as_failed() -> None:
    world = World(limits=Limits(session_timeout_ms=10_000))
    ana, bob = Client(world, "ana"), Client(world, "bob")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", b"x")
    assert ana.pull("jobs", lease_ms=600_000).offsets == [0]
    for _ in range(12):
        world.advance(1_000)
        bob.do("ping")
    assert bob.pull("jobs").ok["ranges"][0][4] == 1
    assert ana.do("ping").status == "SessionExpired"


def test_a_lease_keeps_the_time_that_it_had_left_when_the_machine_was_suspended() -> None:
    """Its consumer may run on the same machine, and was asleep as well."""
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", b"extended", b"left")
    ana.do("append", wire.pack_payload([b"delayed"]), queue="jobs", count=1, delay_ms=60_000)
    extended, left = (ana.pull("jobs", 1, lease_ms=30_000).ok["lease"] for _ in range(2))
    world.advance(10_000)
    ana.do("extend", leases=[extended], lease_ms=30_000)
    world.now_ms += 600_000
    world.node.housekeeping.extend_leases(600_000)
    world.turn()
    leases = world.node.context.state.leases
    world.advance(19_000)
    assert leases.keys() == {extended, left}
    world.advance(2_000)
    assert leases.keys() == {extended}
    assert ana.pull("jobs", 9).bodies == [b"left", b"delayed"], "a delay counts the time for which the machine slept"
    world.advance(8_000)
    assert extended in leases
    world.advance(2_000)
    assert extended not in leases


def test_a_node_that_was_stopped_reads_renewals_before_it_ends_leases() -> None:
    """After SIGSTOP or a slow disk, leases and sessions whose renewals wait in the socket must not end."""
    world = World(limits=Limits(session_timeout_ms=10_000))
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", b"x")
    lease = ana.pull("jobs", lease_ms=5_000).ok["lease"]
    world.now_ms += 30_000  # no turn in between
    world.turn()
    assert ana.do("extend", leases=[lease], lease_ms=5_000).ok["lost"] == ()
    world.advance(3_000)
    assert ana.do("ack", lease=lease, ranges=[[0, 1]]).ok == {}


def test_a_node_that_was_stopped_ends_leases_that_were_not_renewed() -> None:
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", b"x")
    lease = ana.pull("jobs", lease_ms=5_000).ok["lease"]
    world.now_ms += 30_000
    world.turn()
    world.advance(3_000)
    assert ana.do("ack", lease=lease, ranges=[[0, 1]]).status == "LeaseLost"


@pytest.mark.parametrize("checkpointed", [False, True])
def test_rule_10_time_without_a_primary_does_not_count_against_a_lease(checkpointed: bool) -> None:
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", b"x")
    lease = ana.pull("jobs", lease_ms=5_000).ok["lease"]
    world.restart(clean=checkpointed)
    world.now_ms += 60_000
    world.restart(clean=False)
    world.advance(4_000)
    back = Client(world, "ana", ana.session)
    assert back.do("ack", lease=lease, ranges=[[0, 1]]).ok == {}


def test_an_idle_node_sleeps() -> None:
    world = World()
    client = Client(world, "ana")
    client.do("create", name="jobs", kind="queue")
    turns = world.node.counters.turns
    world.advance(30_000)
    assert world.node.counters.turns - turns <= 40


@pytest.mark.slow
def test_answered_pulls_leave_nothing_behind_a_long_one() -> None:
    """One consumer pulls again and again behind a pull that waits for an hour."""
    wait_queues = WaitQueues()

    def parked(sequence: int, wait_ms: int) -> Waiter:
        return Waiter([("jobs", "")], "pull", b"r", 1, sequence, {}, wait_ms)

    wait_queues.add(parked(0, 3_600_000))
    for sequence in range(1, 20_000):
        wait_queues.add(parked(sequence, 3_600_000))
        wait_queues.remove(1, sequence)
    assert sum(map(len, wait_queues._queues.values())) <= STALE_MAX + 3
    assert len(wait_queues._deadlines) <= STALE_MAX + 3
    first = wait_queues.first(("jobs", ""))
    assert first is not None
    assert first.sequence == 0
    assert [it.sequence for it in wait_queues.take_due(3_600_000)] == [0]


def test_a_parked_pull_is_answered_when_fewer_messages_are_leased() -> None:
    """Also after a cancel or a reject instead of an ack."""
    for verb in ("ack", "reject", "job_cancel", "release", "nack"):
        world = World(limits=Limits(in_flight_max=1))
        ana, bob = Client(world, "ana"), Client(world, "bob")
        ana.do("create", name="jobs", kind="queue")
        ana.append("jobs", b"one", b"two")
        lease = ana.pull("jobs").ok["lease"]
        waiting = bob.ask("pull", queue="jobs", messages=1, wait_ms=60_000)
        assert bob.heard() == []
        if verb == "job_cancel":
            ana.do(verb, queue="jobs", offset=0)
        else:
            ana.do(verb, lease=lease, ranges=[[0, 1]])
        (reply,) = bob.heard()
        assert reply.sequence == waiting
        assert len(reply.offsets) == 1, verb


def test_waiting_for_a_job_ends_when_it_ends_without_an_outcome() -> None:
    for verb in ("ack", "purge", "delete"):
        world = World()
        ana, bob = Client(world, "ana"), Client(world, "bob")
        ana.do("create", name="jobs", kind="queue")
        ana.append("jobs", b"one")
        if verb == "ack":
            lease = ana.pull("jobs").ok["lease"]
        bob.ask("job_result", queue="jobs", offset=0, wait_ms=60_000)
        assert bob.heard() == []
        if verb == "ack":
            ana.do("ack", lease=lease, ranges=[[0, 1]])
        else:
            ana.do(verb, name="jobs")
        (reply,) = bob.heard()
        assert (reply.status if verb == "delete" else reply.ok["status"]) == (
            "NotFound" if verb == "delete" else "expired"
        )


def test_a_queue_with_the_longest_name_has_a_dead_letter_queue() -> None:
    world = World()
    client = Client(world, "ana")
    name = "x" * 200
    assert client.do("create", name=name, kind="queue").status == "ok"
    client.append(name, b"poison")
    delivery = client.pull(name).ok
    client.do("reject", lease=delivery["lease"], ranges=[[0, 1]])
    assert client.pull(name + ".dead").bodies == [b"poison"]
    assert client.do("create", name="x" * 201, kind="queue").status == "InvalidArgument"


def test_a_parked_pull_fails_when_its_queue_is_deleted_even_if_a_new_one_has_its_name() -> None:
    world = World()
    ana, bob = Client(world, "ana"), Client(world, "bob")
    ana.do("create", name="jobs", kind="queue")
    bob.ask("pull", queue="jobs", messages=1, wait_ms=60_000)
    requests = [("delete", {"name": "jobs"}), ("create", {"name": "jobs", "kind": "queue"})]
    world.turn([(ana.route, wire.request(op, ana.number(op), args)) for op, args in requests])
    (reply,) = bob.heard()
    assert reply.status == "NotFound"


@pytest.mark.slow
def test_a_lease_that_is_extended_again_and_again_has_few_timers_and_ends_in_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(housekeeping, "TIMERS_MAX", 100)
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", b"one", b"two")
    leases = [ana.pull("jobs", messages=1).ok["lease"] for _ in range(2)]
    for by_ms in range(1_000):  # both longer and shorter than before
        ana.do("extend", leases=leases[:1], lease_ms=1_000_000 + by_ms)
        ana.do("extend", leases=leases[1:], lease_ms=1_000_000 - by_ms)
    assert len(world.node.housekeeping._timers) < 110
    assert ana.do("extend", leases=leases[1:], lease_ms=20_000).ok["lost"] == ()
    state = world.node.context.state
    world.advance(19_000)
    assert set(state.leases) == {*leases}
    world.advance(2_000)
    assert set(state.leases) == {leases[0]}


def test_no_session_ends_right_after_the_broker_was_stalled() -> None:
    world = World(limits=Limits(session_timeout_ms=10_000))
    Client(world, "ana")
    world.advance(9_900)
    world.now_ms += housekeeping.PAUSE_MS
    world.turn()
    world.advance(housekeeping.GRACE_MS - 1)
    assert len(world.node.context.state.sessions) == 1
    world.advance(housekeeping.SESSIONS_MS)
    assert not world.node.context.state.sessions


def test_more_silent_sessions_than_one_turn_ends_are_ended_without_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(housekeeping, "SILENT_MAX", 1)
    world = World(limits=Limits(session_timeout_ms=10_000))
    for name in ("ana", "bob", "eve"):
        Client(world, name)
    world.advance(10_000 + housekeeping.SESSIONS_MS // 2)
    assert not world.node.context.state.sessions
