"""What a cluster had is there again in another one: the same ids, results and failures, and work goes on."""

import json
from typing import Any

import pytest
from kit.random_steps import SEARCH
from kit.world import Client, Reply, World

from penstock.broker.node import checkpoint
from penstock.broker.node.job_choice import JobChoice, Judge
from penstock.broker.offline.export import Reader
from penstock.broker.queues import outcomes
from penstock.broker.queues.queue import Queue
from penstock.broker.requests import imports
from penstock.broker.storage.recovery import load_state_machine
from penstock.cli.commands.transfer import to_json_record
from penstock.cli.files.stored import Line, build_restore_requests
from penstock.peers import commands as cmd
from penstock.protocol import wire

from .test_access import Office
from .test_node_random import Crowd

OF_QUEUES = ("message", "ended", "end_of", "history", "saved", "id", "group")
HOUR_MS, TTL_MS = 3_600_000, 600_000
TASK, SIZED = {"penstock-task": "sum"}, {"penstock-task": "sum", "penstock-needs": [0, 2, 0, 0]}
JOBS = 17
SEEDS = 100 if SEARCH else 8
TOLD = (
    "status", "attempt", "failures", "reason", "retried_as", "submitted_ms", "submitter", "leased_ms", "started_ms",
    "ended_ms", "owner", "progress", "text", "lines", "saved", "error", "history",
)  # fmt: skip


def put(client: Client, *bodies: bytes, headers: wire.Headers = None, **asked: Any) -> None:
    assert client.do("append", wire.pack_payload(bodies, headers), queue="jobs", count=len(bodies), **asked).ok


def settle(client: Client, verb: str, lease: int, offset: int, payload: bytes | None = None, **args: Any) -> None:
    assert client.do(verb, payload, lease=lease, ranges=[[offset, 1]], **args).status == "ok"


def fill(ana: Client) -> None:
    """Jobs of each status, and of each kind of record; a topic whose group has done and tried some messages."""
    world = ana.world
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 3, "result_ttl_ms": TTL_MS})
    ana.do("create", name="late", kind="queue")
    ana.do("create", name="news", kind="topic", options={"ordered_by": "key"})
    put(ana, *[b"%d" % number for number in range(8)], headers=[TASK, None, SIZED, *[None] * 5])
    put(ana, b"8", b"9", ids=["mine", "other"], priority=3)
    world.advance(1_000)
    lease = ana.pull("jobs", 10, lease_ms=HOUR_MS).ok["lease"]
    settle(ana, "complete", lease, 0, wire.pack_payload([b"result"]))
    settle(ana, "ack", lease, 1)
    settle(ana, "reject", lease, 2, reason="it is wrong", error=b"traceback", error_text="line 3")
    settle(ana, "nack", lease, 3, delay_ms=2 * HOUR_MS, reason="busy", error=b"try again")
    ana.do("job_progress", lease=lease, offset=4, progress=0.5, text="half")
    ana.do("job_log", lease=lease, offset=4, lines=["one", "two"])
    ana.do("job_save", wire.pack_payload([b"state"]), queue="jobs", offset=4, lease=lease, name="step")
    settle(ana, "release", lease, 5)
    ana.do("job_cancel", queue="jobs", offset=6)
    world.advance(1_000)
    settle(ana, "complete", lease, 9, wire.pack_payload([b"later result"]))
    put(ana, b"10", b"11", due_ms=[0, world.now_ms + HOUR_MS])
    put(ana, b"12", ttl_ms=HOUR_MS)
    put(ana, b"13", after=[["jobs", 0, 1], ["jobs", 5, 1]])
    put(ana, b"14", after=[["jobs", 8, 1]], on_failure="release", delay_ms=HOUR_MS)
    put(ana, b"15", headers=[{"penstock-key": "k", "mine": [1, b"x"]}], max_failures=1)
    ana.do("job_retry", queue="jobs", offset=2)  # it is job 16 now, and dies again
    lease = ana.pull("jobs", 100, lease_ms=HOUR_MS).ok["lease"]
    settle(ana, "reject", lease, 16, reason="still wrong", error=b"the same")
    ana.do("release", lease=lease)
    ana.append("late", b"first", b"second", b"third")
    settle(ana, "ack", ana.pull("late", 3).ok["lease"], 1)
    ana.do("append", wire.pack_payload([b"waits"]), queue="late", count=1, after=[["jobs", 5, 1]])
    ana.do("group_create", topic="news", group="readers", start="earliest")
    keys: wire.Headers = [{"penstock-key": key} for key in "aabcde"]
    ana.append("news", *[b"news %d" % number for number in range(6)], headers=keys)
    ana.do("trim", topic="news", before=1)
    lease = ana.pull("news", 9, group="readers", lease_ms=HOUR_MS).ok["lease"]
    settle(ana, "ack", lease, 2)
    settle(ana, "reject", lease, 3, reason="no")
    settle(ana, "nack", lease, 4)


