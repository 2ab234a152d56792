"""The results of an array expire together, and the calls of a study hand on their saved values."""

from random import Random

import pytest
from kit.world import Client, World

from penstock.broker.node.retention import REVIEW_MS, SCAN_MS, RetentionScan
from penstock.broker.node.turn_context import Limits
from penstock.broker.queues import job_arrays
from penstock.protocol import wire
from penstock.protocol.limits import ARRAYS_OF_JOB_MAX
from penstock.protocol.reuse import INPUTS, TESTING_WORKER

from .test_access import Office

TTL_MS = 30_000
OVER_MS = TTL_MS + 2 * SCAN_MS


@pytest.fixture
def world():
    return World(limits=Limits(session_timeout_ms=10**9))


@pytest.fixture
def ana(world):
    ana = Client(world, "ana")
    ana.do("create", name="jobs", kind="queue", options={"max_failures": 1, "result_ttl_ms": TTL_MS})
    return ana


def submit(ana, count, **args):
    return ana.do("append", wire.pack_payload([b"x"] * count), queue="jobs", count=count, **args).ok["offset"]


def work(ana, count=1, op="complete"):
    pulled = ana.pull("jobs", count)
    results = wire.pack_payload([b"r"] * count) if op == "complete" else None
    assert ana.do(op, results, lease=pulled.ok["lease"], ranges=[[at, 1] for at in pulled.offsets]).status == "ok"


def kept(world):
    outcomes = world.node.context.state.queues["jobs"].outcomes.between(0)
    return [at for it in outcomes for at in range(it.first, it.first + it.count)]


def assert_no_rows(world):
    world.restart(clean=True)
    disk = world.node.context.state.rows.disk
    assert not [row for prefix in (b"A", b"E", b"M") for row in disk.rows("cells", prefix, prefix + b"\xff", 1)]


@pytest.mark.parametrize("clean", [False, True])
def test_results_expire_together_and_other_jobs_do_not_wait(world, ana, clean):
    submit(ana, 1), submit(ana, 3, array=True)
    work(ana, 3)
    world.restart(clean)
    world.advance(3 * TTL_MS)
    assert kept(world) == [1, 2]
    work(Client(world, "bob"))
    world.restart(clean)
    world.advance(TTL_MS - 1_000)
    assert kept(world) == [1, 2, 3]
    world.advance(2 * SCAN_MS)
    assert kept(world) == []
    assert_no_rows(world)


