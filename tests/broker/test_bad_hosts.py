"""A bad host does not use up the attempts of jobs, and a job that fails everywhere does not wait for long."""

from random import Random

import pytest
from kit.lab import Job, Lab

from penstock.broker.node.bad_hosts import BRIEF_MS, LONG_MS, UNSURE_MS, BadHosts

from .test_access import Office, key

pytestmark = pytest.mark.slow

GOOD, WRONG = Job(500), Job(0, "abc")


@pytest.mark.parametrize("options", [{}, {"fair_by": "tenant"}, {"ordered_by": "key"}, {"retry_delay_ms": 6_000}])
@pytest.mark.parametrize(
    ("bad", "count", "took_ms"), [("c", 60, 500), ("bc", 30, 500), ("a", 1, 500), ("c", 9, 30_000)]
)
def test_no_job_dies_of_a_bad_host(options, bad, count, took_ms):
    lab = Lab(**options)
    lab.run([Job(took_ms, bad)] * count)
    assert lab.dead == 0


def test_jobs_that_run_for_hours_survive_a_bad_host():
    lab = Lab(step_ms=5_000)
    lab.run([Job(1_800_000, "c")] * 12)
    assert lab.dead == 0


def test_a_host_that_turns_bad_steps_back_and_is_named_until_it_works_again():
    lab = Lab()
    lab.run([GOOD] * 12)
    lab.run([Job(500, "c")] * 100)
    assert (lab.dead, lab.list("failing")) == (0, {"c": ("q",)})
    assert lab.failures["c"] < 40
    lab.run([GOOD] * 200)
    assert lab.list("failing") == {}


def test_one_attempt_stays_one_attempt():
    lab = Lab(max_failures=1)
    lab.run([Job(500, "c")] * 12)
    assert lab.dead == lab.failures["c"] > 0


def test_rule_42_the_wait_for_a_busy_host_has_its_stated_bounds():
    def wait_ms(busy_with, first=()):
        lab = Lab("ab", ranks=1, step_ms=5_000 if busy_with else 500, max_failures=2)
        lab.run(first)
        lab.add([Job(10**9, task=busy_with or "fit")])
        lab.run(left=1, until=lambda: lab.is_running("a") or lab.is_running("b"))
        began_ms, free = lab.world.now_ms, "b" if lab.is_running("a") else "a"
        lab.add([WRONG])
        lab.run(left=1, until=lambda: lab.failures[free])
        assert f"because it has failed on {free} with no file" in lab.explain(len(lab.jobs) - 1)
        lab.run(left=1)
        return lab.world.now_ms - began_ms

    assert BRIEF_MS <= wait_ms("", [GOOD] * 4) <= BRIEF_MS + 3_000
    assert UNSURE_MS <= wait_ms("other") <= UNSURE_MS + 25_000


def test_a_job_waits_at_most_a_day_for_a_host_that_runs_its_task(monkeypatch):
    assert LONG_MS == 24 * 3_600_000
    monkeypatch.setattr("penstock.broker.node.bad_hosts.LONG_MS", 2 * UNSURE_MS)
    lab = Lab("ab", ranks=1, step_ms=5_000, max_failures=2)
    assert 2 * UNSURE_MS <= lab.run([Job(10**9), WRONG], left=1) <= 2 * UNSURE_MS + 25_000


def test_jobs_are_safe_before_the_pools_report_to_a_new_primary():
    lab = Lab()
    lab.run([Job(3_000, "c")] * 20, left=16)
    lab.restart()
    lab.run()
    assert lab.dead == 0


@pytest.mark.parametrize("how", ["lost", "drained"])
def test_a_job_does_not_wait_for_a_host_that_takes_no_jobs(how):
    lab = Lab("ab")
    lab.lose("b") if how == "lost" else lab.user.do("pool_drain", pool="b")
    assert lab.run([Job(0, "a")]) < (20_000 if how == "lost" else 1_000)


def test_jobs_that_work_only_on_a_drained_host_wait_for_it():
    lab = Lab("ab")
    lab.run([Job(500, "a")] * 4)
    lab.user.do("pool_drain", pool="b")
    lab.add([Job(500, "a")] * 20)
    lab.wait(20_000)
    assert "for a free rank on b" in lab.explain(4)
    lab.user.do("pool_resume", pool="b")
    lab.run()
    assert lab.dead == 0


def test_a_plain_consumer_gets_a_failed_job_first_and_at_once():
    lab = Lab("ab", ranks=1)
    lab.add([Job(10**9), WRONG])
    lab.run(until=lambda: lab.failures.total())
    lab.add([GOOD])
    assert lab.user.pull("q").offsets == [1]


def test_jobs_with_one_key_keep_their_order_beside_a_bad_host():
    lab = Lab(ordered_by="key")
    lab.run([Job(200, "c", key=f"k{at % 5}") for at in range(40)])
    assert lab.dead == 0
    for number in range(5):
        assert [at for at in lab.done if at % 5 == number] == [*range(number, 40, 5)]


@pytest.mark.parametrize("options", [{}, {"fair_by": "user"}, {"ordered_by": "key"}])
def test_the_failures_of_one_user_keep_no_job_of_another_user_from_a_pool(options):
    office = Office()
    office.admin.do("delete", name="q")
    lab = Lab("ac", ranks=1, world=office, key=key("admin"), max_failures=None, **options)
    lab.add([Job(500, "c")] * 2_000, office["pia"])
    lab.run(until=lambda: len(lab.done) >= 8)
    lab.add([GOOD], office["paul"])
    if "ordered_by" in options:  # Here no job overtakes, so the other user's job must only not add to the wait.
        before = lab.failures["c"]
        lab.run(until=lambda: lab.failures["c"] > before + 20)
    else:
        assert lab.list("failing") == {"c": ("q",)}
        assert lab.run(until=lambda: 2_000 in lab.done) < 2_000


SWEEPS = {
    "all": [WRONG] * 100,
    "region": [Job(5_000, "abc" * (10 < at < 70)) for at in range(100)],
    **{
        f"{part}%": [
            Job(Random(-at).randrange(1_000, 9_000), "abc" * (Random(at).random() < part / 100)) for at in range(100)
        ]
        for part in (30, 90)
    },
}  # fmt: skip


@pytest.mark.parametrize("hosts", ["a", "abc"])
@pytest.mark.parametrize("name", SWEEPS)
def test_a_sweep_with_wrong_jobs_is_hardly_slower_and_blames_no_host(name, hosts, monkeypatch):
    took_ms = (lab := Lab(hosts)).run(SWEEPS[name])
    assert lab.list("failing") == {}
    monkeypatch.setattr(BadHosts, "may_withhold", lambda *_: False)
    plain_ms = Lab(hosts).run(SWEEPS[name])
    assert took_ms == plain_ms if hosts == "a" else took_ms <= 1.1 * plain_ms + 2_000
