"""The error that has ended a task decides the job's outcome, even if the time limit ends the wait for its steps."""

import declining_tasks
import pytest
from kit.waiting import wait_until

import penstock

pytestmark = pytest.mark.slow
TASKS = ["alone", "concurrent", "plain", "threaded", "batch"]


@pytest.fixture
def ledger(tmp_path):
    return tmp_path / "ledger"


@pytest.fixture
def run(start, ledger):
    """Return a function that runs one job, and returns how it has ended and the type of its error."""

    def run_job(task, hang, error):
        job = task, {"hang": hang, "error": error, "ledger": str(ledger)}, 1.0
        how, details = start([job], ranks=1, tasks="declining_tasks").finish().outcomes[0]
        return how, details["type"]

    return run_job


@pytest.mark.long_except("awaiting-concurrent")
@pytest.mark.parametrize("task", TASKS)
@pytest.mark.parametrize("hang", ["awaiting", "thread", "blocking", "deaf"])
def test_an_excluded_error_is_final_however_the_other_step_hangs(run, ledger, task, hang):
    assert run(task, hang, "excluded") == ("rejected", "ValueError")
    assert ledger.read_text() == "x"


@pytest.mark.long
@pytest.mark.parametrize("task", ["alone", "concurrent"])
@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        ("retried", ("failed", "ConnectionError")),
        ("translated", ("rejected", "PermissionError")),
        ("none", ("failed", "Timeout")),
        ("in clean-up", ("failed", "Timeout")),
    ],
)
def test_only_an_error_from_before_the_time_limit_replaces_the_timeout(run, task, error, outcome):
    assert run(task, "awaiting", error) == outcome


@pytest.mark.long
def test_a_function_that_leaves_a_step_in_a_thread_keeps_its_error(run):
    assert run("with_threads", "thread", "excluded") == ("rejected", "ValueError")


@pytest.mark.long
@pytest.mark.parametrize("task", ["with_pool", "with_pool_in_thread", "with_own_loop"])
def test_a_timeout_in_the_users_clean_up_shows_the_error_that_was_propagating(start, task):
    job = task, {"hang": "", "error": "", "ledger": ""}, 1.0
    how, details = start([job], ranks=1, tasks="declining_tasks").finish().outcomes[0]
    assert (how, details["type"]) == ("failed", "Timeout")
    assert "still handling this error: ValueError: card declined" in details["traceback"]


@pytest.mark.long
def test_the_neighbour_of_a_failed_job_runs_again_after_the_kill(start, ledger):
    declined = "concurrent", {"hang": "deaf", "error": "excluded", "ledger": str(ledger)}, 1.0
    outcomes = start([("neighbour", {}), declined], ranks=1, tasks="declining_tasks").finish().outcomes
    assert outcomes[0] == ("done", None)
    assert (outcomes[1][0], outcomes[1][1]["type"], ledger.read_text()) == ("rejected", "ValueError", "x")


@pytest.fixture
def submit(client, spawn, ledger):
    """Return a function that submits one job to a real pool."""

    def submit_job(task, hang, error):
        spawn(tasks="declining_tasks", ranks=1, mpi=False)
        arguments = {"hang": hang, "error": error, "ledger": str(ledger)}
        return client.submit("work", arguments, task=getattr(declining_tasks, task).name, time_limit="1s")

    client.create_queue("work", max_failures=2, exist_ok=True)
    client.purge("work")
    yield submit_job
    client.purge("work")


@pytest.mark.long
def test_a_declined_card_is_charged_once(submit, ledger):
    with pytest.raises(penstock.JobFailed, match="card declined"):
        submit("alone", "awaiting", "excluded").result(60)
    assert ledger.read_text() == "x"


@pytest.mark.long
@pytest.mark.parametrize("task", ["alone", "concurrent"])
@pytest.mark.parametrize("hang", ["awaiting", "deaf"])
def test_retry_later_delays_the_job_without_a_failure(submit, ledger, task, hang):
    job = submit(task, hang, "later")
    wait_until(lambda: job.status() in ("delayed", "failed", "dead"), "the end of the attempt")
    assert (job.status(), job.info.failures, ledger.read_text()) == ("delayed", 0, "x")
