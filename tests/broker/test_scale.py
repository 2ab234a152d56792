"""Many queues, groups and parked pulls do not slow each other down. The tests count lines of Python, not time."""

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

import pytest
from kit.world import Client, World

from penstock.broker.node.checkpoint import Checkpoint
from penstock.broker.node.retention import SCANNED_MAX, RetentionScan
from penstock.broker.node.turn_context import Limits
from penstock.broker.queues.queue_row import row_of
from penstock.protocol import wire

pytestmark = pytest.mark.slow

FEW, MANY = 20, 1_000


def steps(action: Callable[[], Any]) -> int:
    """How many lines of Python this executes."""
    count = 0

    def trace(frame: FrameType, event: str, arg: Any) -> Any:
        nonlocal count
        count += event == "line"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        action()
    finally:
        sys.settrace(before)
    return count


def publish(client: Client, queue: str) -> Callable[[], Any]:
    """Publish one message in a turn of its own."""
    return lambda: client.append(queue, b"x")


def crowded(waiting: int) -> tuple[World, Client]:
    """Park so many pulls on one queue, from several sessions."""
    world = World(limits=Limits(parked=64, session_timeout_ms=3_600_000))
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", b"x")  # whatever is made at the first message is there
    ana.do("purge", name="jobs")
    for number in range(0, waiting, 50):
        client = Client(world, f"c{number}")
        pull = {"queue": "jobs", "messages": 1, "wait_ms": 600_000}
        heard = [wire.request("pull", -1 - at, pull) for at in range(min(50, waiting - number))]
        world.turn([(client.route, frames) for frames in heard])
    assert len(world.node.blocking.waiting) == waiting
    return world, ana


def test_a_publish_answers_one_of_a_thousand_parked_pulls_and_reads_no_other() -> None:
    taken = {}
    for waiting in (FEW, MANY):
        world, ana = crowded(waiting)
        taken[waiting] = steps(publish(ana, "jobs"))
        assert len(world.node.blocking.waiting) == waiting - 1
        assert [len(world.replies.get(b"c0", []))] == [1], "first come, first served"
    assert taken[MANY] <= 1.1 * taken[FEW], taken


def test_answering_a_parked_pull_costs_the_same_among_many() -> None:
    taken = {}
    for waiting in (FEW, MANY):
        world, ana = crowded(waiting)
        call_off = {"queue": "jobs", "messages": 1, "wait_ms": 0}
        frames = wire.request("pull", -7, call_off)  # in the middle of the line
        taken[waiting] = steps(lambda world=world, frames=frames: world.turn([(b"c0", frames)]))  # type: ignore[misc]
        assert len(world.node.blocking.waiting) == waiting - 1
        ana.append("jobs", *[b"x"] * waiting)
        assert len(world.node.blocking.waiting) == 0, "all others are served"
    assert taken[MANY] <= 1.1 * taken[FEW], taken


def test_a_connection_that_ends_costs_the_same_among_many_parked_pulls() -> None:
    taken = {}
    for waiting in (FEW, MANY):
        world, _ = crowded(waiting)
        taken[waiting] = steps(lambda world=world: world.node.forget_connections([b"ana"], world.now_ms))  # type: ignore[misc]
        world.node.forget_connections([b"c0"], world.now_ms)
        assert len(world.node.blocking.waiting) == max(0, waiting - 50)
    assert taken[MANY] <= taken[FEW] + 2 * MANY / 50, taken


def test_a_publish_to_a_topic_reads_only_groups_with_parked_pulls() -> None:
    taken = {}
    for groups in (FEW, MANY):
        world = World()
        ana, bob = Client(world, "ana"), Client(world, "bob")
        ana.do("create", name="news", kind="topic")
        for number in range(groups):
            ana.do("group_create", topic="news", group=f"g{number}")
        ana.append("news", b"x")
        assert bob.pull("news", group="g7").offsets == [0]
        waits = bob.ask("pull", queue="news", group="g7", messages=1, wait_ms=60_000)
        taken[groups] = steps(publish(ana, "news"))
        assert [reply.sequence for reply in bob.heard()] == [waits]
    assert taken[MANY] <= 1.1 * taken[FEW], taken


def test_the_cost_of_a_checkpoint_is_proportional_to_the_groups() -> None:
    taken = {}
    for groups in (100, MANY):
        world = World()
        ana = Client(world, "ana")
        ana.do("create", name="news", kind="topic")
        ana.append("news", b"x")
        for number in range(groups):
            ana.do("group_create", topic="news", group=f"g{number}")
            ana.pull("news", group=f"g{number}")
        taken[groups] = steps(world.digest)
    assert taken[MANY] <= 1.2 * taken[100] * MANY / 100, taken


