"""Jobs on a node: records, ranges, retries, calls and outputs. After each test a restarted node has the same state."""

from collections.abc import Iterator
from typing import Any

import pytest
from kit.world import FIRST_QUEUE, Client, World

from penstock.broker.node import checkpoint
from penstock.broker.node.turn_context import Limits
from penstock.broker.queues.extents import Extents
from penstock.broker.requests import job_explain
from penstock.broker.requests.proposals import BULK_WORK
from penstock.broker.state import job_status
from penstock.broker.state.sessions import WINDOW
from penstock.broker.storage.recovery import load_state_machine
from penstock.embedded.memory_disk import MemoryDisk
from penstock.peers import commands as cmd
from penstock.protocol import wire
from penstock.protocol.runs import SHARED, Run


@pytest.fixture(params=["now and then", "in every turn"])
def world(request: pytest.FixtureRequest) -> Iterator[World]:
    world = World(MemoryDisk(), Limits(checkpoint_entries=1 if "every" in request.param else 8192))
    yield world
    again = load_state_machine(world.disk.copy())
    for entry in world.disk.replay():
        if entry.index > again.state.applied:
            again.apply(entry)
    assert checkpoint.digest(again) == world.digest(), "a restart comes to another state"


@pytest.fixture
def ana(world: World) -> Client:
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 2})
    return ana


def pulled(client: Client, count: int = 1, queue: str = "jobs") -> dict[str, Any]:
    return client.pull(queue, count, lease_ms=10_000).ok


def restarted(world: World, client: Client, clean: bool) -> Client:
    """The client with its session at the restarted node."""
    world.restart(clean)
    return Client(world, client.route.decode(), client.session)


def info(client: Client, offset: int, queue: str = "jobs") -> dict[str, Any]:
    return client.do("job_info", queue=queue, offset=offset).ok


def codes(client: Client, offset: int) -> list[str]:
    return [reason["code"] for reason in client.do("job_explain", queue="jobs", offset=offset).ok["reasons"]]


def test_progress_and_log_lines_need_the_live_lease(world: World, ana: Client) -> None:
    bob = Client(world, "bob")
    ana.append("jobs", b"a", b"b")
    lease = pulled(ana)["lease"]
    assert ana.do("job_progress", lease=lease, offset=0, progress=0.4, text="warm").ok == {}
    assert ana.do("job_log", lease=lease, offset=0, lines=["one", "two"]).ok == {}
    for client, offset in ((ana, 1), (bob, 0)):
        assert client.do("job_progress", lease=lease, offset=offset, progress=1).status == "LeaseLost"
        assert client.do("job_log", lease=lease, offset=offset, lines=["x"]).status == "LeaseLost"
    seen = info(bob, 0)
    assert (seen["status"], seen["progress"], seen["text"], seen["lines"]) == ("running", 0.4, "warm", ("one", "two"))
    assert (seen["owner"], seen["leased_ms"]) == ("ana", world.now_ms)
    assert info(bob, 1)["lines"] == ()
    world.advance(10_000)
    assert ana.do("job_progress", lease=lease, offset=0, progress=1).status == "LeaseLost"
    assert info(bob, 0)["lines"] == ("one", "two"), "they stay for the next try"


def test_the_history_of_a_job_shows_its_consumers_and_why_it_failed(world: World, ana: Client) -> None:
    ana.append("jobs", b"a")
    start_ms = world.now_ms
    pulled(ana)
    world.advance(10_000)
    assert info(ana, 0)["reason"] == "its lease ended"
    lease = pulled(ana)["lease"]
    world.advance(500)
    ana.do("nack", lease=lease, ranges=[[0, 1]], error=b"boom", reason="OSError: no disk")
    seen = info(ana, 0)
    assert (seen["status"], seen["failures"], seen["error"]) == ("dead", 2, b"boom")
    assert [(step["what"], step["at_ms"] - start_ms) for step in seen["history"]] == [
        ("submitted", 0), ("leased", 0), ("expired", 10_000), ("leased", 10_000), ("nacked", 10_500), ("dead", 10_500),
    ]  # fmt: skip
    assert seen["history"][4]["reason"] == "OSError: no disk"
    letter = ana.pull("jobs.dead")
    assert letter.headers is not None
    assert letter.headers[0] is not None
    assert letter.headers[0]["penstock-reason"] == "it failed too often"
    assert letter.headers[0]["penstock-error"] == "OSError: no disk"


