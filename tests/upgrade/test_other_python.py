"""What release 0.10.0 has stored under Python 3.11 stays usable, and its bytecode never runs."""

import os
import sys

import pytest
from kit.dated_daemon import dated_program, set_date
from kit.desk import Desk
from kit.same_answer import run_python
from kit.waiting import wait_until

from penstock.cli.local.private_daemon import PrivateDaemon

from . import keep_bytecode, keep_study

pytestmark = pytest.mark.slow

NUMBER = "{}.{}".format(*sys.version_info)
MISMATCH = f"the function was pickled by Python 3.11 or 3.12, and this process runs Python {NUMBER}"
DAY_MS = 86_400_000
CALL = """
import functions, penstock

def call(function, *arguments):
    try:
        return function(*arguments)
    except penstock.InvalidArgument as error:
        return error.message
"""
READ_TABLE = """
print(call(penstock.results("study", function="make_adder")["result"][1], 1))
(row,) = penstock.results("study", function="make_model").to_dict("records")
print(row["result.score"], len(row["result.weights"]), call(row["result.model"].predict))
"""
REUSE = """
with penstock.Executor.local("study", max_workers=1, version="1", reuse="1000d") as executor:
    scaler = executor.submit(make_scaler, 2)
    print(call(scaler.result(), 5))
    print(executor.submit(lambda scale: scale(5), scaler).exception().message)
    print(executor.options(reuse=False).submit(make_scaler, 2).result()(5))
"""


@pytest.fixture
def project(tmp_path):
    return tmp_path / "project"


@pytest.fixture
def written(project):
    return keep_bytecode.unpack(project)


@pytest.fixture
def run(project, written, tmp_path, monkeypatch):
    def run(arguments, days_later=1):
        set_date(written["at_ms"] + days_later * DAY_MS, tmp_path, monkeypatch)
        return run_python(arguments, project, os.environ)

    return run


def test_a_table_opens_whole_and_its_functions_name_both_pythons(run):
    assert run(["-c", CALL + READ_TABLE]).stdout == f"{MISMATCH}\n1.5 {1 << 20} {MISMATCH}\n"


@pytest.mark.long
@pytest.mark.parametrize("days_later", [1, 100])  # The digests of the last run expire after 30 days.
def test_a_study_runs_again_and_names_the_python_as_the_cause(run, project, days_later):
    keep_study.declare_age(project)
    output = run(["functions.py"], days_later)
    assert output.stdout == "[1, 2]\n3\n"
    cause = f"(changed since the last run: the Python version, from 3.11 to {NUMBER})"
    assert output.stderr.splitlines() == [
        f"penstock: make_adder: 0 reused, 2 to run {cause}",
        f"penstock: make_model: 0 reused, 1 run {cause}",
        "penstock: make_scaler: 1 reused, 0 run",
    ]


@pytest.mark.long
def test_a_function_that_a_version_lets_a_study_reuse_runs_neither_here_nor_in_a_worker(run, project):
    definitions = keep_bytecode.STUDY.partition("if __name__")[0]
    (project / "functions.py").write_text(definitions + CALL.replace("functions, ", "") + REUSE)
    assert run(["functions.py"]).stdout == f"{MISMATCH}\n{MISMATCH}\n10\n"


@pytest.mark.long
def test_waiting_calls_and_the_jobs_of_a_schedule_say_which_python_they_need(project, written):
    def explain(job_id):
        return desk.penstock("job", "explain", job_id).stdout

    daemon = PrivateDaemon(folder=project)
    daemon.program = dated_program(written["at_ms"])
    with daemon:
        desk = Desk(project, daemon)
        try:
            waiting_ids = written["direct"], desk.client.schedules.run("nightly").id
            for job_id in waiting_ids:
                assert "it was pickled by Python 3.11: start a pool on Python 3.11" in explain(job_id)
            assert "it was pickled by Python 3.11, so a pool on another" in explain(written["older_format"])

            desk.pool("--allow=*", queue=False)
            # Only the pool can see which Python a call in the older format needs.
            wait_until(lambda: desk.client.job(written["older_format"]).status() == "dead", "the refusal")
            assert f"pickled by Python 3.11, and its pool runs Python {NUMBER}" in explain(written["older_format"])
            for job_id in waiting_ids:
                assert f"pickled by Python 3.11, and the pools of functions run Python {NUMBER}" in explain(job_id)
        finally:
            desk.close()
