"""The list of pools: who is on it, for how long, and who may see it."""

from typing import Any

from kit.world import Client, Reply, World

from penstock.broker.node.pool_failures import FAILURES_MAX, RETENTION_MS
from penstock.broker.node.pool_reports import LISTED_MAX, REPORT_TIMEOUT_MS
from penstock.client.types.info import HandlerInfo, PoolInfo, WorkerInfo
from penstock.protocol import wire
from penstock.protocol.headers import TASK
from penstock.protocol.limits import WORKERS_MAX
from penstock.protocol.operations import HANDLER, WORKER
from penstock.protocol.version import VERSION


def report(client: Client, *queues: str, **about: Any) -> Reply:
    numbers = dict.fromkeys(("busy", "in_hand", "done", "failed", "started_ms"), 0)
    about = {"host": "a", "pid": 7, "name": "pool", "phase": "ready", "ranks": 2, "tasks": "tasks"} | numbers | about
    return client.do("pool_report", queues=queues, release=VERSION, **about)


def hosts(client: Client, **args: Any) -> list[str]:
    return [item["host"] for item in client.do("pools", **args).ok["items"]]


def test_a_pool_is_listed_until_it_ends_or_is_not_heard_any_more() -> None:
    world = World()
    first, second, third = (Client(world, name) for name in ("first", "second", "third"))
    for client, host in ((third, "c"), (first, "a"), (second, "b")):
        assert report(client, "jobs", host=host).ok == {}
    assert hosts(first) == ["a", "b", "c"]
    page = first.do("pools", limit=2).ok
    assert page["more"]
    assert hosts(first, after=page["items"][-1]["session"]) == ["c"]
    second.do("bye")
    assert hosts(first) == ["a", "c"]
    world.advance(REPORT_TIMEOUT_MS - 1_000)
    report(first, "jobs", busy=1)
    assert hosts(first) == ["a", "c"]
    world.advance(1_000)
    (left,) = first.do("pools").ok["items"]
    assert (left["queues"], left["busy"]) == (("jobs",), 1)


def test_a_pool_sends_its_schemas_once_for_each_version_of_its_code() -> None:
    client = Client(World(), "pool")
    about = {"runs": [("q", "add"), ("q", "odd")], "defaults": [("q", "add")], "parameters": ["x:1", "y:2"]}
    assert report(client, "q", **about).ok == {"schemas": True}
    assert report(client, "q", **about, schemas=["{}", ""]).ok == {}
    assert report(client, "q", **about).ok == {}
    assert client.do("pools", schemas=True).ok["items"][0]["schemas"] == (("q", "add", True, "{}"),)
    assert "schemas" not in client.do("pools").ok["items"][0]

    assert report(client, "q", **about, code="new").ok == {"schemas": True}
    assert client.do("pools", schemas=True).ok["items"][0]["schemas"] == ()


def test_a_pool_is_listed_with_its_handlers() -> None:
    assert tuple(HANDLER.places) == HandlerInfo._fields
    client = Client(World(), "pool")
    handler = HandlerInfo("bill", "orders", "", "waiting", "invoices does not exist", 3, 1)
    assert report(client, "orders", handlers=[handler]).ok == {}
    (item,) = client.do("pools").ok["items"]
    assert PoolInfo.from_body(item).handlers == (handler,)


def test_a_pool_is_draining_until_its_handlers_have_stopped() -> None:
    client = Client(World(), "pool")
    client.do("create", name="orders", kind="queue")
    for phase, drain in ("running", "draining"), ("drained", "drained"):
        report(client, "orders", handlers=[HandlerInfo("bill", "orders", "", phase, "", 0, 0)])
        client.do("pool_drain", pool="a")
        assert client.do("pools").ok["items"][0]["drain"] == drain


def test_an_answer_has_a_bounded_number_of_hosts() -> None:
    world = World()
    pools = [Client(world, f"pool {number}") for number in range(10)]
    for pool in pools:
        assert report(pool, "jobs", hosts=["h" * 1_000] * WORKERS_MAX).ok == {}
    page = pools[0].do("pools").ok
    assert page["more"]
    assert sum(len(item["hosts"]) for item in page["items"]) < LISTED_MAX + WORKERS_MAX


def test_an_answer_has_a_bounded_number_of_ranks() -> None:
    assert tuple(WORKER.places) == WorkerInfo._fields
    world = World()
    pools = [Client(world, f"pool {number}") for number in range(10)]
    for pool in pools:
        ranks = [tuple(WorkerInfo(rank)) for rank in range(WORKERS_MAX)]
        assert report(pool, "jobs", workers=ranks).ok == {}
    page = pools[0].do("pools").ok
    assert page["more"]
    assert LISTED_MAX <= sum(len(item["workers"]) for item in page["items"]) < LISTED_MAX + WORKERS_MAX
    rest = pools[0].do("pools", after=page["items"][-1]["session"]).ok["items"]
    assert len({item["session"] for item in (*page["items"], *rest)}) == len(pools)