@pytest.mark.long
def test_a_publish_costs_the_same_with_thousands_of_other_queues() -> None:
    taken = {}
    for number in (1, 3_000):
        world = World()
        ana = Client(world, "ana")
        many(world, ana, number)
        ana.append("q0", b"x")
        taken[number] = steps(publish(ana, "q0"))
    assert taken[3_000] <= 1.1 * taken[1], taken


def many(world: World, client: Client, number: int) -> None:
    heard = []
    for at in range(number):
        client.sequence += 1
        heard.append((client.route, wire.request("create", client.sequence, {"name": f"q{at}", "kind": "queue"})))
    world.turn(heard)
    assert all(reply.status == "ok" for reply in client.heard())


@pytest.mark.long
def test_housekeeping_reads_a_few_of_many_queues_in_each_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(limits=Limits(session_timeout_ms=3_600_000))
    ana = Client(world, "ana")
    many(world, ana, 3_000)
    looked: list[str] = []
    aged = RetentionScan._delete_expired
    monkeypatch.setattr(
        RetentionScan,
        "_delete_expired",
        lambda self, queue, now_ms: (looked.append(queue.name), aged(self, queue, now_ms))[1],
    )
    most = 0
    for _ in range(120):
        before = len(looked)
        world.advance(50)
        most = max(most, len(looked) - before)
    assert most <= 2 * SCANNED_MAX
    assert len(set(looked)) == 3_000, "and within seconds all of them"


@pytest.mark.long
def test_a_long_list_of_queues_comes_in_pages() -> None:
    world = World()
    ana = Client(world, "ana")
    many(world, ana, 2_500)
    found: list[str] = []
    pages = 0
    more = True
    while more:
        body = ana.do("list", kind="queue", after=found[-1] if found else "").ok
        found += [item["name"] for item in body["items"]]
        more, pages = body["more"], pages + 1
    assert found == sorted(f"q{at}" for at in range(2_500))
    assert pages == 3


def test_topics_with_many_groups_make_short_pages() -> None:
    world = World()
    ana = Client(world, "ana")
    for topic in ("a", "b", "c"):
        ana.do("create", name=topic, kind="topic")
        for number in range(600):
            ana.do("group_create", topic=topic, group=f"g{number}")
    assert [item["name"] for item in ana.do("list").ok["items"]] == ["a"]
    assert ana.do("list", after="b").ok["more"] is False
    (group,) = ana.do("describe", name="a", group="g599").ok["groups"]
    assert group["name"] == "g599"


def idle(world: World) -> int:
    """How many queues are on disk only."""
    return len(world.node.context.state.queues.idle)


def test_a_start_costs_little_for_each_idle_queue() -> None:
    taken = {}
    for number in (0, MANY):
        world = World()
        many(world, Client(world, "ana"), number)
        world.turn()
        world.disk.commit(world.node.close(world.now_ms).writes)
        taken[number] = steps(lambda world=world: world.restart(clean=False))  # type: ignore[misc]
    assert taken[MANY] - taken[0] <= 50 * MANY, taken


def test_idle_queues_stay_on_disk_until_somebody_uses_them() -> None:
    world = World(limits=Limits(session_timeout_ms=3_600_000))
    ana = Client(world, "ana")
    many(world, ana, 100)
    ana.append("q1", b"leased")
    assert ana.pull("q1").offsets == [0]
    ana.do("append", wire.pack_payload([b"x"]), queue="q2", count=1, delay_ms=3_600_000)
    ana.append("q3", b"ready")
    world.restart(clean=True)
    assert idle(world) == 98, "all but the one with a lease and the one with a delayed message"
    world.advance(20_000)
    assert idle(world) == 98, "housekeeping loads none"
    bob = Client(world, "bob")
    assert bob.do("pause", name="q4").ok["paused"]
    assert bob.pull("q3").bodies == [b"ready"]
    assert idle(world) == 96


def test_an_idle_queue_forgets_results_and_ids_in_time() -> None:
    world = World(limits=Limits(session_timeout_ms=3_600_000))
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"result_ttl_ms": 60_000, "unique_ms": 90_000})
    ana.do("create", name="news", kind="topic", options={"retention_ms": 60_000})
    ana.do("create", name="kept", kind="topic")
    ana.append("news", b"x")
    ana.append("kept", b"x")
    ana.do("append", wire.pack_payload([b"x"]), queue="jobs", count=1, ids=["one"])
    assert ana.do("complete", wire.pack_payload([b"y"]), lease=ana.pull("jobs").ok["lease"], ranges=[[0, 1]]).ok == {}
    world.restart(clean=True)
    assert idle(world) == 3
    world.advance(30_000)
    state = world.node.context.state
    assert {queue.name for queue in state.queues.idle.values()} == {"jobs", "kept"}
    world.advance(40_000)
    assert state.queues["news"].trimmed == 1
    assert next(state.queues["jobs"].outcomes.after(0), None) is None
    assert state.queues["jobs"].message_ids.count == 1
    world.advance(40_000)
    assert state.queues["jobs"].message_ids.count == 0
    assert [queue.name for queue in state.queues.idle.values()] == ["kept"]


