"""Jobs that wait for other jobs, against a plain list of pairs, and what a checkpoint writes of them."""

from random import Random

import pytest
from kit.world import Client, World

from penstock.broker.commands import dependencies
from penstock.broker.commands.state_machine import StateMachine
from penstock.broker.node import checkpoint
from penstock.broker.node.turn_context import Limits
from penstock.broker.queues.dependents import Child, Dependents, ParentEnd
from penstock.broker.rows.cells import AWAITED, WAITING_BATCH
from penstock.broker.rows.row_store import RowStore
from penstock.embedded.memory_disk import MemoryDisk
from penstock.protocol import wire

OFFSETS = 5_000
WIDTHS = (1, 1, 1, 2, 700, 3_000)


class Plain:
    """For each range that a child waits for: its length, and the offsets that have not ended."""

    def __init__(self) -> None:
        self.waits: list[tuple[Child, int, set[int]]] = []

    def ended(self, first: int, end: int) -> dict[Child, int]:
        ends: dict[Child, int] = {}
        for child, length, left in self.waits:
            left -= {offset for offset in left if first <= offset < end}
            if not left:
                ends[child] = ends.get(child, 0) + length
        self.waits = [wait for wait in self.waits if wait[2]]
        return ends


def dependents_on(disk: MemoryDisk) -> tuple[Dependents, RowStore]:
    store = RowStore(disk)
    return Dependents(store, 1), store


def restored(dependents: Dependents, store: RowStore, at: int = 0) -> Dependents:
    """The dependents after a checkpoint and a restart; the jobs before `at` have ended."""
    save(store)
    again = Dependents(store, 1)
    again.restore(lambda first, end: end - max(at, first))
    assert again.awaited.pack() == dependents.awaited.pack()
    return again


def save(store: RowStore) -> None:
    made = checkpoint.take(StateMachine(store.disk), checkpoint.Consensus(0, 0, []))
    store.disk.save(made._replace(rows=store.take()))


def counted(ends: list[ParentEnd]) -> dict[Child, int]:
    counts: dict[Child, int] = {}
    for end in ends:
        counts[end.queue_id, end.first] = counts.get((end.queue_id, end.first), 0) + end.ended
    return counts


@pytest.mark.parametrize("seed", range(20))
def test_each_parent_is_counted_once_for_each_child_also_after_restarts(seed: int) -> None:
    dice = Random(seed)
    disk, plain = MemoryDisk(), Plain()
    dependents, store = dependents_on(disk)
    at = 0
    while at < OFFSETS:
        for _ in range(dice.randrange(6)):
            first = dice.randrange(at, OFFSETS)
            end = min(OFFSETS, first + dice.choice(WIDTHS))
            child = dice.randrange(1, 3), dice.randrange(40)
            for _ in range(dice.choice((1, 1, 1, 2))):  # a job that a child names twice counts twice
                dependents.add(first, end, child, end - first)
                plain.waits.append((child, end - first, set(range(first, end))))
        stop = min(OFFSETS, at + dice.choice((1, 1, 30, 2_000)))
        assert bool(dependents) == bool(plain.waits)
        assert counted(dependents.record_ended(at, stop, "done")) == plain.ended(at, stop)
        at = stop
        if dice.randrange(3) == 0:
            dependents = restored(dependents, store, at)
    assert not dependents
    restored(dependents, store)
    assert not disk.tables["cells"]


def test_children_hear_of_a_range_once_and_of_each_failure() -> None:
    dependents, store = dependents_on(MemoryDisk())
    children = [(1, number) for number in range(50)]
    for child in children:
        dependents.add(0, 1_000, child, 1_000)
    store.take()
    assert [dependents.record_ended(at, at + 1, "done") for at in range(500)] == [[]] * 500
    assert not store.take(), "nothing is done for each of them, and nothing written"
    assert dependents.record_ended(500, 510, "dead") == [ParentEnd(*child, 510, True) for child in children]
    assert dependents.record_ended(510, 999, "done") == []
    assert dependents.record_ended(999, 1_000, "done") == [ParentEnd(*child, 490, False) for child in children]
    assert not dependents


def test_a_long_range_needs_no_more_memory_than_a_short_one() -> None:
    dependents, _ = dependents_on(MemoryDisk())
    dependents.add(1, 10**12, (1, 1), 10**12 - 1)
    assert dependents.record_ended(10**11, 10**11 + 1, "dead") == [ParentEnd(1, 1, 1, True)]
    assert sum(len(buckets) for buckets in dependents._ranges._buckets.values()) <= 2