def test_a_pool_is_a_consumer_of_its_queues_also_while_it_does_not_pull() -> None:
    world = World()
    pool, user = Client(world, "pool"), Client(world, "user")
    user.do("create", name="jobs", kind="queue")
    user.append("jobs", b"x", headers=[{TASK: "fit"}])

    def seen() -> tuple[list[str], int]:
        reasons = user.do("job_explain", queue="jobs", offset=0).ok["reasons"]
        return [reason["code"] for reason in reasons], user.do("describe", name="jobs").ok["consumers"]

    assert seen() == (["no_consumer"], 0)
    report(pool, "jobs", phase="starting", runs=[("jobs", "fit")])
    assert seen() == (["next"], 1)
    pool.do("pull", queue="jobs", tasks=["predict"], messages=1, wait_ms=0).ok  # noqa: B018
    assert seen() == (["no_taker"], 1), "its latest pull says more than its report"
    report(pool, "jobs", phase="stopping")
    assert seen() == (["no_consumer"], 0)
    report(pool, "jobs")
    world.advance(REPORT_TIMEOUT_MS)
    assert seen() == (["no_consumer"], 0)


def test_a_pool_that_has_filled_a_call_from_one_queue_still_serves_its_other_queues() -> None:
    world = World()
    pool, user = Client(world, "pool"), Client(world, "user")
    for name in "jobs", "batches":
        user.do("create", name=name, kind="queue")
        user.append(name, b"x", headers=[{TASK: "fit"}])
    report(pool, "jobs", runs=[("jobs", "fit")])
    assert pool.do("pull", queue="batches", tasks=["fit"], messages=1, wait_ms=0).ok["lease"]
    assert [each["code"] for each in user.do("job_explain", queue="jobs", offset=0).ok["reasons"]] == ["next"]


def fail(client: Client, times: int, host: str = "a") -> list[str]:
    """Report failures of a pool, and return the hosts whose pools keep failing."""
    for _ in range(times):
        assert client.do("pool_failure", host=host, tasks="tasks", started_ms=5, why="no numpy").ok == {}
    return [it["host"] for it in client.do("status").ok.get("failing_pools", ())]


def test_a_pool_keeps_failing_from_its_third_failure_until_its_successor_is_ready() -> None:
    client = Client(World(), "pool")
    assert (fail(client, 2), fail(client, 1)) == ([], ["a"])
    for other in {"host": "b"}, {"tasks": "other"}, {"phase": "starting"}, {"started_ms": 4}:
        assert report(client, "jobs", **{"started_ms": 6} | other).ok == {}
        assert fail(client, 0) == ["a"]
    report(client, "jobs", started_ms=6)
    assert fail(client, 2) == []


def test_failures_of_pools_are_bounded_and_expire() -> None:
    client = Client(world := World(), "pool")
    for host in range(FAILURES_MAX):
        fail(client, 3, str(host))
    assert len(fail(client, 3)) == FAILURES_MAX
    for _ in range(RETENTION_MS // 1_000):
        world.advance(1_000)
    assert fail(Client(world, "later"), 1) == []


def test_a_lookup_names_the_environments_of_the_pools_that_would_take_the_job() -> None:
    world = World()
    user = Client(world, "user")
    user.do("create", name="q", kind="queue")
    pools = {host: Client(world, host) for host in ("a", "twin", "b", "stopping", "drained", "killed", "other", "old")}
    for host, pool in pools.items():
        about = {"runs": [("q", "subtract" if host == "other" else "add")]}
        if host != "old":
            about["environment"] = ("utc", "utf-8", "a" if host == "twin" else host, "")
        assert report(pool, "q", host=host, phase="stopping" if host == "stopping" else "ready", **about).ok == {}
    user.do("pool_drain", pool="drained")
    world.node.forget_connections([pools["killed"].route], world.now_ms)

    def find(**args: Any) -> list[str]:
        return [row[2] for row in user.do("job_find", queue="q", ids=["call"], **args).ok.get("environments", ())]

    assert find(pools_of="add") == []  # There is no job yet.
    user.do("append", wire.pack_payload([b"a"]), queue="q", count=1, ids=["call"])
    assert find(pools_of="add") == ["a", "b"]
    assert find(pools_of="") == ["a", "b", "other"]
    assert find() == []
    assert not any("environment" in item for item in user.do("pools").ok["items"])
