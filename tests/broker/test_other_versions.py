"""A job that one pool refuses goes to a pool with another version of its task, and otherwise ends as it did before."""

from collections import Counter
from typing import NamedTuple
from zlib import crc32

import pytest
from kit.lab import Lab

from penstock.broker.node import refusals
from penstock.broker.node.other_versions import FIRST_REPORT_MS
from penstock.protocol import wire
from penstock.protocol.limits import DEPLOY_MS
from penstock.protocol.version import VERSION

pytestmark = pytest.mark.slow

OLD, NEW, RENAMED = "x:", "scale=: x:", "y:"
HOUR_MS = 3_600_000
QUEUE_KINDS = [{}, {"fair_by": "tenant"}, {"ordered_by": "key"}]


class Call(NamedTuple):
    """A job with arguments of these names. It fails on the hosts in `bad`."""

    names: str
    took_ms: int = 0
    key: str = ""
    bad: str = ""
    task: str = "fit"


class Deploy(Lab):
    """Pools with one rank each, whose `outlines` are given by host."""

    def __init__(self, outlines, **options):
        self.outlines = outlines
        self.refused, self.ran_on = Counter(), {}
        super().__init__(outlines, ranks=1, **options)

    def report(self, host):
        about = dict.fromkeys(("done", "failed", "started_ms", "pid", "busy", "in_hand", "ranks"), 1)
        about |= {"phase": "ready", "tasks": "", "runs": [["q", "fit"]], "code": self.outlines[host]}
        about["parameters"] = [self.outlines[host]]
        self.pools[host].ask("pool_report", queues=["q"], host=host, name="p", release=VERSION, **about)

    def format_code(self, host):
        return f"{crc32(self.outlines[host].encode()):010x}"

    def occupy(self, host):
        """Give a pool a long job that no other pool accepts."""
        self.add([Call("scale x" if self.outlines[host] == NEW else "y", HOUR_MS)])
        self.run(until=lambda: self.is_running(host) and not any(self._running[it] for it in self.pools if it != host))

    def _accepts(self, host, job):
        return job.names in {OLD: ["x"], NEW: ["x", "scale x"], RENAMED: ["y"]}[self.outlines[host]]

    def _settle(self, host, pool):
        for run in [*self._running[host]]:
            _, lease, offset = run
            if self._accepts(host, self.jobs[offset]):
                self.ran_on[offset] = host
                continue
            self._running[host].remove(run)
            self.refused[offset] += 1
            args = {"refused": self.jobs[offset].names.split(), "lease": lease, "ranges": [[offset, 1]]}
            self.world.turn([(pool.route, wire.request("reject", pool.number("reject"), args, None))])
        super()._settle(host, pool)


@pytest.mark.parametrize("options", [*QUEUE_KINDS, {"max_failures": 1}])
def test_each_job_reaches_the_version_that_accepts_it_after_one_refusal(options):
    lab = Deploy({"a": OLD, "b": OLD, "c": RENAMED}, **options)
    lab.run([Call("xy"[number % 2], 200, f"k{number % 7}") for number in range(40)])
    assert lab.dead == 0
    assert set(lab.refused.values()) == {1}
    assert all((host == "c") == (offset % 2 == 1) for offset, host in lab.ran_on.items())


def test_jobs_with_one_key_keep_their_order_when_they_need_different_versions():
    lab = Deploy({"a": OLD, "c": RENAMED}, ordered_by="key")
    lab.run([Call("xy"[number % 3 == 0], 100, f"k{number % 4}") for number in range(48)])
    for key in range(4):
        assert [offset for offset in lab.done if offset % 4 == key] == [*range(key, 48, 4)]


@pytest.mark.parametrize("other", [OLD, NEW])
def test_a_misspelt_argument_does_not_wait_for_a_busy_pool(other):
    lab = Deploy({"b": other})
    lab.run([Call("x", HOUR_MS)], until=lambda: lab.is_running("b"))
    lab.outlines["a"] = OLD
    lab.start("a")
    lab.wait(FIRST_REPORT_MS)
    assert lab.run([Call("scael x")], left=1) <= 200
    assert (lab.dead, lab.refused) == (1, {1: 1})


@pytest.mark.long
@pytest.mark.parametrize("options", [*QUEUE_KINDS, {"fair_by": "tenant", "max_leased_per_tenant": 100}])
def test_many_refused_jobs_hide_no_job_that_the_pool_can_run(options):
    lab = Deploy({"a": OLD, "b": NEW}, **options)
    lab.occupy("b")
    refused_count = 400
    lab.add([Call("scale x", key=f"k{number}") for number in range(refused_count)])
    lab.run(until=lambda: len(lab.refused.keys() - {0}) == refused_count)

    # A job that was given back waits behind the refused jobs, and a new job is behind both.
    lab.lose("a")
    lab.add([Call("x", key="returned"), Call("x", key="new")])
    pulled = lab.user.pull("q", messages=refused_count + 1)
    assert lab.user.do("release", lease=pulled.ok["lease"]).status == "ok"
    lab.start("a")
    lab.report("a")
    assert lab.run(until=lambda: len(lab.done) == 2) < 3_000
    assert max(lab.refused.values()) == 1


