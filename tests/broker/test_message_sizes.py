"""`max_bytes` counts each unfinished message with its own size, and no finished message."""

from random import Random
from typing import Any

import msgpack
import pytest
from kit.old_protocol import use_old_protocol
from kit.world import Client, World

from penstock.broker.commands.measure import shares_of
from penstock.broker.rows.cells import SIZES
from penstock.protocol import wire

from .test_restore import move

SMALL, LARGE = b"s" * 100, b"L" * 20_000
FRAMING = 8  # The most bytes that a payload adds to a message.


def with_queues(**options: dict[str, Any]) -> Client:
    ana = Client(World(), "ana")
    for name, each in options.items():
        assert ana.do("create", name=name, kind="queue", options=each).ok
    return ana


def assert_holds(ana: Client, name: str, *bodies: bytes) -> None:
    info = ana.do("describe", name=name).ok
    assert info["groups"][0]["lag"] == len(bodies)
    assert 0 <= info["bytes"] - sum(map(len, bodies)) <= FRAMING * len(bodies)


def leave(ana: Client, survivor: bytes, others: bytes, op: str = "nack") -> None:
    """Publish a batch of three messages, and ack all but the middle one."""
    first = ana.append("q", others, survivor, others).ok["offset"]
    lease = ana.pull("q", 3).ok["lease"]
    assert ana.do("ack", lease=lease, ranges=[[first, 1], [first + 2, 1]]).status == "ok"
    more = {"delay_ms": 3_600_000} if op == "nack" else {}
    assert ana.do(op, lease=lease, ranges=[[first + 1, 1]], **more).status == "ok"


@pytest.mark.parametrize("overflow", ["reject", "drop_oldest"])
def test_small_survivors_of_large_batches_do_not_fill_a_queue(overflow: str) -> None:
    ana = with_queues(q={"max_bytes": 42_000, "overflow": overflow})
    for _ in range(10):
        leave(ana, SMALL, LARGE)
    assert_holds(ana, "q", *[SMALL] * 10)


def test_a_large_survivor_fills_a_queue() -> None:
    ana = with_queues(q={"max_bytes": 39_000})
    leave(ana, LARGE, SMALL)
    assert ana.append("q", LARGE).status == "QueueFull"


def test_only_as_much_of_a_batch_is_dropped_as_necessary() -> None:
    ana = with_queues(q={"max_bytes": 42_000, "overflow": "drop_oldest"})
    ana.append("q", SMALL, LARGE, SMALL, LARGE)
    ana.append("q", LARGE)
    assert ana.pull("q", 9).offsets == [2, 3, 4]