def test_a_job_is_dead_after_three_interruptions_unless_it_saves_something_in_between(
    world: World, ana: Client
) -> None:
    ana.append("jobs", b"a", b"b", b"c")

    def interrupt(saving: int | None = None) -> None:
        """All jobs that are left begin, and are interrupted after 9 s."""
        lease = pulled(ana, 3)["lease"]
        if saving is not None:
            ana.do("job_save", wire.pack_payload([b"x"]), queue="jobs", offset=saving, lease=lease, name="")
        world.advance(9_000)
        assert ana.do("release", lease=lease, interrupted="the pool ended").ok == {}

    interrupt(saving=1)
    ana = restarted(world, ana, clean=True)
    interrupt()
    interrupt(saving=1)
    assert [info(ana, offset)["status"] for offset in range(3)] == ["dead", "queued", "dead"]
    dead = info(ana, 0)
    assert dead["failures"] == 0
    assert str(dead["reason"]).startswith("interrupted 3 times, at last after 9s, and it saved nothing in between")
    assert [step["what"] for step in dead["history"]] == ["submitted", *["leased", "interrupted"] * 3, "dead"]


def test_a_message_can_be_given_back_for_later(world: World, ana: Client) -> None:
    ana.append("jobs", b"a")
    assert ana.do("release", lease=pulled(ana)["lease"], delay_ms=5_000).ok == {}
    assert codes(ana, 0) == ["delayed"]
    world.advance(5_000)
    assert pulled(ana)["lease"]


def test_job_records_are_dropped_with_an_ack_a_purge_and_the_outcome(world: World, ana: Client) -> None:
    def rows() -> int:
        return world.node.context.state.queues["jobs"].job_records.rows

    ana.append("jobs", b"a", b"b", b"c", b"d")
    for _ in range(2):
        lease = pulled(ana, 3)["lease"]
        ana.do("nack", lease=lease, ranges=[[0, 1]], reason="no")
        ana.do("release", lease=lease)
    assert (rows(), info(ana, 0)["status"]) == (1, "dead")
    lease = pulled(ana, 2)["lease"]
    ana.do("nack", lease=lease, ranges=[[1, 2]])
    assert rows() == 2
    lease = pulled(ana)["lease"]
    ana.do("ack", lease=lease, ranges=[[1, 1]])
    assert (rows(), info(ana, 1)["status"]) == (2, "expired")
    ana.do("purge", name="jobs")
    assert rows() == 1
    assert ana.do("job_forget", queue="jobs", offset=0).ok == {"forgotten": 1}
    assert (rows(), info(ana, 0)["status"]) == (0, "expired")


def test_a_job_array_is_cancelled_as_a_range_and_its_consumer_learns_it(world: World, ana: Client) -> None:
    bob = Client(world, "bob")
    ana.append("jobs", *[b"x"] * 10)
    one, two = pulled(bob, 3)["lease"], pulled(bob, 3)["lease"]
    bob.do("ack", lease=one, ranges=[[0, 1]])
    assert ana.do("job_cancel", queue="jobs", offset=0, count=5).ok == {"status": "cancelled", "cancelled": 4}
    reply = bob.do("extend", leases=[one, two], lease_ms=10_000).ok
    assert reply == {"lost": (one,), "cancelled": ((one, 1, 2), (two, 3, 2))}
    assert bob.do("extend", leases=[two], lease_ms=10_000).ok == {"lost": (), "cancelled": ()}
    assert bob.do("complete", wire.pack_payload([b"r"]), lease=two, ranges=[[3, 1]]).status == "LeaseLost"
    assert bob.do("complete", wire.pack_payload([b"r"]), lease=two, ranges=[[5, 1]]).ok == {}
    assert ana.do("job_cancel", queue="jobs", offset=0, count=10).ok["cancelled"] == 4
    assert ana.do("job_cancel", queue="jobs", offset=0, count=10).ok["cancelled"] == 0
    assert ana.do("job_cancel", queue="jobs", offset=3, count=9).status == "NotFound"
    assert ana.do("job_cancel", queue="jobs", offset=3).status == "InvalidArgument"


def test_retrying_a_range_retries_only_dead_jobs(world: World, ana: Client) -> None:
    ana.append("jobs", *[b"%d" % at for at in range(8)])
    lease = pulled(ana, 8)["lease"]
    ana.do("complete", wire.pack_payload([b"r"] * 3), lease=lease, ranges=[[0, 3]])
    ana.do("reject", lease=lease, ranges=[[3, 2], [6, 1]])
    reply = ana.do("job_retry", queue="jobs", offset=0, count=8).ok
    assert reply == {"offset": 8, "count": 3, "retried": ((3, 2, 8), (6, 1, 10)), "incarnation": FIRST_QUEUE}
    assert ana.do("describe", name="jobs.dead").ok["ready"] == 0
    ana.do("release", lease=lease)
    assert ana.pull("jobs", 9).bodies == [b"5", b"7", b"3", b"4", b"6"]
    assert ana.do("job_retry", queue="jobs", offset=0, count=8).ok["count"] == 0


