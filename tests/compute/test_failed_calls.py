"""The rules that follow a failed call, without processes."""

from math import log2

import pytest
from dispatcher_stage import ERROR, Stage
from laws.jobs.program import Program
from laws.pools.stories import list_dead, start

from penstock.client.types.job_errors import reason_of
from penstock.compute.dispatch.chunks import ChunkScheduler
from penstock.compute.dispatch.in_flight import Group
from penstock.compute.dispatch.leasing import QueueShares
from penstock.compute.dispatch.placement import Shape
from penstock.compute.dispatch.renewals import Renewals
from penstock.compute.dispatch.search_turns import REPLY_TIMEOUT_MS, TURN_MS, Standing
from penstock.compute.dispatch.verdicts import EndKind, Sizing, Verdict, decide
from penstock.compute.protocol.frames import Fault, Kind, pack
from penstock.compute.protocol.job_errors import as_shared, pack_error
from penstock.protocol.limits import REASON_KEPT_MAX
from penstock.protocol.refusal_texts import SHARED_CALL

pytestmark = pytest.mark.slow

FAILED = Fault(0, ERROR)
LATER, SHORT_LIST = FAILED._replace(interrupted=True), FAILED._replace(has_returned=True)
BASIC, GROWN, NEW = Sizing(), Sizing(is_grown=True), Sizing(is_grown=True, is_proven=False)


@pytest.mark.parametrize(
    ("how", "jobs", "faults", "sizing", "verdict"),
    [
        (EndKind.RETURNED, 8, [FAILED], NEW, Verdict.ACCEPT),
        (EndKind.RETURNED, 8, [FAILED] * 8, GROWN, Verdict.ACCEPT),
        (EndKind.RETURNED, 8, [FAILED] * 8, NEW, Verdict.SHRINK),
        (EndKind.RETURNED, 8, [LATER] * 8, NEW, Verdict.ACCEPT),
        (EndKind.RETURNED, 8, [FAILED._replace(is_cancelled=True)] * 8, NEW, Verdict.ACCEPT),
        (EndKind.RAISED, 8, [SHORT_LIST], BASIC, Verdict.FAIL),
        (EndKind.RAISED, 8, [SHORT_LIST], GROWN, Verdict.STOP_GROWING),
        (EndKind.RAISED, 8, [LATER], NEW, Verdict.FAIL),
        (EndKind.RAISED, 8, [FAILED], BASIC, Verdict.HALVE),
        (EndKind.RAISED, 1, [FAILED], BASIC, Verdict.FAIL),
        (EndKind.CRASHED, 1, [FAILED], BASIC, Verdict.FAIL),
        (EndKind.CRASHED, 8, [FAILED], Sizing(single_s=0.01), Verdict.RUN_SINGLY),
        (EndKind.CRASHED, 8, [FAILED], Sizing(single_s=1.0), Verdict.HALVE),
        (EndKind.CRASHED, 8, [FAILED], Sizing(is_on_mpi=True), Verdict.HALVE),
        (EndKind.SUSPECTED, 1, [], BASIC, Verdict.HALVE),
        (EndKind.STOPPED, 8, [], NEW, Verdict.REPEAT),
    ],
)
def test_the_verdicts_follow_the_table_of_the_manual(how, jobs, faults, sizing, verdict):
    assert decide(how, jobs, faults, 1.0, sizing) is verdict


def start_search(count):
    """Return a scheduler with one rank, whose call with all jobs of batch 1 has failed."""
    scheduler = ChunkScheduler(1)
    scheduler.add(1, "bulk", count, count, 0, Shape(batch_max=4096))
    call = scheduler._start(scheduler.list_waiting()[0], count, (0,), 0)
    scheduler.requeue_halves([(call.chunk, 0, count)])
    return scheduler


@pytest.mark.parametrize("bad", [{0}, {100}, {255}, {7, 8, 200}, range(128), range(256), range(0, 256, 3)], ids=str)
def test_a_search_needs_few_calls_for_few_bad_jobs_and_about_one_for_each_of_many(bad):
    searched = []  # The jobs of the first call that has grown to its limit.

    class Model(Program):
        def results_of(self, jobs):
            if len(jobs) == 256 and not searched:
                searched.extend(jobs)
            if searched and any(job - searched[0] in bad for job in jobs):
                raise ValueError
            return super().results_of(jobs)

    run = start(Model, range(600), {"batch": 256}, kind="batch", max_failures=1)
    run.finish()
    assert list_dead(run) == [searched[place] for place in sorted(bad)]
    calls = sum(call.jobs[0] in searched for call in run.history.calls.values()) - 1
    assert calls <= len(bad) * (2 * log2(256) + 2)
    assert calls <= (256 + log2(256) if len(bad) == 256 else 1.7 * 256)


