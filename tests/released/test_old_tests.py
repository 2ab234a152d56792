"""Tests and examples of earlier releases, with today's package."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from upgrade.old_release import FIFTH, FIRST, FOURTH, PREVIEW, SECOND, SIXTH, extract, unpack_release

pytestmark = pytest.mark.slow

TESTS = Path(__file__).parents[1]
# The plugin, and what it imports. Not the folder above `kit`: the old tests import a `kit` of their own.
PLUGIN_PATH = os.pathsep.join(str(TESTS / name) for name in ("client/programs", "kit", "released/site"))
TESTS_S = 280.0

# Tests of what programs can do with the client, with penstock.testing and with the command line, and the examples.
# 0.1.0 and 0.2.0 have the same examples, and today's tests still have theirs of the command line.
CHOSEN = (
    (
        PREVIEW, "tests/client/test_arrays.py", "tests/client/test_client.py", "tests/client/test_events.py",
        "tests/client/test_jobs.py", "tests/client/test_schedules.py", "tests/client/test_scheduling.py",
        "tests/client/test_topics.py",
    ),
    (PREVIEW, "tests/testing/test_broker.py", "tests/testing/test_tasks.py", "examples"),
    (PREVIEW, "tests/cli/test_jobs.py", "tests/cli/test_features.py", "tests/cli/test_scheduling.py"),
    (
        PREVIEW, "tests/cli/test_queues.py", "tests/cli/test_messages.py", "tests/cli/test_topics.py",
        "tests/cli/test_metrics.py",
    ),
    (
        FIRST, "tests/client/test_job.py", "tests/client/test_job_array.py", "tests/client/test_job_options.py",
        "tests/client/test_overview.py", "tests/client/test_shared_leases.py", "tests/client/test_tables.py",
    ),
    (
        FIRST, "tests/testing/test_broker.py", "tests/testing/test_run_tasks.py", "examples/log_queue",
        "examples/job_results",
    ),
    (
        SECOND, "tests/client/test_client.py", "tests/client/test_executor.py", "tests/client/test_schedules.py",
        "tests/client/test_several_queues.py", "tests/client/test_topics.py",
    ),
    (SECOND, "examples/data_service", "examples/food_orders", "examples/forecast_office"),
    (
        FOURTH, "tests/client/test_client.py", "tests/client/test_executor.py", "tests/client/test_job.py",
        "tests/client/test_job_array.py", "tests/client/test_job_options.py", "tests/testing/test_broker.py",
        "tests/testing/test_run_tasks.py",
    ),
    (FOURTH, "tests/reuse/test_reused_tasks.py", "tests/reuse/test_reruns.py", "tests/cli/test_job_run.py"),
    (FOURTH, "tests/cli/test_jobs.py", "tests/cli/test_queues.py", "tests/reuse/test_debugging.py"),
    (FOURTH, "tests/reuse/test_studies.py", "tests/code/test_tasks.py"),
    (
        FIFTH, "tests/client/test_job.py", "tests/client/test_job_array.py", "tests/client/test_job_options.py",
        "tests/client/test_schedules.py", "tests/client/test_topics.py",
    ),
    (FIFTH, "tests/cli/test_queues.py", "tests/client/test_client.py", "tests/values/test_large_calls.py"),
    (SIXTH, "tests/client/test_client.py", "tests/testing/test_broker.py", "tests/testing/test_run_tasks.py"),
)  # fmt: skip
ACKED_IS_DONE = "a job that was acked is done, and not expired"
OWN_FORECAST = "without a pool of the demo, the queue forecast may be the user's own, and its jobs are not checked"
SMALLEST_RIGHT = "a refusal names the smallest right that helps"
# By release, the tests that are left out, each with the reason: most fail with today's package.
EXCLUDED = {
    PREVIEW: {
        "tests/cli/test_features.py::test_a_running_job_is_cancelled_and_its_result_refused":
            "a job is leased until its consumer says that it runs",
        "tests/cli/test_features.py::test_it_is_explained_what_a_job_waits_for":
            "a job is leased until its consumer says that it runs",
        "tests/cli/test_jobs.py::test_a_dead_job_is_retried_as_a_new_one": "retried jobs are no longer listed as dead",
        "tests/cli/test_jobs.py::test_a_task_that_its_module_does_not_have_is_refused_with_those_it_has":
            "the forecast has one more task",
        "tests/cli/test_jobs.py::test_a_call_that_makes_no_sense_is_refused_before_anything_is_sent": OWN_FORECAST,
        "tests/cli/test_jobs.py::test_arguments_of_the_forecast_are_checked_before_anything_is_sent": OWN_FORECAST,
        "tests/cli/test_jobs.py::test_list_is_filtered_by_status": "the newest job comes first",
        "tests/cli/test_jobs.py::test_the_list_of_jobs_says_what_the_dead_ones_died_of": "the newest job comes first",
        "tests/cli/test_metrics.py::test_a_place_at_which_nobody_can_listen_is_refused[no.such.host.invalid:1]":
            "it asks a name server",
        "tests/cli/test_metrics.py::test_the_figures_are_those_of_the_daemon_in_the_format_of_prometheus":
            "there are histograms, whose lines have other names than their type",
        "tests/cli/test_queues.py::test_a_queue_is_created_shown_listed_and_deleted": "the table has one more column",
        "tests/client/test_arrays.py::test_a_submit_whose_reply_was_lost_is_done_once": "it takes half a minute",
        "tests/client/test_client.py::test_jobs_that_were_acked_plainly_are_ended_too": ACKED_IS_DONE,
        "tests/client/test_client.py::test_who_gave_no_name_is_known_by_host_and_process": "programs are named, too",
        "tests/client/test_jobs.py::test_what_a_job_tells_while_it_runs_can_be_read": "the history has more steps",
        "tests/client/test_topics.py::test_more_queues_than_one_answer_holds_are_listed": "it takes half a minute",
        "tests/testing/test_broker.py::test_a_fault_of_the_broker_is_raised_where_it_is_used_and_at_its_end":
            "it replaces a function of its own release",
        "tests/testing/test_tasks.py::test_a_batch_task_gets_its_jobs_together": "a tuple comes back as a tuple",
    },
    FIRST: {
        "examples/job_results/test_job_results.py::test_roles[jobs]": SMALLEST_RIGHT,
        "examples/job_results/test_job_results.py::test_roles[results]": SMALLEST_RIGHT,
    },
    SECOND: {
        "examples/data_service/test_database.py::test_strangers_can_only_read[WITH RECURSIVE n(i) AS (SELECT 1 UNION "
        "ALL SELECT i + 1 FROM n) SELECT i FROM n-add a LIMIT]": "it gives SQLite 50 ms, too few on a busy machine",
        "tests/client/test_client.py::test_jobs_that_were_acked_plainly_are_ended_too": ACKED_IS_DONE,
        "tests/client/test_executor.py::test_what_cannot_run_is_refused_at_once": "executors accept an initializer now",
        "tests/client/test_executor.py::test_a_program_is_told_why_no_pool_takes_its_calls":
            "a consumer that waits for nothing counts as none, which is said in other words",
    },
    FOURTH: {
        "tests/reuse/test_reruns.py::test_a_rerun_always_has_the_message_of_its_job_and_no_log_entry_leaks":
            "it builds a node from internal parts, and today's suite has the same test",
        **{
            f"tests/reuse/test_studies.py::test_{name}": "a variable that a call has read counts now"
            for name in (
                "calls_continue_from_their_checkpoints_over_several_runs",
                "a_continued_call_keeps_its_seed_and_its_keys_and_changed_types_are_reported",
                "a_call_that_saves_and_returns_early_is_continued",
                "running_calls_can_save_or_return_after_an_interrupt",
                "a_call_or_step_without_a_checkpoint_that_returns_early_runs_again",
                "a_step_that_stops_early_is_not_saved_even_as_a_failure",
            )
        },
        "tests/reuse/test_studies.py::test_the_benchmark_compares_reuse_with_reading_and_with_joblib":
            "the output of benchmarks is not promised",
    },
    FIFTH: {
        "tests/client/test_schedules.py::test_a_schedule_that_is_added_again_goes_on":
            "a replaced schedule keeps a user's pause",
    },
}  # fmt: skip


def is_long(chosen: tuple[str, ...]) -> bool:
    """Leave the preview's commands and the slowest examples and tests to `make test-long`."""
    if chosen[0] in (FOURTH, FIFTH):
        return chosen[1] in ("tests/cli/test_jobs.py", "tests/cli/test_queues.py", "tests/reuse/test_studies.py")
    return (chosen[0] == PREVIEW and "tests/cli" in chosen[1]) or chosen[1] == "examples/data_service"


