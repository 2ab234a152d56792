"""The format of a checkpoint has a number, so that a broker refuses rows of another version instead of misreading
them."""

from pathlib import Path
from typing import Any

import msgpack
import pytest
from kit.old_protocol import use_old_protocol
from kit.world import Client, World

from penstock.broker.node.checkpoint import Writes
from penstock.broker.queues.dependents import AwaitedRange, ParentEnd, WaitingBatch
from penstock.broker.queues.message_ranges import Extent, JobRecord, Outcome, Span
from penstock.broker.queues.pending_chunks import FIELD_COUNT
from penstock.broker.queues.queue_row import GroupRow, QueueRow
from penstock.broker.rows.cells import SUBMITTERS
from penstock.broker.storage.rows import FORMAT, TABLES
from penstock.broker.storage.store import Store
from penstock.embedded.memory_disk import MemoryDisk
from penstock.peers import commands as cmd
from penstock.peers.entry import Entry
from penstock.protocol.version import PROTOCOL, PROTOCOLS
from penstock.protocol.wire import pack_payload

# What a start relies on. Has it changed since the last release? Then it needs a new protocol with the next disk format
# (protocol/version.py): write that and the change here. Options of queues, commands and fields at their end need none,
# for those who lack them have defaults.
SHAPES = {
    # 9 has fewer commands;
    # 8 has no options of tasks at the end of a queue's row; 7 has fewer commands and rights; 6 had no protocol; 5 had
    # no checksums of requests, in entries and in the answers and calls of a session
    10: {
        "tables": "log extents outcomes steps state pins notes cells",
        "meta": "addresses applied clock_offset_ms disks last_event next_queue_id parent_ends protocol schedules "
        "shares skipped stamp_ms",
        "queue": 19,
        "group": 12,
        "lease": 7,
        "session": 8,
        "extent": "first count entry_index start total size stamp_ms plain extra_headers properties keys",
        "outcome": "first count entry_index start is_per_job status reason attempt failures stamp_ms dead_offset "
        "submitted_ms leased_ms owner message runs size",
        "job_record": "first end failures error progress lines dropped again start saved interruptions runs",
        "waiting_batch": "end unfinished on_failure due_ms",
        "awaited": "unfinished times",
        "parent_end": 5,
        "span": 4,
        "pending_range": 7,
        # only if there are users; without them these rows are as they were before there could be any
        "with_users": {
            "queue": 20,
            "session": 9,
            "group": 13,
            "schedule": 15,  # one more, also without users, once the clock was set under an interval
            "access": 6,
            "user": 4,
            "key": 7,
            "submitter": 2,
            "audit": 6,
        },
    }
}
# In format 11, the row of a new queue ends with its incarnation.
SHAPES[11] = SHAPES[10] | {"queue": 25, "with_users": SHAPES[10]["with_users"] | {"queue": 25}}
SHAPES[12] = SHAPES[11]  # Format 12 only has more commands.
# In format 13, outcomes have a size, and the row of a queue with outcomes has their sum.
# A schedule has finished times.
# 13 also has the rights of a key at the end of sessions, schedules and submitters.
SHAPES[13] = SHAPES[12] | {"with_users": SHAPES[12]["with_users"] | {"schedule": 19, "session": 10, "submitter": 4}}