def move(source: World, target: World) -> Client:
    """All that the first has, into the second."""
    ana, lines, incarnations = Client(target, "importer"), [], {}
    for record in Reader(source.disk.copy()).records():
        text = json.dumps(to_json_record(record))
        match json.loads(text):
            case {"create": kind, "name": name, "options": options, **more}:
                assert ana.do("create", name=name, kind=kind, options=options, explicit=more.get("explicit")).ok
                incarnations[name] = more.get("incarnation")
            case line if next(iter(line)) in OF_QUEUES:
                lines.append(Line(line, len(text)))
    for args, payload, _ in build_restore_requests(lines):
        assert ana.do("restore", payload, **args, incarnation=incarnations[args["queue"]]).ok == {"next": args["end"]}
    return ana


def about(client: Client, queue: str, count: int) -> list[dict[str, Any]]:
    """All that `job_info` tells of these jobs, and their results."""
    found = []
    for offset in range(count):
        info = client.do("job_info", queue=queue, offset=offset).ok
        if info["status"] in ("done", "cancelled", "expired") or info["retried_as"]:
            # Their bodies are kept as long as neighbours from the same batch are.
            info |= {"headers": {}, "size": None, "body": None, "needs": None, "own_id": None, "priority": 0}
            info["properties"] = {}
        info.pop("acked", None)  # an export does not have it
        result = client.do("job_result", queue=queue, offset=offset)
        found.append(info | {"result": result.bodies})
    return found


@pytest.fixture
def ana() -> Client:
    """She has filled her cluster, and has still leased some messages."""
    client = Client(World(), "ana")
    fill(client)
    return client


@pytest.fixture
def source(ana: Client) -> World:
    return ana.world


@pytest.fixture
def target(source: World) -> World:
    world = World()
    world.now_ms = source.now_ms
    return world


def test_jobs_are_as_they_were(ana: Client, source: World, target: World) -> None:
    there, here = Client(source, "ben"), move(source, target)
    ana.do("bye")  # leased messages are given back, as the import does it
    before, after = about(there, "jobs", JOBS), about(here, "jobs", JOBS)
    assert {job["status"] for job in before} == {
        "done", "expired", "dead", "failed", "queued", "cancelled", "delayed", "waiting",
    }  # fmt: skip
    for old, new in zip(before, after, strict=True):
        assert new == old
    assert about(here, "late", 4) == about(there, "late", 4)
    assert about(here, "jobs.dead", 2)[1] == about(there, "jobs.dead", 2)[1]
    for asked in ({"op": "job_find", "ids": ["mine", "other", "none"]}, {"op": "job_counts"}):
        assert here.do(queue="jobs", **asked).ok == there.do(queue="jobs", **asked).ok
    assert here.do("job_saved", queue="jobs", offset=4, name="step").bodies == [b"state"]
    assert here.pull("jobs", 100).offsets == there.pull("jobs", 100).offsets


