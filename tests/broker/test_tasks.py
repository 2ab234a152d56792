"""Pulls for certain tasks, and pulls from several queues."""

import pytest
from kit.world import Client, Reply, World

from penstock.broker.node import leasing
from penstock.broker.queues.extents import Extents
from penstock.broker.queues.kind_index import KINDS_MAX
from penstock.protocol import wire

MINUTE_MS = 60_000


def start(*queues: str, **options: object) -> tuple[World, Client, Client]:
    world = World()
    ana, bob = Client(world, "ana"), Client(world, "bob")
    for name in queues or ("jobs",):
        ana.do("create", name=name, kind="queue", options=options)
    return world, ana, bob


def put(client: Client, *tasks: str | None, queue: str = "jobs", keys: str = "", **properties: object) -> Reply:
    """A job for each task, whose body is the name of the task."""
    headers = [{} if task is None else {"penstock-task": task} for task in tasks]
    for header, key in zip(headers, keys, strict=False):
        header["penstock-key"] = key
    payload = wire.pack_payload([str(task).encode() for task in tasks], headers)
    return client.do("append", payload, queue=queue, count=len(tasks), **properties)


def offsets(client: Client, *tasks: str | None, count: int = 100, **args: object) -> list[int]:
    return client.pull("jobs", count, tasks=tasks, **args).offsets


def info(client: Client) -> dict[str, int]:
    found = client.do("describe", name="jobs").ok
    return {key: found[key] for key in ("ready", "leased", "done", "dead")}


def test_each_pull_gets_only_jobs_of_its_tasks_in_their_order() -> None:
    _, ana, bob = start()
    put(ana, "one", "two", None, "two", "one")
    put(ana, "two", "two")
    assert offsets(bob, "two", count=2) == [1, 3]
    assert offsets(bob, "three") == []
    assert offsets(ana, "one", None) == [0, 2, 4]
    assert bob.pull("jobs", 100).offsets == [5, 6], "a pull without tasks gets all"


def test_jobs_that_are_passed_over_count_no_attempt_and_stay_for_others() -> None:
    _, ana, bob = start()
    put(ana, "one", "two")
    assert offsets(bob, "two") == [1]
    assert info(ana) == {"ready": 1, "leased": 1, "done": 0, "dead": 0}
    ((first, count, attempt, _, failures),) = ana.pull("jobs").ok["ranges"]
    assert (first, count, attempt, failures) == (0, 1, 1, 0)


def test_jobs_that_come_back_or_wait_are_chosen_by_their_tasks_too() -> None:
    world, ana, bob = start()
    put(ana, "one", "two", "one", "two")
    put(ana, "one", "two", priority=5)
    put(ana, "one", "two", delay_ms=1_000)
    lease = ana.pull("jobs", 100).ok["lease"]
    ana.do("nack", lease=lease, ranges=[[2, 4]], delay_ms=1_000)
    ana.do("release", lease=lease)
    assert offsets(bob, "two") == [1]
    world.advance(2_000)
    assert offsets(bob, "two") == [5, 3, 7]
    assert offsets(bob, "one") == [4, 0, 2, 6]


def test_the_tasks_survive_a_restart_dead_letters_and_a_retry() -> None:
    world, ana, bob = start()
    put(ana, "one", "two", None, "two")
    lease = bob.pull("jobs", 100, tasks=["two"]).ok["lease"]
    bob.do("reject", lease=lease, ranges=[[1, 1]])
    for clean in (True, False):
        world.restart(clean)
        ana, bob = Client(world, "ana"), Client(world, "bob")
        assert bob.pull("jobs.dead", tasks=["one"]).ok["lease"] is None
    assert ana.do("job_retry", queue="jobs", offset=1).ok["offset"] == 4
    assert offsets(bob, "one") == [0]
    assert offsets(bob, "two") == [4]


