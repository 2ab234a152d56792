"""Real pools hand a job on if their version of its task refuses the arguments, however the job was submitted."""

import json
from functools import partial

import pytest
from kit.waiting import wait_for_log, wait_until

import penstock

pytestmark = pytest.mark.slow

HEAD = """
import dataclasses, os, pathlib, time
import penstock

@penstock.task(queue=QUEUE, name="block")
def block():
    pathlib.Path("blocked").touch()
    while not pathlib.Path("go").exists():
        time.sleep(0.02)

@penstock.task(queue=QUEUE, name="parent")
def parent():
    return 1
"""
# Each kind of task has this further parameter in its new version.
PARAMETER = ", currency='EUR'"
KINDS = {
    "plain": "@penstock.task(queue=QUEUE, name='report', max_failures=1)\ndef report(month{}): return month",
    "async": "@penstock.task(queue=QUEUE, name='report', concurrency=8)\nasync def report(month{}): return month",
    "collective": "@penstock.task(queue=QUEUE, name='report', ranks=1)\ndef report(comm, month{}): return month",
}


def start_deploy(desk, old_code, new_code):
    """Start a new pool that is busy until the file `go` exists, and then an old pool. Return the old pool's log."""
    desk.write("old/reports.py", HEAD + old_code)
    desk.write("new/reports.py", HEAD + new_code)
    desk.pool("--tasks=reports", "--grace=0s", cwd="new")
    desk.client.submit(desk.queue, {}, task="block")
    wait_until((desk.directory / "new/blocked").exists, "the long job has started")
    return desk.pool("--tasks=reports", cwd="old")


def is_handed_on(desk, job):
    return "other parameters for its task" in desk.penstock("job", "explain", job.id).stdout


def find_pool(desk, index):
    return next(pool for pool in desk.client.pools() if pool.pid == desk.pools[index].pid)


@pytest.mark.long
@pytest.mark.parametrize(
    "kind", ["plain", pytest.param("async", marks=pytest.mark.long), pytest.param("collective", marks=pytest.mark.long)]
)
def test_jobs_wait_for_the_new_pool_and_a_misspelt_argument_does_not(desk, kind):
    log = start_deploy(desk, KINDS[kind].format(""), KINDS[kind].format(PARAMETER))
    client, queue = desk.client, desk.queue
    jobs = [client.submit(queue, {"month": month, "currency": "USD"}, task="report") for month in range(30)]
    submitted = desk.penstock("job", "submit", queue, '{"month": 30, "currency": "USD"}', "--task=report", "--json")
    jobs.append(client.job(json.loads(submitted.stdout)["id"]))
    by_task = "import penstock, reports; print(reports.report.submit(penstock.connect(), month=31, currency='USD').id)"
    jobs.append(client.job(desk.python(by_task, "new/submit.py").stdout.strip()))
    misspelt = client.submit(queue, {"month": 1, "curency": "USD"}, task="report")

    assert client.submit(queue, {"month": 99}, task="report").result(60) == 99
    with pytest.raises(penstock.JobFailed, match="no argument 'curency'"):
        misspelt.result(60)
    wait_for_log(log, f"job {misspelt.id} of the task report has failed in attempt 1")
    assert is_handed_on(desk, jobs[0])

    (desk.directory / "new/go").touch()
    assert [job.result(60) for job in jobs] == [*range(32)]
    assert {job.describe().attempt for job in jobs} == {2}
    wait_until(lambda: find_pool(desk, 1).done == 1, "the old pool has reported its jobs")
    assert (find_pool(desk, 1).failed, find_pool(desk, 1).restarts) == (1, 0)
    assert log.read_text().count("is left to a pool") == 1


