"""Nothing a client sends stops the node: each wrong argument is refused by its name, and nothing else changes."""

from typing import Any

import msgpack
import pytest
from kit.world import COUNTED, Client, World
from kit.wrong import CATALOGUE, DEEP, FRAMES, ONE, cases, edge_cases, frames

from penstock.broker.node.turn_context import Limits
from penstock.broker.queues.queue_row import row_of
from penstock.common.errors import ERRORS
from penstock.protocol import wire
from penstock.protocol.limits import DELIVERED_MAX


def busy_world() -> tuple[World, Client]:
    """A queue with a leased message, a topic with a group, and somebody to be wrong."""
    world = World()
    client = Client(world, "ana")
    client.do("create", name="jobs", kind="queue")
    client.do("create", name="news", kind="topic")
    client.do("group_create", topic="news", group="g", start="latest")
    client.append("jobs", b"one", b"two")
    client.pull("jobs", lease_ms=3_600_000)
    client.do("schedule_add", wire.pack_payload([b"job"]), name="hourly", queue="jobs", every_ms=3_600_000)
    return world, client


def untouched(world: World) -> bytes:
    """All queues, topics, leases and schedules; not `applied` and not what sessions remember."""
    state = world.node.context.state
    leases: dict[int, list[Any]] = {}
    for lease in state.leases.values():
        leases.setdefault(lease.queue_id, []).append(lease)
    queues = [row_of(queue, leases.get(queue.id, [])) for queue in state.queues.values()]
    packed: bytes = msgpack.packb([queues, state.schedules.pack()])
    return packed


def test_the_catalogue_knows_every_op_and_has_many_cases() -> None:
    from penstock.protocol.operations import OPERATIONS

    without_arguments = {
        "destinations",
        "ping",
        "status",
        "bye",
        "cluster",
        "crash",
        "snapshot",
        "whoami",
        "users",
        "roles",
    }
    assert set(OPERATIONS) == set(CATALOGUE) | without_arguments
    assert sum(len(wrong) for _, _, wrong in cases()) > 600


@pytest.mark.long_except("hello-version-")
@pytest.mark.slow
@pytest.mark.parametrize(("op", "argument", "wrong"), cases(), ids=lambda it: it if isinstance(it, str) else "")
def test_a_wrong_argument_is_named_and_nothing_changes(op: str, argument: str, wrong: list[Any]) -> None:
    world, client = busy_world()
    before = untouched(world)
    for args, payload in wrong:
        sequence = client.number(op)
        world.turn([(client.route, frames(op, sequence, args, payload))])
        (reply,) = client.heard()
        case = f"{op} with {argument} {args.get(argument)!r:.60}" if args.get(argument) is not DEEP else f"{op} deep"
        assert reply.sequence == sequence, case
        assert reply.status in ("InvalidArgument", "ProtocolError", "TooLarge", "SessionExpired"), (case, reply)
        error = f"{reply.body['message']} {reply.body['hint']}"
        named = {"payload": "payload", "options": "option", "start": "start"}.get(argument, argument)
        assert named in error or reply.status == "TooLarge", (case, error)
        assert len(error) < 1000, case
        assert reply.body["retryable"] is False
        assert untouched(world) == before, case
    assert client.do("ping").ok
    assert client.sequence == world.node.context.state.sessions[1 + 2].last, "a refusal uses its sequence, and no other"


@pytest.mark.slow
@pytest.mark.parametrize("name", FRAMES)
def test_frames_that_are_no_request_get_a_protocol_error(name: str) -> None:
    world, client = busy_world()
    before = world.digest()
    world.turn([(client.route, FRAMES[name])])
    (reply,) = client.heard()
    assert reply.status == "ProtocolError"
    assert reply.body["message"]
    assert world.digest() == before
    assert world.node.counters.bad_frames == 1
    assert client.do("ping").ok


def test_every_op_before_hello_is_refused_with_the_hint_to_say_it() -> None:
    world = World()
    before = world.digest()
    for op in CATALOGUE:
        if op != "hello":
            world.turn([(b"stranger", wire.request(op, 1, {}))])
            (reply,) = world.replies.pop(b"stranger")
            assert (reply.status, reply.body["hint"]) == ("ProtocolError", "say hello first")
    assert world.digest() == before


