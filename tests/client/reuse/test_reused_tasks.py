"""Tasks and executors with `reuse` on a shared broker."""

import logging

import pytest
import reused_tasks
from reused_tasks import price, versioned

import penstock
from penstock import task
from penstock.client.connection.operations import forget_jobs
from penstock.client.reuse.stored import StoredResults
from penstock.executor.futures.reader import FutureReader
from penstock.executor.reuse import calls as reuse_calls


def calls(*sigmas):
    return [{"sigma": sigma} for sigma in sigmas]


@pytest.mark.long
@pytest.mark.slow
def test_only_missing_failed_old_and_forced_calls_run(broker, client, caplog):
    caplog.set_level(logging.INFO)
    first = price.submit_many(client, calls(1, 1.0, True, "bad", 1))
    assert first.id == "reused/0-3,0"
    assert price.submit(client, 1).id == "reused/0", "an unfinished job is joined"
    broker.run_tasks("reused", [price])
    second = price.submit_many(client, calls(5, True, "bad", 1.0, 1))
    assert [job.offset for job in second] == [4, 2, 5, 1, 0]
    assert caplog.messages[-1] == "price: 3 reused, 2 to run"
    broker.run_tasks("reused", [price])
    assert repr([each.value for each in second.outcomes()]) == "[[5, 5], [True, True], None, [1.0, 1.0], [1, 1]]"
    table = second._table()
    rows = [row for _ in range(5) if not table.over for row in client._run(table.more())]
    assert [row["arguments"] for row in rows] == calls(5, True, "bad", 1.0, 1)

    forced = price.options(reuse=False).submit(client, 1)
    assert (forced.offset, price.submit(client, 1).offset) == (6, 6)
    broker.run_tasks("reused", [price])
    broker.advance("2m")
    assert price.submit(client, 1).offset == 6
    assert price.options(reuse="1m").submit(client, 1).offset == 7
    assert price.options(headers={"mode": "other"}).submit(client, 1).offset == 8
    assert price.options(after=forced).submit(client, 1).offset == 9
    assert price.options(reuse=False).submit_many(client, calls(1, 1, 1)).id == "reused/10-12"
    assert "price runs again, because its job has the option after" in caplog.messages


