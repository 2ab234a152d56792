"""Snapshots between two nodes with real disks (rule 21): what is sent, and the replacement of the old data."""

import os
import tracemalloc
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import lmdb
import pytest
from kit.world import Client, World

from penstock.broker.commands.state_machine import StateMachine
from penstock.broker.node import checkpoint
from penstock.broker.node.checkpoint import Writes
from penstock.broker.node.turn_context import Limits
from penstock.broker.replication import snapshot_service
from penstock.broker.replication.snapshot_service import SnapshotService
from penstock.broker.replication.snapshot_transfer import (
    GIVE_UP_MS,
    NO_PIECE,
    RESEND_MS,
    BadSnapshot,
)
from penstock.broker.storage import snapshot_import
from penstock.broker.storage import store as store_module
from penstock.broker.storage.data_folder import INCOMING
from penstock.broker.storage.recovery import load_state_machine
from penstock.broker.storage.rows import TABLES
from penstock.broker.storage.snapshot_import import SnapshotImport
from penstock.broker.storage.store import Store
from penstock.common.durable_file import sync_folder
from penstock.peers.commands import Noop
from penstock.peers.entry import CorruptEntry, Entry, HardState
from penstock.peers.raft.core import Raft, Timing
from penstock.peers.raft.log import RaftLog
from penstock.peers.raft.messages import Members
from penstock.peers.raft.state import FOREVER_MS
from penstock.peers.transport.messages import SnapshotChunk, SnapshotChunkAck, make_chunk

pytestmark = pytest.mark.slow

MIB = 1 << 20


class Primary:
    """A node with many messages, and the service that sends a snapshot of them."""

    def __init__(self, data: Path, limits: Limits | None = None) -> None:
        self.store = Store(data, 512 * MIB)
        self.world = World(self.store, limits)
        self.client = Client(self.world, "ana")
        self.service = SnapshotService(self.world.node.raft, self.store)

    def fill(self, size: int, messages: int) -> None:
        """Messages of random bytes, some of them done, some leased, and jobs with outcomes."""
        random = Random(7)
        client = self.client
        client.do("create", name="jobs", kind="queue")
        client.do("create", name="news", kind="topic")
        for number in range(messages):
            client.append(("jobs", "news")[number % 2], random.randbytes(size), b"%d" % number)
        for _ in range(10):
            done = client.pull("jobs", 2, lease_ms=3_600_000).ok
            client.do("ack", lease=done["lease"], ranges=[list(some[:2]) for some in done["ranges"]])
        client.pull("jobs", 5, lease_ms=3_600_000)
        client.do("job_cancel", queue="jobs", offset=30)
        self.checkpoint()

    def checkpoint(self) -> None:
        limits = self.world.node.context.limits
        before, limits.checkpoint_entries = limits.checkpoint_entries, 1
        self.client.do("create", name="another", kind="queue")
        self.client.do("delete", name="another")
        limits.checkpoint_entries = before

    def model(self) -> StateMachine:
        return model_of(self.store)


class Replica:
    """A node without data, and the service that receives a snapshot."""

    def __init__(self, data: Path) -> None:
        self.data = data
        self.start()

    def start(self) -> None:
        self.store = Store(self.data, 8 * MIB)  # the file grows with the snapshot
        found = self.store.read_saved_state()
        applied = model_of(self.store).state.applied
        log = RaftLog(applied, 0, self.store.entries)
        self.raft = Raft(2, found.hard, log, Members((1,), (2,)), Timing(), Random(2), 0)
        self.service = SnapshotService(self.raft, self.store)
        self.state_machine: StateMachine | None = None


def model_of(store: Store) -> StateMachine:
    return load_state_machine(store)


def reads(store: Store) -> bool:
    """Whether an open export keeps LMDB from reusing pages."""
    return store._export is not None and store._export.is_open


def transfer(primary: Primary, replica: Replica, turns: int = 100_000, damage: Any = None) -> Iterator[int]:
    """Run the loops of both nodes. Yields after each turn how many pieces arrived."""
    for now_ms in range(0, turns * 10, 10):
        if now_ms % 200 == 0:  # a replica repeats its request
            primary.service.start([2], now_ms)
        peer_messages = [message for _, message in primary.service.next_messages(now_ms)]
        if damage is not None:
            peer_messages = [damage(message) for message in peer_messages]
        replica.service.handle(peer_messages, now_ms)
        state_machine = replica.service.install(now_ms)
        primary.service.handle([message for _, message in replica.service.next_messages(now_ms)], now_ms)
        yield len(peer_messages)
        if state_machine is not None:
            replica.state_machine = state_machine
            primary.service.next_messages(now_ms)
            return