def test_a_pool_that_has_refused_a_job_is_not_awaited_for_its_retry():
    lab = Deploy({"a": OLD, "b": NEW}, max_failures=3)
    lab.run([Call("x")] * 10)
    assert lab.run([Call("scale x", bad="b")] * 3) < 3_000
    assert lab.failures["b"] == 9


def test_a_job_outlives_a_restart_of_its_version_and_dies_ten_minutes_after_that_version():
    lab = Deploy({"a": OLD, "b": NEW}, step_ms=500)
    lab.occupy("b")
    lab.add([Call("scale x")])
    lab.wait(DEPLOY_MS + 60_000)
    assert (lab.dead, lab.refused[1]) == (0, 1)
    assert "other parameters for its task, on b" in lab.explain(1)

    lab.user.do("pool_drain", pool="b")
    lab.wait(60_000)
    assert "other parameters for its task, which has stopped taking jobs" in lab.explain(1)
    assert DEPLOY_MS - 62_000 <= lab.run(until=lambda: lab.dead) <= DEPLOY_MS


def test_no_job_dies_before_the_pools_report_to_a_new_primary():
    lab = Deploy({"a": OLD, "b": NEW})
    lab.run([Call("scale x", 300)] * 20, left=16)
    lab.restart()
    lab.run()
    assert lab.dead == 0


def restart_without_the_new_pool(ending):
    """Return a deploy in which job 1 was left to the pool b, which was gone when the broker restarted."""
    lab = Deploy({"a": OLD, "b": NEW}, step_ms=500)
    lab.occupy("b")
    lab.run([Call("scale x")], until=lambda: lab.refused[1])
    if ending == "stopped":
        lab.pools["b"].ask("bye")
    lab.lose("b")
    lab.wait(1_000)
    lab.restart()
    return lab


@pytest.mark.parametrize("ending", ["stopped", "lost"])
def test_a_job_outlives_a_restart_of_the_broker_and_of_its_version(ending):
    lab = restart_without_the_new_pool(ending)
    lab.wait(120_000)
    assert lab.dead == 0
    lab.start("b")
    lab.run(until=lambda: 1 in lab.done)
    assert (lab.dead, lab.ran_on[1]) == (0, "b")


def test_after_a_restart_only_earlier_jobs_wait_for_a_missing_version_and_only_for_ten_minutes():
    lab = restart_without_the_new_pool("stopped")
    assert lab.run([Call("scael")], until=lambda: lab.dead) <= FIRST_REPORT_MS
    assert lab.dead == 1
    assert DEPLOY_MS - FIRST_REPORT_MS <= lab.run(until=lambda: lab.dead > 1) <= DEPLOY_MS + 35_000


def test_a_misspelt_job_does_not_wait_for_code_that_a_restart_has_replaced():
    lab = Deploy({"a": OLD}, step_ms=500)
    lab.run([Call("x", HOUR_MS), Call("scael")], until=lambda: lab.is_running("a"))
    lab.lose("a")
    lab.wait(1_000)
    lab.restart()
    lab.outlines["b"] = NEW
    lab.start("b")
    lab.report("b")
    assert lab.run(until=lambda: lab.dead) <= FIRST_REPORT_MS + 1_000


def test_a_pool_that_never_reports_to_a_new_primary_delays_a_misspelt_job_only_briefly():
    lab = Deploy({"a": OLD, "b": OLD})
    lab.wait(100)
    lab.restart()
    lab.pools.pop("b")
    lab.report("a")  # A pool reports as soon as it has reconnected.
    assert lab.run([Call("scael")]) <= FIRST_REPORT_MS + 1_000


def test_a_task_that_wants_to_run_again_in_half_a_second_refuses_nothing():
    lab = Deploy({"a": OLD, "b": NEW})
    lab.occupy("b")
    lab.add([Call("x", HOUR_MS)])
    lab.run(until=lambda: lab.is_running("a"))
    pool, (_, lease, offset) = lab.pools["a"], lab._running["a"].pop()
    pool.do("release", lease=lease, ranges=[[offset, 1]], delay_ms=500)
    assert 400 <= lab.run(until=lambda: lab.is_running("a")) <= 700


@pytest.mark.long
def test_the_primary_forgets_refusals_beyond_its_limit_and_loses_no_job(monkeypatch):
    monkeypatch.setattr(refusals, "RANGES_MAX", 20)
    monkeypatch.setattr(refusals, "VERSIONS_MAX", 10)
    lab = Deploy({"a": OLD, "b": NEW})
    memory, sizes = lab.world.node.blocking.other_versions._refusals, []

    def note_size():
        sizes.append(sum(len(jobs) for queue in memory.queues.values() for jobs in queue.refused.values()))
        return len(lab.done) == len(lab.jobs)

    lab.run([Call("scale x", 500) if number % 2 else Call("x") for number in range(120)], until=note_size)
    assert 5 < max(sizes) <= 20
    assert lab.dead == 0


def test_no_pull_is_judged_once_all_pools_have_the_same_code(monkeypatch):
    lab = Deploy({"a": OLD, "b": NEW})
    lab.occupy("b")
    lab.run([Call("scale x", 100)] * 5, until=lambda: len(lab.refused.keys() - {0}) == 5)
    lab.outlines["a"] = NEW
    lab.report("a")
    monkeypatch.setattr("penstock.broker.node.job_choice.Judge", None)
    lab.run([Call("x")] * 5, left=1)
    assert len(lab.done) == 10
