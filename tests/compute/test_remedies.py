"""What the remedies for failures cost and save, on the simulated pool."""

import pytest
from laws.jobs.program import Program
from laws.pools.stories import count_processes, list_dead, start

pytestmark = pytest.mark.slow

LONG = 1  # This job runs until the test releases it.


def submit_steadily(run, jobs, every_s, **options):
    for at, job in enumerate(jobs):
        run.events.after(at * every_s, lambda job=job: run.add(job, **options))


def wait_for(run, jobs, most_s):
    run.run_until(lambda: run.history.outcomes.keys() >= {*jobs}, most_s)


def start_beside_a_long_job(trouble, bad, **parts):
    """Return a run whose concurrent worker has a long job, and is in doubt because the `bad` jobs have failed."""
    run = start(jobs=[0, LONG], kind="async", slots=50, trouble=trouble, bad=bad, straggler=LONG, **parts)
    run.events.run_for(5)
    for job in (10, 11, 12):
        run.add(job)
        run.events.run_for(0.1)
    run.events.run_for(0.4)
    assert run.pools[0].scheduler.held_count
    return run


@pytest.mark.long_except("1-plain")
@pytest.mark.parametrize("kind", ["plain", "async", "collective"])
@pytest.mark.parametrize("ranks", [1, 2, 8])
def test_bad_inputs_that_good_jobs_have_followed_cost_no_new_process(kind, ranks):
    bad = [*range(20, 200, 20)]
    run = start(jobs=range(400), kind=kind, ranks=ranks, trouble="raise", bad=bad, retry_delay=60)
    run.finish()
    assert (list_dead(run), count_processes(run)) == (bad, ranks)


def test_a_later_success_ends_the_wait_of_last_attempts_and_of_single_attempts():
    run = start_beside_a_long_job("raise", [10, 11, 12])
    run.add(20, max_failures=1)
    run.events.run_for(5)
    assert not run.history.calls_of[20]
    run.add(21)
    wait_for(run, [10, 11, 12, 20, 21], 1)
    assert (list_dead(run), count_processes(run)) == ([10, 11, 12], 1)


def test_a_broken_worker_with_a_long_job_kills_no_job_even_if_it_has_a_single_attempt():
    run = start_beside_a_long_job("break", [10])
    submit_steadily(run, range(100, 300, 2), 0.05)
    submit_steadily(run, range(101, 300, 2), 0.05, max_failures=1)
    run.events.run_for(20)
    calls = [len(run.history.calls_of[job]) for job in range(100, 300)]
    assert 10 < sum(calls) < 30, "the worker tries one job in a second"
    assert max(calls) == 1
    run.is_released = True
    run.finish(10)
    assert list_dead(run) == [10]


class LeaksAConnection(Program):
    connections = 3

    def results_of(self, jobs):
        if not self.connections:
            raise TimeoutError("no connection is free")
        if jobs[0] in self.plan.bad_set:
            self.connections -= 1
            raise ValueError("invalid")
        return super().results_of(jobs)


def test_a_job_that_fails_right_after_a_harmless_failure_gets_a_new_process():
    run = start(LeaksAConnection, [0, 10, 1], bad=[10], max_failures=3, retry_delay=1)
    wait_for(run, [0, 10, 1], 10)
    run.add(2)
    run.finish()
    assert list_dead(run) == [10]


class FailsLate(Program):
    """A call notices only at its end that the process is broken, so a steady load always keeps some calls running."""

    def check_process(self):
        pass

    def cost_of(self, jobs):
        return 0.5 + jobs[0] % 7 / 2

    def results_of(self, jobs):
        super().check_process()
        return super().results_of(jobs)


@pytest.mark.long
def test_a_broken_worker_is_replaced_under_a_steady_load():
    run = start(FailsLate, kind="async", slots=200, trouble="break", bad=[50], max_failures=2)
    submit_steadily(run, range(1000), 0.1)
    run.run_until(lambda: count_processes(run) > 1, 20)
    wait_for(run, range(1000), 200)
    assert max(list_dead(run)) < 150


def test_last_attempts_that_wait_for_a_long_job_go_to_an_idle_pool():
    run = start_beside_a_long_job("raise", [10, 11, 12])
    run.start_pool()
    wait_for(run, [10, 11, 12], 5)


def test_a_stopping_pool_returns_the_last_attempts_that_wait():
    run = start_beside_a_long_job("raise", [10, 11, 12])
    run.pools[0].dispatcher.drain()
    assert run.pools[0].dispatcher.held_jobs == 1