def test_a_loaded_queue_is_what_it_was() -> None:
    world = World(limits=Limits(session_timeout_ms=3_600_000))
    ana = Client(world, "ana")
    many(world, ana, 3)
    ana.append("q0", b"a", b"b")
    delivery = ana.pull("q0", 2).ok
    ana.do("ack", lease=delivery["lease"], ranges=[[0, 2]])
    ana.do("configure", name="q1", options={"max_messages": 7, "rate": [5, 1000]})
    world.disk.commit(world.node.close(world.now_ms).writes)
    before = packed_queues(world)
    world.node = world.start()
    assert idle(world) == 3
    assert packed_queues(world) == before


def packed_queues(world: World) -> list[Any]:
    return [row_of(queue, []) for _, queue in world.node.context.state.queues.load_all().items()]


def rows_of(made: Checkpoint) -> int:
    """How many rows a checkpoint writes and deletes."""
    return sum(map(len, made.rows.values())) + len(made.unused)


def publish_with_ids(client: Client, number: int) -> None:
    ids = [f"{number}-{at}" for at in range(20)]
    assert client.do("append", wire.pack_payload([b"x"] * 20), queue="q0", count=20, ids=ids).ok


def publish_everywhere(client: Client, number: int) -> None:
    client.append(f"q{number}", b"x")


def fail_and_complete(client: Client, number: int) -> None:
    client.append("q0", *[b"x"] * 20)
    lease = client.pull("q0", 20).ok
    first = lease["ranges"][0][0]
    every_other = [[offset, 1] for offset in range(first, first + 20, 2)]
    others = [[offset, 1] for offset in range(first + 1, first + 20, 2)]
    assert client.do("complete", wire.pack_payload([b"y"] * 10), lease=lease["lease"], ranges=every_other).ok == {}
    assert client.do("reject", lease=lease["lease"], ranges=others, reason="bad").status == "ok"


@pytest.mark.long_except("publish_with_ids")
@pytest.mark.parametrize("work", [publish_with_ids, publish_everywhere, fail_and_complete])
def test_a_checkpoint_writes_a_bounded_number_of_rows(
    monkeypatch: pytest.MonkeyPatch, work: Callable[[Client, int], None]
) -> None:
    monkeypatch.setattr("penstock.broker.node.checkpoint_policy.ROWS_MAX", 400)
    world = World(limits=Limits(session_timeout_ms=3_600_000))
    ana = Client(world, "ana")
    many(world, ana, MANY)
    world.advance(10_000)
    made: list[Checkpoint] = []
    save = world.disk.save
    monkeypatch.setattr(world.disk, "save", lambda checkpoint: (made.append(checkpoint), save(checkpoint)))
    for number in range(300):
        work(ana, number)
    rows = [rows_of(checkpoint) for checkpoint in made]
    assert rows, "there are some, although so few entries need none"
    # The limit is higher at first, because the session still remembers the long replies to its `create` requests.
    assert max(rows) < 750, rows


def test_to_move_single_messages_costs_the_same_whatever_others_have_leased() -> None:
    def cost(leased: int) -> int:
        ana = Client(World(), "ana")
        for name in ("jobs", "other"):
            ana.do("create", name=name, kind="queue")
        ana.append("jobs", *[b""] * 2 * leased)
        lease = ana.pull("jobs", 2 * leased).ok["lease"]
        ana.do("ack", lease=lease, ranges=[[offset, 1] for offset in range(0, 2 * leased, 2)])
        ana.append("jobs", *[b""] * 2 * FEW)  # of which every second one is moved as a range of its own
        lease = ana.pull("jobs", 2 * FEW).ok["lease"]
        ana.do("release", lease=lease, ranges=[[offset, 1] for offset in range(2 * leased, 2 * leased + 2 * FEW, 2)])
        return steps(lambda: ana.do("move", queue="jobs", target="other"))

    assert cost(MANY) < 2 * cost(FEW)


def test_checkpoints_are_fewer_if_each_has_to_pack_many_schedules() -> None:
    def checkpoints(schedules: int) -> int:
        world = World(limits=Limits(session_timeout_ms=3_600_000, user_schedules=10**6))
        ana = Client(world, "ana")
        ana.do("create", name="jobs", kind="queue")
        for number in range(schedules):
            name = f"{number}".ljust(200, "x")
            ana.do("schedule_add", wire.pack_payload([b"x"]), name=name, queue="jobs", every_ms=10**9)
        world.advance(10_000)
        covered = set()
        for _ in range(1_200):
            ana.append("jobs", b"x")
            covered.add(world.node.checkpoint_policy.covered)
        return len(covered) - 1

    assert (checkpoints(0), checkpoints(800)) == (2, 0)
