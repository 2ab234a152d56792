"""Each law, and the edge of each excuse, on made-up logs."""

from dataclasses import replace
from math import inf

import pytest
from sim.planting import function_of

from laws.jobs import bugs
from laws.jobs.costs import COST_LAWS
from laws.jobs.history import History, Outcome, Pool
from laws.jobs.laws import LAWS, alone, bounded, busy, gone, order, turn
from laws.jobs.plan import NEWCOMER, draw
from laws.jobs.waits import start_times

BAD = 7
PLAIN = draw(0, kind="plain", trouble="raise", spread="few", cost="fixed", sharing="priority", event="none", pools=1)


class Story(History):
    """A history that a test writes by hand."""

    def __init__(self, **changes):
        super().__init__(replace(PLAIN, **{"bad": [BAD], "count": 8, "max_failures": 3, "retry_delay": 0} | changes))
        self.pools["a"], self.patience_s = Pool("host0"), 4

    def call(self, jobs, start, end=None, *, pool="a", pid=1, work_s=0.5, **ending):
        name, attempts = str(len(self.calls)), [len(self.calls_of[job]) + 1 for job in jobs]
        self.add(name, start=start, jobs=jobs, shared=jobs, attempts=attempts, work_s=work_s, pool=pool, pid=pid)
        if end is not None:
            self.add(name, end=end, **ending or {"done": jobs})
        return self.calls[name]

    def fail(self, jobs, start, raised="ValueError", **where):
        return self.call(jobs, start, start + 1, raised=raised, **where)

    def die(self, job, error="ValueError", at=100):
        self.outcomes[job] = Outcome(at, "dead", error=error)

    def obeys(self, law):
        return not [*law(self)]


@pytest.mark.parametrize(
    ("job", "calls", "status", "value", "holds"),
    [
        (1, 1, "done", 2, True),
        (1, 1, "done", 4, False),
        (1, 3, "dead", None, False),
        (1, 0, "cancelled", None, False),
        (2, 0, "cancelled", None, True),
        (BAD, 3, "dead", None, True),
        (BAD, 2, "dead", None, False),
        (BAD, 3, "done", 2 * BAD, False),
    ],
)
def test_alone_knows_the_right_outcome(job, calls, status, value, holds):
    story = Story()
    story.cancelled.add(2)
    for start in range(calls):
        story.fail([job], start)
    story.outcomes[job] = Outcome(9, status, value)
    assert story.obeys(alone) == holds


@pytest.mark.parametrize(("event", "attempts", "holds"), [("kill", 1, True), ("kill", 2, False), ("stop", 1, False)])
def test_alone_excuses_only_the_last_attempt_in_a_killed_pool(event, attempts, holds):
    story = Story(max_failures=attempts)
    story.pools["a"].state = event
    story.die(1, error="")
    assert story.obeys(alone) == holds


@pytest.mark.parametrize(
    ("attempts", "jobs", "ending", "error", "holds"),
    [
        (1, [1, BAD], {"done": []}, "it shared a call", True),
        (2, [1, BAD], {"done": []}, "it shared a call", False),
        (1, [1], {"done": []}, "it shared a call", False),
        (1, [1, 2], {"done": [2]}, "it shared a call", False),
        (1, [1, BAD], {"raised": "ValueError"}, "it shared a call", False),
        (1, [1, BAD], {"done": []}, "ValueError", False),
    ],
)
def test_alone_excuses_a_failed_list_only_with_one_attempt_and_an_explanation(attempts, jobs, ending, error, holds):
    story = Story(kind="batch", trouble="fail_list", max_failures=attempts)
    story.call(jobs, 0, 1, **ending)
    story.die(1, error)
    assert story.obeys(alone) == holds


@pytest.mark.parametrize(("cost", "size", "holds"), [("uneven", 6, True), ("uneven", 5, False), ("fixed", 6, False)])
def test_alone_excuses_a_short_list_that_may_not_have_grown(cost, size, holds):
    story = Story(kind="batch", trouble="size_page", cost=cost, size_max=5)
    story.call([*range(size)], 0, 1, done=[*range(5)])
    story.die(1)
    assert story.obeys(alone) == holds


@pytest.mark.parametrize(
    ("kind", "processes", "start", "holds"),
    [
        ("plain", 0, 5, True),
        ("plain", 2, 5, False),
        ("plain", 11, 5, False),
        ("plain", 12, 5, True),
        ("async", 2, 2.9, True),
        ("async", 2, 3.05, False),
        ("threads", 2, 3.05, True),
        ("threads", 2, 5, False),
    ],
)
def test_alone_excuses_a_broken_process_only_within_the_limits(kind, processes, start, holds):
    story = Story(kind=kind, trouble="break")
    for pid in range(processes):
        story.call([0], 0, 1, pid=pid)
    story.fail([BAD], 2)
    story.fail([1], start, "BrokenProcess")
    story.die(1)
    assert story.obeys(alone) == holds


