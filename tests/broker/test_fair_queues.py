"""Tenants take turns by the worker time that they have used, and one ordering key does not hold up the others."""

import heapq
from collections import Counter
from random import Random

import pytest
from kit.world import Client, World

from penstock.broker.queues import consumer_group, fair_shares
from penstock.broker.state import tenants
from penstock.protocol import wire
from penstock.protocol.headers import KEY, TASK


def fair(**options):
    world = World()
    client = Client(world, "ana")
    assert (
        client.do(
            "create", name="q", kind="queue", options={"fair_by": "tenant", "max_failures": None, **options}
        ).status
        == "ok"
    )
    return world, client


def send(client, tenant, count=1, task=None, **properties):
    payload = wire.pack_payload([tenant.encode()] * count, task and [{TASK: task}] * count)
    return client.do("append", payload, queue="q", count=count, tenant=tenant, **properties)


def take(client, count=1, **args):
    reply = client.pull("q", count, lease_ms=3_600_000, **args)
    return reply, [body.decode() for body in reply.bodies] if reply.ok["lease"] else []


def ack(client, reply):
    assert (
        client.do("ack", lease=reply.ok["lease"], ranges=[[offset, 1] for offset in sorted(reply.offsets)]).status
        == "ok"
    )


def reasons(client, offset):
    return {each["code"]: each["text"] for each in client.do("job_explain", queue="q", offset=offset).ok["reasons"]}


@pytest.mark.parametrize("restarts", [False, True])
def test_a_job_behind_a_hundred_thousand_of_another_tenant_is_next(restarts):
    world, ana = fair()
    for _ in range(10):
        assert send(ana, "big", 10_000, priority=9).status == "ok"
    ack(ana, take(ana)[0])
    small = send(ana, "small").ok["offset"]
    if restarts:
        world.restart(clean=False)
        ana = Client(world, "again")
    assert reasons(ana, 5)["turn"] == "tenants take turns, and it is the turn of 'small'"
    assert reasons(ana, 5)["behind"] == "4 other jobs of the same tenant come first"
    assert not {"turn", "behind"} & reasons(ana, small).keys()
    assert ana.do("describe", name="q").ok["tenants"] == (("big", 99_999, 0), ("small", 1, 0))
    assert take(ana)[1] == ["small"]


@pytest.mark.parametrize("ranks", [1, 4])
def test_long_jobs_buy_no_advantage(ranks):
    world, ana = fair()
    takes_ms, used, running, now_ms = {"long": 1000, "short": 100}, Counter(), [], 0
    for tenant in takes_ms:
        assert send(ana, tenant, 1000).status == "ok"
    while used.total() < 30_000:
        while len(running) < ranks:
            reply, (tenant,) = take(ana)
            heapq.heappush(running, (now_ms + takes_ms[tenant], reply.ok["lease"], tenant, reply))
        end_ms, _, tenant, reply = heapq.heappop(running)
        world.advance(end_ms - now_ms)
        now_ms, used[tenant] = end_ms, used[tenant] + takes_ms[tenant]
        ack(ana, reply)
    for end_ms, _, tenant, _ in running:
        used[tenant] += takes_ms[tenant] - (end_ms - now_ms)
    assert used["long"] == pytest.approx(used["short"], rel=0.1)


def test_priorities_order_only_the_jobs_of_one_tenant():
    _, ana = fair()
    for tenant, priority in (("a", 0), ("a", 9), ("a", 9), ("b", 0), ("b", 0), ("b", 1)):
        assert send(ana, tenant, priority=priority).status == "ok"
    assert [take(ana)[0].offsets for _ in range(6)] == [[1], [5], [2], [3], [0], [4]]


