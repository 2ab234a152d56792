"""Thinning frees the released bodies of old log entries, and keeps every body that is still needed."""

import msgpack
import pytest
from kit.old_protocol import use_old_protocol
from kit.world import Client, World

from penstock.broker.node import thinning
from penstock.broker.offline.backup import back_up
from penstock.broker.offline.export import read_all
from penstock.broker.queues.ranges import RangeSet
from penstock.broker.requests import payload_reader
from penstock.broker.requests.payload import bounds_of, thin_payload
from penstock.broker.storage.store import Store
from penstock.peers.entry import CorruptEntry
from penstock.protocol.headers import AFTER, ARGUMENTS, OPTIONS
from penstock.protocol.wire import pack_payload

BODIES = [b"%04d" % number * 625 for number in range(20)]
REST = [[0, 7], [8, 12]]  # All messages but the survivor.
HOUR_MS = 3_600_000
PARENTS = [["other", 0, 1]]


def start(world):
    client = Client(world, "client")
    for name in ("jobs", "other"):
        assert client.do("create", name=name, kind="queue", options={"max_kept_arguments": 4096}).ok
    return client


@pytest.fixture
def client():
    return start(World())


def settle(client):
    """Write a checkpoint, and wait until thinning is idle."""
    client.ask("snapshot")
    for _ in range(1000):
        if not client.do("status").ok["storage"]["thinning"]:
            return
        client.world.advance(100)
    raise AssertionError("thinning does not end")


def stored(client):
    """Return the numbers of the bodies that are on disk."""
    return [at for at, body in enumerate(BODIES) if any(body in raw for raw in client.world.disk.log.values())]


def lease_batch(client, queue="jobs"):
    assert client.append(queue, *BODIES).ok
    return client.pull(queue, 20, lease_ms=HOUR_MS).ok["lease"]


def leave_dead_letter(client):
    first, lease = client.do("describe", name="jobs").ok["next"], lease_batch(client)
    assert client.do("reject", lease=lease, ranges=[[first + 7, 1]]).status == "ok"
    assert client.do("ack", lease=lease, ranges=[[first + at, count] for at, count in REST]).status == "ok"


@pytest.mark.parametrize("is_gradual", [False, True])
@pytest.mark.parametrize("kind", ["leased", "dead", "cancelled", "moved"])
def test_only_the_survivor_of_a_batch_stays(client, kind, is_gradual):
    lease = lease_batch(client)
    survivor = {"lease": lease, "ranges": [[7, 1]]}
    leave, revive = {
        "leased": ([], ("release", survivor)),
        "dead": ([("reject", survivor)], ("job_retry", {"queue": "jobs", "offset": 7})),
        "cancelled": ([("job_cancel", {"queue": "jobs", "offset": 7})], ("job_rerun", {"queue": "jobs", "offset": 7})),
        "moved": (
            [("release", survivor), ("move", {"queue": "jobs", "target": "other"})],
            ("move", {"queue": "other", "target": "jobs"}),
        ),
    }[kind]
    for op, args in [*leave, *(("ack", {"lease": lease, "ranges": [some]}) for some in reversed(REST))]:
        if is_gradual:
            settle(client)
        assert client.do(op, **args).status == "ok"
    settle(client)
    assert stored(client) == [7]
    assert client.do(revive[0], **revive[1]).status == "ok"
    assert client.pull("jobs", 20).bodies == [BODIES[7]]


def test_a_topic_keeps_its_retained_messages_and_its_dead_letters(client):
    client.do("create", name="news", kind="topic")
    client.do("group_create", topic="news", group="all")
    client.append("news", *BODIES)
    lease = client.pull("news", 20, group="all").ok["lease"]
    client.do("reject", lease=lease, ranges=[[7, 1]])
    client.do("ack", lease=lease, ranges=REST)
    settle(client)
    assert len(stored(client)) == 20
    client.do("trim", topic="news", before=18)
    settle(client)
    assert stored(client) == [7, 18, 19]
    client.do("group_seek", topic="news", group="all", start="earliest")
    assert client.pull("news", 20, group="all").bodies == BODIES[18:]
    assert client.pull("news.dead").bodies == [BODIES[7]]


def test_a_result_keeps_its_arguments_and_the_options_that_a_forgotten_result_has_stored(client):
    client.append("jobs", *BODIES, headers=[{"colour": "red"}] * 3 + [{"colour": "blue"}] * 17)
    client.do("complete", pack_payload(BODIES[::-1]), lease=client.pull("jobs", 20).ok["lease"], ranges=[[0, 20]])
    for first, count in REST:
        settle(client)
        client.do("job_forget", queue="jobs", offset=first, count=count)
    settle(client)
    assert stored(client) == [7, 12]
    assert client.do("job_result", queue="jobs", offset=7).bodies == [BODIES[12]]
    client.do("job_rerun", queue="jobs", offset=7)
    again = client.pull("jobs")
    assert (again.bodies, again.headers) == ([BODIES[7]], [{"colour": "blue"}])