@pytest.mark.parametrize("way", ["upgrade", "new limit", "no limit"])
def test_existing_messages_are_counted_without_the_finished_bodies(way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.broker.node.size_scan.RANGES_MAX", 2)
    with monkeypatch.context() as patch:
        use_old_protocol(patch, 5)
        ana = with_queues(q={"max_bytes": 10**6} if way == "upgrade" else {})
        for _ in range(7):
            leave(ana, SMALL, LARGE)
        ana.world.advance(11_000)
        assert ana.do("describe", name="q").ok["bytes"] > 14 * len(LARGE)
        ana.world.restart(clean=True)
    ana.world.node.context.payload._read_stored = lambda index: msgpack.packb([[None, SMALL, None], None])
    ana = Client(ana.world, "later")
    if way == "new limit":
        assert ana.do("configure", name="q", options={"max_bytes": 1_000, "overflow": "drop_oldest"}).ok
    ana.append("q", SMALL)
    ana.world.advance(11_000 if way == "no limit" else 10)
    assert_holds(ana, "q", *[SMALL] * 8)


@pytest.mark.parametrize("overflow", ["reject", "drop_oldest"])
@pytest.mark.parametrize("op", ["move", "job_retry", "job_retry_dead"])
def test_a_message_from_a_queue_without_a_limit_arrives_with_its_own_size(op: str, overflow: str) -> None:
    ana = with_queues(q={})
    leave(ana, SMALL, LARGE, "reject")
    assert ana.do("configure", name="q", options={"max_bytes": 250, "overflow": overflow}).ok
    ana.append("q", SMALL)
    args = {"move": {"queue": "q.dead", "target": "q"}, "job_retry": {"offset": 1}}.get(op, {})
    assert ana.do(op, **{"queue": "q", **args}).ok
    assert_holds(ana, "q", SMALL, SMALL)


def test_results_outputs_transactions_and_imports_count_with_their_own_sizes() -> None:
    ana = with_queues(q={"result_queue": "out"}, out={"max_bytes": 10**6})
    ana.append("q", b"a", b"b", b"c")
    payload, lease = wire.pack_payload([LARGE, SMALL] * 2), ana.pull("q", 3).ok["lease"]
    assert ana.do("complete", payload, lease=lease, ranges=[[0, 1], [2, 1]], outputs=[["out", 2]]).status == "ok"
    assert ana.do("transact", payload, send=[["out", 2, {}]] * 2).ok
    for each in (move(ana.world, World()), ana):
        for offset in (0, 2, 4, 6):
            assert each.do("job_cancel", queue="out", offset=offset).ok
        assert_holds(each, "out", *[SMALL] * 4)


def test_headers_and_listed_values_count_for_their_own_message_if_the_batch_counts_them() -> None:
    weights = [(10, 0, 9_000), (20, 500, 0)]
    assert [shares_of(total, weights) for total in (30, 530, 9_534)] == [[10, 20], [10, 520], [9_012, 522]]


def test_existing_messages_are_measured_only_when_the_storage_has_room(monkeypatch: pytest.MonkeyPatch) -> None:
    ana = with_queues(q={})
    leave(ana, SMALL, LARGE)
    with monkeypatch.context() as patch:
        patch.setattr(ana.world.disk, "spare_bytes", lambda: 0)
        assert ana.do("configure", name="q", options={"max_bytes": 1_000}).ok
        ana.world.advance(10)
        assert ana.do("describe", name="q").ok["bytes"] > len(LARGE)
    ana.world.advance(5_000)
    assert_holds(ana, "q", SMALL)


def random_step(ana: Client, random: Random) -> None:
    """Publish or finish some messages. The broker may refuse the request."""
    name, other = random.sample(["q", "r"], 2)
    op = random.choice(["append"] * 5 + ["pull"] * 5 + ["move", "job_cancel", "job_retry_dead", "purge", "configure"])
    if op == "append":
        bodies = [b"x" * random.choice([100, 1_000, 5_000]) for _ in range(random.randint(1, 6))]
        ana.do(op, wire.pack_payload(bodies), queue=name, count=len(bodies), ttl_ms=random.choice([None, 20]))
    elif op == "pull":
        if (pulled := ana.pull(name, 3, lease_ms=100)).ok["lease"]:
            for offset in random.sample(pulled.offsets, len(pulled.offsets))[:2]:
                op = random.choice(["ack", "nack", "reject", "complete"])
                payload = wire.pack_payload([b""]) if op == "complete" else None
                assert ana.do(op, payload, lease=pulled.ok["lease"], ranges=[[offset, 1]]).status == "ok"
    elif op == "configure":
        assert ana.do(op, name="r", options={"max_bytes": random.choice([None, 30_000])}).ok
    elif op == "purge":
        assert ana.do(op, name=name).ok
    else:
        offset = max(0, ana.do("describe", name=name).ok["next"] - 2)
        ana.do(op, queue=name, **{"move": {"target": other, "limit": 3}, "job_cancel": {"offset": offset}}.get(op, {}))


@pytest.mark.long_except("0")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_count_follows_every_way_of_finishing_through_restarts(seed: int) -> None:
    random, ana = Random(seed), with_queues(q={"max_bytes": 30_000, "overflow": "drop_oldest"}, r={})
    world = ana.world
    for step in range(300):
        random_step(ana, random)
        world.advance(3)
        if step % 40 == 0:
            world.restart(clean=random.random() < 0.5)
            ana = Client(world, f"ana{step}")
        context = world.node.context
        for queue in filter(context.state.counts_sizes, context.state.queues.values()):
            bodies = []
            for run in queue.groups[""].ended.gaps(queue.first_needed, queue.next):
                for it, first, end in queue.extents.between(*run):
                    bodies += context.payload.messages(it.entry_index, it.start + first - it.first, end - first)[0]
            assert_holds(ana, queue.name, *bodies)
    for name in [*context.state.queues]:
        assert ana.do("delete", name=name).status == "ok"
    world.restart(clean=True)
    assert not any(key.startswith(SIZES) for key in world.disk.tables["cells"])
