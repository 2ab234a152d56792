"""A retry never uses a saved step that came from another result of a parent, unless the caller asks for that."""

import asyncio

import msgpack
import pytest

import penstock
from penstock.client.jobs import retries, saved_steps
from penstock.protocol import values
from penstock.testing import Broker

pytestmark = pytest.mark.slow


class Pipeline:
    """A parent that is done, and a child that has saved what it got and then died."""

    def __init__(self, broker):
        self.broker, self.client = broker, broker.connect()
        self.input, self.is_broken, self.saves = 1, True, "step"

        @penstock.task(queue="first", max_failures=1)
        def load():
            if isinstance(self.input, Exception):
                raise self.input
            return self.input

        @penstock.task(queue="second", max_failures=1)
        def report(given=None):
            job = penstock.current_job()
            if self.saves == "state" and job.saved is None:
                job.save([given])
            used = job.step("use", lambda: given) if self.saves == "step" else given
            if self.is_broken:
                raise ValueError("the report is broken")
            return used

        self.load, self.report = load, report

    def start(self, link=lambda parent: {"given": parent}):
        self.parent = self.load.submit(self.client)
        arguments = link(self.parent)
        self.child = self.report.options(after=arguments.pop("after", None)).submit(self.client, **arguments)
        self.work()
        self.is_broken = False

    def rerun_parent(self, new_input):
        self.input = new_input
        self.client.job_array(self.parent.id).retry(status="done")
        self.work()

    def work(self):
        self.broker.run_tasks("first", self.load, until_empty=True)
        self.broker.run_tasks("second", self.report, until_empty=True)

    def finish(self):
        self.work()
        return self.client.job_array(self.child.id).latest()[0].result(0)

    def count_jobs(self):
        return [self.client.count_jobs(queue) for queue in ("first", "second")]


@pytest.fixture
def pipeline():
    with Broker() as broker:
        yield Pipeline(broker)


WAYS = {
    "job": lambda client, **choice: client.job("second/0").retry(**choice),
    "once": lambda client, **choice: client.job("second/0").retry(once="key", **choice),
    "queue": lambda client, **choice: client.retry_dead("second", **choice),
    "array": lambda client, **choice: client.jobs("second").retry(**choice),
    "needs": lambda client, **choice: client.job_array("second/0").retry(time_limit="1h", **choice),
    "last job": lambda client, **choice: client.job("second/1").retry(**choice),
    "last array": lambda client, **choice: client.job_array("second/1").retry(**choice),
    "cancelled": lambda client, **choice: client.job_array("second/1").retry(status="cancelled", **choice),
}


@pytest.mark.parametrize(("choice", "result"), [("fresh", 2), ("keep_steps", 1)])
@pytest.mark.parametrize("way", WAYS)
def test_a_changed_argument_needs_a_choice(pipeline, caplog, way, choice, result):
    pipeline.start()
    pipeline.report.submit(pipeline.client, pipeline.child)  # The dead child cancels this job.
    pipeline.rerun_parent(2)
    counts = pipeline.count_jobs()
    with pytest.raises(penstock.InvalidArgument, match="first/0 was retried as first/1, which has another") as caught:
        WAYS[way](pipeline.client)
    assert "retry second/0 with fresh=True to run the steps again, or with keep_steps=True" in caught.value.hint
    assert pipeline.count_jobs() == counts

    WAYS[way](pipeline.client, **{choice: True})
    assert pipeline.finish() == result
    assert "saved steps" not in caplog.text


@pytest.mark.parametrize("way", WAYS)
def test_the_choices_exclude_each_other(pipeline, way):
    pipeline.start()
    with pytest.raises(penstock.InvalidArgument, match="cannot both"):
        WAYS[way](pipeline.client, fresh=True, keep_steps=True)


@pytest.mark.parametrize(
    "result", [None, {"rows": [1, 2]}, pytest.param(bytes(5 << 20), marks=pytest.mark.slow, id="large")]
)
def test_an_equal_result_keeps_the_steps(pipeline, caplog, result):
    pipeline.input = result
    pipeline.start()
    pipeline.rerun_parent(result)
    assert "use" in pipeline.child.retry().describe().saved
    assert pipeline.finish() == result
    assert "saved steps" not in caplog.text


@pytest.mark.long
def test_large_results_of_one_size_are_told_apart(pipeline):
    pipeline.input = bytes(5 << 20) + b"a"
    pipeline.start()
    pipeline.rerun_parent(bytes(5 << 20) + b"b")
    with pytest.raises(penstock.InvalidArgument, match="another result"):
        pipeline.child.retry()