def test_a_limit_for_each_tenant_leaves_the_workers_to_the_others():
    _, ana = fair(max_leased_per_tenant=2)
    assert send(ana, "a", 9).status == "ok"
    first, names = take(ana, 9)
    assert (names, take(ana)[1], "max_leased" in reasons(ana, 2)) == (["a", "a"], [], True)
    assert send(ana, "b").status == "ok"
    assert take(ana, 9)[1] == ["b"]
    bob = Client(ana.world, "bob")
    bob.ask("pull", queue="q", messages=9, wait_ms=60_000)
    ack(ana, first)
    assert [reply.offsets for reply in bob.heard()] == [[2, 3]]


def test_a_stream_of_new_tenants_does_not_starve_an_old_one():
    world, ana = fair()
    assert send(ana, "old", 100).status == "ok"
    served = []
    for number in range(30):
        assert send(ana, f"new {number}").status == "ok"
        reply, names = take(ana)
        served += names
        world.advance(100)
        ack(ana, reply)
    assert served.count("old") >= 5


def test_tenants_are_limited_and_forgotten_when_they_are_done(monkeypatch):
    monkeypatch.setattr(tenants, "TENANTS_MAX", 3)
    _, ana = fair()
    assert [send(ana, name).status for name in "abcda"] == ["ok", "ok", "ok", "LimitReached", "ok"]
    ack(ana, take(ana, 9)[0])
    assert (ana.do("describe", name="q").ok["tenant_count"], send(ana, "d").status) == (0, "ok")