@pytest.mark.parametrize(("how", "op"), [("reject", "job_retry"), ("reject", "job_rerun"), ("complete", "job_rerun")])
def test_a_retry_reopens_its_array(world, ana, how, op):
    submit(ana, 2, array=True)
    work(ana), work(ana, op=how)
    world.advance(TTL_MS // 2)
    assert ana.do(op, queue="jobs", offset=1).ok["offset"] == 2
    world.advance(3 * TTL_MS)
    assert kept(world) == [0, 1]
    work(ana)
    world.advance(OVER_MS)
    assert kept(world) == []


@pytest.mark.parametrize("end", ["purge", "delete", "ack"])
def test_arrays_without_outcomes_leave_nothing_behind(world, ana, end, monkeypatch):
    monkeypatch.setattr(job_arrays, "STEP_MAX", 2)
    for _ in range(7):
        submit(ana, 2, array=True)
    work(ana, 14, "ack") if end == "ack" else ana.do(end, name="jobs")
    world.restart(clean=True)
    world.advance(OVER_MS)
    assert_no_rows(world)


@pytest.mark.slow
def test_the_scan_passes_the_results_of_a_running_array_only_once(world, ana, monkeypatch):
    seen, unneeded = [], RetentionScan._select_unneeded
    monkeypatch.setattr(RetentionScan, "_select_unneeded", lambda *args: (seen.extend(args[2]), unneeded(*args))[1])
    submit(ana, 251, array=True)
    for _ in range(250):
        work(ana)
    world.advance(3 * REVIEW_MS)
    assert len(seen) == len(kept(world)) == 250
    work(ana)
    world.advance(OVER_MS)
    assert kept(world) == []


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_overlapping_arrays_keep_exactly_their_own_results(world, ana, seed, monkeypatch):
    monkeypatch.setattr(job_arrays, "STEP_MAX", 2)
    random, ended = Random(seed), set()
    submit(ana, 30)
    arrays = [{*random.sample(range(30), 4), *range(start, start + 3)} for start in random.sample(range(27), 5)]
    for jobs in arrays:
        ranges = [[at, 1] for at in jobs]
        array = ana.do("job_keep", queue="jobs", jobs=ranges[:3]).ok
        assert ana.do("job_keep", queue="jobs", jobs=ranges[2:], **array).ok == array
    for at in random.sample(range(30), 30):
        ana.do("job_cancel", queue="jobs", offset=at)
        ended.add(at)
        if random.random() < 0.2:
            world.restart(clean=random.random() < 0.5)
            ana = Client(world, f"ana{at}")
        world.advance(OVER_MS)
        assert {*kept(world)} == {job for jobs in arrays if jobs - ended for job in jobs & ended}
    assert_no_rows(world)


def test_wrong_arrays_are_refused(world, ana):
    submit(ana, 100)
    arrays = [ana.do("job_keep", queue="jobs", jobs=[[0, 1], [2 + at, 1]]).ok for at in range(ARRAYS_OF_JOB_MAX)]
    assert ana.do("job_keep", queue="jobs", jobs=[[0, 1], [2, 1]]).ok == arrays[0]
    assert ana.do("job_keep", queue="jobs", jobs=[[0, 2]]).status == "LimitReached"
    assert ana.do("job_keep", queue="jobs", jobs=[[99, 2]]).status == "NotFound"
    assert ana.do("job_keep", queue="jobs", jobs=[[98, 2]], ended_ms=1).status == "InvalidArgument"


@pytest.mark.parametrize("how", ["continue", "discard"])
def test_only_the_latest_unfinished_job_of_a_call_has_saved_values(world, ana, how):
    submit(ana, 1, ids=["call"], saved_values="discard")
    world.advance(10_000)
    ana.do("job_save", wire.pack_payload([b"7"]), queue="jobs", offset=0, lease=ana.pull("jobs").ok["lease"])
    world.advance(5_000)
    ana.do("job_cancel", queue="jobs", offset=0)
    world.restart(clean=True)
    ana = Client(world, "bob")
    found = [ana.do("job_find", queue="jobs", ids=["call"], reuse_ms=ms).ok.get("saved") for ms in (4_000, 9_000)]
    assert found == [None, (0,)], "the age counts from the latest save"
    submit(ana, 1, ids=["call"], join=True, saved_values=how)
    ana.do("job_forget", queue="jobs", offset=0)
    state = world.node.context.state
    assert state.get_saved_value(state.queues["jobs"], 1, "") == (b"7" if how == "continue" else None)
    work(ana)
    assert state.tables["penstock.saved"].rows == 0


def test_the_inputs_of_a_job_are_listed_only_until_it_is_run_again(world, ana):
    submit(ana, 1, ids=["call"])
    worker = Client(world, TESTING_WORKER)
    lease = worker.pull("jobs").ok["lease"]
    worker.do("job_save", wire.pack_payload([b"7"]), queue="jobs", offset=0, lease=lease, name=INPUTS)
    worker.do("complete", wire.pack_payload([b"r"]), lease=lease, ranges=[[0, 1]])
    reply = ana.do("job_find", queue="jobs", ids=["call"], reuse_ms=TTL_MS).ok
    assert (reply["stored"], reply["inputs"]) == (("done",), (0,))

    assert ana.do("job_rerun", queue="jobs", offset=0, count=1).ok
    reply = ana.do("job_find", queue="jobs", ids=["call"], reuse_ms=TTL_MS).ok
    assert (reply["stored"], reply["inputs"]) == (("retried",), ())


def statuses(world):
    outcomes = world.node.context.state.queues["jobs"].outcomes.between(0)
    return [it.status for it in outcomes for _ in range(it.count)]


@pytest.mark.parametrize("clean", [False, True])
def test_an_array_stops_at_its_limit_of_dead_jobs_and_other_jobs_stay(world, ana, clean):
    submit(ana, 6, array=True), submit(ana, 1)
    work(ana, op="reject")
    assert ana.do("job_keep", queue="jobs", jobs=[[0, 6]], max_dead=2).status == "ok"
    work(ana)
    world.restart(clean)
    bob = Client(world, "bob")
    pulled = bob.pull("jobs", 2)
    assert bob.do("reject", lease=pulled.ok["lease"], ranges=[[2, 1]]).status == "ok"
    assert statuses(world) == ["dead", "done", "dead", "cancelled", "cancelled", "cancelled"]
    assert bob.pull("jobs", 5).offsets == [6]


def test_an_array_that_is_over_its_limit_already_stops_at_once(world, ana):
    submit(ana, 3)
    work(ana, 2, "reject")
    assert ana.do("job_keep", queue="jobs", jobs=[[0, 3]], max_dead=1).status == "ok"
    assert statuses(world) == ["dead", "dead", "cancelled"]


def test_jobs_are_not_added_to_the_array_of_another_user():
    office = Office()
    office["pia"].append("q", b"x"), office.admin.append("q", b"y")
    array = office["pia"].do("job_keep", queue="q", jobs=[[0, 1]]).ok
    assert office.admin.do("job_keep", queue="q", jobs=[[1, 1]], **array).ok != array


def test_a_review_continues_behind_the_last_outcome_that_it_has_checked(world, ana, monkeypatch):
    monkeypatch.setattr("penstock.broker.node.retention.STEPS_MAX", 2)
    submit(ana, 6, array=True)
    for _ in range(5):
        work(ana)
    world.advance(OVER_MS)
    assert kept(world) == [0, 1, 2, 3, 4]
    work(ana)
    world.advance(OVER_MS)
    assert kept(world) == []


def test_a_listed_array_does_not_include_its_retries(ana):
    submit(ana, 6)
    work(ana, 6)
    assert ana.do("job_rerun", queue="jobs", offset=0, count=2).ok["offset"] == 6
    (array,) = ana.do("job_arrays", queue="jobs").ok["arrays"]
    assert (array["first"], array["count"], array["unfinished"]) == (0, 6, 0)