@pytest.mark.slow
def test_work_goes_on(source: World, target: World) -> None:
    ana = move(source, target)
    assert ana.append("jobs", b"new").ok["offset"] == JOBS
    again = ana.do("append", wire.pack_payload([b"again"]), queue="jobs", count=1, ids=["mine"])
    assert (again.status, again.body["job"]) == ("AlreadyExists", "jobs/8")
    assert ana.do("job_retry", queue="jobs", offset=16).ok["retried"] == ((16, 1, JOBS + 1),)
    lease = ana.pull("jobs", 100).ok["lease"]
    settle(ana, "ack", lease, 5)
    statuses = [ana.do("job_info", queue=queue, offset=at).ok["status"] for queue, at in (("jobs", 13), ("late", 3))]
    assert statuses == ["queued", "queued"]
    target.advance(HOUR_MS)
    ana = Client(target, "later")
    assert ana.do("job_info", queue="jobs", offset=12).ok["status"] == "expired"
    assert ana.do("job_info", queue="jobs", offset=11).ok["status"] == "queued"


def test_a_topic_keeps_its_offsets_and_what_its_groups_have_done(ana: Client, source: World, target: World) -> None:
    there, here = Client(source, "ben"), move(source, target)
    ana.do("bye")
    read = [client.do("read", topic="news").ok for client in (there, here)]
    assert read[0] == read[1]
    delivered = []
    for client in (there, here):
        # The dead letter is still in the topic: so the group gets it again, at its offset.
        assert client.do("group_retry", topic="news", group="readers").ok == {"count": 1}
        delivery: Reply = client.pull("news", 9, group="readers")
        delivered.append((delivery.ok["ranges"], delivery.bodies))
    assert delivered[0] == delivered[1]
    assert here.do("describe", name="news.dead").ok["ready"] == 0


@pytest.mark.slow
@pytest.mark.parametrize("clean", [True, False])
def test_a_restart_knows_the_same(source: World, target: World, clean: bool) -> None:
    ana = move(source, target)
    again = load_state_machine(target.disk.copy())
    for entry in target.disk.replay():
        again.apply(entry)
    assert checkpoint.digest(again) == target.digest()
    before = about(ana, "jobs", JOBS)
    target.restart(clean)
    ben = Client(target, "ben")
    assert about(ben, "jobs", JOBS) == before
    assert about(move(target, World()), "jobs", 1)[0]["result"] == [b"result"]  # it can be moved once more


@pytest.mark.slow
def test_outcomes_that_came_together_are_forgotten_when_the_last_of_them_may_be(source: World, target: World) -> None:
    move(source, target)
    target.advance(TTL_MS - 2_000)
    kept: outcomes.Outcomes = target.node.context.state.queue("jobs").outcomes
    assert kept.counts.totals["done"] == 2
    target.advance(20_000)
    assert kept.counts.totals["done"] == 1, "another job still waits for this one"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS), ids=lambda seed: f"seed{seed}")
def test_whatever_happened_before_jobs_have_the_same_status_and_history(seed: int) -> None:
    crowd = Crowd(seed)
    crowd.play()
    source, target = crowd.world, World()
    target.now_ms = source.now_ms
    here = move(source, target)
    state = source.node.context.state
    for session in [*state.sessions]:
        source.node.context.propose(0, 0, cmd.EndSession(session, False))  # their messages are given back
    there = Client(source, "later")
    for queue in [queue for queue in state.queues.values() if queue.kind == "queue"]:
        for offset in range(queue.first_known(), queue.next):
            before, after = (
                {name: client.do("job_info", queue=queue.name, offset=offset).ok[name] for name in TOLD}
                for client in (there, here)
            )
            assert after == before
        counts = [client.do("job_counts", queue=queue.name).ok for client in (there, here)]
        assert counts[0] == counts[1]


# -- what is refused ---------------------------------------------------------------------------------------------------


def message(first: int, count: int = 1, **properties: Any) -> list[Any]:
    return [first, count, 0, "", None, 0, 0, 0, {}, properties]


def ended(first: int, count: int = 1, status: str = "done", bodies: int = 0) -> list[Any]:
    return [first, count, "", None, None, status, "", 1, 0, 0, 0, 0, "", -1, bodies]