class RollsBackNeighbours(Program):
    """Invalid rows fail alone. Another bad row makes the transaction of five neighbours fail with the same error."""

    def results_of(self, jobs):
        are_bad = (job % 10 == 9 or (700 <= job < 705 and 702 in jobs) for job in jobs)
        return [ValueError("refused") if is_bad else 2 * job for job, is_bad in zip(jobs, are_bad, strict=True)]


class RollsBackCustomers(Program):
    """A bad row fails the other rows of its customer, which are not its neighbours."""

    def results_of(self, jobs):
        failed = {job % 101 for job in jobs if job in self.plan.bad_set}
        return [ValueError("refused") if job % 101 in failed else 2 * job for job in jobs]


class RollsBackRarely(Program):
    """Among many invalid rows, a few have a valid row of the same customer, which is not their neighbour."""

    def results_of(self, jobs):
        are_bad = (job % 10 == 9 or (job % 200 == 195 and job + 4 in jobs) for job in jobs)
        return [ValueError("refused") if is_bad else 2 * job for job, is_bad in zip(jobs, are_bad, strict=True)]


class FailsOnceAndThenWithItsList(Program):
    def results_of(self, jobs):
        if self._mark_seen(jobs):
            return [ValueError("refused") if job % 5 == 0 else 2 * job for job in jobs]
        return [ValueError("refused")] * len(jobs) if 500 in jobs else [2 * job for job in jobs]


@pytest.mark.parametrize(
    ("program", "bad"),
    [
        (RollsBackNeighbours, [702, *range(9, 1000, 10)]),
        (RollsBackCustomers, [*range(400, 1000, 24)]),
        (RollsBackRarely, [*range(9, 1000, 10)]),
        (FailsOnceAndThenWithItsList, [500]),
    ],
)
def test_a_good_job_that_has_failed_with_its_whole_list_survives_a_shared_last_attempt(program, bad):
    run = start(program, range(1000), kind="batch", bad=bad, max_failures=3, retry_delay=2)
    run.finish()
    protected = {number for number, job in run.broker.jobs.items() if job.has_shared} - {*bad}
    assert len(protected) > 2
    assert protected.isdisjoint(list_dead(run))
    assert {*list_dead(run)} >= {*bad}


@pytest.mark.parametrize(("kind", "ranks"), [("batch", 1), ("mpi_batch", 2)])
@pytest.mark.parametrize(
    ("trouble", "bad", "attempts"),
    [("return_error", range(9, 1000, 10), 3), ("outage", [100], 2), ("fail_list", [50], 3)],
)
def test_of_the_last_retries_only_bad_jobs_need_their_own_calls(kind, ranks, trouble, bad, attempts):
    parts = {"trouble": trouble, "bad": [*bad], "max_failures": attempts, "retry_delay": 1}
    run = start(jobs=range(1000), kind=kind, ranks=ranks, **parts)
    run.finish()
    assert list_dead(run) == ([] if trouble == "outage" else [*bad])
    assert len(run.history.calls) / ranks <= 60 + len(list_dead(run))


def test_a_shared_last_attempt_never_includes_a_job_with_one_attempt():
    run = start(jobs=range(300), kind="batch", trouble="fail_list", bad=[200], max_failures=2, retry_delay=1)
    run.run_until(lambda: run.broker.jobs[200].failures)
    submit_steadily(run, range(1000, 1400), 0.005, max_failures=1)
    wait_for(run, [*range(300), *range(1000, 1400)], 60)
    assert list_dead(run) == [200]
    assert {len(run.history.calls_of[job]) for job in range(1000, 1400)} == {1}


class BreaksAndReturnsErrors(Program):
    def check_process(self):
        pass

    def results_of(self, jobs):
        self.is_broken |= not self.plan.bad_set.isdisjoint(jobs)
        return [RuntimeError("the device is lost") if self.is_broken else 2 * job for job in jobs]


@pytest.mark.long_except("1")
@pytest.mark.parametrize("ranks", [1, 2, 4])
def test_shared_last_attempts_do_not_use_up_the_new_processes(ranks):
    bad = [*range(100, 600, 100)]
    run = start(BreaksAndReturnsErrors, range(600), kind="batch", ranks=ranks, bad=bad, max_failures=3)
    run.finish()
    assert list_dead(run) == bad