def shape() -> dict[str, Any]:
    """The shape of what is written now for a queue with a leased job and its session."""
    disk = MemoryDisk()
    world = World(disk)
    client = Client(world, "ana")
    client.do("create", name="jobs", kind="queue")
    client.append("jobs", b"x")
    client.pull("jobs")
    disk.commit(world.node.close(world.now_ms).writes)
    saved = disk.read_saved_state()
    meta, (queue,), (session, *_) = saved.meta, saved.queues, saved.sessions
    assert meta is not None
    fields = msgpack.unpackb(queue)
    (group,) = QueueRow(*fields).groups
    (lease,) = GroupRow(*group).leases
    return {
        "tables": b" ".join(TABLES).decode(),
        "meta": " ".join(sorted(msgpack.unpackb(meta))),
        "queue": len(fields),
        "group": len(group),
        "lease": len(lease),
        "session": len(msgpack.unpackb(session)),
        "extent": " ".join(Extent._fields),
        "outcome": " ".join(Outcome._fields),
        "job_record": " ".join(JobRecord._fields),
        "waiting_batch": " ".join(WaitingBatch._fields),
        "awaited": " ".join(AwaitedRange._fields),
        "parent_end": len(ParentEnd._fields),
        "span": len(Span._fields),
        "pending_range": FIELD_COUNT,
        "with_users": shape_with_users(),
    }


def shape_with_users() -> dict[str, int]:
    """The numbers of fields that are written if there are users."""
    disk = MemoryDisk()
    world = World(disk)
    world.node.first_user = cmd.Secure("0f" * 16, "admin", b"k" * 32)
    world.turn()
    password = Client(world, "password", key=b"k" * 32)
    password.do("key_add", public=b"a" * 32, kind="login")
    admin = Client(world, "admin", key=b"a" * 32)
    admin.do("create", name="news", kind="topic")
    admin.do("group_create", topic="news", group="g")
    admin.append("news", b"x")
    admin.do("create", name="jobs", kind="queue")
    assert admin.do("schedule_add", pack_payload([b"x"]), name="tick", queue="jobs", every_ms=1_000).ok
    disk.commit(world.node.close(world.now_ms).writes)
    saved = disk.read_saved_state()
    assert saved.meta is not None
    meta = msgpack.unpackb(saved.meta)
    (topic,) = [row for row in map(msgpack.unpackb, saved.queues) if row[1] == "news"]
    (names,) = [msgpack.unpackb(cell)[2] for key, cell in disk.tables["cells"].items() if key.startswith(SUBMITTERS)]
    _, _, users, _, keys, _ = meta["access"]
    groups = QueueRow(*topic).groups
    return {
        "queue": len(topic),
        "session": len(msgpack.unpackb(saved.sessions[-1])),
        "group": len(groups[0]),
        "schedule": len(meta["schedules"][0]),
        "access": len(meta["access"]),
        "user": len(users[0]),
        "key": len(keys[0][1]),
        "submitter": len(names[0]),
        "audit": len(meta["audit"]),
    }


def test_a_change_of_the_checkpoint_needs_a_new_format_number() -> None:
    assert shape() == SHAPES[FORMAT]


@pytest.mark.parametrize("back", [1, 2])
def test_rule_37_the_checkpoint_keeps_its_shape_until_the_protocol_rises(monkeypatch, back) -> None:
    use_old_protocol(monkeypatch, PROTOCOL - back)
    assert shape() == SHAPES[FORMAT - back]


def test_rule_37_the_format_rises_in_the_transaction_that_raises_the_protocol(tmp_path: Path) -> None:
    """An earlier version would take the command for damage, if the process died before the next checkpoint."""
    store = Store(tmp_path, 64 << 20)

    def found() -> int:
        with store.transaction() as (txn, tables):
            return int(txn.get(b"format", db=tables.state))

    def write(index: int, command: cmd.Command, checkpoint: Any = None) -> None:
        store.commit(Writes(None, [Entry(index, 1, 0, 0, 0, command, b"")], None, checkpoint))

    write(1, cmd.Noop(1))
    assert found() == PROTOCOLS[1].disk_format
    write(2, cmd.SetProtocol(PROTOCOL))
    assert found() == FORMAT
    write(3, cmd.SetProtocol(PROTOCOL + 1))  # the node applies nothing of a protocol that it does not know
    old = World().node.close(0).writes.checkpoint
    assert old is not None
    write(4, cmd.Noop(1), old._replace(disk_format=PROTOCOLS[1].disk_format, floor=0))
    assert found() == FORMAT, "the checkpoint of a replica may be older than the end of its log"
    store.close()