@pytest.mark.slow
def test_a_global_counts_unless_the_task_has_a_version(broker, client, monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    monkeypatch.setenv("PENSTOCK_EXPLAIN_REUSE", "1")
    before = price.submit(client, 1), versioned.submit(client, 1)
    broker.run_tasks("reused", [price]), broker.run_tasks(versioned.queue, [versioned])
    monkeypatch.setattr(reused_tasks, "FACTOR", 3)
    assert (price.submit(client, 1).id, versioned.submit(client, 1).id) == ("reused/1", before[1].id)
    assert caplog.messages[-1].endswith("changed since the last run: the value of FACTOR in reused_tasks")


def test_adding_a_version_is_not_reported_as_a_change_of_the_code(client, caplog):
    caplog.set_level(logging.INFO)
    price.submit_many(client, calls(1))
    task(queue="reused", reuse="30d", version="1")(price.function).submit_many(client, calls(1))
    assert caplog.messages[-1] == "price: 0 reused, 1 to run (changed since the last run: the version)"


def test_a_result_of_a_plain_consumer_is_not_reused(client):
    price.submit(client, 1)
    client.settle(complete={client.lease_messages("reused")[0].lease_token: "anything"})
    assert price.submit(client, 1).offset == 1


def test_a_queue_that_forgets_too_early_is_reported(client, caplog):
    client.create_queue("reused", result_ttl="60d")
    price.submit(client, 1), price.submit(client, 2)
    (warning,) = (record.getMessage() for record in caplog.records if record.levelno == logging.WARNING)
    assert warning.startswith("reuse is 30d, but the unique of the queue reused is 1d")


@pytest.mark.parametrize("options", [{"reuse": "soon"}, {"reuse": 0}, {"version": "2"}, {"reuse": True, "version": 2}])
def test_wrong_options_are_refused(options):
    with pytest.raises(penstock.InvalidArgument, match=r"reuse|version"):
        task(queue="refused", **options)(len)


@pytest.mark.slow
def test_futures_share_a_job_and_only_the_first_can_cancel_it(broker, client):
    with penstock.Executor(client) as executor:
        first, twin, cancelled = (executor.submit(price, 7) for _ in range(3))
        assert (twin.job_id, cancelled.cancel(), client.job(first.job_id).status()) == (first.job_id, True, "queued")
        results = executor.map(price, [8, 7, 8])
        broker.run_tasks("reused", [price])
        assert (first.result(60), twin.result(60), [*results]) == ([7, 7], [7, 7], [[8, 8], [7, 7], [8, 8]])
        assert executor.submit(price, 8).done()
    assert client.describe("reused").next == 2


def test_the_future_that_has_submitted_a_job_cancels_it(client):
    with penstock.Executor(client) as executor:
        future = executor.submit(price, 7)
        assert future.cancel()
        assert client.job(future.job_id).status() == "cancelled"


@pytest.mark.slow
def test_a_result_that_is_deleted_just_after_the_lookup_is_computed_again(broker, client, monkeypatch):
    price.submit(client, 1)
    broker.run_tasks("reused", [price])
    fetch_results = reuse_calls._fetch_results

    def delete_and_fetch(queue, offsets, *args, **kwargs):
        yield from forget_jobs(queue, [(0, 1)])
        return (yield from fetch_results(queue, offsets, *args, **kwargs))

    monkeypatch.setattr(reuse_calls, "_fetch_results", delete_and_fetch)
    with penstock.Executor(client) as executor:
        future = executor.submit(price, 1)
        broker.run_tasks("reused", [price])
        assert (future.job_id, future.result(60)) == ("reused/1", [1, 1])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sigma", "owner", "step"),
    [
        pytest.param(1, FutureReader, "adopt", id="joined"),
        pytest.param(1, StoredResults, "find_again", id="joined, before its cursor"),
        pytest.param(4, FutureReader, "adopt", id="new"),
    ],
)
def test_a_job_may_finish_between_the_lookup_and_its_future(broker, client, monkeypatch, sigma, owner, step):
    price.submit(client, 1)
    take_step = getattr(owner, step)

    def finish_and_take_step(*args, **kwargs):
        broker.run_tasks("reused", [price])
        later.result(60)  # The reader has now passed the outcome of the job.
        return take_step(*args, **kwargs)

    with penstock.Executor(client) as executor:
        executor.submit(price.options(delay="1d"), 3)  # This keeps the reader and its stream alive.
        try:
            later = executor.submit(price, 2)
            monkeypatch.setattr(owner, step, finish_and_take_step)
            assert executor.submit(price, sigma).result(20) == [sigma, sigma]
        finally:
            executor.shutdown(cancel_futures=True)


MODEL = """
import penstock

@penstock.task(queue=QUEUE, reuse="30d"{options})
def model({parameters}):
    return {result}

if __name__ == "__main__":
    import sys
    with penstock.connect() as client:
        jobs = model.submit_many(client, [{{"x": 1}}, {{"x": 2}}])
        print(jobs.id.partition("/")[2], jobs.results(60))
"""
KINDS = {
    "plain": ("", "x", "x * {}"),
    "batch": (", batch=True", "jobs", "[job['x'] * {} for job in jobs]"),
    "collective": (", ranks='all'", "comm, x", "x * {}"),
}


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_result_from_a_pool_with_other_code_is_not_reused(desk, kind):
    options, parameters, result = KINDS[kind]

    def run(factor):
        text = MODEL.format(options=options, parameters=parameters, result=result.format(factor))
        return desk.python(text, "model.py")

    desk.write("model.py", MODEL.format(options=options, parameters=parameters, result=result.format(2)))
    desk.pool("--tasks=model")
    assert [run(2).stdout, run(2).stdout, run(3).stdout] == ["0-1 [2, 4]\n"] * 2 + ["2-3 [2, 4]\n"]
    desk.pools[0].terminate(), desk.pools[0].wait()
    desk.pool("--tasks=model")
    again = run(3)
    assert (again.stdout, "came from a pool with other code" in again.stderr) == ("4-5 [3, 6]\n", True)


BY_NAME = """
import penstock, helper
with penstock.Executor(queue=QUEUE, reuse=True) as executor:
    future = executor.submit(helper.scale, 1)
    print(future.job_id[-1], future.result(60))
"""


@pytest.mark.long
@pytest.mark.slow
def test_calls_by_name_and_bundled_tasks_are_reused(desk):
    desk.write("helper.py", "def scale(x): return 2 * x")
    desk.pool("--allow=helper")
    assert [desk.python(BY_NAME).stdout for _ in range(2)] == ["0 2\n"] * 2
    desk.write("helper.py", "def scale(x): return 30 * x")
    assert "runs another version of helper" in desk.python(BY_NAME, code=1).stderr
    desk.pools[0].terminate(), desk.pools[0].wait()
    desk.pool("--allow=*")
    assert [desk.python(BY_NAME).stdout for _ in range(2)] == ["2 30\n"] * 2
    bundled = MODEL.format(options=", bundle=True", parameters="x", result="5 * x")
    assert [desk.python(bundled).stdout for _ in range(2)] == ["3-4 [5, 10]\n"] * 2


