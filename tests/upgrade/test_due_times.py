"""Due times work with a schedule that 0.9.0 has stored, and the times that it forgot are reported."""

import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest
from kit.scheduled import backfill, read_table

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK

from .old_release import NINTH, unpack_release

pytestmark = pytest.mark.slow

WAIT_S = 100
QUEUE = "commands"
ARGUMENTS = {"command": ["sh", "-c", "printf %s ${PENSTOCK_JOB_DUE-unset}"]}
SCHEDULE = {"task": "penstock.command", "cron": "@yearly", "tz": "Asia/Tokyo", "max_failures": 1}
OLD_PROGRAM = f"""
import sys, penstock
with penstock.connect(sys.argv[1]) as client:
    client.create_queue({QUEUE!r}, exist_ok=True)
    client.schedules.add("s", {QUEUE!r}, {ARGUMENTS!r}, **{SCHEDULE!r})
    client.schedules.run("s").result({WAIT_S})
"""


@contextmanager
def run_pool(program, daemon, directory):
    command = [*program, "--endpoint", daemon.endpoint, "pool", "start", "--allow-commands", "--ranks", "1", "--no-mpi"]
    with subprocess.Popen(command, cwd=directory) as pool:
        try:
            yield
        finally:
            pool.terminate()


def restart_as(daemon, program):
    daemon.stop()
    daemon.program = program
    daemon.start()


def start_empty_as(daemon, program):
    """Start an old release on an empty directory, because it cannot open the data of this release."""
    daemon.stop()
    shutil.rmtree(daemon.data)
    daemon.program = program
    daemon.start()


@pytest.mark.long
def test_a_schedule_of_the_ninth_release_gets_due_times(tmp_path, caplog):
    old = unpack_release(tmp_path / "old", NINTH)
    with PrivateDaemon(folder=tmp_path / "node") as daemon:
        start_empty_as(daemon, old.program)
        with run_pool(old.program, daemon, tmp_path):
            command = [sys.executable, "-P", "-c", OLD_PROGRAM, daemon.endpoint]
            subprocess.run(command, env={"PYTHONPATH": str(old.path)}, check=True, timeout=WAIT_S)

        restart_as(daemon, PENSTOCK)
        with penstock.connect(daemon.endpoint) as client, run_pool(PENSTOCK, daemon, tmp_path):
            # The schedule's job now says where it comes from, so the schedule is replaced. It keeps its last job.
            assert client.schedules.add("s", QUEUE, ARGUMENTS, **SCHEDULE, replace=True).last_offset == 0
            rows, (warning,) = read_table(client)
            assert rows == []
            assert "no row for 1 of the schedule's jobs" in warning
            with pytest.raises(penstock.InvalidArgument, match="has not kept the due times of 1 of the jobs"):
                backfill(daemon.endpoint, "2020-01-01")
            (retry,) = client.job_array(f"{QUEUE}/0").retry(status="done")
            assert retry.result(WAIT_S)["stdout"] == "unset"
            assert "has not kept the due times" in caplog.text
            assert client.schedules.run("s").result(WAIT_S)["stdout"].endswith("+09:00")
