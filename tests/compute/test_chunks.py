"""The scheduler: every job is assigned once, chunks get smaller towards the end, collective jobs do not starve."""

from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st
from laws.jobs.program import Program
from laws.pools.stories import start

from penstock.compute.dispatch.chunks import ChunkScheduler
from penstock.compute.dispatch.job_times import CHUNK_MAX, FIRST_CHUNK
from penstock.compute.dispatch.placement import ONE_RANK, Shape
from penstock.compute.dispatch.rank_load import Assignment
from penstock.compute.dispatch.waiting_jobs import Span
from penstock.compute.dispatch.wide_jobs import AGEING_MS
from penstock.protocol.job_needs import Needs

ALL = Shape(2, is_collective=True)
WIDE = {"all": ALL, "heavy": Shape(ranks_per_process=2)}
CONCURRENCY = {"fetch": 10, "ask": 3}


def learned(ranks: int, seconds_each: float) -> ChunkScheduler:
    """A scheduler that knows how long a job of "map" takes."""
    scheduler = ChunkScheduler(ranks)
    scheduler.add(99, "map", 1, 10, 0)
    (assignment,) = scheduler.assign(0)
    scheduler.record_end(assignment.chunk, 1, seconds_each)
    return scheduler


def test_the_first_chunks_of_an_unknown_task_are_small() -> None:
    scheduler = ChunkScheduler(2)
    scheduler.add(1, "map", 10_000, 100, 0)
    assert [each.size for each in scheduler.assign(0)] == [FIRST_CHUNK, FIRST_CHUNK]


def test_chunks_are_shares_of_what_waits_and_shrink() -> None:
    scheduler = learned(2, 1e-6)
    scheduler.add(1, "map", 8_000, 8_000, 0)
    assert [each.size for each in scheduler.assign(0)] == [2000, 2000, 2000, 2000]
    scheduler = learned(2, 1e-4)
    scheduler.add(1, "map", 400, 400, 0)
    assert [each.size for each in scheduler.assign(0)] == [100, 75, 57, 42]


def test_a_chunk_takes_no_longer_than_its_time() -> None:
    scheduler = learned(2, 0.01)
    scheduler.add(1, "map", 1_000, 1_000, 0)
    assert {each.size for each in scheduler.assign(0)} == {5}


def test_a_chunk_is_no_larger_than_its_limits() -> None:
    scheduler = learned(1, 1e-9)
    scheduler.add(1, "map", 100_000, 100_000, 0)
    assert scheduler.assign(0)[0].size == CHUNK_MAX
    scheduler = learned(1, 1e-9)
    scheduler.add(1, "map", 100, 100 << 20, 0)
    assert scheduler.assign(0)[0].size == 8


def test_long_jobs_are_not_stacked_on_a_rank() -> None:
    scheduler = learned(2, 1.0)
    scheduler.add(1, "map", 10, 10, 0)
    assert [(each.ranks, each.size) for each in scheduler.assign(0)] == [((1,), 1), ((0,), 1)]


def test_two_chunks_of_short_jobs_are_in_flight_on_each_rank() -> None:
    scheduler = learned(3, 1e-3)
    scheduler.add(1, "map", 1000, 1000, 0)
    assert Counter(each.ranks for each in scheduler.assign(0)) == {(0,): 2, (1,): 2, (2,): 2}


def test_a_wide_job_takes_free_ranks_and_leaves_the_others() -> None:
    scheduler = ChunkScheduler(3)
    scheduler.add(1, "all", 1, 10, 0, ALL)
    scheduler.add(2, "map", 2, 10, 0)
    wide, narrow = scheduler.assign(0)
    assert (wide.ranks, narrow.ranks) == ((0, 1), (2,))


def test_only_collective_jobs_wait_for_the_mpi_ranks() -> None:
    scheduler = ChunkScheduler(4)
    scheduler.add(1, "all", 1, 10, 0, ALL)
    scheduler.add(2, "heavy", 1, 10, 0, WIDE["heavy"])
    assert [assignment.batch for assignment in scheduler.assign(0, collective=False)] == [2]
    assert [assignment.batch for assignment in scheduler.assign(0)] == [1]