@pytest.mark.long
@pytest.mark.slow
def test_another_user_can_neither_plant_a_result_nor_have_code_run_unasked(with_users):
    ana, bob = with_users
    own = price.submit(ana, 1)
    id = own.describe().own_id
    own.cancel()
    planted = bob.submit("reused", {"sigma": 666}, task="price", id=id, if_exists="join")
    assert price.submit(ana, 1).describe().arguments == {"sigma": 1}
    assert price.submit(bob, 1).offset not in (own.offset, planted.offset)
    command = bob.submit_command(["true"])
    with pytest.raises(penstock.PermissionDenied, match="runs code that bob has chosen"):
        ana.job(command.id).run_here()
    assert ana.job(command.id).run_here(trust=True)["exit_code"] == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("earlier", "later", "joins"),
    [
        ({"memory": "100TiB"}, {"memory": "100MiB"}, False),
        ({"gpus": 1}, {}, False),
        ({"ttl": "1m"}, {}, False),
        ({"ttl": "1m"}, {"ttl": "1m"}, True),
        ({}, {"max_failures": 9}, False),
        ({"time_limit": 1}, {"time_limit": 30}, False),
        ({"delay": "1d"}, {}, False),
        ({"due": "2035-01-01 00:00"}, {"delay": "1h"}, False),
        ({}, {"priority": 9}, False),
        (
            {"time_limit": 30, "memory": 123_456_789, "cores": 1},
            {"time_limit": 30, "memory": 123_456_789, "cores": 1},
            True,
        ),
        ({"delay": "1h"}, {"delay": "1h"}, True),
        ({"priority": 3}, {"delay": "1h"}, True),
    ],
)
def test_a_call_joins_only_a_job_that_serves_it_as_well(client, earlier, later, joins):
    first = price.options(**earlier).submit(client, 1)
    second = price.options(**later).submit(client, 1)
    assert (second.id == first.id) == joins
    with penstock.Executor(client, **later) as executor:
        assert executor.submit(price, 1).job_id == second.id
        second.cancel()


@pytest.mark.slow
def test_the_result_of_a_corrected_call_is_reused_before_and_after_the_mistake_is_cancelled(broker, client):
    mistake, corrected = price.options(delay="1d").submit(client, 1), price.submit(client, 1)
    broker.run_tasks("reused", [price])
    assert price.submit(client, 1).id == corrected.id
    mistake.cancel()
    assert price.submit(client, 1).id == corrected.id


@pytest.mark.slow
def test_equal_calls_of_one_array_do_not_share_a_job_with_other_needs_or_a_later_start(client):
    assert (
        price.options(needs=[{"gpus": 8}, None, {"gpus": 8}]).submit_many(client, calls(1, 1, 1)).id == "reused/0-1,0"
    )
    assert price.options(delays=["1d", 0, "2d"]).submit_many(client, calls(2, 2, 2)).id == "reused/2-3,2"


@pytest.mark.slow
def test_labelled_calls_are_reused_and_never_show_the_labels_of_another_call(broker, client):
    def submit(*samples):
        jobs = price.options(labels=[{"sample": each} for each in samples]).submit_many(client, calls(1, 1, 2))
        broker.run_tasks("reused", [price])
        table = client.job_array(jobs.id)._table()
        rows = [row for _ in range(3) if not table.over for row in client._run(table.more())]
        assert tuple(row["labels"]["sample"] for row in rows) == samples
        return jobs.id

    assert [submit(*"abc"), submit(*"abc"), submit(*"abd")] == ["reused/0-2", "reused/0-2", "reused/0-1,3"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "id"), [({}, "reused/0"), ({"reuse": False}, "reused/1"), ({"reuse": "1m"}, "reused/1")]
)
def test_the_stricter_reuse_of_an_executor_applies_to_a_task(broker, client, options, id):
    price.submit(client, 1)
    broker.run_tasks("reused", [price])
    broker.advance("2m")
    with penstock.Executor(client, **options) as executor:
        found = executor.submit(price, 1).job_id
        broker.run_tasks("reused", [price])
    assert found == id
