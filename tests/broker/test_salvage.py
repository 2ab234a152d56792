"""Salvage: a damaged single node works again without what is damaged, and loses nothing else."""

from collections.abc import Iterator
from dataclasses import replace
from io import BytesIO
from pathlib import Path
from typing import Any

import lmdb
import msgpack
import pytest
from kit.world import Client, World

from penstock.broker.config import Cluster, Config, Node, Peer
from penstock.broker.offline import salvage as salvage_module
from penstock.broker.offline.check import check_directory
from penstock.broker.offline.salvage import SalvageReport, salvage
from penstock.broker.storage.data_folder import StartError
from penstock.broker.storage.store import Store
from penstock.common.errors import InvalidArgument
from penstock.peers.commands import AppendMessages, DiscardEntries
from penstock.peers.entry import decode
from penstock.protocol import wire
from penstock.protocol.large_values import Ref, pack_stub

pytestmark = pytest.mark.slow


MAP_BYTES = 64 << 20


class Disk:
    """A data directory with a node on it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.config = Config(node=Node(data=str(folder)))
        self.open()

    def open(self) -> None:
        self.world = World(Store(self.folder, MAP_BYTES))
        self.ana = Client(self.world, "ana")

    def stop(self, clean: bool = True) -> None:
        store = self.world.disk
        if clean:
            store.commit(self.world.node.close(self.world.now_ms).writes)
        store.close()

    def spoil(self, *indexes: int, table: bytes = b"log") -> None:
        """Flip a bit of these entries, or of the first row of another table."""
        with lmdb.open(str(self.folder), max_dbs=16, map_size=MAP_BYTES * 2) as env:
            db = env.open_db(table)
            with env.begin(write=True) as txn:
                keys = [index.to_bytes(8, "big") for index in indexes]
                if not keys:
                    cursor = txn.cursor(db)
                    assert cursor.first()
                    keys = [bytes(cursor.key())]
                for key in keys:
                    raw = bytearray(txn.get(key, db=db))
                    raw[-1] ^= 1
                    txn.put(key, bytes(raw), db=db)

    def salvage(self) -> SalvageReport:
        """Salvage, and check that everything left is sound."""
        report = salvage(self.config)
        assert report is not None
        assert check_directory(self.folder, in_cluster=False).damaged == []
        return report

    def give_up(self, *indexes: int, clean: bool = True) -> SalvageReport:
        """Stop, damage, set report, start."""
        self.stop(clean)
        self.spoil(*indexes)
        report = self.salvage()
        self.open()
        return report

    def put(self, queue: str, *bodies: bytes, **more: Any) -> tuple[int, int]:
        """Publish. Returns the offset and the index of the log entry."""
        receipt = self.ana.do("append", wire.pack_payload(bodies), queue=queue, count=len(bodies), **more).ok
        return receipt["offset"], receipt["index"]

    def read_all(self, queue: str, group: str = "") -> list[bytes]:
        """Receive and ack everything."""
        found: list[bytes] = []
        while (given := self.ana.pull(queue, 10, group=group)).ok["lease"]:
            ranges = [[first, count] for first, count, *_ in given.ok["ranges"]]
            assert self.ana.do("ack", lease=given.ok["lease"], ranges=ranges).status == "ok"
            found += given.bodies
        return found


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    disk = Disk(tmp_path)
    yield disk
    disk.stop(clean=False)


def rows_of(report: SalvageReport) -> list[dict[str, Any]]:
    """The content of its file."""
    return list(msgpack.Unpacker(BytesIO(report.file.read_bytes())))


def damaged(report: SalvageReport) -> list[tuple[Any, ...]]:
    return [(it.entry, it.holds, it.queue, it.first, it.count) for it in report.given_up]


def test_damaged_messages_of_a_queue_are_cancelled_and_the_others_are_delivered(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    disk.put("q", b"a")
    _, index = disk.put("q", b"b", b"c")
    disk.put("q", b"d")
    report = disk.give_up(index)
    assert damaged(report) == [(index, "messages", "q", 1, 2)]
    assert report.cut is None
    assert disk.read_all("q") == [b"a", b"d"]
    jobs = disk.ana.do("job_status", queue="q", offsets=[0, 1, 2, 3]).ok["jobs"]
    assert [job["status"] for job in jobs] == ["expired", "cancelled", "cancelled", "expired"]
    assert "damaged" in jobs[1]["reason"]


@pytest.mark.long
def test_a_restart_and_a_replay_have_the_same_result(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    index = disk.put("q", b"a", b"b")[1]
    disk.put("q", b"c")
    disk.give_up(index)
    found = []
    for clean in (False, True, False):
        found.append(disk.world.node.context.state.queues["q"].groups[""].ended.pack())
        disk.stop(clean)
        disk.open()
    assert found[0] == found[1] == found[2]
    assert disk.read_all("q") == [b"c"]


def test_damaged_bytes_are_copied_to_a_file(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    index = disk.put("q", b"a body", b"another")[1]
    disk.stop()
    disk.spoil(index)
    with lmdb.open(str(disk.folder), max_dbs=16, map_size=MAP_BYTES * 2) as env, env.begin() as txn:
        raw = txn.get(index.to_bytes(8, "big"), db=env.open_db(b"log", txn=txn))
    report = disk.salvage()
    disk.open()
    head, row = rows_of(report)
    assert (head["penstock"], head["version"], head["node"]) == ("set-aside", 1, 1)
    assert row == {"entry": index, "sound": False, "holds": [["messages", "q", 0, 2]], "raw": raw}
    assert report.file.parent == disk.folder


@pytest.mark.long
def test_the_lease_of_a_damaged_job_is_lost(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    index = disk.put("q", b"a")[1]
    session = disk.ana.session
    lease = disk.ana.pull("q", lease_ms=10**6).ok["lease"]
    disk.give_up(index)
    again = Client(disk.world, "ana", session)
    assert again.do("ack", lease=lease, ranges=[[0, 1]]).status == "LeaseLost"
    assert disk.read_all("q") == []


def test_jobs_that_wait_for_a_damaged_one_count_it_as_failed(disk: Disk) -> None:
    for name in ("q", "children"):
        disk.ana.do("create", name=name, kind="queue")
    index = disk.put("q", b"parent")[1]
    disk.put("children", b"cancelled", after=[["q", 0, 1]])
    disk.put("children", b"released", after=[["q", 0, 1]], on_failure="release")
    disk.give_up(index)
    assert disk.read_all("children") == [b"released"]


@pytest.mark.quick
def test_moved_messages_and_dead_letters_are_found_in_their_present_queue(disk: Disk) -> None:
    for name in ("q", "other"):
        disk.ana.do("create", name=name, kind="queue")
    index = disk.put("q", b"a", b"b")[1]
    assert disk.ana.do("move", queue="q", target="other", limit=1).ok == {"moved": 1}
    disk.world.advance(6_000)  # then there is a checkpoint, and what follows is replayed
    lease = disk.ana.pull("q").ok["lease"]
    assert disk.ana.do("reject", lease=lease, ranges=[[1, 1]]).ok == {"dead": 1}
    report = disk.give_up(index, clean=False)
    assert report.cut is None
    assert [disk.read_all(name) for name in ("q", "other", "q.dead")] == [[], [], []]


def test_results_in_a_damaged_entry_are_forgotten(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    disk.put("q", b"a", b"b", b"c")
    indexes = []
    for _ in range(3):
        given = disk.ana.pull("q").ok
        ranges = [[first, count] for first, count, *_ in given["ranges"]]
        disk.ana.do("complete", wire.pack_payload([b"result"]), lease=given["lease"], ranges=ranges)
        indexes.append(disk.world.node.context.state.applied)
    report = disk.give_up(indexes[1])
    assert damaged(report) == [(indexes[1], "results", "q", 1, 1)]
    found = [disk.ana.do("job_result", queue="q", offset=offset) for offset in range(3)]
    assert [reply.ok["status"] for reply in found] == ["done", "expired", "done"]
    assert [reply.bodies for reply in found] == [[b"result"], [], [b"result"]]
    assert len(disk.ana.do("outcomes", queue="q", after=0, limit=10).ok["outcomes"]) == 2


@pytest.mark.long
@pytest.mark.parametrize("headers", [None, [{"a": "b"}, None]])
def test_a_damaged_message_of_a_topic_is_replaced_by_an_empty_one_with_a_header(
    disk: Disk, headers: wire.Headers
) -> None:
    disk.ana.do("create", name="news", kind="topic")
    disk.ana.do("group_create", topic="news", group="g", start="earliest")
    disk.put("news", b"first")
    payload = wire.pack_payload([b"b", b"c"], headers)
    index = disk.ana.do("append", payload, queue="news", count=2).ok["index"]
    disk.put("news", b"last")
    report = disk.give_up(index)
    assert damaged(report) == [(index, "messages", "news", 1, 2)]
    for what in (disk.ana.do("read", topic="news", offset=0), disk.ana.pull("news", 10, group="g")):
        assert what.bodies == [b"first", b"", b"", b"last"]
        assert what.headers is not None
        assert ["damaged" in (each or {}).get("penstock-lost", "") for each in what.headers] == [0, 1, 1, 0]
    alone = disk.ana.do("read", topic="news", offset=2, messages=1)
    assert alone.bodies == [b""]
    given = disk.ana.do("group_create", topic="news", group="late", start="offset", at=1)
    assert given.status == "ok"
    lease = disk.ana.pull("news", 1, group="late").ok["lease"]
    disk.ana.do("reject", lease=lease, ranges=[[1, 1]])
    (header,) = disk.ana.pull("news.dead").headers or ()
    assert header is not None
    assert header["penstock-group"] == "late"


def test_a_damaged_entry_with_a_result_and_outputs(disk: Disk) -> None:
    for name, kind in (("q", "queue"), ("next", "queue"), ("news", "topic")):
        disk.ana.do("create", name=name, kind=kind)
    disk.put("q", b"a")
    lease = disk.ana.pull("q").ok["lease"]
    payload = wire.pack_payload([b"result", b"for the queue", b"for the topic"])
    outputs = [["next", 1], ["news", 1]]
    done = disk.ana.do("complete", payload, lease=lease, ranges=[[0, 1]], outputs=outputs)
    assert done.status == "ok"
    report = disk.give_up(disk.world.node.context.state.applied)
    assert {it[1:] for it in damaged(report)} == {
        ("messages", "next", 0, 1), ("messages", "news", 0, 1), ("results", "q", 0, 1),
    }  # fmt: skip
    assert disk.ana.do("job_result", queue="q", offset=0).ok["status"] == "expired"
    assert disk.read_all("next") == []
    assert disk.ana.do("read", topic="news", offset=0).bodies == [b""]


@pytest.mark.long
def test_an_interrupted_salvage_can_be_repeated(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, kind in (("q", "queue"), ("news", "topic")):
        disk.ana.do("create", name=name, kind=kind)
    indexes = [disk.put("q", b"a")[1], disk.put("news", b"b")[1]]
    disk.put("q", b"c")
    disk.stop()
    disk.spoil(*indexes)
    for step in ("_copy", "_give_up", "_delete"):
        monkeypatch.setattr(salvage_module._Salvage, step, _interrupted)
        with pytest.raises(KeyboardInterrupt):
            salvage(disk.config)
        monkeypatch.undo()
    disk.salvage()
    disk.open()
    assert disk.read_all("q") == [b"c"]
    assert disk.ana.do("read", topic="news", offset=0).bodies == [b""]


def _interrupted(*args: object) -> None:
    raise KeyboardInterrupt


def test_a_schedule_whose_job_is_damaged_is_removed(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    for name in ("lost", "kept"):
        job = wire.pack_payload([name.encode()])
        made = disk.ana.do("schedule_add", job, name=name, queue="q", every_ms=60_000)
        assert made.status == "ok"
        if name == "lost":
            index = disk.world.node.context.state.applied
    disk.world.advance(61_000)
    disk.give_up(index)
    assert [it["name"] for it in disk.ana.do("schedules").ok["items"]] == ["kept"]
    assert disk.read_all("q") == [b"kept"]


def test_a_damaged_entry_that_is_in_no_checkpoint_ends_the_log(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    disk.put("q", b"before")
    index = disk.put("q", b"damaged")[1]
    disk.put("q", b"behind", b"it")
    report = disk.give_up(index, clean=False)
    assert report.cut == index
    assert report.behind == 1
    assert damaged(report) == [(index, None, None, None, None), (index + 1, "messages", "q", None, 2)]
    assert disk.read_all("q") == [b"before"]
    assert disk.put("q", b"new")[0] == 1
    _, lost, behind = rows_of(report)
    assert (lost["entry"], lost["sound"]) == (index, False)
    command = decode(behind["entry"], behind["raw"]).command
    assert isinstance(command, AppendMessages)
    assert (command.queue, command.count) == ("q", 2)


@pytest.mark.long
def test_a_damaged_entry_in_the_checkpoint_and_one_behind_it(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    old = disk.put("q", b"old")[1]
    disk.put("q", b"kept")
    disk.stop()
    disk.open()
    new = disk.put("q", b"new")[1]
    report = disk.give_up(old, new, clean=False)
    assert report.cut == new
    assert disk.read_all("q") == [b"kept"]


@pytest.mark.long
def test_the_log_records_the_salvage(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    index = disk.put("q", b"a")[1]
    disk.stop()
    disk.spoil(index)
    disk.salvage()
    store = Store(disk.folder, MAP_BYTES)
    *_, last = store.replay()
    store.close()
    disk.open()
    assert last.command == DiscardEntries((index,))
    assert b"set aside at" in last.payload


def test_without_damage_nothing_is_changed(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    disk.put("q", b"a")
    disk.stop()
    before = {path.name for path in disk.folder.iterdir()}
    assert salvage(disk.config) is None
    assert {path.name for path in disk.folder.iterdir()} == before
    disk.open()
    assert disk.read_all("q") == [b"a"]


def refused(disk: Disk, error: type[Exception], match: str, config: Config | None = None) -> None:
    before = {path.name for path in disk.folder.iterdir()}
    with pytest.raises(error, match=match):
        salvage(config or disk.config)
    assert {path.name for path in disk.folder.iterdir()} == before


@pytest.mark.long
def test_a_damaged_row_is_refused(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    index = disk.put("q", b"a")[1]
    disk.stop()
    disk.spoil(index)
    disk.spoil(table=b"extents")
    refused(disk, StartError, "the extents row")
    with lmdb.open(str(disk.folder), max_dbs=16, map_size=MAP_BYTES * 2) as env:
        db = env.open_db(b"extents")
        with env.begin(write=True) as txn:
            cursor = txn.cursor(db)
            cursor.first()
            key, raw = bytes(cursor.key()), bytearray(cursor.value())
            raw[-1] ^= 1
            txn.put(key, bytes(raw), db=db)
    disk.salvage()
    disk.open()


def test_a_running_daemon_is_refused(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    refused(disk, StartError, "in use by another broker")


def peer(node: int) -> Peer:
    return Peer(id=node, client=f"ipc:///c{node}", listen=f"ipc:///l{node}", publish=f"ipc:///p{node}")


def test_a_node_of_a_cluster_is_refused(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    index = disk.put("q", b"a")[1]
    disk.stop()
    disk.spoil(index)
    cluster = replace(disk.config, cluster=Cluster(peers=(peer(1), peer(2), peer(3))))
    refused(disk, InvalidArgument, "belongs to a cluster", cluster)
    refused(disk, InvalidArgument, "but the members in", Config(node=Node(id=2, data=str(disk.folder))))
    disk.salvage()
    disk.open()


def test_a_node_that_knows_others_is_refused_without_its_configuration(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    index = disk.put("q", b"a")[1]
    disk.world.disk.keep_disks({1: 11, 2: 22, 3: 33})
    disk.stop(clean=False)
    disk.spoil(index)
    refused(disk, InvalidArgument, "but the members in .* are 1, 2, 3")
    disk.world.disk = Store(disk.folder, MAP_BYTES)  # for the end of the test to close


def test_a_value_with_a_damaged_part_is_never_read_and_can_be_stored_again(disk: Disk) -> None:
    disk.ana.do("create", name="q", kind="queue")
    ref = Ref(f"-/{1:032x}", 6)
    claim = {"queue": "q", "id": ref.id, "size": ref.size}
    disk.ana.do("value_put", wire.pack_payload([b"abc"]), **claim)
    index = disk.world.node.context.state.applied
    disk.ana.do("value_put", wire.pack_payload([b"def"]), start=3, **claim)
    disk.put("q", pack_stub([ref]))
    disk.give_up(index)
    assert disk.ana.do("value_read", queue="q", offset=0, id=ref.id).status == "NotFound"
    assert disk.ana.do("value_put", wire.pack_payload([b"abcdef"]), **claim).ok == {"stored": 6}
    assert disk.read_all("q") == [b"abcdef"]