def test_a_later_wide_job_does_not_replace_the_reservation_of_an_aged_one() -> None:
    scheduler = learned(2, 1.0)
    scheduler.add(1, "map", 1, 10, 0)
    scheduler.assign(0)
    scheduler.add(2, "all", 1, 10, 0, ALL)
    scheduler.add(3, "heavy", 1, 10, AGEING_MS, WIDE["heavy"])
    scheduler.add(4, "map", 1, 10, AGEING_MS)
    assert scheduler.assign(AGEING_MS) == []


def test_independent_jobs_pass_a_wide_one_that_has_to_wait() -> None:
    scheduler = learned(2, 1.0)
    scheduler.add(1, "map", 1, 10, 0)
    (first,) = scheduler.assign(0)
    scheduler.add(2, "all", 1, 10, 0, ALL)
    scheduler.add(3, "map", 1, 10, 0)
    assert [each.batch for each in scheduler.assign(1)] == [3]
    assert first.batch == 1


def test_an_aged_wide_job_holds_ranks_free_until_it_fits() -> None:
    scheduler = learned(2, 1.0)
    scheduler.add(1, "map", 1, 10, 0)
    (first,) = scheduler.assign(0)
    scheduler.add(2, "all", 1, 10, 0, ALL)
    scheduler.add(3, "map", 5, 10, 0)
    (second,) = scheduler.assign(1)
    scheduler.record_end(second.chunk, 1, 1.0)
    assert scheduler.assign(1 + AGEING_MS) == []
    scheduler.record_end(first.chunk, 1, 1.0)
    (wide,) = scheduler.assign(2 + AGEING_MS)
    assert (wide.batch, wide.ranks) == (2, (0, 1))


@pytest.mark.parametrize("kind", WIDE)
def test_a_stream_of_wide_jobs_overtakes_a_plain_job_only_until_it_has_aged(kind) -> None:
    scheduler = ChunkScheduler(2)
    scheduler.add(0, "mail", 1, 1, 0)
    for now_ms in range(100, 10 * AGEING_MS, 100):
        scheduler.add(now_ms, kind, 1, 1, now_ms, WIDE[kind])
        scheduler.put_ahead(lambda span: False, now_ms)
        (started,) = scheduler.assign(now_ms)
        if started.batch == 0:
            break
        scheduler.record_end(started.chunk, 1, 0.1)
    assert now_ms == AGEING_MS


def test_ranks_that_are_held_run_jobs_that_end_before_the_wide_one_can_start() -> None:
    scheduler = ChunkScheduler(2)
    for task, seconds in (("long", 10.0), ("short", 4.0)):
        scheduler.add(1, task, 1, 1, 0)
        (known,) = scheduler.assign(0)
        scheduler.record_end(known.chunk, 1, seconds)
    scheduler.add(2, "long", 1, 1, 0)
    (long,) = scheduler.assign(0)
    scheduler.add(3, "all", 1, 1, 0, ALL)
    for batch, (task, limit_s) in enumerate([("short", None), ("new", 1.0), ("long", None), ("short", None)], 4):
        scheduler.add(batch, task, 1, 1, 1000, limit_s=limit_s)
    (short,) = scheduler.assign(1000)
    assert (long.batch, short.batch, scheduler.count_open_ranks("short", None, 1000)) == (2, 4, 0)
    scheduler.record_end(short.chunk, 1, 4.0)
    (new,) = scheduler.assign(5500)
    assert new.batch == 5, "its time limit says that it is short"
    scheduler.record_end(new.chunk, 1, 1.0)
    assert scheduler.assign(6500) == [], "the next one is too long"
    assert scheduler.held_ranks == 1
    scheduler.record_end(long.chunk, 1, 10.0)
    assert scheduler.assign(10_000)[0].batch == 3


def test_a_time_limit_says_when_a_wide_job_can_start_as_long_as_no_job_of_the_kind_has_ended() -> None:
    for limit_s, begun in ((None, []), (60.0, [3])):
        scheduler = ChunkScheduler(2)
        scheduler.add(1, "new", 1, 1, 0, limit_s=limit_s)
        scheduler.assign(0)
        scheduler.add(2, "all", 1, 1, 0, ALL)
        scheduler.add(3, "other", 1, 1, 1000, limit_s=10.0)
        assert [each.batch for each in scheduler.assign(1000)] == begun


