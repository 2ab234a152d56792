"""Finished jobs keep their arguments, and can run again as linked retries."""

from random import Random

import pytest
from kit.world import Client, World

import penstock
from penstock import current_job, task
from penstock.protocol.wire import pack_payload

pytestmark = pytest.mark.slow

state = {"factor": 1}


@task(queue="rerun", max_failures=1)
def scaled(x, weights=()):
    job = current_job()
    value = job.step("compute", lambda: x * state["factor"])
    if x < 0 and not job.needs.memory_bytes:
        raise MemoryError
    return value


@task(queue="rerun", max_failures=1)
def total():
    return sum(current_job().parent_results())


@pytest.fixture(autouse=True)
def first_factor():
    state["factor"] = 1


def test_done_and_cancelled_jobs_run_again_with_their_options(broker, client):
    options = {"headers": {"a": "b"}, "priority": 3, "gpus": 1, "time_limit": 60, "key": "k"}
    jobs = scaled.options(**options).submit_many(client, [{"x": x} for x in (1, 2, 3)])
    jobs[1].cancel()
    broker.run_tasks("rerun", [scaled])
    assert len(jobs.retry()) == 0
    state["factor"] = 10
    again = jobs.retry(status="done,cancelled", cores=2)
    new = again[1].describe()
    assert (new.headers, new.priority, new.time_limit_ms, new.key) == ({"a": "b"}, 3, 60_000, "k")
    assert (new.needs, again.id) == ({"cores": 2, "gpus": 1}, "rerun/3-5")
    assert len(jobs.retry(status=["done"])) == 0, "the latest retries are unfinished"
    broker.run_tasks("rerun", [scaled])
    assert (jobs.latest().results(), jobs[0].result(), jobs[0].describe().retried_as) == ([10, 20, 30], 1, "rerun/3")
    assert jobs.retry(status="done").id == jobs.latest().id == "rerun/6-8"
    assert (len(client.jobs("rerun", status="retried")), len(client.jobs("rerun", status="done"))) == (0, 5)


def test_a_dead_job_keeps_its_steps_when_it_asks_for_more(broker, client):
    jobs = scaled.submit_many(client, [{"x": -1}, {"x": 2}], gather=(total, {}))
    broker.run_tasks("rerun", [scaled, total])
    state["factor"] = 10
    everything = client.job_array("rerun/0-2")
    assert everything.retry(status="dead,cancelled", memory="1MiB", time_limit="1h").id == "rerun/3-4"
    broker.run_tasks("rerun", [scaled, total])
    assert everything.latest().results() == [-1, 2, 1]
    assert (client.describe("rerun.dead").unfinished, len(client.jobs("rerun", status="dead"))) == (0, 0)
    assert client.search_jobs("rerun", status="retried", arguments=True).jobs[0].arguments == {"x": -1}
    assert jobs.gather.status() == "cancelled"


def test_large_arguments_keep_their_small_values_until_the_queue_keeps_more(broker, client):
    calls = [{"x": 1}, {"x": 2, "weights": [0.5] * 10_000}, {"x": 3}]
    jobs = scaled.submit_many(client, calls)

    def listed():
        rows = client.search_jobs("rerun", arguments=True, newest=False).jobs
        return [(row.arguments, row.has_all_arguments) for row in rows]

    expected = [({"x": 1}, True), ({"x": 2}, False), ({"x": 3}, True)]
    assert listed() == expected
    broker.run_tasks("rerun", [scaled])
    assert listed() == expected
    with pytest.raises(penstock.InvalidArgument, match=r"rerun/1 were not kept.*others run again as rerun/3-4"):
        jobs.retry(status="done")
    client.configure("rerun", max_kept_arguments="1MiB")
    jobs = scaled.submit_many(client, calls)
    broker.run_tasks("rerun", [scaled])
    jobs.retry(status="done")
    assert listed()[5:] == [(each, True) for each in calls * 2]


@pytest.mark.parametrize("options", [{"status": "queued"}, {"status": []}, {"memory": "much"}, {"cores": -1}])
def test_wrong_options_are_refused(client, options):
    with pytest.raises(penstock.InvalidArgument, match=next(iter(options))):
        scaled.submit_many(client, [{"x": 1}]).retry(**options)


