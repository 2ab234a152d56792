"""A warning about the jobs of a study that have no result points to the study's table."""

import sys

import pytest
from kit.desk import desk, shared_daemon  # noqa: F401

from penstock.common.suggestions import LOOKED_AT
from penstock.testing import Broker

WARNING = "1 of 2 jobs has no result: 1 cancelled"


@pytest.mark.parametrize(
    ("queue", "data", "is_same_broker", "is_advised"),
    [
        ("functions", "penstock-study/data", True, True),
        ("commands", "penstock-study/data", True, True),
        ("other", "penstock-study/data", True, False),
        ("functions", "values", True, False),  # This is a backup of a study.
        ("functions", "penstock-study/data", False, False),
    ],
)
def test_the_table_is_advised_only_for_the_calls_of_a_study(
    tmp_path, monkeypatch, caplog, queue, data, is_same_broker, is_advised
):
    directory = tmp_path / "my study"
    (directory / data).mkdir(parents=True)
    with Broker() as broker:
        client = broker.connect()
        client.create_queue(queue)
        jobs = client.submit_many(queue, [1, 2])
        jobs[1].cancel()
        with client.consumer(queue) as consumer:
            consumer.receive(timeout=30).complete(1)
        monkeypatch.setenv(LOOKED_AT, str(directory))
        endpoint = client._connection.session.endpoint if is_same_broker else f"ipc://{tmp_path}/socket"
        monkeypatch.setenv("PENSTOCK_ENDPOINT", endpoint)
        jobs.outcomes()
    advice = f". For one row for each call of the latest run: penstock study results '{directory}'"
    assert caplog.messages == [WARNING + advice if is_advised else WARNING]


@pytest.mark.long
@pytest.mark.slow
def test_the_job_records_of_a_study_keep_their_rows_and_point_to_its_table(desk):  # noqa: F811
    desk.python("""
        import penstock
        with penstock.Executor.local("study", max_workers=1) as executor:
            executor.submit(int, "1")
            executor.submit(int, "x")
    """)
    advice = f"1 dead. For one row for each call of the latest run: penstock study results {desk.directory}/study\n"
    saved = desk.penstock("look", "study", "--", "job", "result", "functions", "--csv", "-")
    assert advice in saved.stderr
    assert [line.split(",")[1] for line in saved.stdout.splitlines()] == ["status", "done", "dead"]

    script = "import penstock\npenstock.connect().job_array('functions/0-1').to_pandas(wait=False)"
    shell = desk.write("shell", f"#!{sys.executable} -P\n{script}")
    shell.chmod(0o700)
    assert advice in desk.penstock("look", "study", SHELL=str(shell)).stderr
