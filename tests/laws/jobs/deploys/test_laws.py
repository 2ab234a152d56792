"""Each law for deploys, and the edge of each excuse, on made-up logs."""

from dataclasses import replace
from math import inf

import pytest
from sim.planting import PlantedBug, function_of

from laws.jobs.deploys import bugs
from laws.jobs.deploys.code import MISSING_MODULE
from laws.jobs.deploys.history import Command, History, Job, Pool
from laws.jobs.deploys.laws import fails, keeps, once, ordered, survives, updates, works
from laws.jobs.deploys.plan import NEW, OLD, draw_with_deploy
from laws.jobs.history import Outcome

CANARY = draw_with_deploy(0, kind="plain", deploy="renamed", rollout="canary", required=False, shared_host=False)
FOR_OLD, FOR_NEW, FOR_BOTH, FOR_NONE = ("factor",), ("scale",), (), ("sacle",)


class Story(History):
    """A history that a test writes by hand. It starts with a new pool0, an old pool1, and job 1 with `names`."""

    def __init__(self, names=FOR_BOTH, **changes):
        super().__init__(replace(CANARY, **changes))
        self.pools = {"pool0": Pool(NEW), "pool1": Pool(OLD)}
        self.jobs[1] = Job(0, names)
        self.patience_s = 4
        self.now = 10

    def call(self, job, start, end=inf, pool="pool0", release=NEW, raised=""):
        name = str(len(self.calls))
        self.add(name, start=start, jobs=[job], attempts=[1], release=release, pool=pool)
        self.add(name, end=end, raised=raised)

    def list_idle_pools(self):
        return [violation.split()[0] for violation in works(self)]

    def obeys(self, law):
        return not [*law(self)]


@pytest.mark.parametrize(
    ("names", "rollout", "status", "value", "holds"),
    [
        (FOR_NEW, "canary", "done", 2, True),
        (FOR_NEW, "canary", "done", 3, False),
        (FOR_NEW, "canary", "dead", None, False),
        (FOR_OLD, "canary", "dead", None, False),
        (FOR_OLD, "restart", "dead", None, True),
        (FOR_NONE, "canary", "dead", None, True),
    ],
)
def test_survives_lets_only_a_job_die_that_no_pool_can_run(names, rollout, status, value, holds):
    story = Story(names, rollout=rollout)
    story.outcomes[1] = Outcome(1, status, value)
    assert story.obeys(survives) == holds


@pytest.mark.parametrize(
    ("end", "raised", "holds"), [(1, "PassingError", True), (1, "", False), (1, "Killed", False), (inf, "", False)]
)
def test_once_allows_a_second_call_only_after_the_planned_error(end, raised, holds):
    story = Story()
    story.call(1, 0, end, raised=raised)
    assert story.obeys(once)
    story.call(1, 2, 3)
    assert story.obeys(once) == holds


@pytest.mark.parametrize(
    ("names", "idle_pools"),
    [(FOR_NEW, ["pool0"]), (FOR_OLD, ["pool1"]), (FOR_BOTH, ["pool0", "pool1"]), (FOR_NONE, [])],
)
def test_works_blames_the_pools_that_can_run_the_job(names, idle_pools):
    assert Story(names).list_idle_pools() == idle_pools


@pytest.mark.parametrize(("moment", "holds"), [(5, False), (7, True)])
@pytest.mark.parametrize("excuse", ["call", "submission", "pool", "broker", "key"])
def test_works_counts_the_patience_from_the_latest_excuse(excuse, moment, holds):
    story = Story(FOR_NEW)
    match excuse:
        case "call":
            story.call(2, 0, moment)
        case "submission":
            story.jobs[1].submitted = moment
        case "pool":
            story.pools["pool0"].since = moment
        case "broker":
            story.broker_started = moment
        case "key":
            story.jobs = {0: Job(0, FOR_OLD, "a"), 1: Job(0, FOR_NEW, "a")}
            story.outcomes[0] = Outcome(moment, "done", 0)
    assert story.obeys(works) == holds