@pytest.mark.parametrize("clean", [True, False])
def test_a_dead_job_shows_as_which_job_it_was_retried(world: World, ana: Client, clean: bool) -> None:
    def retried(*offsets: int) -> list[str | None]:
        reply = ana.do("job_status", queue="jobs", offsets=offsets).ok
        return [job.get("retried_as") for job in reply["jobs"]]

    ana.append("jobs", *[b"%d" % at for at in range(4)])
    ana.do("reject", lease=pulled(ana, 3)["lease"], ranges=[[0, 3]])
    ana.do("job_retry", queue="jobs", offset=1)
    ana.do("job_retry_dead", queue="jobs")
    assert retried(0, 1, 2, 3) == ["jobs/5", "jobs/4", "jobs/6", None]
    ana.do("reject", lease=pulled(ana, 3)["lease"], ranges=[[4, 1]], reason="again")
    ana.do("move", queue="jobs.dead", target="jobs")
    ana = restarted(world, ana, clean)
    assert retried(0, 1, 2, 4) == ["jobs/5", "jobs/4", "jobs/6", "jobs/7"]
    assert (info(ana, 4)["retried_as"], info(ana, 7)["retried_as"]) == ("jobs/7", None)
    (reason,) = ana.do("job_explain", queue="jobs", offset=4).ok["reasons"]
    assert reason["text"] == "it has ended: dead: again; it was retried as jobs/7"
    assert ana.do("jobs", queue="jobs", status="dead").ok["jobs"] == ()
    assert [job.get("retried_as") for job in ana.do("jobs", queue="jobs", status="retried").ok["jobs"]] == [
        "jobs/5", "jobs/4", "jobs/6", "jobs/7",
    ]  # fmt: skip
    body = ana.do("job_retry", queue="jobs", offset=4).body
    assert (body["message"], body["hint"]) == ("job jobs/4 was retried already", "it is jobs/7 now")


def test_dead_letters_of_a_deleted_queue_belong_to_no_job_of_a_new_queue(world: World, ana: Client) -> None:
    ana.append("jobs", b"old")
    ana.do("reject", lease=pulled(ana)["lease"], ranges=[[0, 1]])
    ana.do("delete", name="jobs")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", b"new")
    ana.do("reject", lease=pulled(ana)["lease"], ranges=[[0, 1]])
    ana.do("job_retry_dead", queue="jobs", limit=1)
    assert (info(ana, 0)["status"], info(ana, 0)["retried_as"]) == ("dead", None)
    ana.do("job_retry_dead", queue="jobs", limit=1)
    assert info(ana, 0)["retried_as"] == "jobs/2"


def test_a_forgotten_dead_job_gets_no_record_when_it_is_retried(world: World, ana: Client) -> None:
    ana.append("jobs", b"a")
    ana.do("reject", lease=pulled(ana)["lease"], ranges=[[0, 1]])
    ana.do("job_forget", queue="jobs", offset=0)
    ana.do("job_retry_dead", queue="jobs")
    world.turn()
    assert info(ana, 0)["status"] == "expired"
    assert world.node.context.state.queues["jobs"].job_records.rows == 0


def test_all_dead_letters_of_a_queue_are_retried_in_steps(world: World, ana: Client) -> None:
    ana.append("jobs", *[b"%d" % at for at in range(5)])
    lease = pulled(ana, 5)["lease"]
    ana.do("reject", lease=lease, ranges=[[0, 5]])
    assert ana.do("job_retry_dead", queue="jobs", limit=3).ok["count"] == 3
    assert ana.do("job_retry_dead", queue="jobs", limit=3).ok["retried"] == ((3, 2, 8),)
    assert ana.do("job_retry_dead", queue="jobs", limit=3).ok == {
        "offset": None,
        "count": 0,
        "retried": (),
        "incarnation": FIRST_QUEUE,
    }
    assert ana.pull("jobs", 9).bodies == [b"0", b"1", b"2", b"3", b"4"]