def test_a_result_does_not_inherit_options_that_a_dropped_result_has_reset():
    payload = pack_payload([b"a", b"b", b"c"], [{OPTIONS: [1, 2]}, {OPTIONS: None, ARGUMENTS: b"x"}, None])
    thinned = thin_payload(payload, bounds_of(payload), RangeSet([(0, 1), (2, 3)]))
    assert msgpack.unpackb(thinned) == [[b"a", None, b"c"], [{OPTIONS: [1, 2]}, {OPTIONS: None}, None]]


def test_a_result_does_not_keep_its_finished_outputs(client):
    client.append("jobs", b"job")
    lease = client.pull("jobs").ok["lease"]
    client.do("complete", pack_payload([b"result", *BODIES]), lease=lease, ranges=[[0, 1]], outputs=[["other", 20]])
    settle(client)
    assert len(stored(client)) == 20
    client.do("delete", name="other")
    settle(client)
    assert stored(client) == []
    assert client.do("job_result", queue="jobs", offset=0).bodies == [b"result"]


@pytest.mark.parametrize("op", ["ack", "complete", "reject"])
def test_finished_jobs_of_a_thinned_batch_can_be_inspected(client, op):
    payload = pack_payload([b""] * 19) if op == "complete" else None
    assert client.do(op, payload, lease=lease_batch(client), ranges=REST).status == "ok"
    if op == "reject":
        client.do("ack", lease=client.pull("jobs.dead", 18).ok["lease"], ranges=[[0, 18]])
    settle(client)
    rows = client.do("jobs", queue="jobs", bodies=True).ok["jobs"]
    kept = {"ack": [7], "complete": range(20), "reject": [7, 19]}[op]
    assert {row["offset"]: row["body"] for row in rows if row.get("body")} == {at: BODIES[at] for at in kept}
    assert client.do("job_info", queue="jobs", offset=9).ok.get("body") == (BODIES[9] if 9 in kept else None)


def test_rule_25_only_checkpointed_commands_release_bodies(client):
    lease = lease_batch(client)
    client.do("ack", lease=lease, ranges=[[8, 12]])
    client.ask("snapshot")
    client.do("ack", lease=lease, ranges=[[0, 7]])
    client.world.advance(2 * thinning.QUIET_MS + 100)
    assert stored(client) == [*range(8)]


def test_rule_25_a_reference_of_an_unknown_kind_protects_its_entry(client):
    leave_dead_letter(client)
    state = client.world.node.context.state
    state.references.add(state.queues["jobs.dead"].extents.at(0).entry_index, 0)
    settle(client)
    assert len(stored(client)) == 20


@pytest.mark.parametrize("turns", range(16))
def test_rule_25_a_message_that_moves_while_its_entry_is_examined_is_kept(client, monkeypatch, turns):
    for name, value in {"STEP_BYTES": 2, "QUIET_MS": 0}.items():
        monkeypatch.setattr(thinning, name, value)
    lease = lease_batch(client)
    client.do("reject", lease=lease, ranges=[[0, 1], [2, 1], [4, 1], [6, 2]])
    client.do("ack", lease=lease, ranges=[[1, 1], [3, 1], [5, 1], [8, 12]])
    client.ask("snapshot")
    for _ in range(turns):
        client.world.turn()
    client.do("job_retry", queue="jobs", offset=7)
    settle(client)
    assert stored(client) == [0, 2, 4, 6, 7]


def test_rule_37_an_existing_directory_is_thinned_after_the_protocol_switch_without_loading_queues(monkeypatch):
    with monkeypatch.context() as patch:
        use_old_protocol(patch, 5)
        leave_dead_letter(client := start(World()))
        settle(client)
        assert len(stored(client)) == 20
    client.world.disk.room = 0
    client.world.restart(clean=True)
    client.world.advance(10_000)
    assert stored(client) == [7]
    client.world.restart(clean=True)
    settle(Client(client.world, "next"))
    assert not client.world.node.context.state.queues.loaded


def test_neither_a_backlog_nor_old_survivors_are_read_again(client, monkeypatch):
    leave_dead_letter(client)
    client.append("jobs", *BODIES)
    settle(client)
    monkeypatch.setattr(client.world.disk, "raw_entry", lambda index: pytest.fail(f"entry {index} was read"))
    client.append("jobs", *BODIES)
    settle(client)


@pytest.mark.slow
def test_a_turn_thins_a_bounded_amount(client):
    for _ in range(60):
        leave_dead_letter(client)
    client.ask("snapshot")
    counts = []
    for _ in range(20):
        client.world.now_ms += 500
        counts.append(len(client.world.turn().writes.thinned))
    assert sum(counts) == 60
    assert max(counts) * 50_000 <= thinning.STEP_BYTES