@pytest.mark.slow
def test_a_million_jobs_of_another_task_are_no_way_to_go(monkeypatch: pytest.MonkeyPatch) -> None:
    _, ana, bob = start()
    payload = wire.pack_payload([b"x"] * 10_000, [{"penstock-task": "one"}] * 10_000)
    for _ in range(100):
        assert ana.do("append", payload, queue="jobs", count=10_000).status == "ok"
    put(ana, "two", "one", "two")
    looked_up: list[int] = []
    right = Extents.at
    monkeypatch.setattr(Extents, "at", lambda self, offset: looked_up.append(offset) or right(self, offset))
    assert offsets(bob, "two", count=1) == [1_000_000]
    assert offsets(bob, "two") == [1_000_002]
    assert len(looked_up) < 10


def test_a_queue_with_one_task_stores_its_name_and_nothing_else() -> None:
    world, ana, _ = start()
    put(ana, *["one"] * 100)
    put(ana, *["one"] * 100, delay_ms=5)
    kinds = world.node.context.state.queues["jobs"].groups[""].kinds
    assert (kinds.names, kinds.blocks.values) == (["one"], {})
    put(ana, "two")
    assert (kinds.names, len(kinds.blocks.values)) == (["one", "two"], 1)
    world.advance(10)
    ana.do("ack", lease=ana.pull("jobs", 1_000).ok["lease"], ranges=[[0, 201]])
    put(ana, "three")
    assert (kinds.names, kinds.blocks.values) == (["three"], {}), "all others are done"


def test_a_queue_takes_jobs_of_a_limited_number_of_tasks_at_a_time() -> None:
    _, ana, bob = start()
    put(ana, *[f"task-{number}" for number in range(KINDS_MAX)])
    before = info(ana)
    refused = put(ana, "task-1", "one more")
    assert refused.status == "InvalidArgument"
    assert "240 kinds" in refused.body["message"]
    assert "use another queue" in refused.body["hint"]
    assert info(ana) == before
    assert offsets(bob, f"task-{KINDS_MAX - 1}") == [KINDS_MAX - 1]
    ana.do("purge", name="jobs")
    assert put(ana, "one more").status == "ok", "only the last task has a leased job"
    assert offsets(bob, "one more") == [KINDS_MAX]


@pytest.mark.slow
def test_dead_letters_of_too_many_tasks_are_for_every_pull() -> None:
    _, ana, _ = start()
    for number in range(KINDS_MAX + 5):
        put(ana, f"task-{number}")
        ana.do("reject", lease=ana.pull("jobs").ok["lease"], ranges=[[number, 1]])
    assert ana.pull("jobs.dead", 100, tasks=["task-3"]).offsets == [3, *range(KINDS_MAX, KINDS_MAX + 5)]


def test_a_key_stays_in_order_across_tasks() -> None:
    _, ana, bob = start(ordered_by="key")
    put(ana, "one", "two", "two", "two", keys="xxyy")
    assert offsets(bob, "two") == [2], "the job before it with the same key is for others"
    lease = ana.pull("jobs", 100, tasks=["one"])
    assert lease.offsets == [0]
    assert offsets(bob, "two") == []
    ana.do("ack", lease=lease.ok["lease"], ranges=[[0, 1]])
    assert offsets(bob, "two") == [1]


def test_suspects_of_another_task_hold_up_nobody() -> None:
    world, ana, _ = start(max_failures=3)
    put(ana, "one", "one", "two", "two")
    for number in range(2):
        pool = Client(world, f"pool {number}")
        pool.pull("jobs", 100, tasks=["one"])
        world.node.forget_connections([pool.route], world.now_ms)
        world.advance(2_000)
    assert offsets(ana, "two") == [2, 3]
    assert offsets(Client(world, "next"), "one") == [0], "this one has to be alone"


# -- pulls that wait ---------------------------------------------------------------------------------------------------