@pytest.mark.parametrize(
    ("queue", "args", "bodies", "why"),
    [
        ("q", {"first": 1, "end": 2, "messages": [message(1)]}, 1, "the next message of q gets offset 0"),
        (
            "q",
            {"end": 2, "messages": [message(0, 2)], "ended": [ended(1)]},
            2,
            "the data at offset 1 was given twice",
        ),
        ("q", {"end": 1, "messages": [message(0, 2)]}, 2, "end is 1, and the messages end at 2"),
        ("q", {"end": 1, "ended": [ended(0, 1, "dead", 2)]}, 2, "1 jobs that are dead have 2 bodies"),
        ("q", {"end": 1, "ended": [ended(0, 1, "dead")]}, 0, "dead_offset is -1 for a job that is dead"),
        ("q", {"end": 1, "messages": [message(0, ttl_ms=5)]}, 1, "ttl_ms is given for a stored message"),
        ("q", {"end": 1, "messages": [message(0, after=[["none", 0, 1]])]}, 1, "there is no queue or topic 'none'"),
        ("q", {"end": 1, "messages": [[*message(0)[:8], {"penstock-queue": "x"}, {}]]}, 1, "a dead letter lacks"),
        ("q", {"end": 1, "messages": [[*message(0)[:8], {"penstock-job": "x"}, {}]]}, 1, "the header penstock-job is"),
        ("q", {"end": 1, "ids": [["x", 3, 0]]}, 0, "a record or id refers to offset 3"),
        ("q", {"end": 0, "groups": [["g", None, 0, [], []]]}, 0, "q is a queue and has no groups"),
        ("t", {"end": 1, "ended": [ended(0)]}, 0, "t is a topic and has no jobs"),
        ("t", {"end": 4, "messages": [message(0), message(3)]}, 2, "t is a topic and lacks offset 1"),
        ("t", {"end": 0, "groups": [["g", None, 0, [[0, 1]], []]]}, 0, "group g has messages from 0 to 1"),
        ("t", {"end": 0, "groups": [["g", None, 0, [[0, 2]], [[1, 1, 1, 0, 0]]]]}, 0, "group g has offset 1 twice"),
    ],
)
def test_what_no_cluster_ever_had_is_refused_and_changes_nothing(
    queue: str, args: dict[str, Any], bodies: int, why: str
) -> None:
    world = World()
    ana = Client(world, "ana")
    ana.do("create", name="q", kind="queue")
    ana.do("create", name="t", kind="topic")
    before = ana.do("describe", name=queue).ok
    refused = ana.do("restore", wire.pack_payload([b"x"] * bodies), queue=queue, **{"first": 0, **args})
    assert why in refused.body["message"], refused
    assert ana.do("describe", name=queue).ok == before


@pytest.fixture
def importer() -> Client:
    client = Client(World(), "importer")
    client.do("create", name="q", kind="queue")
    return client


def test_the_header_of_a_saved_value_is_checked(importer: Client) -> None:
    payload = wire.pack_payload([b"job", b"value"], [None, {"penstock-forged": 1}])
    refused = importer.do("restore", payload, queue="q", first=0, end=1, messages=[message(0)], saved=[[0, "step"]])
    assert "which only the broker sets" in refused.body["message"]