def test_only_the_order_of_a_set_is_no_change():
    code = msgpack.unpackb(values.pack({"a"})).code
    ab, ba, ac = (msgpack.packb([msgpack.ExtType(code, msgpack.packb([*items]))]) for items in ("ab", "ba", "ac"))
    assert saved_steps._is_same_value(ab, ba)
    assert not saved_steps._is_same_value(ab, ac)
    assert not saved_steps._is_same_value(values.pack(1), values.pack(True))


def test_saved_state_counts_as_a_step(pipeline):
    pipeline.saves = "state"
    pipeline.start()
    pipeline.rerun_parent(2)
    with pytest.raises(penstock.InvalidArgument, match="another result"):
        pipeline.child.retry()


def test_a_job_without_saved_values_takes_the_new_result(pipeline):
    pipeline.saves = None
    pipeline.start()
    pipeline.rerun_parent(2)
    pipeline.child.retry()
    assert pipeline.finish() == 2


@pytest.mark.parametrize("has_argument", [False, True])
@pytest.mark.parametrize("new_input", [1, 2])
def test_a_parent_in_after_counts_too(pipeline, has_argument, new_input):
    given = pipeline.load.submit(pipeline.client) if has_argument else 1
    pipeline.start(lambda parent: {"after": parent, "given": given})
    pipeline.rerun_parent(new_input)
    if new_input != 1:
        with pytest.raises(penstock.InvalidArgument, match="which has another result"):
            pipeline.child.retry()
    pipeline.child.retry(keep_steps=new_input != 1)
    assert pipeline.finish() == 1


def test_an_argument_counts_beside_a_parent_in_after(pipeline):
    other = pipeline.load.submit(pipeline.client)
    pipeline.start(lambda parent: {"after": other, "given": {"nested": (parent,)}})
    pipeline.rerun_parent(2)
    with pytest.raises(penstock.InvalidArgument, match="first/1 was retried as first/2"):
        pipeline.child.retry()


def test_an_unfinished_parent_is_refused_until_it_has_returned_the_same(pipeline):
    pipeline.start()
    pipeline.client.job_array("first/0").retry(status="done")
    with pytest.raises(penstock.InvalidArgument, match="first/1, which has not finished"):
        pipeline.child.retry()
    pipeline.work()
    pipeline.child.retry()
    assert pipeline.finish() == 1


def test_a_failed_retry_of_the_parent_is_refused(pipeline):
    pipeline.start()
    pipeline.rerun_parent(ValueError("no input"))
    with pytest.raises(penstock.InvalidArgument, match="first/1, which is dead"):
        pipeline.child.retry()


def test_a_result_that_is_gone_is_a_doubt():
    assert saved_steps._explain_missing_result("expired", "done") == "and its old result is no longer kept"


def test_a_parent_that_the_same_retry_runs_again_is_refused(pipeline):
    pipeline.is_broken = False
    parent = pipeline.report.submit(pipeline.client, 1)
    pipeline.broker.run_tasks("second", pipeline.report)
    pipeline.is_broken = True
    pipeline.report.submit(pipeline.client, parent)
    pipeline.broker.run_tasks("second", pipeline.report)
    with pytest.raises(penstock.InvalidArgument, match="this retry also runs its parent second/0 again"):
        pipeline.client.job_array("second/0-1").retry(status="done,dead")
    assert pipeline.client.describe("second").unfinished == 0


def test_a_refusal_in_a_later_part_says_what_was_retried(pipeline, monkeypatch):
    monkeypatch.setattr(retries, "RETRY_MAX", 1)
    pipeline.report.submit(pipeline.client, 0)
    pipeline.start()
    pipeline.rerun_parent(2)
    with pytest.raises(penstock.InvalidArgument, match="only the oldest 1 jobs were retried; retry second/1 with"):
        pipeline.client.retry_dead("second")


def test_asyncio_has_the_same_choices(pipeline):
    async def retry():
        async with await penstock.connect_async(pipeline.broker.endpoints) as client:
            for method in (client.job("second/0").retry, client.job_array("second/0").retry):
                with pytest.raises(penstock.InvalidArgument, match="another result"):
                    await method()
            await client.job_array("second/0").retry(keep_steps=True)

    pipeline.start()
    pipeline.rerun_parent(2)
    asyncio.run(retry())
    assert pipeline.finish() == 1