@pytest.mark.parametrize(
    ("order", "is_fair", "first", "is_next"),
    [
        pytest.param((0, 0), False, 2, False, id="a queue that has used less"),
        pytest.param((1, -9), False, 2, False, id="a higher priority"),
        pytest.param((1, 0), True, 2, True, id="a fair queue"),
        pytest.param((1, 0), False, 1, True, id="an equal job"),
        pytest.param((2, -9), False, 1, True, id="a queue that has used more"),
    ],
)
def test_a_search_gives_way_only_to_jobs_that_outrank_it(order, is_fair, first, is_next):
    scheduler = start_search(8)
    scheduler.add(2, "other", 1, 1, TURN_MS)
    assert (scheduler.assign(TURN_MS), scheduler.turns.is_due) == ([], True)
    scheduler.turns.pause(lambda jobs: Standing(order if jobs.batch == 2 else (1, 0), is_fair), TURN_MS)
    assert scheduler.turns.is_next == is_next
    assert not scheduler.turns.resume_if_due(TURN_MS)
    assert scheduler.turns.resume_if_due(TURN_MS + REPLY_TIMEOUT_MS)
    assert [call.batch for call in scheduler.assign(TURN_MS + REPLY_TIMEOUT_MS)] == [first]


def test_a_closing_worker_hands_back_the_jobs_that_have_not_begun_and_gets_no_more():
    scheduler = ChunkScheduler(1, {"fetch": 10})
    scheduler.add(1, "fetch", 4, 4, 0)
    scheduler.add(2, "fetch", 2, 2, 0)
    call, _ = scheduler.assign(0)
    scheduler.cut_rank(0, call.chunk, 1)
    assert (scheduler.assign(0), scheduler.count_free_slots("fetch", 0)) == ([], 0)
    scheduler.record_end(call.chunk, 1, 0.1)
    assert [each[2:5] for each in scheduler.assign(0)] == [(1, 1, 3), (2, 0, 2)]


def test_after_ten_replacements_they_take_a_tenth_of_the_time(caplog):
    shares = QueueShares({"q": 1, "mail": 1})
    shares.add("mail", 1, 1.0, 0)
    renewals, group, began = Renewals(shares), Group("q", "model", []), []
    assert not renewals.allows(group, 0)
    renewals.record_success(group)
    for minute in range(1000):
        if renewals.allows(group, 60 * minute):
            renewals.begin(group, 0, 60 * minute)
            renewals.record_call(0, 60 * minute, 0.0, 60 * minute + 60)
            began.append(minute)
    assert began == [*range(10), *range(10, 1000, 10)]
    assert "good jobs can die" in caplog.text
    assert shares.order({}) == ["mail", "q"]


@pytest.mark.parametrize("ranks", [1, 64])
def test_replacements_count_before_their_processes_have_reported_a_call(ranks):
    renewals, group, began = Renewals(QueueShares({"q": 1.0})), Group("q", "model", []), 0
    renewals.record_success(group)
    for tick in range(40):
        if renewals.allows(group, tick / 10):
            renewals.begin(group, tick % ranks, tick / 10)
            began += 1
    assert began == 10


def test_refused_arguments_get_no_remark_about_the_shared_call():
    error = pack_error("InvalidArgument", "txt is unknown", 0)
    assert as_shared(Fault(0, error, refused_names=["txt"])).error == error
    assert SHARED_CALL.encode() in as_shared(Fault(0, error)).error


def test_the_reason_of_a_long_error_still_says_that_its_call_was_shared():
    reason = reason_of({"type": "ValueError", "message": "é\udcff" * 9_000 + SHARED_CALL})
    assert reason.endswith(SHARED_CALL)
    assert len(reason) == REASON_KEPT_MAX


def test_a_stopping_pool_does_not_keep_the_jobs_of_a_failed_call_until_its_other_calls_end(tmp_path):
    stage = Stage(tmp_path, 2)
    stage.dispatcher.drain()
    stage.source.released.clear()
    call = stage.chunk(0)
    stage.dispatcher.handle(call._replace(kind=Kind.RAISED, payload=pack(FAILED)))
    stage.turn()
    assert sorted(stage.source.released) == [0, 1, 2]
    assert stage.dispatcher.running