@pytest.mark.long
def test_a_job_with_a_parent_or_with_a_new_field_of_a_class_is_handed_on(desk):
    code = (
        "@dataclasses.dataclass\nclass Order:\n    count: int\n{}\n"
        "@penstock.task(queue=QUEUE, name='ship')\ndef ship(order: Order): return order.count\n"
        "@penstock.task(queue=QUEUE, name='report')\ndef report(month{}): return month"
    )
    start_deploy(desk, code.format("", ""), code.format("    note: str = ''", PARAMETER))
    program = """
        import penstock, reports
        client = penstock.connect()
        print(reports.ship.submit(client, reports.Order(5, "fragile")).id)
        print(reports.report.submit(client, month=reports.parent.submit(client), currency="USD").id)
    """
    jobs = [desk.client.job(job_id) for job_id in desk.python(program, "new/submit.py").stdout.split()]
    for job in jobs:
        wait_until(partial(is_handed_on, desk, job), "the old pool has refused the job")
    (desk.directory / "new/go").touch()
    assert [job.result(60) for job in jobs] == [5, 1]


@pytest.mark.long
def test_a_job_that_only_the_new_validator_accepts_is_handed_on(desk):
    code = (
        "CURRENCIES = {}\n"
        "def check(currency):\n    if currency not in CURRENCIES: raise ValueError('unknown currency')\n"
        "@penstock.task(queue=QUEUE, name='pay', validate=check)\ndef pay(currency: str): return currency"
    )
    start_deploy(desk, code.format({"EUR", "USD"}), code.format({"EUR", "USD", "CHF"}))
    job = desk.client.submit(desk.queue, {"currency": "CHF"}, task="pay")
    with pytest.raises(penstock.JobFailed, match="currency is 5"):
        desk.client.submit(desk.queue, {"currency": 5}, task="pay").result(60)
    (desk.directory / "new/go").touch()
    assert job.result(60) == "CHF"


@pytest.mark.long
def test_calls_by_name_reach_the_pool_that_has_their_function_and_its_parameters(desk):
    old_code = HEAD + "def report(month): return month\ndef add(first, second): return first + second\n"
    desk.write("old/reports.py", old_code)
    desk.write("new/reports.py", old_code.replace("(month)", f"(month{PARAMETER})") + "def added(): return 7")
    desk.pool("--tasks=reports", "--allow=reports", "--grace=0s", cwd="new")
    desk.client.submit(desk.queue, {}, task="block")
    wait_until((desk.directory / "new/blocked").exists, "the long job has started")
    desk.pool("--allow=reports", cwd="old")

    program = """
        import pathlib, penstock, reports

        with penstock.Executor(queue=QUEUE, bundle=False) as executor:  # The pools cannot compare their code.
            futures = [executor.submit(reports.report, 3, "USD"), executor.submit(reports.added)]
            # An error inside the function does not wait for the busy pool.
            assert "unsupported operand" in str(executor.submit(reports.add, 1, "a").exception(60))
            pathlib.Path("go").touch()
            assert [future.result(60) for future in futures] == [3, 7]
    """
    desk.python(program, "new/submit.py")


@pytest.mark.long
def test_a_call_by_name_waits_for_the_pool_that_has_its_version_of_the_module(desk):
    desk.write("old/reports.py", HEAD + "def rate(): return 19")
    desk.write("new/reports.py", HEAD + "def rate(): return 7")
    desk.pool("--tasks=reports", "--allow=reports", "--grace=0s", cwd="new")
    desk.client.submit(desk.queue, {}, task="block")
    wait_until((desk.directory / "new/blocked").exists, "the long job has started")
    log = desk.pool("--allow=reports", cwd="old")

    program = f"""
        import pathlib, time, penstock, reports

        with penstock.Executor(queue=QUEUE) as executor:
            future = executor.submit(reports.rate)
            for _ in range(3000):
                if future.done() or "is left to a pool" in pathlib.Path({str(log)!r}).read_text():
                    break
                time.sleep(0.02)
            pathlib.Path("go").touch()
            print(future.result(60))
    """
    assert desk.python(program, "new/submit.py").stdout == "7\n"
    assert "runs another version of reports" in log.read_text()
