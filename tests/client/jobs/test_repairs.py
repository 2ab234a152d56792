"""Retries of jobs that have parents, gather jobs with `after`, and the warnings of `schedules.add`."""

import pytest

import penstock
from penstock.broker.requests import latest_parents
from penstock.client.jobs import retries
from penstock.testing import Broker

pytestmark = pytest.mark.slow


@pytest.fixture
def lab():
    with Broker() as broker:
        yield Lab(broker)


class Lab:
    """Jobs that the test completes or rejects by hand."""

    def __init__(self, broker):
        self.broker, self.client = broker, broker.connect()
        for queue in ("first", "second"):
            self.client.create_queue(queue)

    def end(self, queue, is_good=True):
        with self.client.consumer(queue, prefetch=0) as consumer:
            for message in consumer.receive_many(1000, timeout=0):
                message.complete(1) if is_good else message.reject()

    def run_again(self, job):
        return self.client.job_array(job.id).retry(status="done")[0]

    def kill_mixed_jobs(self):
        """Return a parent that is done, and four dead jobs, of which the second and the last have that parent."""
        parent = self.client.submit("first", 0)
        self.end("first")
        jobs = [self.client.submit("second", at, after=parent if at % 2 else None) for at in range(4)]
        self.end("second", is_good=False)
        return parent, jobs


def list_parents(jobs):
    return [[*job.describe().parents] for job in jobs]


WAYS = {
    "queue": lambda client, jobs: client.retry_dead("second"),
    "parts": lambda client, jobs: [*client.retry_dead("second", limit=3), *client.retry_dead("second", limit=3)],
    "array": lambda client, jobs: client.job_array("second/0-3").retry(),
    "each": lambda client, jobs: [job.retry() for job in jobs],
}


@pytest.mark.parametrize("way", WAYS)
def test_a_retry_takes_the_latest_retry_of_its_parent(lab, way):
    parent, jobs = lab.kill_mixed_jobs()
    newer = lab.run_again(parent)
    lab.end("first")
    lab.broker.advance("3d")
    again = WAYS[way](lab.client, jobs)
    assert [job.describe().arguments for job in again] == [0, 1, 2, 3]
    assert list_parents(again) == [[], [newer.id], [], [newer.id]]
    assert newer.result(0) == 1


@penstock.task(queue="second")
def summarize(given=None):
    return given


@pytest.mark.parametrize(("link", "retried"), [("argument", 1), ("after", 0), ("both", 0)])
def test_a_repair_retries_the_parent_of_a_released_job_only_if_that_job_needs_its_result(lab, link, retried):
    other = lab.client.submit("first", 0)
    lab.end("first")
    parent = lab.client.submit("first", 1)
    lab.end("first", is_good=False)
    options = {} if link == "argument" else {"after": parent}
    given = {"argument": parent, "after": None, "both": other}[link]
    released = summarize.options(on_failure="release", **options).submit(lab.client, given)
    last = summarize.submit(lab.client, released)
    lab.end("second", is_good=False)
    again = last.retry()
    assert lab.client.describe("first").unfinished == retried
    assert lab.client.describe("second").ready == 1 - retried
    for queue in ("first", "second", "second"):
        lab.end(queue)
    assert again.status() == "done"


def test_a_retry_that_was_cancelled_by_hand_is_passed_over_with_a_warning(lab, caplog):
    parent, jobs = lab.kill_mixed_jobs()
    newer = lab.run_again(parent)
    lab.end("first")
    lab.run_again(newer).cancel()
    assert list_parents([jobs[1].retry()]) == [[newer.id]]
    assert f"the latest retry of job {newer.id} was cancelled" in caplog.text


def test_jobs_whose_parents_are_unchanged_are_retried_in_one_commit(lab):
    lab.kill_mixed_jobs()
    before = lab.client.cluster().commit
    assert len(lab.client.retry_dead("second")) == 4
    assert lab.client.cluster().commit == before + 1


