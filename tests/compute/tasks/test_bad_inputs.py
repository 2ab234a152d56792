"""A few bad inputs cost a real pool little, and a broken worker is still replaced."""

import pytest
from kit.waiting import wait_until

import penstock
from penstock.testing import Broker

pytestmark = pytest.mark.slow

DOWNLOADS = """
    import asyncio, os, time
    from penstock import task
    is_broken = False

    def check(name):
        global is_broken
        is_broken |= name == "breaks"
        with open("calls", "a") as file:
            print(name, file=file)
        if is_broken or name == "gone":
            raise ConnectionError(name)

    @task(queue=QUEUE, concurrency=50)
    async def coroutine(name):
        check(name)
        while name == "huge" and not os.path.exists("release"):
            await asyncio.sleep(0.05)
        return os.getpid()

    @task(queue=QUEUE, concurrency=50)
    def thread(name):
        check(name)
        while name == "huge" and not os.path.exists("release"):
            time.sleep(0.05)
        return os.getpid()

    @task(queue=QUEUE, max_failures=1, concurrency=50)
    async def once(name):
        check(name)
        return os.getpid()
"""


def test_a_task_sees_its_failures_but_not_the_deliveries_without_one():
    seen = []

    @penstock.task(queue="work")
    def flaky():
        job = penstock.current_job()
        seen.append((job.attempt, job.failures))
        assert job.failures == 2

    with Broker() as broker, broker.connect() as client:
        flaky.submit(client)
        with client.consumer("work", prefetch=0) as busy_pool:
            busy_pool.receive(timeout=60).release().wait()
        broker.run_tasks("work", flaky)
    assert seen == [(2, 0), (3, 1), (4, 2)]


@pytest.fixture
def downloads(desk):
    """Start a pool with one worker, and return functions that submit a job and that count the calls of a name."""

    def count(name):
        return (desk.directory / "calls").read_text().split().count(name)

    def submit(task, name):
        return desk.client.submit(desk.queue, {"name": name}, task=task)

    desk.write("downloads.py", DOWNLOADS)
    desk.write("calls", "")
    desk.client.create_queue(desk.queue)
    desk.pool("--tasks=downloads", "--ranks=1")
    return submit, count


@pytest.mark.long_except("coroutine")
@pytest.mark.parametrize("task", ["coroutine", "thread"])
def test_dead_addresses_beside_a_long_download_stop_no_job_and_cost_no_process(desk, downloads, task):
    submit, count = downloads
    pid, huge = submit(task, "small").result(60), submit(task, "huge")
    wait_until(lambda: count("huge"), "the long job runs")
    gone = [submit(task, "gone") for _ in range(3)]
    wait_until(lambda: count("gone") >= 12, "the bad jobs have reached their last attempts")
    assert [submit(task, "small").result(60) for _ in range(5)] == [pid] * 5
    wait_until(lambda: submit(task, "small").result(60) and all(job.status() == "dead" for job in gone), "they die")
    assert count("gone") == 15
    assert huge.status() in ("leased", "running")
    desk.write("release", "")
    assert huge.result(60) == pid


@pytest.mark.long
def test_last_attempts_wait_for_a_new_process_while_a_broken_worker_takes_other_jobs(desk, downloads):
    submit, count = downloads
    pid = submit("coroutine", "small").result(60)
    submit("coroutine", "huge")
    wait_until(lambda: count("huge"), "the long job runs")
    submit("once", "breaks").wait(60)
    jobs = [submit("coroutine", "first")]
    wait_until(lambda: (info := jobs[0].describe()).failures == 4 and info.status == "leased", "its last attempt waits")
    # A process in doubt gets only a few retries, so the number of calls of the later jobs depends on the timing.
    jobs.append(submit("coroutine", "second"))
    wait_until(lambda: count("second"), "a later job has overtaken the last attempt")
    jobs += [submit("once", "single"), submit("coroutine", "third")]
    wait_until(lambda: count("third"), "a later job has overtaken the job with one attempt")
    assert (count("first"), count("single")) == (4, 0)
    desk.write("release", "")
    assert pid not in [job.result(60) for job in jobs]


@pytest.mark.long
@pytest.mark.mpi
@pytest.mark.parametrize("options", ["", "ranks=2"], ids=["plain", "mpi"])
def test_bad_inputs_that_good_jobs_have_followed_cost_no_new_process(desk, options):
    desk.write(
        "model.py",
        f"""
        import os
        from penstock import task

        @task(queue=QUEUE, max_failures=3, retry_delay="3s", {options})
        def convert({"comm, " if options else ""}text):
            with open("pids", "a") as file:
                print(os.getpid(), file=file)
            return float(text)
        """,
    )
    desk.client.create_queue(desk.queue)
    desk.pool("--tasks=model", "--ranks=2" if options else "--ranks=1")
    jobs = desk.client.submit_many(desk.queue, [{"text": text} for text in ["1", "n/a", "2", "?", "3", "-", "4"]])
    assert jobs.wait(60) == {"done": 4, "dead": 3}
    assert len({*(desk.directory / "pids").read_text().split()}) == (2 if options else 1)
