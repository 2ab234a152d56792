"""Up to 0.6.0, a pool recorded only one rank's inputs of an MPI batch, so its results are not reused."""

import os
import subprocess
from contextlib import closing
from textwrap import dedent

import pytest
from kit.desk import Desk
from kit.same_answer import run_python

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import stop
from penstock.client.reuse.reports import ONE_RANK
from penstock.testing import Broker

from .old_release import SIXTH, unpack_release

pytestmark = pytest.mark.slow

TASKS = """
    import penstock

    @penstock.task(queue="doubles", ranks=2, batch=True, reuse="1h")
    def double(comm, jobs):
        return [2 * job["x"] for job in jobs]
"""
SCRIPT = """
    import penstock
    from doubling import double

    with penstock.connect() as client:
        jobs = double.submit_many(client, [{"x": 1}])
        assert jobs.results(100) == [2]
        print(jobs[0].id)
"""


@pytest.mark.long
def test_a_result_with_the_inputs_of_one_rank_is_computed_once_more(tmp_path):
    release = unpack_release(tmp_path / "old", SIXTH)
    (tmp_path / "doubling.py").write_text(dedent(TASKS))
    (tmp_path / "submit.py").write_text(dedent(SCRIPT))
    old_daemon = PrivateDaemon(folder=tmp_path)
    old_daemon.program = release.program
    with old_daemon:
        variables = os.environ | {"PENSTOCK_ENDPOINT": old_daemon.endpoint, "PYTHONPATH": str(release.path)}
        command = [*release.program, "pool", "start", "--tasks=doubling", "--ranks=2"]
        pool = subprocess.Popen(command, cwd=tmp_path, env=variables)
        try:
            assert run_python(["submit.py"], tmp_path, variables).stdout == "doubles/0\n"
        finally:
            stop(pool)

    with PrivateDaemon(folder=tmp_path) as daemon, closing(Desk(tmp_path, daemon)) as desk:
        desk.pool("--tasks=doubling", "--ranks=2", queue=False)
        first, second = (desk.python(SCRIPT) for _ in range(2))
        assert (first.stdout, second.stdout) == ("doubles/1\n", "doubles/1\n")
        assert f"0 reused, 1 to run ({ONE_RANK})" in first.stderr
        assert "1 reused, 0 to run" in second.stderr
        assert desk.client.job("doubles/0").result(1) == 2


@penstock.task(queue="doubles", ranks=2, batch=True, reuse=True, version="1")
def double(comm, jobs):
    return [2 * job["x"] for job in jobs]


def test_the_test_broker_reuses_the_results_of_an_mpi_batch_although_it_records_no_inputs():
    with Broker() as broker, broker.connect() as client:
        job = double.submit(client, x=1)
        broker.run_tasks("doubles", [double])
        assert job.result(1) == 2
        assert double.submit(client, x=1).id == job.id