# The long tier also runs the tests that today's suite has word for word, because their fixtures can differ.
@pytest.mark.long_except(FIFTH, SIXTH, f"{PREVIEW} tests/testing")
@pytest.mark.parametrize(
    ("chosen", "selection"),
    [
        *(pytest.param(each, [], id=f"all of {each[0]} {each[1]}", marks=pytest.mark.long) for each in CHOSEN),
        *(pytest.param(each, ["--only-changed"], id=f"{each[0]} {each[1]}") for each in CHOSEN if not is_long(each)),
    ],
)
def test_programs_and_tests_of_earlier_releases_pass(chosen, selection, tmp_path):
    version, *files = chosen
    unpack_release(tmp_path, version)
    extract(version, tmp_path / "code")  # a copy of its own, in which pytest writes
    left_out = [word for name in EXCLUDED.get(version, ()) for word in ("--deselect", name)]
    # Since 0.4.0, every test that starts a process is slow.
    marks = "not long" if version in (FOURTH, FIFTH, SIXTH) else "not slow"
    options = ["-q", "-p", "earlier_tests", "-p", "no:cacheprovider", "-m", marks, "--tb", "short", *left_out]
    options += ["-W", "ignore:unclosed database:ResourceWarning"]  # An example of 0.2.0 leaves SQLite to the collector.
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, *selection, *files],
        cwd=tmp_path / "code",
        env={**os.environ, "PYTHONPATH": PLUGIN_PATH, "PYTEST_ADDOPTS": ""},
        capture_output=True,
        text=True,
        timeout=TESTS_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-20_000:] + done.stderr