def test_an_unknown_op_is_refused_with_the_list_of_known_ones() -> None:
    world, client = busy_world()
    before = untouched(world)
    for sequence in (client.sequence + 1, -99, 0):
        reply = client.call("explode", sequence, {})
        assert reply.status == "ProtocolError"
        assert "explode" in reply.body["message"]
        assert "append" in reply.body["hint"]
    client.sequence += 1  # the counted one used its sequence
    assert untouched(world) == before
    assert client.do("pause", name="jobs").ok


@pytest.mark.slow
@pytest.mark.parametrize("op", sorted(COUNTED))
@pytest.mark.parametrize("sequence", [0, -7, -(2**63)])
def test_what_changes_state_must_be_counted(op: str, sequence: int) -> None:
    world, client = busy_world()
    before = world.digest()
    reply = client.call(op, sequence, CATALOGUE.get(op, ({}, None, {}))[0], ONE)
    assert reply.status == "ProtocolError"
    assert "positive" in reply.body["message"]
    assert world.digest() == before


@pytest.mark.slow
@pytest.mark.parametrize("op", sorted({*CATALOGUE, "ping", "status", "bye"} - {"hello"}))
def test_a_gap_in_the_sequences_is_refused_and_changes_nothing(op: str) -> None:
    world, client = busy_world()
    before = world.digest()
    good, payload, _ = CATALOGUE.get(op, ({}, None, {}))
    for sequence in (client.sequence + 2, 2**63 - 1):
        reply = client.call(op, sequence, good, payload)
        assert reply.status == "ProtocolError"
        assert f"the next one of this session is {client.sequence + 1}" in reply.body["message"]
    assert world.digest() == before


@pytest.mark.parametrize("depth", [3, 29, 30, 200, 500, 1000])
def test_headers_that_are_taken_can_be_given_again(depth: int) -> None:
    """Even when a credit cuts their batch, so that they are packed again."""
    client = busy_world()[1]
    deep = b"\x91" * depth + b"\xc0"
    payload = b"\x92\x92\xc4\x01a\xc4\x01b\x92\x81\xa1k" + deep + b"\xc0"
    client.do("create", name="deep", kind="queue")
    if client.do("append", payload, queue="deep", count=2).status != "ok":
        assert depth >= 30
        return
    assert depth < 30
    assert client.pull("deep", 1).bodies == [b"a"]
    assert client.do("peek", name="deep", limit=1).bodies == [b"b"]


@pytest.mark.slow
def test_every_code_that_the_node_answers_with_is_one_of_the_protocol() -> None:
    world, client = busy_world()
    for op, argument, wrong in cases():
        for args, payload in wrong[:2]:
            del argument
            sequence = client.number(op)
            world.turn([(client.route, frames(op, sequence, args, payload))])
            assert all(reply.status in ERRORS for reply in client.heard() if reply.status != "ok")
            break


def test_an_error_shared_by_many_jobs_does_not_multiply_in_the_stream_of_outcomes() -> None:
    """100,000 jobs with one error of 60 MB would otherwise be a reply of 6 TB."""
    client = busy_world()[1]
    client.do("create", name="many", kind="queue", options={"max_failures": 1})
    client.append("many", *[b""] * 5_000)
    delivery = client.pull("many", 5_000).ok
    error = b"e" * 1_000_000
    ranges = [list(some[:2]) for some in delivery["ranges"]]
    assert client.do("nack", lease=delivery["lease"], ranges=ranges, error=error).ok == {"dead": 5_000}
    reply = client.do("outcomes", queue="many", after=0, limit=10)
    assert reply.ok["outcomes"][0][:3] == (0, 5_000, "dead")
    assert reply.payload is not None
    assert len(reply.payload) < 16_000_000
    assert len(reply.bodies) == 5_000
    assert client.do("job_result", queue="many", offset=4_321).bodies == [error]


@pytest.mark.slow
def test_dead_letters_of_a_large_batch_are_given_without_unpacking_it_for_each() -> None:
    client = busy_world()[1]
    client.do("create", name="many", kind="queue", options={"max_failures": 1})
    count = 20_000
    client.append("many", *[b"%d" % at for at in range(count)])
    while (delivery := client.pull("many", count)).ok["lease"] is not None:
        client.do("nack", lease=delivery.ok["lease"], ranges=[some[:2] for some in delivery.ok["ranges"]])
    for first in range(0, count, DELIVERED_MAX):
        reply = client.pull("many.dead", count)
        offsets = [*range(first, first + DELIVERED_MAX)]
        assert reply.bodies == [b"%d" % at for at in offsets]
        assert [(header or {})["penstock-offset"] for header in reply.headers or ()] == offsets