def test_a_pull_that_waits_holds_up_none_for_other_tasks() -> None:
    world, ana, bob = start()
    cleo = Client(world, "cleo")
    waits = [each.ask("pull", queue="jobs", messages=1, tasks=[task], wait_ms=MINUTE_MS)
             for each, task in ((ana, "one"), (bob, "two"), (cleo, "one"))]  # fmt: skip
    producer = Client(world, "producer")
    put(producer, "two")
    assert [(reply.sequence, reply.offsets) for reply in bob.heard()] == [(waits[1], [0])]
    put(producer, "one", "one")
    assert [(reply.sequence, reply.offsets) for reply in ana.heard()] == [(waits[0], [1])]
    assert [(reply.sequence, reply.offsets) for reply in cleo.heard()] == [(waits[2], [2])]


def test_of_several_lines_the_pull_that_waits_longest_is_served_first() -> None:
    world, ana, bob = start()
    ana.ask("pull", queue="jobs", messages=1, wait_ms=MINUTE_MS)
    bob.ask("pull", queue="jobs", messages=1, tasks=["one"], wait_ms=MINUTE_MS)
    ana.ask("pull", queue="jobs", messages=1, wait_ms=MINUTE_MS)
    producer = Client(world, "producer")
    for offset, client in enumerate((ana, bob, ana)):
        put(producer, "one")
        assert [reply.offsets for reply in client.heard()] == [[offset]]


# -- several queues ----------------------------------------------------------------------------------------------------


def from_queues(client: Client, *queues: tuple[str, list[str] | None], **args: object) -> Reply:
    return client.do("pull", queues=[[name, "", tasks] for name, tasks in queues], messages=100, **args)


def test_the_first_queue_that_has_something_gives_the_lease() -> None:
    _, ana, bob = start("a", "b", "c")
    put(ana, "one", "two", queue="b")
    put(ana, "two", queue="c")
    assert (found := from_queues(bob, ("a", None), ("b", ["two"]), ("c", None))).offsets == [1]
    assert found.ok["queue"] == "b"
    assert from_queues(bob, ("a", None), ("b", ["two"]), ("c", None)).ok["queue"] == "c"
    assert from_queues(bob, ("a", None), ("b", ["two"]), ("c", None)).ok["lease"] is None
    assert from_queues(bob, ("a", None), ("b", None)).offsets == [0]


def test_a_pull_waits_for_all_of_its_queues_and_is_answered_once() -> None:
    _, ana, bob = start("a", "b")
    bob.ask("pull", queues=[["a", "", None], ["b", "", None]], messages=1, wait_ms=MINUTE_MS)
    put(ana, "one", queue="b")
    (reply,) = bob.heard()
    assert (reply.ok["queue"], reply.offsets) == ("b", [0])
    put(ana, "one", queue="a")
    assert bob.heard() == []
    assert ana.pull("a").offsets == [0]


@pytest.mark.parametrize("first", ["a", "b"])
def test_a_pull_is_refused_if_one_of_its_queues_is_missing_or_deleted(first: str) -> None:
    _, ana, bob = start("a", "b")
    other = {"a": "b", "b": "a"}[first]
    bob.ask("pull", queues=[[first, "", None], [other, "", None]], messages=1, wait_ms=MINUTE_MS)
    ana.do("delete", name="a")
    (reply,) = bob.heard()
    assert (reply.status, "'a'" in reply.body["message"]) == ("NotFound", True)
    assert from_queues(bob, (first, None), (other, None)).status == "NotFound"


def test_a_lost_delivery_of_several_queues_is_repeated() -> None:
    _, ana, bob = start("a", "b")
    put(ana, "one", queue="b")
    args = {"queues": [["a", "", None], ["b", "", None]], "messages": 1}
    first, again = (bob.call("pull", -50, args) for _ in range(2))
    assert first.ok == again.ok
    assert bob.call("pull", -50, {"queue": "a", "messages": 1}).status == "ProtocolError"


