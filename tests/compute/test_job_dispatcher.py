"""The dispatcher with fake processes: how much it leases, what it takes back, and which job pays for a death."""

import math
import time
from pathlib import Path
from typing import Any

import pytest
from dispatcher_stage import ERROR, JOBS, Stage, needing

from penstock.compute.dispatch.intake import POSTPONED_S
from penstock.compute.dispatch.job_dispatcher import LONG_S
from penstock.compute.dispatch.job_times import FIRST_CHUNK
from penstock.compute.dispatch.leasing import BRIEF_S, HELD_JOBS_MAX
from penstock.compute.dispatch.plain_jobs import COMMAND_GRACE_S
from penstock.compute.dispatch.processes import Death
from penstock.compute.protocol.frames import Fault, Frame, Kind, pack_reports, pack_results
from penstock.compute.tasks.ending import Ending
from penstock.compute.tasks.progress import JobReport
from penstock.compute.tasks.task import Task
from penstock.protocol.headers import COMMAND
from penstock.protocol.job_needs import Needs


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    return Stage(tmp_path)


def test_at_first_each_rank_gets_one_job_and_more_when_they_prove_short(stage: Stage) -> None:
    assert stage.prefetcher.limit == FIRST_CHUNK
    stage.end(0, FIRST_CHUNK, seconds=1e-6)
    stage.turn()
    assert stage.prefetcher.limit == FIRST_CHUNK + HELD_JOBS_MAX


def test_few_large_jobs_are_leased_ahead(stage: Stage) -> None:
    stage.prefetcher.give([JOBS], size=16 << 20)
    stage.end(0, 1, seconds=1e-6)
    stage.turn()
    assert stage.prefetcher.limit <= 1 + JOBS


def test_jobs_are_completed_failed_or_rejected_by_their_results(stage: Stage, caplog: pytest.LogCaptureFixture) -> None:
    stage.end(0, 4, faults=[Fault(1, ERROR), Fault(3, ERROR, final=True)])
    assert (stage.source.done, stage.source.failed, stage.source.rejected) == ([0, 2], [1], [3])
    assert [record.job_id for record in caplog.records] == ["work/1", "work/3"]


def test_jobs_that_would_not_end_in_time_are_left_to_other_pools(tmp_path: Path) -> None:
    now_s = time.monotonic()
    stage = Stage(tmp_path, ending=Ending(now_s + 100, now_s + 110))
    room, until_s = stage.source.limits
    assert (room.cores, until_s) == (2, now_s + 100), "the broker leaves out jobs with a longer time limit"
    stage.prefetcher.give([20], time_limit_s=1000)
    stage.turn()
    assert stage.source.delays_s == {20: POSTPONED_S}, "nor do they begin if one comes"
    stage.end(0, 4, seconds=95)
    stage.prefetcher.give([30])
    stage.prefetcher.give([40], COMMAND)
    stage.turn()
    assert stage.source.released == [20, 30]
    assert stage.source.left == [("q", {"t", None})]


def test_a_job_with_a_short_time_limit_is_kept_although_its_task_takes_too_long(tmp_path: Path) -> None:
    now_s = time.monotonic()
    stage = Stage(tmp_path, ending=Ending(now_s + 100, now_s + 110))
    stage.end(0, 4, seconds=950)
    messages = stage.prefetcher.give([30], time_limit_s=1)
    assert [group.messages for group in stage.dispatcher._intake.select_jobs(messages)] == [messages]


def test_a_pool_knows_when_none_of_its_tasks_has_time(tmp_path: Path) -> None:
    stage = Stage(tmp_path, ending=Ending(time.monotonic(), math.inf))
    for name in ("wide", "spread", "pairs", "fetch", COMMAND):
        assert not stage.dispatcher.declines_all_tasks
        stage.prefetcher.give([50], name)
        stage.turn()
    assert stage.dispatcher.declines_all_tasks


