"""The sizes of batches, on the simulated pool. The time of each call has 15% noise."""

from math import inf
from random import Random
from statistics import median
from typing import NamedTuple

import pytest
from laws.jobs.program import Program
from laws.pools.stories import start

from penstock.compute.dispatch.batch_sizes import BatchSizer
from penstock.compute.dispatch.chunks import ChunkScheduler
from penstock.compute.dispatch.job_source import Backlog
from penstock.compute.dispatch.leasing import QueueShares
from penstock.compute.dispatch.placement import Shape


class Call(NamedTuple):
    end_s: float
    pool: str
    jobs: int
    seconds: float
    has_failed: bool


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
    limit_s=None,
    clients=inf,
    is_alone=True,
):
    """Return the calls that work off a backlog, in the order in which they end. Several ranks share each call."""
    random = Random(seed)

    class Model(Program):
        has_loaded = False

        def cost_of(self, jobs):
            work = sum(random.lognormvariate(-0.5, sigma) for _ in jobs) if sigma else len(jobs)
            loading_s, self.has_loaded = 0 if self.has_loaded else load_s, True
            return (fixed_s + work * each_s) * random.lognormvariate(0, 0.15) + loading_s

        def work_of(self, jobs):
            return 0

        def results_of(self, jobs):
            if len(jobs) > fits or (len(jobs) > 1 and random.random() < flaky):
                raise MemoryError
            return super().results_of(jobs)

    kind, sharing = "mpi_batch" if ranks > 1 else "batch", "priority" if is_alone else "queue"
    run = start(Model, kind=kind, ranks=ranks, pools=pools, time_limit=limit_s, sharing=sharing)
    began, outcomes = run.events.now, run.history.outcomes
    for job in range(0 if is_alone else jobs):
        run.add(-2 - job, "other", seconds=0.1)

    def submit_more():
        for job in range(submitted[0], min(jobs, len(outcomes) + clients)):
            run.add(job)
            submitted[0] += 1
        return submitted[0] == jobs

    submitted = [0]
    run.run_until(submit_more, inf)
    run.finish(inf)
    whole = {}
    for call in sorted(run.history.of_main_task(), key=lambda call: call.over):
        ended = Call(call.over - began, call.pool, len(call.shared), call.over - call.start, call.has_failed)
        whole[call.pool, call.start] = ended
    return sorted(whole.values())


def simulate_seeds(jobs, **workload):
    return [simulate(seed, jobs, **workload) for seed in range(3)]


@pytest.mark.long
@pytest.mark.parametrize(("fixed_s", "most_s"), [(0.02, 26), (0.06, 28), (0.5, 45), (5, 110)])
@pytest.mark.slow
def test_a_fixed_cost_is_shared_by_many_jobs(fixed_s, most_s):
    for calls in simulate_seeds(20_000, fixed_s=fixed_s, each_s=0.001):  # The jobs alone take 20 s.
        assert calls[-1].end_s < most_s
        assert max(call.seconds for call in calls) < 2 * max(2, 4 * fixed_s)


@pytest.mark.long
@pytest.mark.parametrize(("each_s", "load_s", "trials"), [(5, 0, 15), (5, 5, 15), (60, 0, 0)])
@pytest.mark.slow
def test_long_jobs_stay_single_apart_from_rare_trials(each_s, load_s, trials):
    runs = simulate_seeds(300, each_s=each_s, load_s=load_s)
    assert median(sum(call.jobs > 1 for call in calls) for calls in runs) <= trials
    assert max(call.jobs for calls in runs for call in calls) <= 4


@pytest.mark.long
@pytest.mark.slow
def test_a_slow_first_call_does_not_keep_batches_small():
    assert all(calls[-1].end_s < 60 for calls in simulate_seeds(20_000, fixed_s=0.06, each_s=0.001, load_s=30))


@pytest.mark.slow
def test_uneven_jobs_get_batches_that_keep_the_ranks_busy():
    runs = simulate_seeds(2_400, each_s=0.02, sigma=1, ranks=16)
    assert median(3 / calls[-1].end_s for calls in runs) > 0.5  # Single jobs keep them busy for a quarter of the time.


@pytest.mark.long
@pytest.mark.slow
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
        scheduler.batches.sizer_of(call.chunk).record_success(call.size, 1.0)
    scheduler.batches.is_alone = is_alone
    assert len(scheduler.take_surplus(0.0, 300)) == returned


@pytest.mark.slow
def test_waiting_clients_share_calls():
    assert all(len(calls) < 130 for calls in simulate_seeds(2_000, fixed_s=0.06, clients=40))


@pytest.mark.long
@pytest.mark.slow
def test_calls_that_run_out_of_memory_become_rare():
    for calls in simulate_seeds(50_000, fixed_s=0.06, fits=100):
        assert sum(call.has_failed for call in calls) <= 10
        assert median(call.jobs for call in calls) >= 50


@pytest.mark.long
@pytest.mark.parametrize("fits", [5, 10, 100])
@pytest.mark.slow
def test_after_a_call_was_too_large_later_calls_try_at_most_twice_a_size_that_worked(fits):
    for calls in simulate_seeds(500 * fits, fixed_s=0.06, fits=fits):
        first_failure = next(at for at, call in enumerate(calls) if call.has_failed)
        recovered = next(at for at in range(first_failure, len(calls)) if not calls[at].has_failed)
        assert fits < max(call.jobs for call in calls[recovered:]) <= 2 * fits


@pytest.mark.long
@pytest.mark.parametrize("fits", [5, 10, 100])
@pytest.mark.slow
def test_the_first_call_that_is_too_large_has_at_most_four_times_the_jobs_that_fit(fits):
    for calls in simulate_seeds(5_000, fixed_s=0.06, fits=fits):
        assert next(call.jobs for call in calls if call.has_failed) <= 4 * fits


@pytest.mark.long
@pytest.mark.slow
def test_random_failures_do_not_lower_a_proven_size():
    assert all(calls[-1].end_s < 280 for calls in simulate_seeds(200_000, fixed_s=0.06, each_s=0.001, flaky=0.05))


@pytest.mark.long
@pytest.mark.slow
def test_calls_stay_well_below_the_time_limit():
    for calls in simulate_seeds(5_000, fixed_s=0.5, each_s=0.01, limit_s=4):
        assert max(call.seconds for call in calls) < 2
        assert median(call.jobs for call in calls) > 20


@pytest.mark.long
@pytest.mark.slow
def test_several_pools_finish_together():
    for calls in simulate_seeds(6_000, fixed_s=0.1, each_s=0.01, pools=3):
        ends_s = {call.pool: call.end_s for call in calls}.values()
        assert max(ends_s) - min(ends_s) < 0.5 * max(call.seconds for call in calls)


def test_slow_jobs_after_quick_ones_start_again_with_single_jobs():
    sizer = BatchSizer()
    for _ in range(6):
        sizer.record_success(sizer.choose_size(), 0.06)
    assert sizer.choose_size() > 100
    sizer.record_success(100, 100.0)
    assert sizer.choose_size() == 1