def test_move_takes_ready_messages_and_leaves_delayed_ones(world: World, ana: Client) -> None:
    ana.do("create", name="b", kind="queue", options={"max_messages": 3})
    payload = wire.pack_payload([b"later"])
    ana.append("jobs", b"0", b"1")
    ana.do("append", payload, queue="jobs", count=1, delay_ms=60_000)
    ana.append("jobs", b"3", b"4")
    assert ana.do("move", queue="jobs", target="b", limit=9).status == "QueueFull"
    assert ana.do("describe", name="jobs").ok["ready"] == 4
    assert ana.do("move", queue="jobs", target="b", limit=3).ok == {"moved": 3}
    assert ana.pull("b", 9).bodies == [b"0", b"1", b"3"]
    assert ana.do("job_result", queue="jobs", offset=3).ok == {"status": "cancelled", "reason": "it was moved to b/2"}
    assert ana.do("describe", name="jobs").ok["delayed"] == 1
    assert ana.do("move", queue="jobs", target="jobs").status == "InvalidArgument"


def test_dead_letters_that_are_moved_back_are_jobs_like_others(world: World, ana: Client) -> None:
    ana.append("jobs", b"a")
    ana.do("reject", lease=pulled(ana)["lease"], ranges=[[0, 1]], reason="why not")
    assert ana.do("move", queue="jobs.dead", target="jobs").ok == {"moved": 1}
    delivery = ana.pull("jobs")
    assert delivery.bodies == [b"a"]
    assert delivery.headers == [{"penstock-first-job": "jobs/0", "penstock-first-incarnation": FIRST_QUEUE}]


def test_a_completion_with_outputs_is_atomic(world: World, ana: Client) -> None:
    ana.do("create", name="next", kind="queue", options={"max_messages": 2})
    ana.do("create", name="news", kind="topic")
    ana.append("jobs", b"a", b"b")
    lease = pulled(ana, 2)["lease"]

    def complete(outputs: list[Any], *bodies: bytes) -> Any:
        payload = wire.pack_payload([b"result", *bodies])
        return ana.do("complete", payload, lease=lease, ranges=[[0, 1]], outputs=outputs)

    assert complete([["next", 3]], b"1", b"2", b"3").status == "QueueFull"
    assert complete([["next", 1], ["next", 2]], b"1", b"2", b"3").status == "QueueFull"
    assert complete([["next", 1], ["nowhere", 1]], b"1", b"2").status == "NotFound"
    assert complete([["next", 1]]).status == "InvalidArgument", "a body is missing"
    assert ana.do("describe", name="next").ok["next"] == 0
    assert complete([["next", 2], ["news", 1]], b"1", b"2", b"3").ok == {}
    assert ana.do("job_result", queue="jobs", offset=0).bodies == [b"result"]
    assert ana.pull("next", 9).bodies == [b"1", b"2"]
    assert ana.do("read", topic="news", start="earliest").bodies == [b"3"]
    ana.do("job_forget", queue="jobs", offset=0)
    ana = restarted(world, ana, False)
    assert ana.do("read", topic="news", start="earliest").bodies == [b"3"], "it lives in the entry of the result"


def test_a_result_is_kept_until_neither_the_job_nor_the_result_queue_needs_it(world: World, ana: Client) -> None:
    ana.do("configure", name="jobs", options={"result_queue": "results", "result_ttl_ms": 1_000})
    ana.append("jobs", b"a", b"b")
    lease = pulled(ana, 2)["lease"]
    ana.do("complete", wire.pack_payload([b"ra", b"rb"]), lease=lease, ranges=[[0, 2]])
    world.advance(30_000)
    assert info(ana, 1)["status"] == "expired"
    ana = restarted(world, ana, True)
    delivery = ana.pull("results", 2)
    assert delivery.bodies == [b"ra", b"rb"]
    assert [header and header["penstock-job"] for header in delivery.headers or ()] == ["jobs/0", "jobs/1"]
    ana.do("ack", lease=delivery.ok["lease"], ranges=[[0, 2]])
    world.restart(True)
    assert len(world.disk.log) < 40


def test_asking_for_the_result_of_a_job_that_waits_for_parents_waits(world: World, ana: Client) -> None:
    ana.append("jobs", b"parent")
    ana.do("append", wire.pack_payload([b"child"]), queue="jobs", count=1, after=[["jobs", 0, 1]])
    sequence = ana.ask("job_result", queue="jobs", offset=1, wait_ms=60_000)
    assert ana.heard() == []
    Client(world, "bob").do("job_cancel", queue="jobs", offset=1)
    assert [(it.sequence, it.ok["status"]) for it in ana.heard()] == [(sequence, "cancelled")]


