"""A command's output arrives whole, or its reader gets an error that names the way to all of it."""

import base64
import csv
import json

import pytest

from penstock import CommandFailed, TooLarge
from penstock.cli.jobs.outputs import Outputs
from penstock.cli.jobs.table import save_csv
from penstock.client.jobs.job_array import JobArray
from penstock.compute.calls import command_output
from penstock.testing.fixtures import broker as broker

pytestmark = pytest.mark.slow


def numbers(count):
    return "".join(f"{number}\n" for number in range(1, count + 1))


@pytest.fixture
def run(broker, monkeypatch):
    """Return a function that runs shell scripts as jobs, with limits of 100 kB in a result and 300 kB in all."""
    monkeypatch.setattr(command_output, "IN_RESULT_BYTES", 100_000)
    monkeypatch.setattr(command_output, "KEPT_BYTES", 300_000)
    client = broker.connect()
    client.create_queue("commands")

    def run(script):
        job = client.submit_command(["sh", "-c", script])
        broker.run_tasks("commands", allow_commands=True)
        return job, lambda as_json: Outputs(client, client.job_array(job.id), as_json).print_all()

    run.client = client
    return run


def test_output_beyond_a_result_is_refused_there_and_printed_whole(run, capsys, monkeypatch):
    assert run("seq 15000 >&2")[0].result()["stderr"] == numbers(15_000)

    job, print_output = run("seq 30000")
    monkeypatch.setattr(JobArray, "KNOWN_MAX", 0)  # Take the fast path of large arrays.
    for read in job.result, lambda: job.result(remove=True), run.client.job_array(job.id).results:
        with pytest.raises(TooLarge, match=f"168,894 bytes.*penstock job result {job.id} --output"):
            read()

    capsys.readouterr()
    assert (print_output(as_json=False), capsys.readouterr().out) == (0, numbers(30_000))
    assert print_output(as_json=True) == 0
    result = json.loads(capsys.readouterr().out)["result"]
    assert ([*result], result["stdout"]) == (["exit_code", "stdout", "stderr", "seconds"], numbers(30_000))


def test_a_table_lacks_only_the_output_that_no_result_holds(run, tmp_path):
    run("seq 3")
    job, _ = run("seq 30000; echo whole >&2")
    jobs = run.client.jobs("commands")
    with pytest.raises(TooLarge, match=f"1 of the rows.*penstock job result {job.id} --output"):
        save_csv(jobs, str(tmp_path / "table.csv"))

    small, large = csv.DictReader((tmp_path / "table.csv").read_text("utf-8-sig").splitlines(keepends=True))
    assert (small["result.stdout"], small["error"]) == (numbers(3), "")
    assert (large["result.stdout"], large["result.stderr"], large["result.exit_code"]) == ("", "whole\n", "0")
    assert f"penstock job result {job.id} --output" in large["error"]
    assert jobs.to_pandas()["result.stdout"].isna().tolist() == [False, True]


def test_a_failed_command_names_its_whole_output_and_json_keeps_its_bytes(run, capsys):
    job, print_output = run(r"seq 15000; printf '\377' >&2; exit 3")
    with pytest.raises(CommandFailed, match=f"penstock job result {job.id} --output"):
        job.result()

    capsys.readouterr()
    assert print_output(as_json=True) == 3
    result = json.loads(capsys.readouterr().out)["result"]
    assert (result["stdout"], base64.b64decode(result["stderr_base64"])) == (numbers(15_000), b"\xff")


def test_output_beyond_all_limits_fails_its_reader_and_not_its_job(run, capsys):
    job, print_output = run("seq 100000")
    assert (job.status(), print_output(as_json=False)) == ("done", 1)
    assert "let the command write to a file, or submit it with `job run --keep-output`" in capsys.readouterr().err
