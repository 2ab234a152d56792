"""The disk: rules 22 to 27."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from shutil import copytree
from typing import Any

import lmdb
import pytest
from kit.peers import report
from kit.world import Client, Reply, World

from penstock.broker.node.checkpoint import Writes
from penstock.broker.node.turn_context import Counters, Limits
from penstock.broker.storage import store as store_module
from penstock.broker.storage.commit_stats import CommitStats
from penstock.broker.storage.data_folder import StartError
from penstock.broker.storage.recovery import recover
from penstock.broker.storage.rows import FORMAT, CorruptRow
from penstock.broker.storage.space_ahead import AHEAD_BYTES
from penstock.broker.storage.store import Store
from penstock.peers import commands as cmd
from penstock.peers.entry import CorruptEntry, Entry, HardState
from penstock.peers.raft.messages import Members
from penstock.protocol import wire

MIB = 1 << 20
MARK = b"a-body-that-is-found-again"
FLIP = 0x20


class Disk:
    """A data directory with a node on it, which can be closed, damaged and opened again."""

    def __init__(self, folder: Path, map_size: int = 64 * MIB, durability: str = "fsync", limits: Limits | None = None):
        self.folder = folder
        self.map_size = map_size
        self.durability = durability
        self.limits = limits
        self.store = self.open()
        self.world = World(self.store, limits)
        self.client = Client(self.world, "ana")

    def open(self) -> Store:
        self.store = Store(self.folder, self.map_size, self.durability)
        return self.store

    def restart(self, clean: bool = False, damage: Callable[[], None] = lambda: None) -> None:
        """Close, do something to the files, open again."""
        if clean:
            self.store.commit(self.world.node.close(self.world.now_ms).writes)
        self.store.close()
        damage()
        now_ms = self.world.now_ms
        self.world = World(self.open(), self.limits)
        self.world.now_ms = max(self.world.now_ms, now_ms)

    @property
    def file(self) -> Path:
        return self.folder / "data.mdb"

    def flip(self, pattern: bytes) -> None:
        """Flip a bit of every copy of `pattern` in the data file."""
        raw = bytearray(self.file.read_bytes())
        at = raw.find(pattern)
        assert at >= 0, "the pattern is not in the file"
        while at >= 0:
            raw[at] ^= FLIP
            at = raw.find(pattern, at)
        self.file.write_bytes(raw)

    def edit(self, db: bytes, change: Callable[[Any, Any], None]) -> None:
        """Change rows while the broker is stopped."""
        env = lmdb.open(str(self.folder), map_size=1 << 30, max_dbs=8)
        table = env.open_db(db)
        with env.begin(write=True) as txn:
            change(txn, table)
        env.close()


Make = Callable[..., Disk]


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Make]:
    """Makes disks of any size, with a queue of jobs."""
    made: list[Disk] = []

    def make(map_size: int = 64 * MIB, durability: str = "fsync", limits: Limits | None = None) -> Disk:
        made.append(Disk(tmp_path / f"data{len(made)}", map_size, durability, limits))
        made[-1].client.do("create", name="jobs", kind="queue")
        return made[-1]

    yield make
    for disk in made:
        disk.store.close()


@pytest.fixture
def disk(make: Make) -> Disk:
    return make()


# -- start ------------------------------------------------------------------------------------------------------------


def test_a_second_daemon_on_the_same_folder_is_refused(disk: Disk) -> None:
    with pytest.raises(StartError, match=rf"in use by another broker \(pid {os.getpid()}\)"):
        Store(disk.folder, 64 * MIB)
    assert disk.client.do("ping").ok


@pytest.mark.slow
def test_closing_the_store_releases_the_lock(disk: Disk) -> None:
    disk.restart()
    disk.restart()


@pytest.mark.slow
def test_another_disk_format_is_refused_and_not_changed(disk: Disk) -> None:
    disk.store.close()
    disk.edit(b"state", lambda txn, db: txn.put(b"format", b"999", db=db))
    before = disk.file.read_bytes()
    with pytest.raises(StartError, match=f"has disk format 999, and this version reads up to {FORMAT}"):
        disk.open()
    assert disk.file.read_bytes() == before
    disk.edit(b"state", lambda txn, db: txn.put(b"format", str(FORMAT).encode(), db=db))
    disk.open()


def test_the_error_for_a_file_that_is_no_store_names_its_folder(tmp_path: Path) -> None:
    (tmp_path / "data.mdb").write_bytes(b"not a store" * 1000)
    with pytest.raises(StartError, match=str(tmp_path)):
        Store(tmp_path, 64 * MIB)
    (tmp_path / "data.mdb").unlink()
    Store(tmp_path, 64 * MIB).close()


def test_an_impossible_folder_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("in the way")
    with pytest.raises(StartError, match="cannot be used: Not a directory"):
        Store(tmp_path / "file" / "data", 64 * MIB)


# -- rule 22: one turn, one transaction -------------------------------------------------------------------------------


def test_rule_22_a_turn_is_written_completely_or_not_at_all(disk: Disk) -> None:
    good = disk.world.node.raft.propose(disk.world.now_ms, 0, 0, cmd.UseSequence())
    stale = good._replace(index=1)
    with pytest.raises(AssertionError, match="log entry 1 is not behind the last one"):
        disk.store.commit(Writes(None, [good, stale], None, None))
    disk.restart()
    assert disk.world.node.raft.log.last == good.index, "the only entry is the empty one of the new term"


@pytest.mark.slow
def test_rule_22_a_restart_knows_everything_that_was_acknowledged(disk: Disk) -> None:
    client = disk.client
    client.append("jobs", b"one", b"two", b"three", headers=[None, {"k": 1}, None])
    lease = client.pull("jobs", 2, lease_ms=3_600_000).ok["lease"]
    client.do("ack", lease=lease, ranges=[[0, 1]])
    for clean in (False, True, False):
        before = disk.world.digest()
        applied = disk.world.node.context.state.applied
        disk.restart(clean)
        assert disk.world.node.context.state.applied == applied + 1, "the empty entry of a new term"
        assert before != disk.world.digest()
    again = Client(disk.world, "ana", client.session)
    assert again.sequence == client.sequence
    info = again.do("describe", name="jobs").ok
    assert (info["ready"], info["leased"], info["done"]) == (1, 1, 1)
    assert again.do("complete", b"\x92\x91\xc4\x01r\xc0", lease=lease, ranges=[[1, 1]]).status == "ok"
    assert again.do("job_result", queue="jobs", offset=1).bodies == [b"r"]


# -- rule 23: full ----------------------------------------------------------------------------------------------------


def fill(client: Client, queue: str, size: int) -> int:
    """Publish until that is refused. Returns the number of messages."""
    for count in range(10_000):
        reply = client.append(queue, b"x" * size)
        if reply.status != "ok":
            assert (reply.status, reply.body["retryable"]) == ("StorageFull", True)
            return count
    raise AssertionError("never full")


@pytest.mark.slow
def test_rule_23_at_90_percent_publishes_are_refused_and_acks_make_room_again(make: Make) -> None:
    disk = make(map_size=8 * MIB)
    client = disk.client
    client.do("create", name="other", kind="queue")
    client.append("other", b"x" * MIB)
    taken = fill(client, "jobs", MIB // 4)
    assert 5 * MIB < taken * MIB // 4 < 8 * MIB
    usage = client.do("status").ok["storage"]
    assert usage["used_bytes"] <= usage["map_bytes"] * 0.9
    # One by one, and not a single publish in between: nothing is lost.
    for _ in range(taken):
        delivery = client.pull("jobs").ok
        assert client.do("ack", lease=delivery["lease"], ranges=[list(delivery["ranges"][0][:2])]).status == "ok"
    assert client.do("delete", name="other").status == "ok"
    disk.world.advance(1_000)
    assert fill(client, "jobs", MIB // 4) >= taken


@pytest.mark.slow
def test_rule_23_a_repeated_publish_succeeds_once_there_is_room(make: Make) -> None:
    """Checkpoints shorten the log, and refused requests must not delay the next one."""
    disk = make(map_size=8 * MIB)
    client = disk.client
    fill(client, "jobs", MIB // 4)
    client.do("purge", name="jobs")
    for _ in range(30):
        disk.world.advance(100)
        if client.append("jobs", b"x" * MIB).status == "ok":
            break
    else:
        raise AssertionError("refused for three seconds although the queue is empty")


@pytest.mark.slow
def test_rule_23_settling_jobs_works_on_a_full_disk(make: Make) -> None:
    """Large results are refused once the room is used up, but the lease stays, and a small result settles its job."""
    disk = make(map_size=4 * MIB)
    client = disk.client
    client.append("jobs", *[b"job"] * 100)
    fill(client, "jobs", MIB // 4)
    for _ in range(100):
        delivery = client.pull("jobs").ok
        for result, status in ((b"r" * MIB, "StorageFull"), (b"small", "ok")):
            payload = b"\x92\x91\xc6" + len(result).to_bytes(4, "big") + result + b"\xc0"
            ranges = [list(delivery["ranges"][0][:2])]
            assert client.do("complete", payload, lease=delivery["lease"], ranges=ranges).status == status
        disk.store.grow()
    assert client.do("job_result", queue="jobs", offset=99).bodies == [b"small"]


@pytest.mark.slow
def test_rule_23_a_large_turn_fits_into_a_fragmented_file(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    """A large message needs neighbouring pages, but freed ones are scattered: there is room for a turn behind them."""
    monkeypatch.setattr(store_module, "HEADROOM_BYTES", 8 * MIB)  # as in a file that is eight times as large
    disk = make(map_size=18 * MIB, limits=Limits(checkpoint_entries=1, cache_bytes=0))
    disk.store.turn_bytes_max = 16 * MIB
    disk.store.grow()
    client = disk.client
    client.do("create", name="large", kind="queue")
    client.do("create", name="small", kind="queue")
    for size in (15 * MIB, 16 * MIB - 1000):
        assert client.append("large", b"x" * size).status == "ok"
        disk.store.grow()
        assert client.do("purge", name="large").status == "ok"
        client.append("small", b"y" * 3000)


# -- rule 24: checksums -----------------------------------------------------------------------------------------------


def test_rule_24_a_flipped_bit_in_an_entry_is_found_at_replay_and_named(disk: Disk) -> None:
    disk.client.append("jobs", MARK)
    index = disk.world.node.raft.log.last
    disk.store.close()
    disk.flip(MARK)
    store = disk.open()
    with pytest.raises(CorruptEntry, match=rf"log entry {index} is corrupt: the checksum"):
        list(store.replay())


@pytest.mark.slow
def test_rule_24_a_flipped_bit_in_an_entry_is_found_at_delivery_and_not_delivered(disk: Disk) -> None:
    disk.client.append("jobs", MARK)
    index = disk.world.node.raft.log.last
    disk.restart(clean=True, damage=lambda: disk.flip(MARK))
    client = Client(disk.world, "bob")
    with pytest.raises(CorruptEntry, match=rf"log entry {index} is corrupt"):
        client.pull("jobs")
    assert client.heard() == []
    disk.restart()
    with pytest.raises(CorruptEntry, match=rf"log entry {index} is corrupt"):
        Client(disk.world, "bob").do("peek", name="jobs", limit=1)


def test_rule_24_a_missing_entry_is_found_at_replay(disk: Disk) -> None:
    disk.client.append("jobs", MARK)
    index = disk.world.node.raft.log.last
    disk.client.do("pause", name="jobs")
    disk.store.close()
    disk.edit(b"log", lambda txn, db: txn.delete(index.to_bytes(8, "big"), db=db))
    store = disk.open()
    with pytest.raises(CorruptEntry, match=rf"log entry {index} is corrupt: it is missing"):
        list(store.replay())


@pytest.mark.slow
def test_rule_24_a_missing_entry_is_found_at_delivery(disk: Disk) -> None:
    disk.client.append("jobs", MARK)
    index = disk.world.node.raft.log.last
    disk.restart(True, lambda: disk.edit(b"log", lambda txn, db: txn.delete(index.to_bytes(8, "big"), db=db)))
    with pytest.raises(CorruptEntry, match=rf"log entry {index} is corrupt: it is missing"):
        Client(disk.world, "bob").pull("jobs")


@pytest.mark.long_except("extents")
@pytest.mark.slow
@pytest.mark.parametrize("db", [b"state", b"extents", b"outcomes", b"steps"])
def test_rule_24_a_flipped_bit_in_any_row_is_found(disk: Disk, db: bytes) -> None:
    disk.client.append("jobs", b"one", b"two")
    disk.client.do("job_cancel", queue="jobs", offset=0)
    disk.store.commit(disk.world.node.close(disk.world.now_ms).writes)
    disk.store.close()
    rows: list[tuple[bytes, bytes]] = []
    disk.edit(db, lambda txn, table: rows.extend((bytes(k), bytes(v)) for k, v in txn.cursor(table) if k != b"format"))
    assert rows
    for key, value in rows:
        for bit in (0, len(value) * 4, len(value) * 8 - 1):
            wrong = bytearray(value)
            wrong[bit // 8] ^= 1 << bit % 8
            disk.edit(db, lambda txn, table, key=key, wrong=wrong: txn.put(key, bytes(wrong), db=table))
            with pytest.raises(CorruptRow, match=key.hex()):
                read_everything(disk)
            disk.store.close()
        disk.edit(db, lambda txn, table, key=key, value=value: txn.put(key, value, db=table))
    read_everything(disk)


def read_everything(disk: Disk) -> None:
    disk.open()
    world = World(disk.store)
    client = Client(world, "bob")
    assert client.do("jobs", queue="jobs", limit=10).ok["more"] is False
    assert client.do("outcomes", queue="jobs", after=0, limit=10).ok["outcomes"]
    assert client.do("peek", name="jobs", limit=10).bodies == [b"two"]


# -- checkpoints ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_an_id_that_is_longer_than_a_key_of_lmdb_survives_crashes_and_checkpoints(make: Make) -> None:
    """The first restart finds the id in the log only: so do directories of versions that could not write its
    checkpoint."""
    disk = make()
    disk.client.do("configure", name="jobs", options={"unique_ms": 10_000})
    long, other = "\N{EURO SIGN}" * 200, "\N{EURO SIGN}" * 199 + "x"

    def publish(id: str) -> Reply:
        client = Client(disk.world, "bob")
        return client.do("append", wire.pack_payload([b"x"]), queue="jobs", count=1, ids=[id])

    assert publish(long).ok
    for clean in (False, True, True):
        assert publish(long).status == "AlreadyExists"
        disk.restart(clean)
    assert publish(other).ok, "another id of the same beginning"
    client = Client(disk.world, "cem")
    client.do("ack", lease=client.pull("jobs", 2).ok["lease"], ranges=[[0, 2]])
    disk.restart(clean=True)
    disk.world.advance(20_000)
    assert publish(long).ok, "it is forgotten like any other id"


# -- rules 25 and 26: deletion ----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_rule_25_only_commands_delete_data(disk: Disk) -> None:
    """A restart does not delete unknown rows."""
    disk.client.append("jobs", b"one")
    stray = (1 << 40).to_bytes(8, "big")

    def damage() -> None:
        disk.edit(b"extents", lambda txn, db: txn.put(b"\0\0\0\x63" + stray, b"who knows", db=db))

    disk.restart(True, damage)
    disk.world.advance(20_000)
    disk.restart(True)
    found: list[bytes] = []
    disk.store.close()
    disk.edit(b"extents", lambda txn, db: found.extend(bytes(key) for key, _ in txn.cursor(db)))
    assert b"\0\0\0\x63" + stray in found


@pytest.mark.slow
def test_rule_26_the_file_stays_small_while_messages_come_and_go(make: Make) -> None:
    disk = make(map_size=256 * MIB, limits=Limits(checkpoint_bytes=2 * MIB, cache_bytes=MIB))
    client = disk.client
    sizes = []
    for _ in range(300):
        client.append("jobs", b"x" * (MIB // 4), b"y" * 100)
        delivery = client.pull("jobs", 2).ok
        client.do("ack", lease=delivery["lease"], ranges=[list(some[:2]) for some in delivery["ranges"]])
        sizes.append(disk.file.stat().st_size)
    assert sizes[-1] < 16 * MIB
    assert sizes[-1] == sizes[150], "it has stopped growing"
    assert disk.store.measure_used_bytes() < 8 * MIB


def test_a_request_reads_the_jobs_that_ended_together_from_disk_once(
    make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = make(limits=Limits(checkpoint_entries=1))
    client = disk.client
    client.append("jobs", *[b"x"] * 400)
    for _ in range(2):  # every second job of its delivery ends, so each of them has an outcome of its own
        delivery = client.pull("jobs", 200).ok
        first = delivery["ranges"][0][0]
        ranges = [[first + at, 1] for at in range(0, 200, 2)]
        client.do("complete", wire.pack_payload([b"r"] * 100), lease=delivery["lease"], ranges=ranges)
    disk.world.turn()
    read: list[str] = []
    row = disk.store.row
    monkeypatch.setattr(disk.store, "row", lambda table, key: read.append(table) or row(table, key))
    disk.world.node.context.state.rows._caches["steps"]._bytes_max = 1  # it has room for one of the two
    mixed = [at for pair in zip(range(200), range(200, 400), strict=True) for at in pair]
    jobs = client.do("job_status", queue="jobs", offsets=mixed).ok["jobs"]
    assert [job["offset"] for job in jobs] == mixed
    assert [job["status"] for job in jobs] == ["done" if at % 2 == 0 else "leased" for at in mixed]
    assert read.count("steps") == 2
    assert len(client.do("jobs", queue="jobs", status="done", limit=1000).ok["jobs"]) == 200
    assert client.do("append", wire.pack_payload([b"x"]), queue="jobs", count=1, after=[["jobs", 0, 400]]).ok
    assert read.count("steps") == 4, "no job has failed: nobody needs to look for one among the parents"


@pytest.mark.slow
def test_rule_26_expired_outcomes_are_deleted(make: Make) -> None:
    disk = make(limits=Limits(checkpoint_entries=50))
    client = disk.client
    client.do("configure", name="jobs", options={"result_ttl_ms": 1_000})
    for _ in range(100):
        client.append("jobs", b"x")
        delivery = client.pull("jobs").ok
        client.do("complete", b"\x92\x91\xc4\x01r\xc0", lease=delivery["lease"], ranges=[[delivery["ranges"][0][0], 1]])
        disk.world.advance(20_000)
    with disk.store._env.begin() as txn:
        counts = {
            name: txn.stat(getattr(disk.store._dbs, name))["entries"] for name in ("outcomes", "steps", "extents")
        }
        log = txn.stat(disk.store._log)["entries"]
    assert counts == {"outcomes": 0, "steps": 0, "extents": 0}
    assert log < 20


def test_rule_26_no_reader_stays_open_between_turns(disk: Disk) -> None:
    disk.client.append("jobs", b"one")
    disk.restart(True)
    client = Client(disk.world, "bob")
    client.do("peek", name="jobs", limit=1)
    disk.world.turn()
    assert disk.store._read_txn is None
    assert all("-" in line.split()[-1] for line in disk.store._env.readers().splitlines()[1:])


def test_rule_27_the_file_uses_little_of_the_disk_at_first(disk: Disk) -> None:
    blocks = disk.file.stat().st_blocks * 512
    assert disk.store._env.info()["map_size"] > 64 * MIB
    assert blocks < MIB + 2 * AHEAD_BYTES, "beside what is set aside, almost nothing"


# -- durability "interval" --------------------------------------------------------------------------------------------

CHILD = """
import os, sys
from pathlib import Path
from penstock.broker.node.checkpoint import Writes
from penstock.broker.storage.store import Store
from penstock.peers import commands as m
from penstock.peers.entry import Entry