def test_a_waiting_pull_is_served_once_a_long_backlog_has_been_examined(monkeypatch):
    monkeypatch.setattr(fair_shares, "SCAN_MAX", 4)
    world, ana = fair()
    for name in ["big"] * 20 + ["small"]:
        assert send(ana, name).status == "ok"
    world.restart(clean=True)
    ana = Client(world, "again")
    ana.ask("pull", queue="q", messages=1, wait_ms=60_000)
    for _ in range(20):
        world.advance(1)
    assert [reply.bodies for reply in ana.heard()] == [[b"small"]]


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"fair_by": "user"}, "has no users"), ({"fair_by": "tenant", "ordered_by": "key"}, "cannot be fair"),
        ({"max_leased_per_tenant": 1}, "needs fair_by"),
    ],
)  # fmt: skip
def test_options_that_cannot_work_are_refused(options, said):
    assert said in Client(World(), "ana").do("create", name="q", kind="queue", options=options).body["message"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_the_index_agrees_with_the_queue_whatever_happens(seed):
    """No pull comes back empty while a job is ready, and the counts equal those of a newly built index."""
    random, (world, ana), held = Random(seed), fair(), []
    for _ in range(120):
        match random.choice(["send", "send", "take", "take", "settle", "settle", "time", "other"]):
            case "send":
                more = random.choice([{}, {}, {"priority": 3}, {"delay_ms": 500}, {"after": [["q", 0, 1]]}])
                send(ana, random.choice("abc"), random.choice([1, 5]), random.choice(["x", "y"]), **more)
            case "take":
                ready, count = ana.do("describe", name="q").ok["ready"], random.choice([1, 4, 20])
                tasks = random.choice([{}, {}, {"tasks": ["x"]}])
                reply, names = take(ana, count, **tasks)
                assert tasks or len(names) == min(ready, count)
                held += [(reply.ok["lease"], offset) for offset in reply.offsets] if names else []
            case "settle":
                for lease, offset in [held.pop(random.randrange(len(held))) for _ in held[:3]]:
                    op = random.choice(["ack", "ack", "nack", "release", "reject"])
                    later = {"delay_ms": 300} if op == "nack" else {}
                    ana.do(op, lease=lease, ranges=[[offset, 1]], **later)
            case "time":
                world.advance(400)
            case "other":
                op = random.choice(["job_cancel"] * 4 + ["retry_dead"] * 3 + ["purge"])
                args = {"job_cancel": {"queue": "q", "offset": random.randrange(60)}, "purge": {"name": "q"}}
                ana.do(op, **args.get(op, {"queue": "q"}))
        queue = world.node.context.state.queue("q")
        new = fair_shares.FairShares(queue)
        assert new.catch_up(world.node.context.state.leases.values(), 0)
        expected = [(each.key, each.unfinished - each.leased, each.leased) for each in new.tenants.values()]
        assert sorted(ana.do("describe", name="q").ok["tenants"]) == sorted(expected)


def ordered(*keys_and_counts):
    world = World()
    ana = Client(world, "ana")
    assert ana.do("create", name="q", kind="queue", options={"ordered_by": "key"}).status == "ok"
    for key, count in keys_and_counts:
        assert ana.append("q", *[key.encode()] * count, headers=[{KEY: key}] * count).status == "ok"
    return world, ana


@pytest.mark.slow
def test_a_long_backlog_of_one_key_holds_up_no_other_key():
    world, ana = ordered(("big", 9_000), ("big", 9_000), ("big", 9_000), ("small", 1))
    take(ana)
    assert take(ana)[1] == ["small"]
    assert ana.do("job_cancel", queue="q", offset=0, count=3).status == "ok"
    world.restart(clean=True)
    ana = Client(world, "again")
    for expected in (3, 4):
        reply, _ = take(ana, 9)
        assert reply.offsets == [expected]
        ack(ana, reply)


def test_the_key_is_named_when_too_many_separate_messages_wait(monkeypatch):
    monkeypatch.setattr(consumer_group, "BLOCKED_MAX", 3)
    _, ana = ordered(*[each for n in range(5) for each in (("big", 1), (f"small {n}", 1))])
    for _ in range(3):
        take(ana, 9)
    assert "most wait for 'big', behind q/0" in reasons(ana, 9)["jammed"]
    assert ana.do("describe", name="q").ok["blocking_key"] == "big"


def test_no_job_of_a_paused_queue_is_called_the_next_one():
    _, ana = fair()
    send(ana, "a", 2)
    take(ana)
    assert [*reasons(ana, 1)] == ["next"]
    ana.do("pause", name="q")
    assert [*reasons(ana, 1)] == ["paused"]


def test_a_pull_sets_aside_a_limited_number_of_ranges(monkeypatch):
    monkeypatch.setattr(consumer_group, "BLOCKED_MAX", 3)
    world, ana = ordered(*[("big", 1)] * 6, ("small", 1))
    take(ana)
    assert take(ana)[1] == []
    assert world.node.context.state.queue("q").groups[""].cursor == 4


def test_a_waiting_pull_goes_on_after_it_has_only_set_messages_aside(monkeypatch):
    monkeypatch.setattr(consumer_group, "BLOCKED_MAX", 3)
    world, ana = ordered(*[("big", 1)] * 20, ("small", 1))
    take(ana)
    ana.ask("pull", queue="q", messages=1, wait_ms=60_000)
    world.advance(10)
    assert [reply.bodies for reply in ana.heard()] == [[b"small"]]


def test_a_limited_number_of_jobs_of_other_tasks_are_set_aside_and_stay_ready(monkeypatch):
    monkeypatch.setattr(consumer_group, "BLOCKED_MAX", 3)
    _, ana = ordered()
    ana.append("q", *[b"x"] * 6, headers=[{KEY: str(number), TASK: task} for number, task in enumerate("xxxxxy")])
    assert take(ana, tasks=["y"])[1] == []
    assert take(ana, 9, tasks=["x"])[0].offsets == [0, 1, 2, 3, 4]


def test_one_pull_is_divided_among_the_tenants():
    _, ana = fair()
    for tenant in "ab":
        send(ana, tenant, 9)
    assert Counter(take(ana, 6)[1]) == {"a": 3, "b": 3}


def test_a_tenant_earns_no_credit_while_no_pull_accepts_its_jobs():
    world, ana = fair()
    send(ana, "idle", 20, task="x")
    send(ana, "busy", 20, task="y")
    for _ in range(10):
        reply, _ = take(ana, tasks=["y"])
        world.advance(100)
        ack(ana, reply)

    served = []
    for _ in range(6):
        reply, names = take(ana)
        served += names
        world.advance(100)
        ack(ana, reply)
    assert "busy" in served