def test_the_parents_of_all_batches_count_towards_one_limit(importer: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(imports, "PARENTS_MAX", 1)
    messages = [message(0), message(1, after=[["q", 0, 1]]), message(2, after=[["q", 0, 1]])]
    refused = importer.do("restore", wire.pack_payload([b"x"] * 3), queue="q", first=0, end=3, messages=messages)
    assert "there are 2 parents" in refused.body["message"]


def test_each_restored_batch_has_its_own_size_and_task(importer: Client) -> None:
    payload = wire.pack_payload([b"x", b"longer"], [None, TASK])
    assert importer.do("restore", payload, queue="q", first=0, end=2, messages=[message(0), message(1)]).ok
    assert importer.do("describe", name="q").ok["bytes"] == 7
    assert importer.pull("q", 2, tasks=["sum"]).offsets == [1]


def test_each_cancelled_job_of_a_batch_is_exported_with_its_own_id(importer: Client) -> None:
    importer.append("q", b"a", b"b")
    assert importer.do("job_cancel", queue="q", offset=0, count=2).ok
    records = [record for record in Reader(importer.world.disk.copy()).records() if "ended" in record]
    assert [(record["ended"], record["body"]) for record in records] == [("q/0", b"a"), ("q/1", b"b")]


def test_only_admins_restore_and_jobs_go_to_the_users_of_these_names() -> None:
    office = Office()
    args: dict[str, Any] = {"queue": "q", "first": 0, "end": 1, "messages": [[*message(0)[:4], "pia", *message(0)[5:]]]}
    one = wire.pack_payload([b"x"])
    assert "only admins may" in office["max"].do("restore", one, **args).body["hint"]
    assert office.admin.do("restore", one, **args).ok
    assert office["pia"].do("job_info", queue="q", offset=0).ok["user"] == "pia"
    assert office["paul"].do("job_info", queue="q", offset=0).status == "PermissionDenied"


def test_answers_are_kept_unless_the_id_was_used_here(source: World, target: World) -> None:
    there, here = Client(source, "ben"), Client(target, "ben")
    for client, id in ((there, "x"), (there, "y"), (here, "y")):
        client.do("create", name=f"made-{id}", kind="queue", once=id)
    known = [record for record in Reader(source.disk.copy()).records() if "once" in record]
    answers = [[None, record["once"], record["until_ms"]] for record in known]
    payload = wire.pack_payload([record["body"] for record in known])
    assert here.do("restore_answers", payload, answers=answers).ok == {"restored": 1}
    assert here.do("answered", once="x").ok == there.do("answered", once="x").ok
    wrong = here.do("restore_answers", wire.pack_payload([b"x"]), answers=[[None, "z", 0]])
    assert "an answer is b'x'" in wrong.body["message"]


def import_lines(world: World, *records: dict[str, Any], **options: Any) -> Queue:
    """Create the queue `jobs` from these lines of an export."""
    client = Client(world, "importer")
    client.do("create", name="jobs", kind="queue", options=options)
    for args, payload, _ in build_restore_requests([Line(record, len(json.dumps(record))) for record in records]):
        assert client.do("restore", payload, **args).ok
    return world.node.context.state.queue("jobs")


def test_acked_jobs_are_still_known_as_acked() -> None:
    queue = import_lines(World(), {"end_of": "jobs", "next": 4}, {"acked": "jobs/1", "count": 2})
    assert [*queue.outcomes.acked] == [(1, 3)]


def test_a_waiting_job_keeps_the_parents_that_it_no_longer_waits_for() -> None:
    parents = [["jobs", 0, 1], ["deleted", 0, 1]]
    child = {"message": "jobs/1", "text": "x", "after": parents[:1], "parents": parents}
    queue = import_lines(World(), {"message": "jobs/0", "text": "x"}, child)
    assert [[*parent] for parent in queue.extents.at(1).properties["after"]] == parents


def test_the_start_of_an_attempt_is_not_imported_into_the_future() -> None:
    world = World()
    history = {"history": "jobs/0", "text": "", "start": [1, world.now_ms + HOUR_MS]}
    import_lines(world, {"message": "jobs/0", "text": "x", "attempt": 1}, history)
    (exported,) = [record for record in Reader(world.disk.copy()).records() if "history" in record]
    assert exported["start"][1] <= world.now_ms


def test_the_search_past_refusals_skips_an_imported_job_that_does_not_own_its_key() -> None:
    world = World()
    job = {"text": "x", "attempt": 1, "headers": {"penstock-key": "k"}}
    queue = import_lines(world, {"message": "jobs/0", **job}, {"message": "jobs/1", **job}, ordered_by="key")
    judge = Judge(0, queue, queue.groups[""], None, None)
    verdicts = JobChoice(world.node.context, None, None, None)._search_past_refusals(judge, None)
    assert [offset for offset, _ in verdicts] == [0]
