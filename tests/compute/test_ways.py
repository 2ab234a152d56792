"""Concurrent and collective jobs, with fake processes."""

import time
from pathlib import Path

import pytest
from dispatcher_stage import ERROR, JOBS, Stage, fetching, member, wide_jobs

from penstock.compute.dispatch.job_dispatcher import LONG_S
from penstock.compute.dispatch.processes import Death
from penstock.compute.protocol.frames import EndedJob, Fault, Frame, Kind, pack_ended


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    return Stage(tmp_path)


def test_as_many_jobs_of_a_concurrent_task_are_leased_as_can_run(stage: Stage) -> None:
    fetching(stage, 3)
    assert (stage.chunk().kind, stage.chunk().size, stage.chunk().seconds) == (Kind.CONCURRENT, 3, 60)
    assert stage.prefetcher.limit == JOBS + 50


def test_concurrent_jobs_end_in_any_order_and_one_in_a_stuck_thread_costs_its_process(stage: Stage) -> None:
    fetching(stage, 4)
    chunk = stage.chunk()
    ended = [EndedJob(chunk.chunk, chunk.batch, place, 0.1) for place in (3, 1)]
    payload = pack_ended(ended, [b"\x01", None], [Fault(1, ERROR)])
    stage.dispatcher.handle(Frame(Kind.ENDED, batch=chunk.batch, payload=payload))
    assert (stage.source.done, stage.source.failed, stage.workers.killed) == ([103], [101], [])
    payload = pack_ended([ended[0]._replace(job_index=0, stuck_s=60.0)], [None], [Fault(0, ERROR)])
    stage.dispatcher.handle(Frame(Kind.ENDED, batch=chunk.batch, payload=payload))
    assert (stage.source.failed, stage.workers.killed) == ([101], [(0, "restart")])  # The stuck job can still save.
    assert not stage.dispatcher.handle_worker_death(Death(0, None, ERROR))
    assert stage.source.failed == [101, 100]
    stage.turn()
    assert (stage.chunk().first, stage.chunk().size) == (2, 1)


def test_a_process_that_dies_with_several_concurrent_jobs_charges_only_one_that_was_alone(stage: Stage) -> None:
    fetching(stage, 2)
    assert stage.dispatcher.handle_worker_death(Death(0, stage.slots.read(0), ERROR))
    stage.turn()
    assert (stage.chunk().first, stage.chunk().size, stage.source.failed) == (0, 1, [])
    assert stage.dispatcher.handle_worker_death(Death(0, stage.slots.read(0), ERROR))
    assert stage.source.failed == [100]


@pytest.mark.slow
def test_long_concurrent_jobs_are_reported_once_as_running(stage: Stage) -> None:
    fetching(stage, 3)
    time.sleep(LONG_S)
    for _ in range(2):
        stage.dispatcher._jobs.next_check_s = 0.0
        stage.turn()
    assert [number for number, _, _ in stage.source.reports] == [100, 101, 102]
    assert [(call["offset"], call["jobs"]) for call in stage.dispatcher.describe_calls()] == [(100, 3)]


def test_a_collective_job_ends_with_its_last_member(tmp_path: Path) -> None:
    stage = wide_jobs(tmp_path)
    member(stage, 0, 1)
    assert stage.source.done == []
    member(stage, 0, 0)
    assert stage.source.done == [50]
    member(stage, 1, 3, [Fault(1, ERROR)])
    member(stage, 1, 2)
    assert stage.source.failed == [51]


def test_a_look_at_other_jobs_does_not_forget_a_collective_one(tmp_path: Path) -> None:
    stage = wide_jobs(tmp_path)
    stage.dispatcher._jobs.next_check_s = 0.0
    stage.turn()
    assert 0 < stage.dispatcher.wait_s() <= LONG_S


def test_collective_jobs_that_may_have_ended_the_ranks_run_one_after_the_other(tmp_path: Path) -> None:
    stage = wide_jobs(tmp_path)
    assert stage.mpi.handle_world_exit(stage.ranks, 2, "it died", {})
    assert (stage.source.failed, stage.source.released) == ([], [])
    stage.ranks.is_available = False
    stage.turn()
    assert len(stage.ranks.sent) == 4, "there are no ranks"
    stage.ranks.is_available = True
    stage.turn()
    assert {frame.first for frame in stage.ranks.sent[4:]} == {0}
    member(stage, 0, 0)
    member(stage, 0, 1)
    stage.turn()
    assert {frame.first for frame in stage.ranks.sent[6:]} == {1}
    assert stage.mpi.handle_world_exit(stage.ranks, 2, "it died", {})
    assert (stage.source.done, stage.source.failed) == ([50], [51])


def test_collective_jobs_run_beside_each_other_again_when_the_last_suspect_was_cancelled(tmp_path: Path) -> None:
    stage = wide_jobs(tmp_path)
    suspects = [stage.dispatcher._jobs.in_flight.message(stage.ranks.sent[0].batch, place) for place in (0, 1)]
    stage.mpi.handle_world_exit(stage.ranks, 2, "it died", {})
    stage.source.to_cancel = suspects
    stage.turn()
    stage.prefetcher.give([60, 61], "wide")
    stage.turn()
    assert {frame.first for frame in stage.ranks.sent[4:]} == {0, 1}


def test_collective_jobs_begin_again_together_if_their_ranks_have_lost_a_host(tmp_path: Path) -> None:
    stage = wide_jobs(tmp_path)
    assert not stage.mpi.handle_world_exit(stage.ranks, None, "a host is lost", {}, is_outside=True)
    stage.turn()
    assert {frame.first for frame in stage.ranks.sent[4:]} == {0, 1}
    assert (stage.source.failed, stage.source.released) == ([], [])