@pytest.mark.long
def test_the_command_line_retries_by_status_and_warns_of_missing_arguments(desk):
    queue, client = desk.queue, desk.client
    client.submit_many(queue, [{"seed": 1}, {"seed": 2, "weights": [0.5] * 200}, {"seed": float("inf")}], create=True)
    client.settle(complete={message.lease_token: "old" for message in client.lease_messages(queue, 2)})
    client.job(f"{queue}/2").cancel()
    table = desk.penstock("job", "result", f"{queue}/0-2", "--csv=-")
    assert [line.split(",")[5] for line in table.stdout.splitlines()] == ["seed", "1", "2", "inf"]
    assert "1 of the rows lack some arguments" in table.stderr
    assert "--status done" in desk.penstock("job", "retry", f"{queue}/0", code=2).stderr
    desk.penstock("job", "retry", f"{queue}/0", "--status=done", "--memory=1GiB")
    desk.penstock("job", "retry", queue, "--status=cancelled")
    assert client.job(f"{queue}/3").describe().needs == {"memory_bytes": 1 << 30}
    client.settle(complete={message.lease_token: "new" for message in client.lease_messages(queue, 2)})
    assert desk.penstock("job", "result", f"{queue}/0-2", "--latest").stdout.split() == ['"new"', '"old"', '"new"']
    assert "--latest" in desk.penstock("job", "result", f"{queue}/0").stderr


@pytest.mark.parametrize("seed", range(8))
def test_a_rerun_always_has_the_message_of_its_job_and_no_log_entry_leaks(seed):
    random, world = Random(seed), World()
    ana = Client(world, "ana")
    ana.do("create", name="q", kind="queue", options={"max_failures": 1})
    messages, reruns = [], 0
    for step in range(150):
        action = random.choice(["send", "finish", "finish", "cancel", "rerun", "rerun", "rerun", "forget", "restart"])
        some = {"queue": "q", "offset": random.randrange(len(messages) or 1), "count": random.choice([1, 1, 3])}
        if action == "send":
            new = [(b"%d-%d" % (step, n), random.choice([None, {"h": 1}, {"h": step}])) for n in range(3)]
            payload = pack_payload([body for body, _ in new], [header for _, header in new])
            assert ana.do("append", payload, queue="q", count=3).ok
            messages += new
        elif action == "finish":
            finish(ana, random, messages)
        elif action == "rerun" and (reply := ana.do("job_rerun", **some)).status == "ok":
            assert reply.body["offset"] == len(messages)
            messages += messages[some["offset"] : some["offset"] + reply.body["count"]]
            reruns += 1
            assert ana.do("job_rerun", **some).status == "NotFound"
        elif action in ("cancel", "forget"):
            ana.do(f"job_{action}", **some)
        elif action == "restart":
            world.restart(clean=random.random() < 0.5)
            pulls, ana = ana.other, Client(world, "ana", ana.session)
            ana.other = pulls  # A pull with a number that was used before would get its old reply again.
    assert reruns > 3
    for name in ("q", "q.dead"):
        ana.do("delete", name=name)
    for _ in range(5):
        world.advance(1_000)
    assert world.node.context.state.references.shared == {}


def finish(ana, random, messages):
    """Lease a few jobs, check their messages, and complete or reject them."""
    pulled = ana.pull("q", random.randint(1, 4))
    own = [{"h": header["h"]} if header and "h" in header else None for header in pulled.headers or []]
    if pulled.ok["lease"] is None:
        return
    assert [*zip(pulled.bodies, own or [None] * len(pulled.bodies), strict=True)] == [
        messages[at] for at in pulled.offsets
    ]
    lease = {"lease": pulled.ok["lease"], "ranges": [[offset, 1] for offset in pulled.offsets]}
    results = pack_payload([b"penstock-options"] * len(pulled.offsets))
    assert (ana.do("reject", **lease) if random.random() < 0.3 else ana.do("complete", results, **lease)).status == "ok"