def test_only_jobs_that_had_begun_count_as_interrupted(stage: Stage) -> None:
    stage.run(0)
    stage.dispatcher.drain()
    stage.dispatcher.release_all("the time is over")
    assert stage.source.interrupted == {0: "the time is over"}
    assert sorted(stage.source.released) == [*range(JOBS)]


def test_what_waits_behind_a_long_job_goes_back_to_the_queue(stage: Stage) -> None:
    stage.end(0, 1)
    stage.run(1, since_s=LONG_S)
    stage.turn()
    assert stage.source.released == [*range(2, JOBS)]
    assert stage.source.reports == [(1, None, [])], "the broker learns that it runs"
    assert stage.prefetcher.limit == JOBS, "the pool leases nothing while it has no free rank"
    stage.end(1, 1, seconds=LONG_S)
    stage.turn()
    assert stage.prefetcher.limit == JOBS + 1


@pytest.mark.slow
def test_what_waits_behind_a_long_job_goes_to_a_free_rank_first(tmp_path: Path) -> None:
    stage = Stage(tmp_path, ranks=2)
    (first,) = [frame for frame in stage.workers.sent if frame.rank == 0][:1]
    stage.slots.mark(0, first.batch, first.first, 1)
    stage.dispatcher._jobs.next_check_s = 0.0
    taken = [frame for frame in stage.workers.sent if frame.rank == 1]
    for frame in taken:
        stage.dispatcher.handle(
            frame._replace(kind=Kind.RESULTS, seconds=0.001, payload=pack_results([b""] * frame.size, []))
        )
    time.sleep(LONG_S)
    stage.turn()
    others = [frame for frame in stage.workers.sent if frame.rank == 1][len(taken) :]
    assert [place for frame in others for place in range(frame.first, frame.first + frame.size)][:1] == [
        first.first + 1
    ]
    assert stage.source.released == [*range(6, JOBS)], "they would wait too long"


def test_a_chunk_that_takes_long_is_cut_although_none_of_its_jobs_is_long(stage: Stage) -> None:
    stage.end(0, 1, seconds=LONG_S)
    stage.run(1)
    stage.dispatcher._jobs.next_check_s = 0.0
    stage.turn()
    assert stage.scheduler.chunks_of(0)[0].size == 2
    assert stage.source.released == [*range(3, JOBS)]


def test_a_pool_that_was_idle_leases_only_what_it_can_begin(stage: Stage) -> None:
    stage.finish()
    assert stage.prefetcher.limit > JOBS + 1
    stage.prefetcher.give([])
    stage.turn()
    assert stage.prefetcher.limit == JOBS + 1


@pytest.mark.parametrize("finishes", [True, False])
def test_no_jobs_are_leased_until_a_brief_job_finishes_or_turns_out_longer(stage, finishes) -> None:
    stage.finish()
    now_s = time.monotonic()
    stage.now_s = lambda: now_s
    stage.dispatcher._jobs.ahead.per_job_s = BRIEF_S / 10
    stage.prefetcher.give([JOBS])
    stage.turn()
    assert (stage.prefetcher.limit, stage.dispatcher.wait_s()) == (0, pytest.approx(BRIEF_S, abs=1e-6))
    if finishes:
        stage.end(0, 1, seconds=BRIEF_S / 10)
    else:
        now_s += BRIEF_S
    stage.turn()
    assert stage.prefetcher.limit > JOBS + 1


def test_a_process_that_was_faster_says_which_jobs_it_left_out(stage: Stage) -> None:
    stage.run(0)
    running = stage.slots.read(0)
    assert running is not None
    stage.run(1)
    stage.dispatcher._strategies[-1]._take_back(0, running)
    assert stage.scheduler.waiting == JOBS - FIRST_CHUNK
    stage.dispatcher.handle(stage.chunk()._replace(kind=Kind.STOPPED, first=2))
    assert stage.scheduler.waiting == JOBS - 2