class Work(NamedTuple):
    since_ms: int
    width: int
    seconds: float


def makespan_s(ranks: int, jobs: Sequence[Work]) -> float:
    """Return when the last of these jobs ends in the simulated pool, whose ranks have one core each."""

    class Timed(Program):
        def cost_of(self, numbers):
            return jobs[numbers[0]].seconds

    run = start(Timed, ranks=ranks)
    began = run.events.now
    for number, job in enumerate(jobs):
        run.events.after(job.since_ms / 1000, run.add, number, "work", Needs(cores=job.width))
    run.run_until(lambda: len(run.history.outcomes) == len(jobs))
    return max(outcome.at for outcome in run.history.outcomes.values()) - began


@pytest.mark.slow
@pytest.mark.parametrize("arrive_s", [0, 20, 60])
def test_wide_and_narrow_jobs_end_close_to_the_ideal_time(arrive_s: int) -> None:
    chance = Random(arrive_s)
    kinds = {1: (120, 3.0), 2: (30, 5.0), 4: (12, 4.0), 8: (6, 2.0)}  # by width: how many, and how long they take
    jobs = [
        Work(chance.randint(0, 1000 * arrive_s), width, seconds * chance.uniform(0.8, 1.2))
        for width, (count, seconds) in kinds.items()
        for _ in range(count)
    ]
    chance.shuffle(jobs)
    ideal_s = sum(job.width * job.seconds for job in jobs) / 8
    assert ideal_s <= makespan_s(8, jobs) <= 1.15 * ideal_s


def test_a_pool_with_fewer_ranks_gives_back_what_has_become_too_wide() -> None:
    scheduler = ChunkScheduler(4)
    scheduler.add(1, "four", 2, 2, 0, Shape(ranks_per_process=4))
    scheduler.add(2, "one", 1, 1, 0)
    (running,) = scheduler.assign(0)
    scheduler.resize(2, lambda batch: Shape(ranks_per_process={1: 4, 2: 2}[batch]))
    assert scheduler.take_too_wide() == [Span(1, 1, 1)]
    scheduler.requeue(running.chunk, [(0, 1)])
    assert scheduler.take_too_wide() == [Span(1, 0, 1)]
    assert scheduler.assign(0)[0].ranks == (0, 1)


def test_a_chunk_may_end_in_parts() -> None:
    scheduler = ChunkScheduler(1)
    scheduler.add(1, "map", 6, 10, 0)
    (assignment,) = scheduler.assign(0)
    assert assignment.size == 3
    scheduler.record_end(assignment.chunk, 2, 0.2)
    assert scheduler.chunks_of(0) == [assignment]
    scheduler.record_end(assignment.chunk, 1, 0.1)
    assert scheduler.chunks_of(0) == []


def test_jobs_that_wait_can_be_taken_away_but_for_a_wide_one_that_waits_for_ranks() -> None:
    scheduler = ChunkScheduler(1)
    scheduler.add(1, "map", 10, 10, 0)
    scheduler.add(2, "all", 3, 10, 0, ALL)
    scheduler.assign(0)
    assert scheduler.waiting == 9
    assert scheduler.take_surplus(0.0) == [Span(2, 1, 2), Span(1, FIRST_CHUNK, 10 - FIRST_CHUNK)]
    assert scheduler.take_waiting() == [Span(2, 0, 1)]
    assert scheduler.take_waiting() == []


def test_a_wide_job_is_not_kept_behind_a_job_that_is_as_wide() -> None:
    scheduler = ChunkScheduler(2)
    scheduler.add(1, "all", 2, 10, 0, ALL)
    scheduler.assign(0)
    assert scheduler.take_surplus(0.0) == [Span(1, 1, 1)]


def test_an_mpi_job_of_one_rank_is_kept_only_behind_concurrent_jobs():
    for running, returned in (("map", [Span(2, 0, 1)]), ("fetch", [])):
        scheduler = ChunkScheduler(1, CONCURRENCY)
        scheduler.add(1, running, 1, 10, 0)
        scheduler.assign(0)
        scheduler.add(2, "solve", 1, 10, 0, ALL._replace(processes=1))
        assert scheduler.take_surplus(0.0) == returned


