"""A bad host does not use up the attempts of jobs, and a job that fails everywhere does not wait for long."""

from random import Random

import pytest
from kit.lab import Job, Lab

from penstock.broker.node.bad_hosts import BRIEF_MS, LONG_MS, UNSURE_MS, BadHosts
from penstock.broker.queues.message_ranges import NEVER, READY, PendingRange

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


@pytest.mark.long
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
    if "ordered_by" in options:  # The other user's job is too far back to overtake, so the pool must not pause.
        before = lab.failures["c"]
        lab.run(until=lambda: lab.failures["c"] > before + 20)
    else:
        assert lab.list("failing") == {"c": ("q",)}
        assert lab.run(until=lambda: 2_000 in lab.done) < 2_000


def start_beside_busy_host(ranks=1, **options):
    """Return a lab in which host a is idle, and the first `ranks` jobs keep host b busy."""
    lab = Lab("b", ranks, **options)
    lab.run([Job(10**9)] * ranks, until=lambda: lab.is_running("b"))
    lab.start("a")
    lab.report("a")
    return lab


@pytest.mark.parametrize("options", [{}, {"fair_by": "tenant"}, {"ordered_by": "key"}])
@pytest.mark.parametrize(("is_drained", "of_queue", "of_job"), [(False, 6, {}), (True, 2, {"max_failures": 6})])
def test_rule_42_only_the_last_attempt_waits_for_long(options, is_drained, of_queue, of_job):
    lab = start_beside_busy_host(step_ms=500, max_failures=of_queue, **options)
    if is_drained:
        assert lab.user.do("pool_drain", pool="b").ok
    lab.add([WRONG], **of_job)
    for before, cap_ms in enumerate((0, 5_000, 20_000, 80_000, 80_000)):
        assert lab.list("waits") == {}
        assert cap_ms <= lab.run(until=lambda before=before: lab.failures["a"] > before) <= cap_ms + 2_000
    lab.wait(100_000)
    assert lab.list("waits") == {"a": (("q", 1, ("b",), pytest.approx(LONG_MS - 100_000, abs=2_000)),)}


def test_a_long_wait_names_its_job_only_to_users_who_may_read_it():
    office = Office()
    office.admin.do("delete", name="q")
    lab = start_beside_busy_host(world=office, key=key("admin"), max_failures=2)
    lab.run([WRONG], until=lab.failures.total)
    for user, offset in (office.admin, 1), (office["pia"], None):
        assert [wait[:2] for it in user.do("pools").ok["items"] for wait in it.get("waits", ())] == [("q", offset)]


@pytest.mark.parametrize("withheld", [1, 300])
@pytest.mark.parametrize(
    ("options", "properties"),
    [({"ordered_by": "key"}, {}), ({"ordered_by": "key"}, {"ttl_ms": 10**8}), ({}, {"priority": 3})],
)
def test_rule_42_withheld_retries_hold_up_no_other_key(withheld, options, properties):
    lab = start_beside_busy_host(ranks=20, max_failures=2, **options)
    lab.add([Job(0, "a", key=f"bad{at}") for at in range(withheld)], **properties)
    lab.run(until=lambda: lab.failures["a"] == withheld)
    if options:
        lab.add([Job(0, key="bad0")] * 600, **properties)
    first = len(lab.jobs)
    lab.add([Job(0, task=("plot", "save")[at % 2], key=f"good{at % 3}") for at in range(30)], **properties)
    assert lab.run(until=lambda: len(lab.done) == 30) < 2_000
    assert (lab.done, lab.dead) == ([*range(first, first + 30)], 0)


@pytest.mark.parametrize("options", [{}, {"ordered_by": "key"}])
def test_long_waits_hide_no_retry_whose_wait_is_over(options):
    lab = start_beside_busy_host(ranks=20, max_failures=2, **options)
    lab.add([Job(0, "a", key=f"k{at}") for at in range(400)])
    lab.add([WRONG], max_failures=3)
    lab.run(until=lambda: lab.failures["a"] == 401)
    assert 5_000 <= lab.run(until=lambda: lab.failures["a"] == 402) < 8_000
    assert lab.dead == 0


@pytest.mark.long
def test_other_keys_overtake_the_jobs_of_a_paused_task():
    lab = Lab("ab", ranks=1, ordered_by="key")
    lab.run([Job(2_000, "a", key=f"k{at}") for at in range(100)], until=lambda: len(lab.done) >= 4)
    assert lab.list("failing") == {"a": ("q",)}
    lab.add([Job(0, "a", key="late"), Job(0, task="plot", key="late"), Job(0, task="plot", key="other")])
    assert lab.run(until=lambda: 102 in lab.done) < 500
    lab.run()
    assert lab.done.index(100) < lab.done.index(101)


@pytest.mark.long_except("0")
@pytest.mark.parametrize("seed", range(0, 12, 3))
def test_keys_keep_their_order_and_no_job_is_lost_whatever_is_withheld(seed, monkeypatch):
    monkeypatch.setattr("penstock.broker.node.job_choice.AHEAD_MAX", 12)
    monkeypatch.setattr("penstock.broker.node.job_choice.JUDGED_MAX", 3)
    lab, random = Lab(ranks=3, ordered_by="key", max_failures=None), Random(seed)
    for _ in range(40):
        tasks = random.choices([("c", "fit"), ("bc", "plot"), ("", "save")], k=random.randint(1, 9))
        jobs = [Job(300, *task, f"k{random.randrange(5 + 5 * seed)}") for task in tasks]
        lab.add(jobs, **random.choice(({}, {}, {"ttl_ms": 10**8})))
        lab.wait(random.choice((0, 200)))
    lab.run()
    by_key = sorted(range(len(lab.jobs)), key=lambda at: lab.jobs[at].key)
    assert sorted(lab.done, key=lambda at: lab.jobs[at].key) == by_key


def test_no_job_overtakes_an_imported_retry_that_has_not_claimed_its_key():
    lab = start_beside_busy_host(ranks=100, ordered_by="key")
    lab.user.do("pool_drain", pool="a")
    lab.add([Job(0, key=f"k{at}") for at in (*range(80), 79)])
    group = lab.world.node.context.state.queue("q").groups[""]
    group.add_pending(PendingRange(100, 180, 1, 1, 0, READY, NEVER))  # An import does the same.
    lab.user.do("pool_resume", pool="a")
    lab.run(left=100)
    assert lab.done.index(179) < lab.done.index(180)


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


@pytest.mark.long_except("all-a]")
@pytest.mark.parametrize("hosts", ["a", "abc"])
@pytest.mark.parametrize("name", SWEEPS)
def test_a_sweep_with_wrong_jobs_is_hardly_slower_and_blames_no_host(name, hosts, monkeypatch):
    took_ms = (lab := Lab(hosts)).run(SWEEPS[name])
    assert lab.list("failing") == {}
    monkeypatch.setattr(BadHosts, "may_withhold", lambda *_: False)
    plain_ms = Lab(hosts).run(SWEEPS[name])
    assert took_ms == plain_ms if hosts == "a" else took_ms <= 1.1 * plain_ms + 2_000