def test_a_call_waits_for_its_job_and_is_never_appended_twice(world: World, ana: Client) -> None:
    sequence = ana.number("call")
    args = {"queue": "jobs", "wait_ms": 600_000, "jobs": True}  # the last one as `append` takes it
    payload = wire.pack_payload([b"question"])
    assert ana.say("call", sequence, args, payload) == []
    for _ in range(150):  # more than a session remembers
        ana.do("pause", name="jobs")
    ana.do("resume", name="jobs")
    ana = restarted(world, ana, False)
    bob = Client(world, "bob")
    assert ana.say("call", sequence, args, payload) == [], "asked again, it waits again"
    assert ana.do("describe", name="jobs").ok["next"] == 1
    lease = pulled(bob)["lease"]
    bob.do("complete", wire.pack_payload([b"answer"]), lease=lease, ranges=[[0, 1]])
    (reply,) = ana.heard()
    assert (reply.sequence, reply.ok["status"], reply.ok["offset"], reply.bodies) == (sequence, "done", 0, [b"answer"])
    (again,) = ana.say("call", sequence, args, payload)
    assert again.bodies == [b"answer"]
    ana.do("job_forget", queue="jobs", offset=0)
    (again,) = ana.say("call", sequence, args, payload)
    assert (again.ok["offset"], again.bodies) == (0, []), "it was appended; the reply has no result yet"
    assert not list(world.node.context.state.queues["jobs"].outcomes.after(0))


@pytest.mark.long_except("now and then")
@pytest.mark.slow
def test_calls_do_not_push_out_the_answers_to_other_requests(world: World, ana: Client) -> None:
    """A client may have WINDOW requests without a reply, and any number of calls between them."""
    sequence = ana.number("append")
    append = {"queue": "jobs", "count": 1}, wire.pack_payload([b"one"])
    (first,) = ana.say("append", sequence, *append)
    for _ in range(2 * WINDOW):
        ana.do("call", wire.pack_payload([b"question"]), queue="jobs", wait_ms=0)
    for _ in range(WINDOW - 1):
        ana.do("resume", name="jobs")
    ana = restarted(world, ana, False)
    (again,) = ana.say("append", sequence, *append)
    assert again.ok == first.ok
    ana.do("resume", name="jobs")
    (late,) = ana.say("append", sequence, *append)
    assert late.status == "ProtocolError"
    assert "used long ago" in late.body["message"]


@pytest.mark.slow
def test_calls_whose_jobs_are_forgotten_do_not_push_out_other_answers(world: World, ana: Client) -> None:
    """WINDOW jobs are forgotten at once, and the connection breaks before the replies arrive."""
    for _ in range(WINDOW):
        ana.do("call", wire.pack_payload([b"question"]), queue="jobs", wait_ms=0)
    while (given := pulled(ana, 50))["lease"]:
        ana.do("ack", lease=given["lease"], ranges=[[first, count] for first, count, *_ in given["ranges"]])
    sequence = ana.sequence
    for offset in range(WINDOW):
        assert ana.do("job_forget", queue="jobs", offset=offset).status == "ok"
    ana = restarted(world, ana, False)
    for offset in range(WINDOW):
        (again,) = ana.say("job_forget", sequence + 1 + offset, {"queue": "jobs", "offset": offset})
        assert again.status == "ok"


def test_a_call_that_is_refused_or_waits_too_long_is_answered(world: World, ana: Client) -> None:
    payload = wire.pack_payload([b"question"])
    assert ana.do("call", payload, queue="nowhere").status == "NotFound"
    ana.do("create", name="news", kind="topic")
    assert ana.do("call", payload, queue="news").status == "InvalidArgument"
    assert ana.do("call", payload, queue="jobs").ok == {
        "offset": 0,
        "status": "queued",
        "reason": "",
        "incarnation": FIRST_QUEUE,
    }
    sequence = ana.number("call")
    assert ana.say("call", sequence, {"queue": "jobs", "wait_ms": 500}, payload) == []
    world.advance(500)
    assert [reply.body["offset"] for reply in ana.heard()] == [1]
    assert ana.do("job_forget", queue="jobs", offset=1).status == "InvalidArgument", "it has not ended"
    assert ana.do("job_forget", queue="jobs", offset=2).status == "NotFound"
    assert ana.say("call", sequence, {"queue": "jobs", "wait_ms": -1}, None)[0].status == "InvalidArgument"
    assert ana.say("call", sequence, {"queue": "jobs"}, None)[0].ok["status"] == "queued"