def test_a_repeated_key_returns_the_same_retries_and_changes_nothing(lab):
    parent, jobs = lab.kill_mixed_jobs()
    lab.run_again(parent)
    lab.end("first")
    one, others = jobs[1].retry(once="one"), lab.client.retry_dead("second", once="others")
    lab.end("second", is_good=False)
    assert lab.client.job(jobs[1].id).retry(once="one").id == one.id
    assert lab.client.retry_dead("second", once="others").id == others.id
    with pytest.raises(penstock.InvalidArgument, match="another request"):
        lab.client.retry_dead("first", once="others")
    assert lab.client.describe("second").unfinished == 0


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize("step", [0, 1])
def test_a_failover_or_an_interruption_during_a_retry_submits_each_job_once(lab, monkeypatch, step, is_interrupted):
    def rerun_and_fail(args):
        body = yield from rerun_batch(args)
        if next(steps, None) == step:
            lab.broker.crash_primary()
            if is_interrupted:
                raise KeyboardInterrupt
        return body

    lab.run_again(lab.kill_mixed_jobs()[0])
    lab.client.submit("second", 4)
    lab.end("second", is_good=False)
    rerun_batch, steps = retries.rerun_batch, iter(range(2))
    monkeypatch.setattr(retries, "rerun_batch", rerun_and_fail)
    if is_interrupted:
        with pytest.raises(KeyboardInterrupt):
            lab.client.retry_dead("second", once="key")
    assert [job.describe().arguments for job in lab.client.retry_dead("second", once="key")] == [0, 1, 2, 3, 4]
    assert lab.client.describe("second").unfinished == 5


@pytest.mark.parametrize("status", ["dead", "cancelled"])
def test_a_repair_is_refused_if_a_purge_has_cancelled_one_of_its_jobs(lab, status):
    backup = lab.client.submit("first", 0)
    by_hand, deletion = lab.client.submit("second", 0), lab.client.submit("second", 1, after=backup)
    last = lab.client.submit("second", 2, after=deletion)
    by_hand.cancel()
    lab.client.purge("first")
    with pytest.raises(penstock.InvalidArgument, match=f"{backup.id}, which has expired or was purged"):
        lab.client.job_array(f"{by_hand.id},{last.offset}").retry(status=status)
    assert lab.client.describe("second").unfinished == 0


def test_a_parent_that_has_expired_since_its_success_only_causes_a_warning(lab, caplog):
    lab.client.configure("first", result_ttl="1d")
    setup = lab.client.submit("first", 0)
    lab.end("first")
    lab.broker.advance("3d")
    last = lab.client.submit("second", 0, after=[setup, lab.client.submit("first", 1)])
    lab.end("first", is_good=False)
    assert last.retry().status() == "waiting"
    assert f"does not wait for job {setup.id}" in caplog.text


def test_a_repair_checks_an_expired_parent_for_each_job_that_has_it(lab):
    setup = lab.client.submit("first", 0)
    middle = lab.client.submit("second", 0, after=setup)
    lab.client.purge("first")
    last = lab.client.submit("second", 1, after=[middle, setup])
    with pytest.raises(penstock.InvalidArgument, match=f"{setup.id}, which has expired or was purged"):
        last.retry()


@pytest.mark.parametrize("way", ["submit", "transaction"])
def test_a_repair_keeps_a_delay(lab, way):
    parent = lab.client.submit("first", 0)
    if way == "submit":
        last = lab.client.submit("second", 0, after=parent, delay="2h")
    else:
        with lab.client.transaction() as transaction:
            transaction.put(lab.client.create_table("rows").name, "key", 1)
            transaction.send("first", 1)
            transaction.send("second", 0, after=parent, delay="2h")
        last = lab.client.job(transaction.sent[1])
    lab.end("first", is_good=False)
    lab.broker.advance("1h")
    lab.broker.crash_primary()
    again = last.retry()
    lab.end("first")
    lab.broker.advance("59m")
    assert again.status() == "delayed"
    lab.broker.advance("2m")
    assert again.status() == "queued"