def test_a_job_that_ends_its_process_fails_and_the_others_run_again(stage: Stage) -> None:
    stage.end(0, 1)
    stage.run(1)
    assert stage.dispatcher.handle_worker_death(Death(0, stage.slots.read(0), ERROR))
    assert (stage.source.done, stage.source.failed, stage.source.released) == ([0], [1], [])
    stage.turn()
    assert stage.workers.sent[1].first == 2
    assert stage.dispatcher.held_jobs == JOBS - 2


def test_a_mark_that_is_older_than_the_last_result_blames_nobody(stage: Stage) -> None:
    stage.run(0)
    stage.end(0, 1)
    assert not stage.dispatcher.handle_worker_death(Death(0, stage.slots.read(0), ERROR))
    assert stage.source.failed == []


def test_the_jobs_of_a_batch_call_that_ended_its_process_run_one_by_one(stage: Stage) -> None:
    stage.run(0, stage.chunk().size)
    assert stage.dispatcher.handle_worker_death(Death(0, stage.slots.read(0), ERROR))
    assert stage.source.failed == []
    stage.turn()
    assert (stage.chunk().kind, stage.chunk().first) == (Kind.ONE_BY_ONE, 0)


def test_a_job_that_needs_more_cores_than_a_rank_has_keeps_others_free(tmp_path: Path) -> None:
    stage = needing(tmp_path, Needs(cores=5))
    stage.prefetcher.give(range(60, 70))
    stage.turn()
    (wide,) = [frame for frame in stage.workers.sent if frame.batch == stage.workers.sent[0].batch]
    assert (wide.rank, {frame.rank for frame in stage.workers.sent[1:]}) == (0, {3})
    stage.slots.mark(0, wide.batch, 0, 1)
    assert stage.dispatcher.describe_calls()[0]["ranks"] == (0, 1, 2)
    assert stage.dispatcher.handle_worker_death(Death(0, stage.slots.read(0), ERROR))
    assert stage.source.failed == [50]
    assert stage.scheduler.free_ranks == 3


def test_a_job_that_needs_more_than_the_pool_has_is_left_to_others(tmp_path: Path) -> None:
    stage = needing(tmp_path, Needs(cores=3), "wide")
    assert {frame.rank for frame in stage.ranks.sent} == {0, 2}
    stage.prefetcher.give([51], "wide", needs=Needs(cores=5))
    stage.prefetcher.give([52], needs=Needs(gpus=1))
    stage.turn()
    assert stage.source.delays_s == {51: POSTPONED_S, 52: POSTPONED_S}


def test_the_needs_of_a_task_apply_unless_the_job_has_its_own_and_the_log_names_them(stage: Stage) -> None:
    intake = stage.dispatcher._intake
    intake._tasks["q"]["large"] = Task(lambda n: n, queue="q", name="large", cores=100)
    messages = stage.prefetcher.give([50], "large") + stage.prefetcher.give([51], "large", needs=Needs(cores=1))
    assert [group.needs for group in intake.select_jobs(messages)] == [Needs(cores=1)]
    assert stage.source.delays_s == {50: POSTPONED_S}
    ((number, _, lines),) = [report for report in stage.source.reports if report[2]]
    assert number == 50
    assert "the task needs more than this pool has" in lines[0]


def test_ranks_for_a_task_that_is_not_collective_are_a_mistake(tmp_path: Path) -> None:
    assert needing(tmp_path, Needs(ranks=2)).source.rejected == [50]


def test_a_job_of_a_concurrent_task_that_says_what_it_needs_runs_alone(tmp_path: Path) -> None:
    stage = needing(tmp_path, Needs(cores=8), "fetch")
    stage.prefetcher.give([51], "fetch")
    stage.turn()
    assert [frame.kind for frame in stage.workers.sent] == [Kind.JOBS]


def test_a_process_that_needs_the_gpus_of_other_ranks_is_replaced_before_and_afterwards(tmp_path: Path) -> None:
    stage = needing(tmp_path, Needs(gpus=2), gpus=4)
    assert stage.workers.gpus[0] == ("0", "1")
    stage.end(0, 1)
    stage.turn()
    assert stage.workers.gpus[0] == ("0",)