def test_works_is_not_satisfied_by_the_calls_of_another_pool():
    story = Story(FOR_NEW)
    story.call(2, 0, pool="pool1", release=OLD)
    assert story.list_idle_pools() == ["pool0"]


@pytest.mark.parametrize(
    ("changes", "command_end", "idle_pools"),
    [
        ({"rollout": "restart"}, inf, ["pool1"]),
        ({"rollout": "restart"}, 5, ["pool0", "pool1"]),
        ({"rollout": "restart", "deploy": "broken"}, inf, ["pool0", "pool1"]),
    ],
)
def test_works_excuses_one_pool_during_a_restart(changes, command_end, idle_pools):
    story = Story(**changes)
    story.command = Command(0, command_end)
    assert story.list_idle_pools() == idle_pools


@pytest.mark.parametrize(
    ("shared_host", "busy_until", "now", "holds"),
    [(False, inf, 99, True), (False, 2, 10, True), (False, 2, 12, False), (True, inf, 6, False)],
)
def test_works_lets_a_retry_wait_only_for_another_host(shared_host, busy_until, now, holds):
    story = Story(FOR_NEW, shared_host=shared_host)
    story.call(1, 0, 1, raised="PassingError")
    story.call(2, 0, busy_until, pool="pool1", release=OLD)
    story.now = now
    assert story.obeys(works) == holds


@pytest.mark.parametrize(
    ("earlier", "holds"), [([(1, "")], True), ([(3, "")], False), ([(1, "PassingError")], False), ([], False)]
)
def test_ordered_needs_a_result_of_the_previous_job(earlier, holds):
    story = Story()
    story.jobs = {0: Job(0, FOR_OLD, "a"), 1: Job(0, FOR_NEW, "a")}
    for end, raised in earlier:
        story.call(0, 0, end, raised=raised)
    story.call(1, 2, 3)
    assert story.obeys(ordered) == holds


@pytest.mark.parametrize(
    ("outcome", "busy_until", "holds"),
    [
        (Outcome(1, "dead", error="work has no argument 'sacle'"), 0, True),
        (Outcome(1, "dead", error="the lease has expired"), 0, False),
        (Outcome(1, "done", 2), 0, False),
        (None, 5, False),
        (None, 7, True),
    ],
)
def test_fails_expects_a_quick_death_that_names_the_argument(outcome, busy_until, holds):
    story = Story(FOR_NONE)
    story.call(2, 0, busy_until)
    if outcome is not None:
        story.outcomes[1] = outcome
    assert story.obeys(fails) == holds


@pytest.mark.parametrize(
    ("exit_code", "pool", "release", "start", "holds"),
    [
        (0, "pool0", NEW, 3, True),
        (1, "pool0", NEW, 3, False),
        (0, "pool0", OLD, 1, True),
        (0, "pool0", OLD, 3, False),
        (0, "pool1", OLD, 3, True),
        (0, "pool1", NEW, 3, False),
    ],
)
def test_updates_expects_the_new_release_in_the_named_pools(exit_code, pool, release, start, holds):
    story = Story()
    story.command = Command(0, 2, exit_code)
    story.call(1, start, pool=pool, release=release)
    assert story.obeys(updates) == holds


@pytest.mark.parametrize(
    ("exit_code", "output", "pool", "holds"),
    [
        (1, MISSING_MODULE, Pool(OLD), True),
        (0, MISSING_MODULE, Pool(OLD), False),
        (1, "No such command", Pool(OLD), False),
        (1, MISSING_MODULE, Pool(OLD, has_exited=True), False),
        (1, MISSING_MODULE, Pool(NEW), False),
    ],
)
def test_keeps_expects_a_failed_command_and_the_old_pool(exit_code, output, pool, holds):
    story = Story(deploy="broken", rollout="restart")
    story.pools["pool0"] = pool
    story.command = Command(0, 2, exit_code, output)
    assert story.obeys(keeps) == holds


@pytest.mark.parametrize("name", [name for name, value in vars(bugs).items() if isinstance(value, PlantedBug)])
def test_each_bug_is_in_functions_that_exist(name):
    assert [function_of(function) for function in getattr(bugs, name).wrong]
