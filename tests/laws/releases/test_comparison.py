"""The comparison tells a regression from luck."""

import pytest

from laws.command import make_parser, report_findings
from laws.jobs.plan import draw_real
from laws.jobs.test_laws import Story
from laws.releases.comparison import FAILED_BATCH, OUTAGE, SHARED_OUTAGE, Fate, Finding, Outcome, find_regressions
from laws.releases.player import find_troubles
from laws.releases.release import INTENDED, Intention, find_intention

GOOD, DEAD, TWICE, HIT = Fate(True, 1), Fate(False, 5), Fate(True, 2), Fate(True, 2, FAILED_BATCH)


def rounds(fate, *victims):
    return [Outcome({job: fate if job in jobs else GOOD for job in range(10)}, {}) for jobs in victims]


CLEAN = rounds(GOOD, [], [], [])


def test_a_job_that_always_fails_is_reported_even_if_more_jobs_are_saved():
    found = find_regressions(rounds(DEAD, [1, 2], [1, 2], [1, 2]), rounds(DEAD, [7], [7], [7]))
    assert found == {"failures": ("[1, 1, 1] instead of [2, 2, 2], and always for number 7", -0.1)}


def test_a_regression_that_hits_another_job_each_time_is_reported():
    for fate, name in ((DEAD, "failures"), (TWICE, "reruns"), (HIT, "reruns in a failed batch")):
        assert find_regressions(CLEAN, rounds(fate, [1], [2], [3])) == {name: ("[1, 1, 1] instead of [0, 0, 0]", 0.1)}


def test_a_difference_that_does_not_repeat_is_not_reported():
    assert find_regressions(CLEAN, rounds(DEAD, [1], [1], [])) == {}


def test_a_failed_batch_may_hold_other_jobs_than_before():
    assert find_regressions(rounds(HIT, [1, 2], [1, 2], [1, 2]), rounds(HIT, [2, 3], [2, 3], [2, 3])) == {}


def test_a_job_that_used_to_die_may_need_more_runs_to_succeed():
    assert find_regressions(rounds(Fate(False, 1), [1], [1], [1]), rounds(TWICE, [1], [1], [1])) == {}


@pytest.fixture
def intention(monkeypatch):
    monkeypatch.setitem(INTENDED, (0, 12, 0), {"reruns in a failed batch": Intention("batches grow sooner", 2)})


def test_a_difference_is_intended_only_against_releases_before_its_own(intention):
    assert "batches" in find_intention("reruns in a failed batch", (0, 11, 0)).reason
    assert not find_intention("reruns in a failed batch", (0, 12, 0))
    assert not find_intention("failures in a failed batch", (0, 11, 0))


@pytest.mark.parametrize(("slow", "troubles"), [(12, {1: SHARED_OUTAGE}), (0, {1: OUTAGE})])
def test_an_outage_is_a_trouble_only_for_the_jobs_that_meet_it(slow, troubles):
    story = Story(trouble="outage", slow=slow)
    story.fail([1], 0, raised="ConnectionError")
    story.fail([2], 1)
    story.call([3], 2, 3)
    assert find_troubles(story) == troubles


def costing(*totals):
    return [Outcome(CLEAN[0].fates, {"processes": total}) for total in totals]


def test_a_higher_cost_is_reported_although_all_jobs_fare_as_before():
    found = find_regressions(costing(2, 2, 3), costing(12, 14, 13))
    assert found == {"processes": ("[12, 14, 13] instead of [2, 2, 3]", 0.9)}


@pytest.mark.parametrize(
    ("old", "new"), [((2, 2), (4, 4)), ((100, 100), (120, 125)), ((2, 9), (14, 15)), ((2, 2), (2, 50))]
)
def test_a_cost_that_timing_explains_is_not_reported(old, new):
    assert find_regressions(costing(*old), costing(*new)) == {}


@pytest.mark.parametrize(("share", "verdict"), [(1, "differs"), (1.01, "FAILED")])
def test_an_intended_difference_fails_above_its_ceiling(intention, share, verdict):
    name, version = "reruns in a failed batch", (0, 11, 0)
    findings = {("all-new", name): Finding("more", share * find_intention(name, version).ceiling)}
    assert report_findings(draw_real(0), findings, version, make_parser().parse_args([])) == verdict