def test_job_explain_shows_why_a_job_does_not_run(world: World, ana: Client) -> None:
    ana.append("jobs", b"a", b"b", b"c")
    assert codes(ana, 9) == ["unknown"]
    assert codes(ana, 0) == ["no_consumer"]
    assert codes(ana, 2) == ["no_consumer", "behind"]
    ana.do("pause", name="jobs")
    assert codes(ana, 0) == ["paused", "no_consumer"]
    ana.do("resume", name="jobs")
    lease = pulled(ana)["lease"]
    assert codes(ana, 0) == ["leased"]
    assert codes(ana, 1) == ["next"]
    ana.do("job_progress", lease=lease, offset=0)
    assert codes(ana, 0) == ["running"]
    ana.do("nack", lease=lease, ranges=[[0, 1]], delay_ms=60_000, reason="OSError: no disk")
    (delayed, *_) = ana.do("job_explain", queue="jobs", offset=0).ok["reasons"]
    assert delayed["code"] == "delayed"
    assert "OSError: no disk" in delayed["text"]
    ana.do("job_cancel", queue="jobs", offset=1)
    assert codes(ana, 1) == ["ended"]
    ana.do("append", wire.pack_payload([b"d"]), queue="jobs", count=1, after=[["jobs", 2, 1]])
    assert "parents" in codes(ana, 3)
    world.advance(50_000)
    ana.do("configure", name="jobs", options={"max_leased": 1})
    pulled(ana)
    assert "max_leased" in codes(ana, 0)


def test_a_log_entry_is_kept_as_long_as_any_queue_needs_it(world: World, ana: Client) -> None:
    """One command may end jobs of several queues and add messages; all of them refer to its log entry."""
    ana.do("create", name="short", kind="queue", options={"result_ttl_ms": 1_000})
    ana.append("jobs", b"parent")
    ana.do("append", wire.pack_payload([b"child"]), queue="short", count=1, after=[["jobs", 0, 1]])
    ana.do("reject", lease=pulled(ana)["lease"], ranges=[[0, 1]], error=b"boom")
    options = {"max_messages": 1, "overflow": "drop_oldest", "result_ttl_ms": 1_000}
    ana.do("create", name="ring", kind="queue", options=options)
    ana.append("ring", b"first")
    ana.append("ring", b"second")
    assert info(ana, 0, "ring")["status"] == "expired"
    for _ in range(3):
        world.advance(20_000)
        ana.do("ping")
    assert info(ana, 0, "short")["status"] == "cancelled", "a retry of its dead parent may still need the child"
    ana.do("job_forget", queue="short", offset=0)
    ana = restarted(world, ana, True)
    assert info(ana, 0, "short")["reason"] == ""
    assert ana.do("job_result", queue="jobs", offset=0).bodies == [b"boom"]
    assert ana.pull("ring").bodies == [b"second"]