def test_a_pool_that_gets_fewer_ranks_gives_back_what_needs_more(tmp_path: Path) -> None:
    stage = needing(tmp_path, Needs(), "wide")
    stage.prefetcher.give([51], "wide", needs=Needs(ranks=4))
    stage.turn()
    stage.dispatcher.resize(2)
    stage.turn()
    assert stage.source.delays_s == {51: POSTPONED_S}


def test_a_stop_gives_back_what_has_not_begun(stage: Stage) -> None:
    stage.run(0)
    stage.prefetcher.give([JOBS])
    stage.dispatcher.drain()
    assert sorted(stage.source.released) == [*range(1, JOBS + 1)]
    assert stage.dispatcher.running == 1
    stage.dispatcher.release_all()
    assert sorted(stage.source.released) == [*range(JOBS + 1)]


def reports(place: int, *expected: Any) -> Frame:
    report = JobReport()
    report.add(*expected)
    return Frame(Kind.REPORTS, batch=1, size=1, payload=pack_reports({place: report}))


def test_reports_of_jobs_that_have_ended_are_dropped(stage: Stage) -> None:
    stage.dispatcher.handle(reports(0, (0.5, "half"), ["a line"]))
    stage.end(0, 1)
    stage.dispatcher.handle(reports(0, (1.0, "late")))
    assert stage.source.reports == [(0, (0.5, "half"), ["a line"])]


@pytest.mark.parametrize(("late_s", "killed"), [(0.0, []), (COMMAND_GRACE_S, [(0, "Timeout")])])
def test_a_program_beyond_its_time_limit_is_left_to_its_worker_process_for_a_moment(
    stage: Stage, late_s: float, killed: list[tuple[int, str]]
) -> None:
    stage.finish()
    stage.prefetcher.give([JOBS], task=COMMAND)
    stage.turn()
    stage.run(0, since_s=60 + late_s)
    stage.turn()
    assert stage.workers.killed == killed


def test_a_time_limit_holds_if_the_worker_still_shows_its_previous_job_at_the_first_check(stage: Stage) -> None:
    stage.finish()
    stage.slots.mark(0, 1, 0, 1)
    stage.prefetcher.give([JOBS], time_limit_s=1)
    stage.turn()
    stage.dispatcher._jobs.next_check_s = 0.0
    stage.turn()
    assert stage.dispatcher._jobs.next_check_s - time.monotonic() <= 1


def test_a_cancelled_job_is_flagged_and_killed_when_its_grace_is_over(stage: Stage) -> None:
    stage.run(0)
    stage.source.to_cancel = stage.messages[:1]
    stage.turn()
    assert stage.flags.holds(1, 0)
    assert stage.workers.killed == [(0, "JobCancelled")]
    stage.turn()
    assert len(stage.workers.killed) == 1, "it is killed again only after a while"


def test_the_result_of_a_cancelled_job_is_not_reported(stage: Stage) -> None:
    stage.source.to_cancel = stage.messages[1:2]
    stage.dispatcher.handle_cancelled()
    stage.end(0, 3, faults=[Fault(2, ERROR)])
    assert (stage.source.done, stage.source.failed) == ([0], [2])
    assert stage.dispatcher.counters.cancelled == 1
    stage.turn()
    assert stage.flags.empty


def test_a_job_that_is_cancelled_before_a_process_has_it_is_not_released(stage: Stage) -> None:
    stage.source.to_cancel = stage.messages[-1:]
    stage.dispatcher.handle_cancelled()
    stage.dispatcher.drain()
    assert JOBS - 1 not in stage.source.released


def test_it_has_nothing_to_do_by_itself_without_jobs(stage: Stage) -> None:
    stage.finish()
    assert sorted(stage.source.done) == [*range(JOBS)]
    stage.dispatcher._jobs.next_check_s = 0.0
    stage.turn()
    assert stage.dispatcher.wait_s() == math.inf