def test_rule_24_a_damaged_entry_gets_no_new_checksum(client):
    leave_dead_letter(client)
    log = client.world.disk.log
    log |= {index: raw.replace(b"00070007", b"00070008", 1) for index, raw in log.items()}
    settle(client)
    with pytest.raises(CorruptEntry):
        client.pull("jobs.dead")


def test_an_entry_waits_until_its_thinned_copy_fits_on_the_disk(client, monkeypatch):
    leave_dead_letter(client)
    with monkeypatch.context() as patch:
        patch.setattr(client.world.disk, "can_write", lambda size: False)
        settle(client)
        assert len(stored(client)) == 20
    settle(client)
    assert stored(client) == [7]


@pytest.mark.long_except("fsync")
@pytest.mark.slow
@pytest.mark.parametrize("durability", ["fsync", "interval"])
def test_lmdb_reuses_the_freed_pages(tmp_path, durability):
    store = Store(tmp_path, 4 << 20, durability)
    try:
        client = start(World(store))
        for _ in range(20):
            for _ in range(10):
                leave_dead_letter(client)
            settle(client)
            store.flush()
        assert store.usage()["used_bytes"] < 1.2e6 < store.usage()["file_bytes"] < 4e6
        assert client.pull("jobs.dead", 200).bodies == [BODIES[7]] * 200
    finally:
        store.close()


@pytest.mark.slow
def test_a_thinned_directory_can_be_backed_up_checked_and_exported(tmp_path):
    store = Store(tmp_path / "data", 4 << 20)
    try:
        leave_dead_letter(client := start(World(store)))
        client.do("ack", lease=lease_batch(client, "other"), ranges=[[0, 19]])
        settle(client)
    finally:
        store.close()
    assert back_up(store.directory, tmp_path / "copy").damaged == []
    assert BODIES[0] not in (tmp_path / "copy" / "data.mdb").read_bytes()
    messages = {it["message"]: it["body"] for it in read_all(tmp_path / "copy", 4 << 20) if "message" in it}
    assert messages == {"jobs.dead/0": BODIES[7], "other/19": BODIES[19]}


def test_large_payloads_are_kept_only_while_they_are_being_delivered(client, monkeypatch):
    monkeypatch.setattr(payload_reader, "CACHE_BYTES", 10_000)
    for queue in ("jobs", "other"):
        client.append(queue, *BODIES)
    settle(client)
    disk, reads = client.world.disk, []
    monkeypatch.setattr(disk, "raw_entry", lambda index: reads.append(index) or disk.log[index])
    for body in BODIES:
        client.world.advance(1000)
        assert client.pull("jobs").bodies == client.pull("other").bodies == [body]
    assert len(reads) == 2
    client.world.advance(payload_reader.LARGE_MS)
    assert not client.world.node.context.payload.large


def test_rule_25_a_thinned_copy_is_admitted_only_after_a_checkpoint_that_is_as_new(client):
    settle(client)
    leave_dead_letter(client)
    own, applied = client.world.node, client.world.node.context.state.applied
    assert own.admits_copy(1, 0)
    assert not own.admits_copy(1, applied)
    assert client.world.turn().writes.checkpoint is not None
    assert own.admits_copy(1, applied)
    assert not own.admits_copy(1, applied + 1)


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_job_that_its_parent_has_cancelled_keeps_its_due_time(client, is_restarted):
    client.append("other", b"parent")
    payload = pack_payload(BODIES, [{AFTER: PARENTS}] * 20)
    assert client.do("append", payload, queue="jobs", count=20, after=PARENTS, delay_ms=HOUR_MS).ok
    client.do("reject", lease=client.pull("other").ok["lease"], ranges=[[0, 1]])
    client.world.advance(1000)
    for first, count in REST:
        client.do("job_forget", queue="jobs", offset=first, count=count)
    settle(client)
    if is_restarted:
        client.world.restart(clean=True)
        client = Client(client.world, "later")
    client.do("job_retry", queue="other", offset=0)
    client.do("complete", pack_payload([b"result"]), lease=client.pull("other").ok["lease"], ranges=[[1, 1]])
    again = client.do("job_rerun", queue="jobs", offset=7).ok["offset"]
    client.world.advance(1000)
    assert client.do("job_status", queue="jobs", offsets=[again]).ok["jobs"][0]["status"] == "delayed"


def test_the_small_bodies_that_a_full_queue_has_dropped_leave_the_disk(client):
    options = {"max_messages": 2, "overflow": "drop_oldest"}
    assert client.do("create", name="latest", kind="queue", options=options).ok
    bodies = [b"%04d" % number * 50 for number in range(10)]
    for body in bodies:
        client.append("latest", body)
    settle(client)
    assert [body for body in bodies if any(body in raw for raw in client.world.disk.log.values())] == bodies[-2:]
    assert client.do("job_status", queue="latest", offsets=[0]).ok["jobs"][0]["status"] == "expired"