@pytest.mark.parametrize(
    ("changes", "running", "now", "holds"),
    [
        ({}, 1, 6, False),
        ({}, 1, 4, True),
        ({}, 2, 6, True),
        ({"kind": "async"}, 2, 6, False),
        ({"kind": "collective"}, 1, 6, True),
        ({"kind": "async", "sharing": "keys"}, 2, 6, True),
    ],
)
def test_busy_needs_a_due_job_and_room(changes, running, now, holds):
    story = Story(**changes)
    for job in range(running):
        story.call([job], 1, pid=job)
    story.now = now
    assert story.obeys(busy) == holds


@pytest.mark.parametrize(("failures", "wait_s"), [(1, 5), (2, 20), (3, 80), (4, 80), (5, inf)])
def test_a_retry_waits_for_its_delay_and_for_another_host_without_room(failures, wait_s):
    story = Story(max_failures=6, retry_delay=2)
    for start in range(failures):
        story.fail([BAD], start)
    for other in (Pool("host0", "drain"), Pool("host1"), Pool("host1", "stop")):
        story.pools["b"] = other
        assert start_times(story)[BAD] == failures + 2
    story.pools["b"] = Pool("host1", "drain")
    assert start_times(story)[BAD] == failures + 2 + wait_s
    assert start_times(story)[0] == 0


@pytest.mark.parametrize(("failed", "host", "start"), [(10, "host1", 19), (9, "host1", 0), (10, "host0", 0)])
def test_only_a_bad_host_may_pause(failed, host, start):
    story = Story(count=20)
    story.pools["b"] = Pool(host, "drain")
    story.call([18], 4, 5, pool="b")
    for job in range(failed):
        story.fail([job], job)
    assert start_times(story)[19] == start


@pytest.mark.parametrize(
    ("hang_in", "workers", "holds"), [("thread", 2, True), ("thread", 1, False), ("sleep", 2, False)]
)
def test_a_worker_that_is_being_replaced_has_no_room(hang_in, workers, holds):
    story = Story(kind="async", trouble="hang", hang_in=hang_in)
    for pid in range(2):
        story.call([pid], 0, pid=pid)
    for pid in range(workers):
        story.fail([BAD], pid, "CancelledError", pid=pid)
    story.now = 10
    assert story.obeys(busy) == holds


@pytest.mark.parametrize(("calls", "work_s", "holds"), [(12, 0.5, True), (13, 0.5, False), (8, 9, True), (9, 9, False)])
def test_turn_counts_the_work_ahead_of_the_newcomer(calls, work_s, holds):
    story = Story()
    story.newcomer_at = 10.5
    for start in range(50):
        story.call([NEWCOMER if start == 11 + calls else 0], start, start + 1, work_s=work_s)
    assert story.obeys(turn) == holds


@pytest.mark.parametrize(
    ("earlier", "holds"), [([(0, 1)], True), ([(0, 3)], False), ([(0, 1), (4, 5)], False), ([], False)]
)
def test_order_looks_at_all_calls_of_the_previous_job(earlier, holds):
    story = Story(sharing="keys")
    for start, end in earlier:
        story.call([0], start, end)
    story.call([story.plan.keys], 2, 3)
    assert story.obeys(order) == holds


@pytest.mark.parametrize(
    ("changes", "job", "most"),
    [
        ({}, 0, 1),
        ({}, BAD, 3),
        ({"event": "kill"}, 0, 2),
        ({"trouble": "passing"}, BAD, 2),
        ({"kind": "batch"}, 0, 21),
        ({"kind": "batch", "trouble": "return_error"}, 0, 1),
    ],
)
def test_bounded_allows_no_further_call(changes, job, most):
    story = Story(**changes)
    for start in range(most):
        story.fail([job], start)
    assert story.obeys(bounded)
    story.fail([job], most)
    assert not story.obeys(bounded)


@pytest.mark.parametrize("is_retried", [True, False])
@pytest.mark.parametrize(
    ("hang_in", "until", "holds"),
    [("child", 2, True), ("child", 3, False), ("executor", 20, True), ("executor", 30, False)],
)
def test_gone_lets_only_an_executor_wait_for_the_other_jobs_of_its_worker(is_retried, hang_in, until, holds):
    story = Story(kind="async", trouble="hang", hang_in=hang_in)
    story.call([0], 0, 20)
    story.fail([BAD], 0).beats = [tenth / 10 for tenth in range(10 * until)]
    story.call([1], 5, 40)  # The worker should not have started this job.
    if is_retried:
        story.call([BAD], 2, pid=2)
    else:
        story.die(BAD, at=2)
    assert story.obeys(gone) == holds


@pytest.mark.parametrize("law", LAWS + COST_LAWS)
def test_each_law_has_a_bug_in_functions_that_exist(law):
    assert [function_of(name) for name in getattr(bugs, law.__name__.upper()).wrong]