def test_a_restored_node_resolves_children_in_the_same_order() -> None:
    dependents, store = dependents_on(MemoryDisk())
    for child in ((2, 7), (1, 9), (2, 3), (1, 1)):
        dependents.add(0, 10, child, 10)
        dependents.add(4, 5, child, 1)
    again = restored(dependents, store)
    assert dependents.record_ended(0, 10, "dead") == again.record_ended(0, 10, "dead") != []


def test_a_checkpoint_writes_only_changed_dependencies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.broker.node.checkpoint_policy.ROWS_MAX", 10**6)
    world = World(limits=Limits(checkpoint_entries=10**6))
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", *[b"parent"] * 200)
    lease = ana.pull("jobs", messages=200).ok["lease"]
    for offset in range(200):
        ana.do("append", wire.pack_payload([b"child"]), queue="jobs", count=1, after=[["jobs", offset, 1]])

    def written() -> list[tuple[int, int]]:
        """(written cells, deleted cells) of waiting batches and of the ranges that they wait for."""
        world.node.context.limits.checkpoint_entries = 1
        made = world.turn().writes.checkpoint
        world.node.context.limits.checkpoint_entries = 10**6
        assert made is not None
        kinds = [
            [value for key, value in made.rows["cells"].items() if key[:1] == kind] for kind in (WAITING_BATCH, AWAITED)
        ]
        return [(len(values) - values.count(None), values.count(None)) for values in kinds]

    assert written() == [(200, 0), (200, 0)]
    ana.do("ack", lease=lease, ranges=[[0, 3]])
    assert written() == [(0, 3), (0, 3)]
    ana.do("purge", name="jobs")
    assert written() == [(0, 197), (0, 0)]
    ana.do("delete", name="jobs")
    world.advance(100)
    written()
    assert not [key for key in world.disk.tables["cells"] if key[:1] in (WAITING_BATCH, AWAITED)]


def test_a_parent_that_is_named_often_is_awaited_once() -> None:
    world = World()
    ana = Client(world, "ana")
    for name in ("a", "b"):
        ana.do("create", name=name, kind="queue")
        ana.append(name, *[b"parent"] * 100)
    after = [["b", 5, 1], *(["a", 0, 1 + at] for at in range(90)), ["a", 95, 5], ["a", 90, 2], ["a", 3, 4], ["b", 5, 1]]
    assert ana.do("append", wire.pack_payload([b"child"]), queue="a", count=1, after=after).ok
    state = world.node.context.state
    assert [len(state.queues[name].dependents.awaited.values) for name in ("a", "b")] == [2, 1]


@pytest.mark.parametrize("clean", [True, False])
@pytest.mark.parametrize("checkpoint_entries", [1, 10**6])
def test_a_child_of_an_array_waits_for_all_of_it_also_after_restarts(clean: bool, checkpoint_entries: int) -> None:
    world = World(limits=Limits(checkpoint_entries=checkpoint_entries))
    ana = Client(world, "ana")
    for name in ("jobs", "late"):
        ana.do("create", name=name, kind="queue")
    ana.append("jobs", *[b"parent"] * 10)
    lease = ana.pull("jobs", messages=10).ok["lease"]
    for on_failure in ("cancel", "release"):
        args = {"queue": "late", "count": 1, "after": [["jobs", 0, 10]], "on_failure": on_failure}
        assert ana.do("append", wire.pack_payload([b"child"]), **args).ok
    for verb, ranges, status in (
        ("ack", [[0, 1], [5, 2]], ["waiting", "waiting"]),
        ("ack", [[9, 1]], ["waiting", "waiting"]),
        ("reject", [[3, 1]], ["cancelled", "waiting"]),
        ("ack", [[1, 2], [4, 1], [7, 1]], ["cancelled", "waiting"]),
        ("ack", [[8, 1]], ["cancelled", "queued"]),
    ):
        world.restart(clean)
        ana = Client(world, "ana", ana.session)
        assert ana.do(verb, lease=lease, ranges=ranges).status == "ok"
        world.turn()
        found = ana.do("job_status", queue="late", offsets=[0, 1]).ok["jobs"]
        assert [job["status"] for job in found] == status


def test_a_request_leaves_a_backlog_of_dependent_jobs_to_housekeeping(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dependencies, "RESOLVED_MAX", 1)
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", b"parent")
    for _ in range(5):
        assert ana.do("append", wire.pack_payload([b"child"]), queue="jobs", count=1, after=[["jobs", 0, 1]]).ok
    lease = ana.pull("jobs").ok["lease"]
    world.node.housekeeping.resume_ms = world.now_ms + 1_000

    ana.do("ack", lease=lease, ranges=[[0, 1]])
    parent_ends = world.node.context.state.parent_ends
    assert len(parent_ends) == 4
    ana.append("jobs", b"unrelated")
    assert len(parent_ends) == 4