def test_a_gather_job_waits_for_its_own_parents_and_then_for_its_array(lab):
    earlier = lab.client.submit("second", 0)
    jobs = lab.client.submit_many("first", range(3), gather=("second", 1, {"after": earlier}))
    assert list_parents([jobs.gather]) == [[earlier.id, jobs.id]]


@pytest.mark.parametrize("first", ["delay", "after"])
def test_a_job_that_is_not_ready_does_not_hold_up_its_key(lab, first):
    lab.client.create_queue("keyed", ordered_by="key")
    lab.client.submit("keyed", 0, key="a", **{first: 100 if first == "delay" else lab.client.submit("first", 0)})
    lab.client.submit("keyed", 1, key="a")
    with lab.client.consumer("keyed") as consumer:
        assert consumer.receive(0).arguments == 1


@pytest.mark.parametrize("way", ["queue", "last job"])
def test_a_parent_whose_rerun_has_died_is_retried_before_its_child(lab, way):
    parent = lab.client.submit("first", "parent")
    lab.end("first")
    child = lab.client.submit("first", "child", after=parent)
    last = lab.client.submit("second", "last", after=child)
    lab.end("first", is_good=False)
    lab.run_again(parent)
    lab.end("first", is_good=False)
    lab.client.retry_dead("first") if way == "queue" else last.retry()
    lab.end("first")
    lab.end("first")
    assert [lab.client.job_array(job.id).latest()[0].status() for job in (parent, child)] == ["done", "done"]


def test_a_retry_warns_if_a_dead_rerun_of_its_parent_cancels_it(lab, caplog):
    parent, jobs = lab.kill_mixed_jobs()
    lab.run_again(parent)
    lab.end("first", is_good=False)
    assert jobs[1].retry().retry().status() == "waiting"
    assert "retry it to repair the pipeline" in caplog.text


def test_the_warning_about_a_cancelled_retry_covers_every_job(lab, caplog):
    parents = lab.client.submit_many("first", range(2))
    lab.end("first")
    for parent in parents:
        lab.client.submit("second", 0, after=parent)
    lab.end("second", is_good=False)
    for parent, is_good in zip(parents, (True, False), strict=True):
        lab.run_again(parent)
        lab.end("first", is_good)
    assert [job.status() for job in lab.client.retry_dead("second")] == ["queued", "cancelled"]
    assert "the retry second/3 is cancelled" in caplog.text


def test_a_forgotten_job_is_not_retried_with_its_old_parent(lab):
    parent, jobs = lab.kill_mixed_jobs()
    lab.run_again(parent)
    jobs[1].forget()
    with pytest.raises(penstock.InvalidArgument, match=f"job {jobs[1].id} was forgotten"):
        lab.client.retry_dead("second")
    assert lab.client.describe("second.dead").ready == 4
    assert len(lab.client.job_array("second/0-3").retry()) == 3


@pytest.mark.parametrize("way", ["queue", "array", "job"])
def test_a_retry_that_cannot_name_all_new_parents_is_refused(lab, monkeypatch, way):
    monkeypatch.setattr(latest_parents, "PARENTS_MAX", 2)
    parents = lab.client.submit_many("first", range(3))
    lab.end("first")
    job = lab.client.submit("second", 0, after=parents)
    lab.end("second", is_good=False)
    lab.run_again(parents[1])
    ways = {"queue": lambda: lab.client.retry_dead("second"), "array": lab.client.job_array(job.id).retry}
    with pytest.raises(penstock.InvalidArgument, match="more than 2 ranges"):
        ways.get(way, job.retry)()
    assert lab.client.describe("second").unfinished == 0


def test_a_cancelled_retry_of_one_parent_leaves_the_retries_of_its_neighbours(lab):
    parents = lab.client.submit_many("first", range(3))
    lab.end("first")
    job = lab.client.submit("second", 0, after=parents)
    lab.end("second", is_good=False)
    lab.client.job_array("first/0-2").retry(status="done")[1].cancel()
    assert list_parents([job.retry()]) == [["first/3", "first/1", "first/5"]]
