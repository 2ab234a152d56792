"""The sizes of batches, on a simulated clock. The time of each call has 15% noise."""

import heapq
from math import ceil, inf
from random import Random
from statistics import median
from typing import NamedTuple

import pytest

from penstock.compute.dispatch.batch_sizes import BatchSizer, share_of_rest
from penstock.compute.dispatch.chunks import ChunkScheduler
from penstock.compute.dispatch.job_source import Backlog
from penstock.compute.dispatch.leasing import QueueShares
from penstock.compute.dispatch.placement import Shape


class Call(NamedTuple):
    end_s: float
    pool: int
    jobs: int = 0
    seconds: float = 0.0
    has_failed: bool = False
    wait_s: float = 0.0


def simulate(
    seed,
    jobs,
    fixed_s=0.0,
    each_s=0.0,
    sigma=0,
    ranks=1,
    pools=1,
    load_s=0,
    fits=inf,
    flaky=0,
    limit_s=inf,
    clients=inf,
    is_alone=True,
):
    """Return the calls that work off a backlog, in the order in which they end."""
    random, sizers = Random(seed), [BatchSizer() for _ in range(pools)]
    running, calls = [Call(0.0, pool) for pool in range(pools)], []
    while running:
        call = heapq.heappop(running)
        sizer = sizers[call.pool]
        if call.has_failed:
            sizer.ceiling.note_failure(call.jobs)
            jobs += call.jobs
        elif call.jobs:
            sizer.note_success(ceil(call.jobs / ranks), call.seconds, call.wait_s)
        calls += [call] if call.jobs else []
        if ready := min(jobs, max(1, clients - call.jobs)):
            share = share_of_rest(ready, max(1, sizer.latest) * ranks, sum(each.jobs for each in running))
            size = min(ready, 4096, ranks * sizer.choose(limit_s, share / ranks, is_alone))
            sizer.note_start(work := ceil(size / ranks), 1)
            wait_s = 0.0
            if sigma:
                shares = [sum(random.lognormvariate(-0.5, sigma) for _ in range(work)) for _ in range(ranks)]
                work, wait_s = max(shares), (max(shares) - sum(shares) / ranks) * each_s
            seconds = (fixed_s + work * each_s) * random.lognormvariate(0, 0.15) + (0 if call.jobs else load_s)
            has_failed = size > fits or (size > 1 and random.random() < flaky)
            heapq.heappush(running, Call(call.end_s + seconds, call.pool, size, seconds, has_failed, wait_s))
            jobs -= size
    return calls


def simulate_seeds(jobs, **workload):
    return [simulate(seed, jobs, **workload) for seed in range(5)]


@pytest.mark.parametrize(("fixed_s", "most_s"), [(0.02, 26), (0.06, 28), (0.5, 45), (5, 110)])
def test_a_fixed_cost_is_shared_by_many_jobs(fixed_s, most_s):
    for calls in simulate_seeds(20_000, fixed_s=fixed_s, each_s=0.001):  # The jobs alone take 20 s.
        assert calls[-1].end_s < most_s
        assert max(call.seconds for call in calls) < 2 * max(2, 4 * fixed_s)


@pytest.mark.parametrize(("each_s", "load_s", "trials"), [(5, 0, 15), (5, 5, 15), (60, 0, 0)])
def test_long_jobs_stay_single_apart_from_rare_trials(each_s, load_s, trials):
    runs = simulate_seeds(300, each_s=each_s, load_s=load_s)
    assert median(sum(call.jobs > 1 for call in calls) for calls in runs) <= trials
    assert max(call.jobs for calls in runs for call in calls) <= 4


def test_a_slow_first_call_does_not_keep_batches_small():
    assert all(calls[-1].end_s < 60 for calls in simulate_seeds(20_000, fixed_s=0.06, each_s=0.001, load_s=30))


def test_uneven_jobs_get_batches_that_keep_the_ranks_busy():
    runs = simulate_seeds(2_400, each_s=0.02, sigma=1, ranks=16)
    assert median(3 / calls[-1].end_s for calls in runs) > 0.5  # Single jobs keep them busy for a quarter of the time.


def test_a_wait_lengthens_calls_only_while_no_other_queue_has_work():
    def find_length_s(is_alone):
        runs = simulate_seeds(8_000, each_s=0.1, sigma=1, ranks=16, is_alone=is_alone)
        return median(call.seconds for calls in runs for call in calls)

    assert find_length_s(is_alone=False) < 2.3 < 3 < find_length_s(is_alone=True) < 15