def test_jobs_beyond_some_seconds_of_work_can_be_taken_away() -> None:
    scheduler = learned(1, 0.1)
    scheduler.add(1, "map", 4, 10, 0)
    scheduler.add(2, "map", 4, 10, 0)
    assert scheduler.waiting_s == pytest.approx(0.8)
    assert scheduler.take_surplus(0.55) == [Span(2, 1, 3)]
    assert scheduler.waiting == 5


def test_a_job_that_may_have_ended_a_process_is_not_taken_away() -> None:
    scheduler = learned(1, 0.1)
    scheduler.add(1, "map", 2, 10, 0)
    (lost,) = scheduler.assign(0)
    scheduler.requeue(lost.chunk, [(0, 1)], single=True)
    assert scheduler.take_surplus(0.0) == [Span(1, 1, 1)]
    assert scheduler.waiting == 1


def test_nothing_waits_behind_a_long_job_not_even_quick_jobs_of_another_task() -> None:
    scheduler = learned(1, 1e-6)
    scheduler.add(1, "slow", 1, 1, 0)
    (long,) = scheduler.assign(0)
    scheduler.mark_long(long.chunk, 1.0)
    scheduler.add(2, "map", 1, 1, 0)
    assert scheduler.assign(0) == []
    scheduler.record_end(long.chunk, 1, 2.0)
    assert [each.batch for each in scheduler.assign(0)] == [2]


def test_the_end_of_a_chunk_can_be_taken_back_and_goes_first() -> None:
    scheduler = ChunkScheduler(2)
    scheduler.add(1, "map", 16, 16, 0)
    first, _ = scheduler.assign(0)
    scheduler.cut(first.chunk, first.first + 1)
    scheduler.cut(first.chunk, first.first + 1)  # a second time changes nothing
    (mine,) = scheduler.chunks_of(first.ranks[0])
    assert (mine.first, mine.size) == (first.first, 1)
    scheduler.record_end(first.chunk, 1, 0.001)
    assert scheduler.free_ranks == 1
    assert scheduler.assign(0)[0].first == first.first + 1


def test_jobs_of_a_dead_process_go_first_one_by_one_if_wanted() -> None:
    scheduler = ChunkScheduler(1)
    scheduler.add(1, "map", 16, 16, 0)
    (lost,) = scheduler.assign(0)
    scheduler.requeue(lost.chunk, [(0, 1), (3, 1)], single=True)
    assert [each[2:6] for each in scheduler.assign(0)] == [(1, 0, 1, True)]


def test_jobs_of_a_concurrent_task_are_spread_evenly_and_each_that_ends_is_replaced() -> None:
    scheduler = ChunkScheduler(2, CONCURRENCY)
    assert scheduler.count_free_slots("fetch", 0) == 20
    scheduler.add(1, "fetch", 12, 12, 0)
    first, second = scheduler.assign(0)
    assert {first.ranks, second.ranks} == {(0,), (1,)}
    assert first.size == second.size == 6
    scheduler.add(2, "fetch", 20, 20, 0)
    assert sum(each.size for each in scheduler.assign(0)) == 8
    scheduler.record_end(second.chunk, 1, 0.1)
    assert [(each.ranks, each.size) for each in scheduler.assign(0)] == [(second.ranks, 1)]
    assert scheduler.count_free_slots("fetch", 0) == 0


def test_concurrent_tasks_share_a_rank_and_ordinary_jobs_wait_until_it_is_free() -> None:
    scheduler = ChunkScheduler(1, CONCURRENCY)
    for batch, task in enumerate(["fetch", "ask", "map", "fetch"]):
        scheduler.add(batch, task, 1, 1, 0)
    fetch, ask = scheduler.assign(0)
    scheduler.record_end(fetch.chunk, 1, 0.1)
    assert scheduler.assign(0) == [], "the last job does not overtake"
    scheduler.record_end(ask.chunk, 1, 0.1)
    assert [each.batch for each in scheduler.assign(0)] == [2]