@pytest.mark.parametrize(
    ("args", "hint"),
    [
        ({}, "give queue"),
        ({"queue": "jobs", "queues": [["jobs", "", None]]}, "give queue"),
        ({"queues": [["jobs", "", None]], "tasks": ["one"]}, "its own"),
        ({"queues": [["jobs", "", None]], "group": "g"}, "its own"),
        ({"queue": "news", "group": "g", "tasks": ["one"]}, "leave tasks and room out"),
        ({"queue": "jobs", "tasks": []}, "1 to 1000"),
        ({"queue": "jobs", "tasks": [1]}, "string"),
        ({"queues": ["jobs"]}, "queue, group, tasks"),
    ],
)
def test_wrong_sources_are_refused(args: dict[str, object], hint: str) -> None:
    _, ana, _ = start()
    ana.do("create", name="news", kind="topic")
    ana.do("group_create", topic="news", group="g")
    refused = ana.do("pull", messages=1, **args)
    assert refused.status == "InvalidArgument"
    assert hint in refused.body["hint"]


# -- job explain -------------------------------------------------------------------------------------------------------


def reasons(client: Client, offset: int) -> dict[str, str]:
    found = client.do("job_explain", queue="jobs", offset=offset).ok["reasons"]
    return {reason["code"]: reason["text"] for reason in found}


def test_explain_says_that_no_consumer_takes_the_task() -> None:
    world, ana, bob = start()
    put(ana, "one", "two", None, "one")
    assert "no_consumer" in reasons(ana, 1)
    assert offsets(bob, "one", count=1) == [0]
    (text,) = reasons(ana, 1).values()
    assert text == (
        "it names the task 'two', and the consumers of jobs take only 'one', so no pool has the task or can run it: "
        "start a pool that has this task, and enough ranks for it, with MPI if it runs on several; "
        'if you have renamed its function, write @task(name="two") above it'
    )
    text = reasons(ana, 2)["no_taker"]
    assert text == (
        "it names no task, and the consumers of jobs take only 'one': submit it again with the name of its task"
    )
    assert reasons(ana, 3).keys() == {"next"}
    world.advance(2 * MINUTE_MS)
    ana, bob = Client(world, "ana"), Client(world, "bob")
    assert "no_consumer" in reasons(ana, 1)
    bob.ask("pull", queue="jobs", messages=1, tasks=["three"], wait_ms=MINUTE_MS)
    assert "'three'" in reasons(ana, 1)["no_taker"]


def test_explain_knows_at_once_that_a_consumer_has_left() -> None:
    world, ana, bob = start()
    eve = Client(world, "eve")
    put(ana, "one", "two", "one", "two")
    assert (offsets(bob, "one", count=1), offsets(eve, "two", count=1)) == ([0], [1])
    assert (reasons(ana, 2).keys(), reasons(ana, 3).keys()) == ({"next"}, {"next"})
    bob.do("bye")
    assert "take only 'two'" in reasons(ana, 2)["no_taker"]
    eve.do("bye")
    assert "the last message was delivered at" in reasons(ana, 3)["no_consumer"]


def test_explain_counts_consumers_that_work_or_are_between_two_pulls() -> None:
    world, ana, bob = start()
    put(ana, "one", "one")
    lease = bob.pull("jobs", tasks=["one"], lease_ms=10 * MINUTE_MS).ok["lease"]
    for _ in range(4):
        world.advance(MINUTE_MS // 2)
        assert reasons(ana, 1).keys() == {"next"}, "its job takes long"
        bob.do("ping")
    bob.do("ack", lease=lease, ranges=[[0, 1]])
    assert reasons(ana, 1).keys() == {"no_consumer"}, "it takes no other one"
    put(ana, "one")
    bob.do("ack", lease=bob.pull("jobs", tasks=["one"]).ok["lease"], ranges=[[1, 1]])
    assert reasons(ana, 2).keys() == {"next"}, "it had no time yet to pull again"
    world.advance(1_000)
    assert reasons(ana, 2).keys() == {"no_consumer"}


def test_only_the_latest_consumers_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leasing, "GRANTS_MAX", 4)
    world, ana, _ = start()
    put(ana, *["one"] * 9)
    for number in range(8):
        world.advance(1)
        offsets(Client(world, str(number)), "one", count=1)
    assert len(world.node.blocking._leasing.grants) <= 5
    assert reasons(ana, 8).keys() == {"next"}