def test_a_queue_has_work_while_the_pool_holds_its_jobs_and_shortly_afterwards():
    shares = QueueShares({"model": 1, "mail": 1, "idle": 1})
    shares.add("mail", 1, 0.1, 1000)
    assert [shares.count_busy({"model": 5}, now_s) for now_s in (1001, 2000)] == [2, 1]


def make_scheduler(job_bytes):
    """Return a scheduler of four ranks that holds one job of an MPI batch task, and knows of many more."""
    scheduler = ChunkScheduler(4)
    scheduler.add(1, "model", 1, job_bytes, 0, Shape(4, is_collective=True, is_batch=True, batch_max=4096))
    scheduler.batches.backlogs["model"] = Backlog(10_000)
    return scheduler


@pytest.mark.parametrize(("job_bytes", "jobs"), [(10, 4), (5 << 20, 4), (50 << 20, 2)])
def test_a_call_waits_for_slow_leases_until_every_rank_has_a_job(job_bytes, jobs):
    scheduler = make_scheduler(job_bytes)
    for lease in range(1, jobs):
        assert scheduler.assign(600 * lease) == scheduler.assign(600 * lease + 599) == []
        scheduler.join(scheduler.batches.filling.jobs, 1 + lease, 1, job_bytes)
    assert [call.size for call in scheduler.assign(600 * jobs)] == [jobs]


@pytest.mark.parametrize(("is_alone", "returned"), [(True, 0), (False, 1)])
def test_jobs_for_the_next_call_stay_only_while_no_other_queue_has_work(is_alone, returned):
    scheduler, shape = ChunkScheduler(1), Shape(batch_max=4096)
    scheduler.add(1, "model", 8, 80, 0, shape)
    (call,) = scheduler.assign(0)
    for _ in range(2):
        scheduler.batches.sizer_of(call.chunk).note_success(call.size, 1.0)
    scheduler.batches.is_alone = is_alone
    assert len(scheduler.take_surplus(0.0, 300)) == returned


def test_waiting_clients_share_calls():
    assert all(len(calls) < 130 for calls in simulate_seeds(2_000, fixed_s=0.06, clients=40))


def test_calls_that_run_out_of_memory_become_rare():
    for calls in simulate_seeds(50_000, fixed_s=0.06, fits=100):
        assert sum(call.has_failed for call in calls) <= 10
        assert median(call.jobs for call in calls) >= 50


@pytest.mark.parametrize("fits", [5, 10, 100])
def test_after_a_call_was_too_large_later_calls_try_at_most_twice_a_size_that_worked(fits):
    for calls in simulate_seeds(50_000, fixed_s=0.06, fits=fits):
        first_failure = next(at for at, call in enumerate(calls) if call.has_failed)
        recovered = next(at for at in range(first_failure, len(calls)) if not calls[at].has_failed)
        assert fits < max(call.jobs for call in calls[recovered:]) <= 2 * fits


@pytest.mark.parametrize("fits", [5, 10, 100])
def test_the_first_call_that_is_too_large_has_at_most_four_times_the_jobs_that_fit(fits):
    for calls in simulate_seeds(5_000, fixed_s=0.06, fits=fits):
        assert next(call.jobs for call in calls if call.has_failed) <= 4 * fits


def test_random_failures_do_not_lower_a_proven_size():
    assert all(calls[-1].end_s < 280 for calls in simulate_seeds(200_000, fixed_s=0.06, each_s=0.001, flaky=0.05))


def test_calls_stay_well_below_the_time_limit():
    for calls in simulate_seeds(5_000, fixed_s=0.5, each_s=0.01, limit_s=4):
        assert max(call.seconds for call in calls) < 2
        assert median(call.jobs for call in calls) > 20


def test_several_pools_finish_together():
    for calls in simulate_seeds(6_000, fixed_s=0.1, each_s=0.01, pools=3):
        ends_s = {call.pool: call.end_s for call in calls}.values()
        assert max(ends_s) - min(ends_s) < 0.5 * max(call.seconds for call in calls)


def test_slow_jobs_after_quick_ones_start_again_with_single_jobs():
    sizer = BatchSizer()
    for _ in range(6):
        sizer.note_success(sizer.choose(), 0.06)
    assert sizer.choose() > 100
    sizer.note_success(100, 100.0)
    assert sizer.choose() == 1