def test_suspects_run_again_in_halves_until_the_culprit_is_alone() -> None:
    scheduler = ChunkScheduler(2, {"fetch": 100})
    scheduler.add(1, "fetch", 100, 100, 0)
    scheduler.add(2, "map", 1, 1, 0)
    culprit, ended, rounds = 61, Counter[int](), 0
    while assigned := scheduler.assign(0):
        by_rank: dict[int, list[Assignment]] = {}
        for each in assigned:
            by_rank.setdefault(each.ranks[0], []).append(each)
        for chunks in by_rank.values():
            places = [place for each in chunks for place in range(each.first, each.first + each.size)]
            if chunks[0].batch == 1 and culprit in places and len(places) > 1:
                scheduler.requeue_halves([(each.chunk, each.first, each.size) for each in chunks], is_suspect=True)
                rounds += 1
                continue
            ended.update(places if chunks[0].batch == 1 else [])
            for each in chunks:
                scheduler.record_end(each.chunk, each.size, 0.1)
    assert ended == dict.fromkeys(range(100), 1)
    assert rounds <= 7


def test_suspects_are_not_given_back_to_other_pools() -> None:
    scheduler = ChunkScheduler(1, CONCURRENCY)
    scheduler.add(1, "fetch", 4, 4, 0)
    (lost,) = scheduler.assign(0)
    scheduler.requeue_halves([(lost.chunk, 0, 1), (lost.chunk, 2, 2)], is_suspect=True)
    scheduler.add(2, "map", 1, 1, 0)
    assert [each[2:5] for each in scheduler.assign(0)] == [(1, 0, 1), (1, 2, 1)]
    assert scheduler.take_surplus(0.0) == [Span(2, 0, 1)]
    assert scheduler.take_waiting() == [Span(1, 3, 1)]


def test_collective_jobs_run_one_after_the_other_as_long_as_some_of_them_are_suspects() -> None:
    scheduler = ChunkScheduler(4)
    scheduler.add(1, "all", 3, 10, 0, ALL)
    first, second = scheduler.assign(0)
    for lost in (second, first):
        scheduler.requeue_halves([(lost.chunk, lost.first, 1)], is_suspect=True)
    for place in range(2):
        (alone,) = scheduler.assign(0)
        assert (alone.first, scheduler.assign(0)) == (place, [])
        scheduler.record_end(alone.chunk, 1, 0.1)
    scheduler.add(2, "all", 1, 10, 0, ALL)
    assert [each.batch for each in scheduler.assign(0)] == [1, 2]


@pytest.mark.slow
@given(
    ranks=st.integers(2, 5),
    batches=st.lists(
        st.tuples(st.sampled_from(["map", "slow", "all", "heavy", "fetch", "ask"]), st.integers(1, 60)), max_size=8
    ),
    choices=st.randoms(use_true_random=False),
)
def test_every_job_is_given_out_once_and_ranks_are_never_overloaded(
    ranks: int, batches: list[tuple[str, int]], choices: object
) -> None:
    scheduler = ChunkScheduler(ranks, CONCURRENCY)
    for number, (name, count) in enumerate(batches):
        scheduler.add(number, name, count, count, 0, WIDE.get(name, ONE_RANK))
    given_out: Counter[tuple[int, int]] = Counter()
    running: list[Assignment] = []
    now_ms = 0
    while assigned := scheduler.assign(now_ms) or running:
        if assigned is not running:
            running.extend(assigned)
            for each in assigned:
                given_out.update((each.batch, each.first + place) for place in range(each.size))
        tasks = [(rank, batches[each.batch][0], each.size) for each in running for rank in each.ranks]
        load = Counter(rank for rank, task, _ in tasks if task not in CONCURRENCY)
        wide = {rank for rank, task, _ in tasks if task in WIDE}
        assert all(count <= (1 if rank in wide else 2) for rank, count in load.items())
        concurrent = Counter({(rank, task): 0 for rank, task, _ in tasks if task in CONCURRENCY})
        for rank, task, size in tasks:
            concurrent[rank, task] += size if task in CONCURRENCY else 0
        assert all(count <= CONCURRENCY.get(task, 0) for (_, task), count in concurrent.items())
        assert not load.keys() & {rank for (rank, task), count in concurrent.items() if count}
        ended = running.pop(choices.randrange(len(running)))  # type: ignore[attr-defined]
        scheduler.record_end(ended.chunk, ended.size, ended.size * 1e-3)
        now_ms += 100
    assert given_out == {(number, place): 1 for number, (_, count) in enumerate(batches) for place in range(count)}