def test_dead_letters_are_searched_only_in_dead_letter_queues(
    world: World, ana: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The queue itself, or a queue whose name begins with the same text, is not searched."""
    for name in ("jobs.deadline", "jobs.dead.letters"):
        ana.do("create", name=name, kind="queue")
        ana.append(name, b"other")
    ana.append("jobs", b"dies", b"waits")
    ana.do("reject", lease=pulled(ana)["lease"], ranges=[[0, 1]])
    looked: set[int] = set()
    between = Extents.between

    def watched(extents: Extents, *args: int) -> object:
        looked.add(extents.queue_id)
        return between(extents, *args)

    monkeypatch.setattr(Extents, "between", watched)
    assert ana.do("job_retry_dead", queue="jobs").ok["retried"] == ((0, 1, 2),)
    assert looked == {world.node.context.state.queues["jobs.dead"].id}


def test_a_delayed_job_is_not_called_the_next_one(ana: Client) -> None:
    ana.append("jobs", b"a")
    ana.do("nack", lease=pulled(ana)["lease"], ranges=[[0, 1]], delay_ms=60_000)
    assert codes(ana, 0) == ["delayed"]


def test_job_explain_reads_a_bounded_number_of_messages(
    world: World, ana: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(job_status, "AHEAD_MAX", 3)
    for number in range(6):
        ana.do("append", wire.pack_payload([b"%d" % number]), queue="jobs", count=1, priority=5)

    def reason(offset: int, code: str) -> str:
        reasons = ana.do("job_explain", queue="jobs", offset=offset).ok["reasons"]
        return next(reason["text"] for reason in reasons if reason["code"] == code)

    assert reason(5, "behind") == "at least 3 other jobs come first"
    assert reason(2, "behind") == "at least 2 other jobs come first"
    assert codes(ana, 0) == ["no_consumer"]
    parents = [["jobs", offset, 1] for offset in range(0, 6, 2)]
    ana.do("append", wire.pack_payload([b"child"]), queue="jobs", count=1, after=parents)
    assert reason(6, "parents") == "it waits for jobs/0, jobs/2, jobs/4"
    monkeypatch.setattr(job_explain, "NAMED_MAX", 2)
    assert reason(6, "parents") == "it waits for jobs/0, jobs/2 and others"


@pytest.mark.parametrize("header", [{"penstock-after": 1}, {"penstock-after": [["q"]]}, {"penstock-key": 5}, {"a": 1}])
def test_jobs_of_older_versions_with_wrong_headers_and_times_can_be_read(
    world: World, ana: Client, header: dict[str, Any]
) -> None:
    """Older versions published any reserved header, and any number as the time at which a message is due."""
    header = {**header, "penstock-task": [1], "penstock-time-limit-ms": "1s", "penstock-offset": "x"}
    payload = wire.pack_payload([b"job"], [header])
    append = cmd.AppendMessages("jobs", 1, len(payload), False, {"due_ms": 10**15})
    world.node.context.propose(0, 0, append, payload)
    found = info(ana, 0)
    assert (found["parents"], found["key"], found["task"], found["time_limit_ms"]) == ((), None, None, None)
    assert found["headers"] == ({"a": 1} if "a" in header else {})
    assert found["due_ms"] == 10**15
    (delayed, *_) = ana.do("job_explain", queue="jobs", offset=0).ok["reasons"]
    assert "delayed until 9999-12-31" in delayed["text"]


@pytest.mark.parametrize("clean", [True, False])
def test_one_entry_starts_many_jobs_and_skips_a_cancelled_job(world, ana, clean):
    ana.append("jobs", *[b"x"] * 8)
    start_ms, lease = world.now_ms, pulled(ana, 7)["lease"]
    ana.do("job_progress", lease=lease, offset=0)
    ana.do("job_cancel", queue="jobs", offset=3)
    world.advance(500)
    before = world.node.context.state.applied
    runs = [Run(6, 2, 1, 9, SHARED, ranks=(1,)), Run(0, 5, 1, 9, SHARED, ranks=(0,))]
    assert ana.do("job_start", lease=lease, runs=runs).ok == {}
    assert world.node.context.state.applied == before + 1
    assert Client(world, "other").do("job_start", lease=lease, runs=runs).status == "LeaseLost"
    ana = restarted(world, ana, clean=clean)
    statuses = [job["status"] for job in ana.do("jobs", queue="jobs").ok["jobs"]]
    assert statuses == [*["running"] * 3, "cancelled", "running", "leased", "running", "queued"]
    assert [info(ana, at)["started_ms"] - start_ms for at in (0, 1, 6)] == [0, 500, 500]
    ana.do("job_log", lease=lease, offset=1, lines=["own"])
    assert [len(info(ana, at)["lines"]) for at in (1, 2)] == [1, 0]


def test_a_full_pull_of_a_pool_names_the_backlog(world, ana):
    ana.append("jobs", *[b"x"] * 10)
    assert "backlog" not in pulled(Client(world, "other"), 3)
    assert ana.do("pull", queue="jobs", messages=2, tasks=[None]).ok["backlog"] == (5, 3)
    assert "backlog" not in ana.do("pull", queue="jobs", messages=5, tasks=[None]).ok


def test_a_leased_job_runs_from_its_first_report_on(world: World, ana: Client) -> None:
    ana.append("jobs", *[b"x"] * 5)
    start_ms, lease = world.now_ms, pulled(ana, 4)["lease"]
    world.advance(500)
    assert ana.do("job_progress", lease=lease, offset=1).ok == {}
    ana.do("job_log", lease=lease, offset=2, lines=["one"])
    world.advance(500)
    ana.do("job_progress", lease=lease, offset=1, progress=0.5)

    def statuses() -> list[str]:
        found: list[str] = [job["status"] for job in ana.do("job_status", queue="jobs", offsets=[*range(5)]).ok["jobs"]]
        assert [job["status"] for job in ana.do("jobs", queue="jobs").ok["jobs"]] == found
        return found

    def listed(status: str) -> list[int]:
        return [job["offset"] for job in ana.do("jobs", queue="jobs", status=status).ok["jobs"]]

    assert statuses() == ["leased", "running", "running", "leased", "queued"]
    assert (listed("leased"), listed("running")) == ([0, 3], [1, 2])
    seen = info(ana, 1)
    assert (seen["leased_ms"], seen["started_ms"], seen["progress"]) == (start_ms, start_ms + 500, 0.5)
    assert info(ana, 0)["started_ms"] == 0
    ana = restarted(world, ana, clean=True)
    assert statuses() == ["leased", "running", "running", "leased", "queued"]
    events = ana.do("watch", patterns=["job.leased", "job.running"], after=None).ok["events"]
    assert {event["first"] for event in events if event["type"] == "job.running"} <= {1, 2}
    ana.do("complete", wire.pack_payload([b"r"]), lease=lease, ranges=[[1, 1]])
    assert [step["what"] for step in info(ana, 1)["history"]] == ["submitted", "leased", "running", "done"]
    ana.do("release", lease=lease)
    assert statuses() == ["queued", "done", "queued", "queued", "queued"]
    assert info(ana, 2)["started_ms"] == 0
    pulled(ana, 4)
    assert statuses()[2] == "leased", "the next attempt has not begun"
    refused = ana.do("job_progress", lease=lease, offset=2, text="warm")
    assert (refused.status, refused.body["message"]) == (
        "InvalidArgument",
        "text is 'warm', and there is no progress",
    )


def test_a_job_that_begins_emits_one_event_for_each_attempt(world: World, ana: Client) -> None:
    begin = ana.do("watch", patterns=["*"], after="now").ok["next"]
    ana.append("jobs", b"a")
    for _ in range(2):
        lease = pulled(ana)["lease"]
        ana.do("job_progress", lease=lease, offset=0)
        ana.do("job_log", lease=lease, offset=0, lines=["one"])
        ana.do("nack", lease=lease, ranges=[[0, 1]])
    events = ana.do("watch", patterns=["job.leased", "job.running"], after=begin).ok["events"]
    assert [(event["type"], event.get("attempt")) for event in events] == [
        ("job.leased", None), ("job.running", None), ("job.leased", 2), ("job.running", 2),
    ]  # fmt: skip


def test_each_job_of_a_batch_shows_its_own_id(ana: Client) -> None:
    ana.do("append", wire.pack_payload([b"a", b"b"]), queue="jobs", count=2, ids=["first", "second"])
    assert [info(ana, offset)["own_id"] for offset in range(2)] == ["first", "second"]


def test_a_pull_that_has_reached_its_bytes_names_the_backlog_of_an_ordered_queue(ana: Client) -> None:
    ana.do("create", name="ordered", kind="queue", options={"ordered_by": "key"})
    ana.append("ordered", *[b"x" * 1_000] * 10)
    assert ana.do("pull", queue="ordered", messages=9, bytes=2_500, tasks=[None]).ok["backlog"] == (8, 0)


def test_a_pull_that_reaches_the_limit_of_its_queue_names_no_backlog(ana: Client) -> None:
    ana.do("create", name="limited", kind="queue", options={"max_leased": 2})
    ana.append("limited", *[b"x"] * 10)
    assert "backlog" not in ana.do("pull", queue="limited", messages=2, tasks=[None]).ok


def test_a_job_whose_result_was_refused_is_explained_by_the_full_storage(world: World, ana: Client) -> None:
    ana.append("jobs", b"x")
    lease = pulled(ana, 1)["lease"]
    state = world.node.context.state
    world.node.context.refused_results.record(state, state.leases[lease].session, lease, ((0, 1),), "StorageFull")
    assert "storage_full" in [reason["code"] for reason in ana.do("job_explain", queue="jobs", offset=0).ok["reasons"]]


def test_a_rerun_counts_as_a_published_message(world: World, ana: Client) -> None:
    ana.append("jobs", b"x")
    ana.do("job_cancel", queue="jobs", offset=0)
    assert ana.do("job_rerun", queue="jobs", offset=0).ok
    assert world.node.counters.appended == 2


def test_cancelling_a_range_of_jobs_is_charged_by_their_number() -> None:
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue")
    ana.append("jobs", *[b"x"] * 1_000)
    state = world.node.context.state
    old_work = state.work
    request = wire.request("job_cancel", ana.number("job_cancel"), {"queue": "jobs", "offset": 0, "count": 1_000})
    world.node.requests.handle(ana.route, request)
    assert state.work - old_work >= 1_000 * BULK_WORK