@pytest.fixture
def primary(tmp_path: Path) -> Iterator[Primary]:
    made = Primary(tmp_path / "one")
    yield made
    made.store.close()


@pytest.fixture
def replica(tmp_path: Path) -> Iterator[Replica]:
    made = Replica(tmp_path / "two")
    yield made
    made.store.close()


@pytest.mark.long
def test_rule_21_a_hundred_megabytes_arrive_while_the_sender_serves_clients(primary: Primary, replica: Replica) -> None:
    primary.fill(MIB // 2, 200)
    expected = checkpoint.digest(primary.model())
    applied = primary.model().state.applied
    turns = 0
    for pieces in transfer(primary, replica):
        assert pieces <= 2, "a turn is short"
        turns += 1
        if turns % 10 == 0:  # meanwhile the log and the checkpoint change
            primary.client.append("jobs", b"later" * 1000)
            primary.checkpoint()
    assert turns > 90
    assert replica.state_machine is not None
    assert checkpoint.digest(replica.state_machine) == expected
    assert (replica.raft.log.commit, replica.raft.log.floor, replica.state_machine.state.applied) == (applied,) * 3
    replica.store.grow()
    replica.store.commit(Writes(None, [Entry(applied + 1, 1, 2_000_000, 0, 0, Noop(), b"x" * MIB)], None, None))
    assert not reads(primary.store), "LMDB can reuse its pages"
    replica.store.close()
    read_all(replica.data)


def read_all(data: Path) -> None:
    """Start a node on the data: every message is as it was published."""
    store = Store(data, 512 * MIB)
    bob = Client(World(store), "bob")
    random = Random(7)
    bodies = [(random.randbytes(MIB // 2), b"%d" % number) for number in range(200)]
    assert bob.do("group_create", topic="news", group="all").ok
    for number, pair in enumerate(bodies):
        if number % 2:
            found = bob.do("pull", queue="news", group="all", messages=2)
            assert tuple(found.bodies) == pair
    info = bob.do("describe", name="jobs").ok
    assert (info["done"], info["leased"], info["ready"]) == (20, 5, 174)
    for first in range(0, 174, 6):
        delivery = bob.pull("jobs", 6)
        assert len(delivery.bodies) == 6, first
        for offset, body in zip(delivery.offsets, delivery.bodies, strict=True):
            assert body == bodies[offset // 2 * 2][offset % 2]
    assert bob.do("outcomes", queue="jobs", after=0, limit=10).ok["outcomes"]
    bob.do("purge", name="jobs")
    store.commit(bob.world.node.close(bob.world.now_ms).writes)
    store.close()


@pytest.mark.long
def test_memory_does_not_grow_with_the_snapshot(primary: Primary, replica: Replica) -> None:
    primary.fill(MIB // 2, 120)
    tracemalloc.start()
    try:
        for _ in transfer(primary, replica):
            pass
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert replica.state_machine is not None
    assert peak < 16 * MIB


@pytest.mark.long
def test_a_message_larger_than_a_piece_is_a_piece_of_its_own(primary: Primary, replica: Replica) -> None:
    primary.client.do("create", name="jobs", kind="queue")
    big = Random(1).randbytes(9 * MIB)
    primary.client.append("jobs", big)
    primary.checkpoint()
    for _ in transfer(primary, replica):
        pass
    assert replica.state_machine is not None
    replica.store.close()
    store = Store(replica.data, 512 * MIB)
    assert Client(World(store), "bob").pull("jobs").bodies == [big]
    store.close()


def test_a_new_entry_behind_the_checkpoint_is_not_in_the_snapshot(primary: Primary, replica: Replica) -> None:
    primary.fill(100, 80)
    primary.client.append("jobs", b"behind the checkpoint")
    for _ in transfer(primary, replica):
        pass
    assert b"behind the checkpoint" not in (replica.data / "data.mdb").read_bytes()
    assert list(replica.store.replay()) == []


def test_the_log_goes_on_behind_a_snapshot(primary: Primary, replica: Replica) -> None:
    """The receiver's next checkpoint deletes what was above its floor, and keeps what is pinned."""
    primary.fill(100, 80)
    for _ in transfer(primary, replica):
        pass
    assert replica.state_machine is not None
    primary.client.append("jobs", b"behind the snapshot")
    index = replica.state_machine.state.applied
    entries = primary.store.entries(index + 1, primary.world.node.raft.log.last, 1 << 30)
    replica.store.commit(Writes(None, entries, None, None))
    for entry in entries:
        replica.state_machine.apply(entry)
    assert checkpoint.digest(replica.state_machine) == primary.world.digest()
    with pytest.raises(AssertionError, match="is not behind the last one"):
        replica.store.commit(Writes(None, entries, None, None))


def test_a_snapshot_contains_the_log_above_the_floor_and_its_pins(primary: Primary, replica: Replica) -> None:
    primary.world.node.floor_max = 20
    primary.fill(100, 80)
    assert primary.world.node.raft.log.floor == 20 < primary.model().state.applied
    for _ in transfer(primary, replica):
        pass
    assert rows_of(replica.store, b"pins")
    assert all(rows_of(replica.store, table) == rows_of(primary.store, table) for table in TABLES if table != b"state")
    replica.store.close()
    store = Store(replica.data, 512 * MIB)
    world = World(store, Limits(checkpoint_entries=1))
    bob = Client(world, "bob")
    assert len(bob.pull("jobs", 10).bodies) == 10
    assert len(rows_of(store, b"log")) > 70, "entries with messages outlive the floor"
    for name in ("jobs", "news"):
        bob.do("delete", name=name)
    world.advance(10_000)
    bob.do("create", name="last", kind="queue")
    assert len(rows_of(store, b"log")) < 10
    assert not rows_of(store, b"pins")
    store.close()


def rows_of(store: Store, table: bytes) -> list[tuple[bytes, bytes]]:
    with store._env.begin() as txn:
        return list(txn.cursor(store._env.open_db(table, txn)))


def test_rule_21_a_snapshot_keeps_the_receivers_term_vote_and_disk_numbers(primary: Primary, replica: Replica) -> None:
    primary.fill(100, 80)
    replica.store.commit(Writes(None, [], HardState(77, 3), None))
    replica.store.keep_disks({1: 11})
    disk, written = replica.store.read_saved_state().disk, replica.store.write_number
    for _ in transfer(primary, replica):
        pass
    assert replica.store.write_number > written, "else the others would take the new file for an older copy"
    assert replica.store.read_saved_state().hard == HardState(77, 3)
    assert (replica.store.read_saved_state().disk, replica.store.read_saved_state().disks) == (disk, {1: 11})
    assert primary.store.read_saved_state().hard == HardState(1, 1)


def test_a_corrupt_entry_is_never_sent(primary: Primary, replica: Replica) -> None:
    primary.fill(100, 80)
    mark = b"a-body-that-is-found-again"
    primary.client.append("jobs", mark)
    primary.checkpoint()
    index = next(index for index in count(1) if mark in payload_of(primary.store, index))
    with primary.store._env.begin(write=True) as txn:
        key = index.to_bytes(8, "big")
        raw = bytearray(txn.get(key, db=primary.store._log))
        raw[-1] ^= 1
        txn.put(key, bytes(raw), db=primary.store._log)
    with pytest.raises(CorruptEntry, match=f"log entry {index} is corrupt"):
        for _ in transfer(primary, replica):
            pass


def payload_of(store: Store, index: int) -> bytes:
    try:
        return store.payload(index)
    except CorruptEntry:
        return b""


def test_rule_21_a_record_that_was_damaged_before_its_piece_was_made_is_found(
    primary: Primary, replica: Replica, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For example in the sender's memory: the checksum of the piece is right, that of the record is not."""
    primary.fill(100, 80)
    changed = []

    def damage(message: Any) -> Any:
        if isinstance(message, SnapshotChunk) and not message.last and message.number == 1:
            changed.append(message)
            wrong = bytearray(message.payload)
            wrong[len(wrong) // 2] ^= 1
            place = message.term, message.sender, message.index, message.index_term, message.number, message.last
            return make_chunk(*place, bytes(wrong))
        return message

    for _ in transfer(primary, replica, turns=3, damage=damage):
        pass
    assert changed
    assert replica.state_machine is None
    assert not (replica.data / INCOMING).exists()
    for _ in transfer(primary, replica, turns=3_000):
        pass
    assert replica.state_machine is not None, "it was sent again, intact"


@pytest.mark.parametrize("how", ["cut", "swapped", "own row", "no such table", "too long"])
def test_impossible_records_are_refused(tmp_path: Path, how: str) -> None:
    def record(table: int, key: bytes, value: bytes) -> bytes:
        return table.to_bytes(1, "big") + len(key).to_bytes(2, "big") + len(value).to_bytes(4, "big") + key + value

    one, two = record(5, b"\0" * 8, b""), record(5, b"\1" * 8, b"")
    payload = {
        "cut": one + two[:-1], "swapped": two + one, "own row": record(4, b"hard", b"\0\0\0\0\0"),
        "no such table": record(9, b"a", b""), "too long": record(5, b"k" * 600, b""),
    }[how]  # fmt: skip
    sink = SnapshotImport(tmp_path, 0)
    with pytest.raises(BadSnapshot):
        sink.write(payload)
    assert sink.write(one + two) == 2, "no record of the bad piece was written"
    sink.discard()


def test_a_snapshot_that_does_not_fit_on_the_disk_is_refused(
    primary: Primary, replica: Replica, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    primary.fill(100, 80)
    real = os.statvfs(replica.data)

    class Full:
        f_bavail, f_frsize = 1, real.f_frsize

    monkeypatch.setattr(snapshot_import.os, "statvfs", lambda path: Full)
    for _ in transfer(primary, replica, turns=50):
        pass
    assert replica.state_machine is None
    assert [record.message for record in caplog.records if "are free in" in record.message]
    assert not (replica.data / INCOMING).exists()


# -- installation -----------------------------------------------------------------------------------------------------


class Crash(Exception):
    """The process has ended."""


STEPS = ["seal", "sync before", "replace", "sync after", "unlink", "clear", "open"]


def crash_at(step: str, monkeypatch: pytest.MonkeyPatch, data: Path) -> None:
    def crash(*args: Any, **kwargs: Any) -> None:
        raise Crash(step)

    real_sync = sync_folder

    def sync(where: Path) -> None:
        if (where == data) == (step == "sync after"):
            raise Crash(step)
        real_sync(where)

    match step:
        case "seal":
            monkeypatch.setattr(SnapshotImport, "seal", crash)
        case "sync before" | "sync after":
            monkeypatch.setattr(store_module, "sync_folder", sync)
        case "replace":
            monkeypatch.setattr(Path, "replace", crash)
        case "unlink":
            monkeypatch.setattr(Path, "unlink", crash)
        case "clear":
            monkeypatch.setattr(store_module, "clear", crash)
        case "open":
            monkeypatch.setattr(Store, "_open", crash)


@pytest.mark.long_except("seal")
@pytest.mark.parametrize("step", STEPS)
def test_rule_21_a_crash_at_any_step_of_the_installation_leaves_the_old_or_the_new_data(
    primary: Primary, replica: Replica, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    primary.fill(1000, 80)
    new = checkpoint.digest(primary.model())
    old = checkpoint.digest(replica_with_something(replica))
    with monkeypatch.context() as patch:
        crash_at(step, patch, replica.data)
        with pytest.raises(Crash):
            for _ in transfer(primary, replica):
                pass
    replica.store._env.close()
    replica.store._lock.close()
    replica.start()
    assert not (replica.data / INCOMING).exists(), "an unfinished snapshot is deleted"
    is_new = STEPS.index(step) > STEPS.index("replace")
    assert checkpoint.digest(model_of(replica.store)) == (new if is_new else old)
    assert replica.store.read_saved_state().hard == HardState(1, 7), "term and vote always stay"


def replica_with_something(replica: Replica) -> StateMachine:
    """A replica with a checkpoint of its own that is far behind."""
    replica.store.close()
    behind = Primary(replica.data)
    behind.client.do("create", name="old", kind="queue")
    behind.client.append("old", b"old")
    behind.checkpoint()
    behind.store.commit(Writes(None, [], HardState(1, 7), None))
    behind.store.close()
    replica.start()
    return model_of(replica.store)


def test_rule_21_an_unfinished_snapshot_is_deleted_at_start(primary: Primary, replica: Replica) -> None:
    primary.fill(MIB // 4, 80)
    for pieces, _ in zip(transfer(primary, replica), range(5), strict=False):
        assert pieces
    assert (replica.data / INCOMING / "data.mdb").stat().st_size > 3 * MIB
    replica.store.close()
    replica.start()
    assert not (replica.data / INCOMING).exists()
    for _ in transfer(primary, replica):
        pass
    assert replica.state_machine is not None, "the sender has restarted the same snapshot"


def test_a_log_with_the_last_entry_of_the_snapshot_is_kept(primary: Primary, replica: Replica) -> None:
    """Entries behind it may have been acknowledged, so they must not be deleted."""
    primary.fill(100, 80)
    index = primary.model().state.applied
    replica.raft.log.restart(index - 1, 1)
    replica.raft.log.append([Entry(index, 1, 0, 0, 0, Noop(), b"")])
    for _ in transfer(primary, replica, turns=50):
        pass
    assert replica.state_machine is None
    assert replica.raft.log.commit == index
    assert not (replica.data / INCOMING).exists()


# -- sending ----------------------------------------------------------------------------------------------------------

WRITING_MS = 1  # The time that a node gets to write the snapshot of these tests, which has less than 40 kB.


def test_rule_26_the_export_is_closed_when_no_node_answers(primary: Primary) -> None:
    primary.fill(100, 80)
    service = primary.service
    service.start([2, 3], 0)
    assert {node for node, _ in service.next_messages(0)} == {2, 3}
    assert service.wait_ms(0) <= RESEND_MS + WRITING_MS
    assert service.next_messages(GIVE_UP_MS) == []
    assert not reads(primary.store)
    service.start([2], GIVE_UP_MS)
    assert service.next_messages(GIVE_UP_MS), "a new request starts it again"


def test_rule_27_the_export_is_closed_when_the_file_has_to_grow(primary: Primary) -> None:
    primary.fill(100, 80)
    service = primary.service
    service.start([2], 0)
    service.next_messages(0)
    primary.store.turn_bytes_max = 1 << 30
    primary.store.grow()
    assert service.next_messages(10) == []
    service.start([2], 20)
    assert service.next_messages(20)


def test_a_deposed_primary_stops_sending(primary: Primary) -> None:
    primary.fill(100, 80)
    service = primary.service
    service.start([2], 0)
    assert service.next_messages(0)
    primary.world.node.raft.become_replica(9, 0, 0)
    assert service.next_messages(10) == []
    assert not reads(primary.store)
    service.start([2], 20)
    assert service.next_messages(20) == []


def test_a_node_that_has_the_snapshot_does_not_get_the_same_again(primary: Primary) -> None:
    primary.fill(100, 80)
    service = primary.service
    service.start([2, 3], 0)
    chunk = next(message for _, message in service.next_messages(0) if isinstance(message, SnapshotChunk))
    service.handle([SnapshotChunkAck(chunk.term, 2, chunk.index, chunk.index_term, NO_PIECE)], 10)
    service.start([2], 10)
    assert {node for node, _ in service.next_messages(RESEND_MS + WRITING_MS)} == {3}


def test_entries_are_kept_for_a_node_until_it_has_caught_up(primary: Primary) -> None:
    primary.fill(100, 80)
    service, raft = primary.service, primary.world.node.raft
    assert service.floor_max(0) == FOREVER_MS
    service.start([2], 0)
    chunk = next(message for _, message in service.next_messages(0) if isinstance(message, SnapshotChunk))
    assert service.floor_max(0) == chunk.index
    primary.world.node.floor_max = service.floor_max(0)
    primary.checkpoint()
    assert raft.log.floor == chunk.index
    service.handle([SnapshotChunkAck(chunk.term, 2, chunk.index, chunk.index_term, NO_PIECE)], 10)
    assert service.floor_max(10) == chunk.index
    assert service.floor_max(10 + snapshot_service.CATCH_UP_MS) == FOREVER_MS


@pytest.mark.long
def test_a_snapshot_has_the_same_pieces_each_time(primary: Primary) -> None:
    """So a new export can continue where the last one ended."""
    primary.fill(10_000, 400)

    def pieces() -> list[tuple[bytes, bool]]:
        export = primary.store.export()
        made = []
        while not made or not made[-1][1]:
            made.append(export.piece(len(made)))
        assert [export.piece(number) for number in range(len(made))] == made
        return made

    first = pieces()
    primary.client.append("jobs", b"one more")
    assert pieces() == first
    assert len(first) > 4
    assert isinstance(primary.store._env, lmdb.Environment)
