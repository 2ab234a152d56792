"""The errors that a supervisor builds or amends name the rank's host, and keep what the rank has reported."""

import socket

import pytest
from dispatcher_stage import Stage, member

from penstock import CommandFailed
from penstock.client.types.job_errors import make_job_error
from penstock.compute.protocol.frames import Fault, Frame, Kind, pack, unpack
from penstock.compute.protocol.job_errors import LOG_FILE, pack_error, pack_exception


@pytest.fixture
def stage(tmp_path):
    """Return a pool that runs one collective job on two other hosts."""
    stage = Stage(tmp_path, 2)
    stage.finish()
    stage.dispatcher.set_hosts(["first.example", "second.example"])
    stage.prefetcher.give([50], "wide")
    stage.turn()
    return stage


def end_ranks(stage, rank=None, is_overdue=False):
    """End the MPI ranks, and return the packed error of their job."""
    errors = []
    stage.source.fail = lambda _, packed: errors.extend(packed)
    for call in stage.mpi if is_overdue else ():
        call.deadline_s = 0.0
    stage.mpi.handle_world_exit(stage.ranks, rank, "it died", {0: "the stack\n"}, on_purpose=is_overdue)
    stage.turn()
    (error,) = errors
    return error


def test_a_crash_names_the_host_of_its_rank(stage):
    assert "failed on rank 1 of second.example: WorkerDied" in str(make_job_error("q/50", end_ranks(stage, 1), None))


def test_an_abort_names_the_host_of_its_rank(stage):
    stage.mpi.record_abort(stage.ranks, Frame(Kind.ABORTED, rank=1, payload=pack([3, False])))
    assert unpack(end_ranks(stage, 0))["penstock.host"] == "second.example"


@pytest.mark.parametrize(("hosts", "named"), [(["a", "b"], ""), ([], socket.gethostname())], ids=["several", "one"])
def test_a_time_limit_names_a_host_only_if_the_pool_has_no_other(stage, hosts, named):
    stage.dispatcher.set_hosts(hosts)
    assert unpack(end_ranks(stage, is_overdue=True))["penstock.host"] == named


def test_an_exception_keeps_its_host_when_the_other_ranks_are_killed(stage):
    member(stage, 0, 1, [Fault(0, pack_error("ValueError", "no mesh", 1, host="second.example"))])
    error = make_job_error("q/50", end_ranks(stage, is_overdue=True), None)
    assert str(error).endswith("failed on rank 1 of second.example: ValueError: no mesh")
    assert error.traceback.endswith("were killed.\nRank 0 was here (latest call first):\nthe stack\n")


def test_an_error_without_a_traceback_does_not_stop_the_pool(stage, monkeypatch):
    monkeypatch.setenv(LOG_FILE, "pool.log")
    member(stage, 0, 1, [Fault(0, pack_exception(CommandFailed("it failed", exit_code=3, stderr="no mesh"), 1))])
    error = make_job_error("q/50", end_ranks(stage, is_overdue=True), None)
    assert (error.exit_code, error.stderr) == (3, "no mesh")