store = Store(Path(sys.argv[1]), 64 << 20, "interval")
for index in range(1, 21):
    store.commit(Writes(None, [Entry(index, 1, 1000, 0, 0, m.UseSequence(), b"x" * 1000)], None, None))
    assert store.payload(index) == b"x" * 1000, "unflushed entries can be read"
    if index == 12:
        store.flush()
os._exit(9)
"""


@pytest.mark.slow
def test_interval_loses_only_what_was_not_flushed(tmp_path: Path) -> None:
    done = subprocess.run([sys.executable, "-c", CHILD, str(tmp_path)], capture_output=True, text=True, check=False)
    assert done.returncode == 9, done.stderr
    store = Store(tmp_path, 64 * MIB)
    assert [entry.index for entry in store.replay()] == list(range(1, 13))
    store.commit(Writes(None, [Entry(13, 1, 1000, 0, 0, cmd.UseSequence(), b"")], None, None))
    store.close()


@pytest.mark.slow
def test_interval_flushes_early_when_much_was_written(tmp_path: Path) -> None:
    store = Store(tmp_path, 512 * MIB, "interval")
    for index in range(1, 10):
        store.commit(Writes(None, [Entry(index, 1, 1000, 0, 0, cmd.UseSequence(), b"x" * (8 * MIB))], None, None))
    assert store.commits.counters.commits == 2
    assert store.dirty
    store.close()
    assert not store.dirty


def test_after_a_commit_error_nothing_is_sent(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*args: object) -> None:
        raise lmdb.DiskError("the disk is gone")

    monkeypatch.setattr(disk.store, "encoded", broken)
    with pytest.raises(lmdb.DiskError):
        disk.client.append("jobs", b"x")
    assert disk.client.heard() == []


# -- rule 7 ----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_rule_7_each_data_folder_has_a_disk_number_of_its_own(tmp_path: Path) -> None:
    def number(folder: str) -> int:
        store = Store(tmp_path / folder, 16 * MIB)
        disk = store.read_saved_state().disk
        store.close()
        return disk

    one, two = number("one"), number("two")
    assert len({one, two, number("one")}) == 2
    assert number("one") == one > 0


def test_rule_6_the_first_members_outlive_a_restart_without_a_checkpoint(tmp_path: Path) -> None:
    for nodes in ((1, 2, 3), (1, 2, 3, 4, 5)):
        store = Store(tmp_path, 16 * MIB)
        assert recover(store, Members(nodes), 0, tmp_path).history == [(0, Members((1, 2, 3)))]
        store.commit(Writes(None, [], HardState(1, 2), None))
        store.close()


@pytest.mark.slow
def test_rule_7_what_a_node_writes_at_its_start_hides_no_vote_that_an_older_copy_lacks(tmp_path: Path) -> None:
    def start(folder: Path) -> Store:
        store = Store(folder, 16 * MIB)
        recover(store, Members((1, 2, 3)), 0, folder)
        return store

    store = start(tmp_path / "node")
    store.close()
    copytree(tmp_path / "node", tmp_path / "copy")
    store = start(tmp_path / "node")
    store.commit(Writes(None, [], HardState(1, 2), None))
    others_know = store.write_number
    store.close()
    copied = start(tmp_path / "copy")
    copied.commit(Writes(None, [], HardState(1, 3), None))
    assert copied.opened < others_know <= copied.write_number
    copied.close()


def test_rule_7_the_disk_numbers_of_other_nodes_outlive_a_restart(tmp_path: Path) -> None:
    store = Store(tmp_path, 16 * MIB)
    store.keep_disks({2: 200, 3: 2**63 - 1})
    store.close()
    store = Store(tmp_path, 16 * MIB)
    assert store.read_saved_state().disks == {2: 200, 3: 2**63 - 1}
    store.close()


def test_rule_7_the_write_number_of_a_disk_never_falls(tmp_path: Path) -> None:
    store = Store(tmp_path, 16 * MIB)
    before = store.write_number
    store.commit(Writes(None, [], HardState(1, 1), None))
    assert store.write_number == before + 1
    store.commit(Writes(None, [], None, None))
    assert store.write_number == before + 1, "nothing was written"
    store.close()
    store = Store(tmp_path, 16 * MIB)
    assert store.write_number == before + 1
    store.close()


def test_rule_7_what_other_nodes_reported_goes_to_disk_with_the_next_commit(tmp_path: Path) -> None:
    store = Store(tmp_path, 16 * MIB)
    written = store.write_number
    store.keep_reports({2: report(200, written=50)})
    assert store.write_number == written, "no transaction of its own"
    store.commit(Writes(None, [], HardState(1, 1), None))
    store.close()
    store = Store(tmp_path, 16 * MIB)
    assert store.read_saved_state().reports == {2: report(200, written=50)}
    store.close()


def test_the_rows_that_a_checkpoint_writes_again_count_as_unflushed_bytes(tmp_path: Path) -> None:
    store = Store(tmp_path, 64 * MIB, "interval")
    world = World(store)
    store.flush()
    store._owed_bytes = MIB
    world.node.context.limits.checkpoint_entries = 1
    Client(world, "ana")
    assert store._owed_bytes == 0
    assert store._open_bytes >= MIB
    store.close()


def test_only_a_fast_disk_gets_small_turns() -> None:
    commits = CommitStats(Counters())
    commits.count(5.0)
    assert commits.limit_turn(8 * MIB) == 8 * MIB
    commits.count(0.2)
    commits.count(20.0)
    assert (commits.limit_turn(8 * MIB), commits.limit_turn(MIB)) == (3 * MIB, MIB)