def test_an_unknown_argument_is_refused_by_name() -> None:
    client = Client(World(), "ana")
    client.do("create", name="jobs", kind="queue")
    refused = client.do("append", wire.pack_payload([b"a"]), queue="jobs", count=1, delay=1000)
    assert refused.status == "InvalidArgument"
    assert refused.body["message"] == "unknown argument 'delay'"
    assert "delay_ms" in refused.body["hint"]
    assert client.do("describe", name="jobs").ok["next"] == 0


@pytest.mark.parametrize("more", [{}, {"read_only": True}])
def test_a_user_is_refused_by_a_daemon_without_users(more: dict[str, bool]) -> None:
    world = World()
    frames = wire.request("hello", 0, {"version": 1, "user": "ana", "password": "secret", **more})
    world.turn([(b"ana", frames)])
    (refused,) = world.replies[b"ana"]
    assert (refused.status, refused.body["message"]) == ("Unauthenticated", "this broker has no users")


def test_a_hello_names_the_revision_and_the_endpoints_of_all_nodes() -> None:
    world = World()
    world.turn([(b"ana", wire.request("hello", 0, {"version": 1}))])
    (hello,) = world.replies[b"ana"]
    assert (hello.ok["revision"], hello.ok["nodes"]) == (wire.REVISION, ("inproc://test",))


@pytest.mark.long_except("end_wait-")
@pytest.mark.parametrize(("op", "requests"), edge_cases(), ids=lambda it: it if isinstance(it, str) else "")
@pytest.mark.slow
def test_values_at_the_edge_survive_a_checkpoint_and_a_restart(op: str, requests: list[dict[str, Any]]) -> None:
    """Whatever is accepted can be applied, written, loaded and read; `World` raises every unexpected error."""
    for args in requests:
        world, client = busy_world()
        world.turn([(client.route, wire.request(op, client.number(op), args, CATALOGUE[op][1]))])
        for again in range(2):
            world.advance(2_000)
            read_all(world)
            world.restart(clean=not again)


def read_all(world: World) -> None:
    """Ask everything about everything."""
    reader = Client(world, "reader")
    reader.say("watch", -999, {"patterns": ["*"]})
    for name, queue in list(world.node.context.state.queues.items()):
        assert reader.do("describe", name=name).ok
        reader.do("peek", name=name, group=next(iter(queue.groups), ""))
        if queue.kind == "queue":
            reader.do("jobs", queue=name)
            reader.do("outcomes", queue=name, after=0)
            for offset in range(min(queue.next, 4)):
                for what in ("info", "explain", "result"):
                    assert reader.do(f"job_{what}", queue=name, offset=offset).ok
    assert reader.do("schedules").ok
    assert reader.do("list").ok


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["nack", "reject"])
def test_what_many_jobs_share_does_not_multiply_on_disk(verb: str) -> None:
    """One error of 64 KB for 2,500 single jobs took 160 MB of the disk, and all clients waited for that."""
    world = World(limits=Limits(checkpoint_entries=10**6))
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 2})
    ana.append("jobs", *[b"x"] * 2_000)
    lease = ana.pull("jobs", messages=2_000).ok["lease"]
    args = {"lease": lease, "error": b"e" * 60_000, "reason": "r" * 10_000}
    assert ana.do(verb, ranges=[[at, 1] for at in range(0, 1_900, 2)], **args).ok
    assert ana.do(verb, ranges=[[1_999, 1]], **args).ok
    world.node.context.limits.checkpoint_entries = 1
    made = world.turn().writes.checkpoint
    assert made is not None
    stored = [packed or b"" for table in ("job_records", "extents", "steps") for packed in made.rows[table].values()]
    assert 60_000 < sum(map(len, stored)) < 16 << 20
    assert ana.do("job_info", queue="jobs", offset=1_999).ok["error"] == b"e" * 60_000
    if verb == "reject":
        found = ana.do("job_result", queue="jobs", offset=0)
        assert wire.unpack_payload(found.payload)[0] == [b"e" * 60_000], "the error itself is stored once"
