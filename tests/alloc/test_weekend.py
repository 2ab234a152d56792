"""An agent that runs over a weekend, with a simulated clock, where Slurm is set up as the worst sites do it."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from heapq import heapify

import pytest
from allocations import TURN_S, Cluster, Work

from penstock.alloc.agent import _id_of
from penstock.alloc.allocation import ENDED, STARTING, WAITING, Allocation, Listed
from penstock.alloc.allocator import Allocator
from penstock.alloc.decisions import decide
from penstock.alloc.learned import AllocatorRecords, Learned, Observation
from penstock.alloc.manager import ManagerFailed
from penstock.alloc.managers import MANAGERS
from penstock.alloc.reasons import list_reasons
from penstock.alloc.script import job_name

pytestmark = pytest.mark.slow

HOUR_S = 3600.0
SETTINGS = Allocator(manager="slurm", queues=("q",), time_ms=3_600_000, cpus=4, max_nodes=4)
HABITS = {  # by hour: what goes wrong in it, and the code by which `alloc explain` tells of it
    5: ("away", ""),  # that code comes from the agent itself
    12: ("prolog", "cancelled"),
    20: ("limit", "refused"),
    28: ("full", "failed_start"),
    36: ("administrator", ""),
    44: ("requeue", ""),
}
HOURS = 60
TRIES_MAX = 8  # in an hour of failures: the pauses double from 30 s on


@dataclass
class Site(Cluster):
    """Its partition is hidden, and `squeue` prints a notice and a job whose name has a line break."""

    habit: str = ""

    def run(self, words: Sequence[str], stdin: str = "", timeout_s: float = 0.0) -> str:
        if self.habit == "away":
            raise ManagerFailed("squeue failed: Unable to contact slurm controller")
        jobs = {tag: self._line(tag, job) for tag, job in (self.listing() or {}).items()}
        if "-j" in words and words[-1] not in jobs:
            raise ManagerFailed("squeue failed: slurm_load_jobs error: Invalid job id specified")
        hidden = jobs.values() if "--all" in words else ()
        return "\n".join(["Maintenance on Monday", "7|my", "fit|RUNNING|None|N/A", *hidden])

    def _line(self, tag: str, job: Listed) -> str:
        state = {WAITING: "PENDING", STARTING: "RUNNING", ENDED: job.end_reason.upper() or "COMPLETED"}[job.state]
        reason = "QOSMaxWallDurationPerJobLimit" if self.habit == "limit" else "Priority"
        return f"{tag}|{job_name(tag)}|{'FAILED' if job.failed else state}|{reason}|N/A"

    def _start_waiting(self) -> None:
        if self.habit in ("prolog", "full"):
            how = (
                Listed("", ENDED, end_reason="cancelled") if self.habit == "prolog" else Listed("", ENDED, failed=True)
            )
            while self._waiting:
                self._ended[self._waiting.popleft()] = self.now_s, how
        elif self.habit not in ("limit", "away"):
            super()._start_waiting()

    def interrupt(self, is_requeued: bool) -> None:
        """End all pools; their jobs go back to the queue."""
        for _, _, _, work, _ in self._events:
            if work is not None:
                work.leased, work.ready = work.leased - 1, work.ready + 1
        self._events.clear()
        heapify(self._events)
        for tag in self._pools:
            if is_requeued:
                self._waiting.append(tag)
            else:
                self._ended[tag] = self.now_s, Listed(tag, ENDED, end_reason="cancelled")
        self._pools.clear()


@pytest.mark.long
def test_a_weekend_leaves_no_job_undone_and_no_allocation_behind() -> None:
    site = Site(8, 4, [Work("fit", 0, 300.0)], SETTINGS)
    records, submitted, told = AllocatorRecords("sim", SETTINGS, Learned(), ()), dict[int, int](), dict[int, set[str]]()
    for turn in range(round(HOURS * HOUR_S / TURN_S)):
        hour, in_hour = divmod(turn, round(HOUR_S / TURN_S))
        habit = HABITS.get(hour, ("", ""))[0]
        site.habit = habit if habit in ("away", "prolog", "limit", "full") else ""
        if not in_hour and hour < HOURS - 6:
            site.work[0].ready += 40
        if in_hour == 100 and habit in ("administrator", "requeue"):
            site.interrupt(is_requeued=habit == "requeue")
        site.run_until(site.now_s + TURN_S)
        now_ms = round(site.now_s * 1000)
        try:
            jobs = {job_name(each.tag): _id_of(each) for each in records.allocations}
            found = MANAGERS["slurm"].query_jobs(site.run, jobs)
            listing = {name.removeprefix("penstock-"): job for name, job in found.items()}
        except ManagerFailed:
            listing = None
        seen = Observation(now_ms, listing, site.pools(), [work.demand for work in site.work])
        decision = decide(records, seen)
        for each in decision.cancel if site.habit != "away" else ():
            site.cancel(each.tag)
        new = []
        for number, is_lasting in enumerate(decision.submit):
            tag = f"{turn:05x}{number}"
            made = Allocation(tag, 1, SETTINGS.time_ms, now_ms, since_ms=now_ms, is_lasting=is_lasting)
            new.append(replace(site.submit(made), request=SETTINGS.request))
        submitted[hour] = submitted.get(hour, 0) + len(new)
        assert site.most <= SETTINGS.max_nodes
        kept = [each for each in decision.allocations if each not in decision.forget]
        records = records._replace(learned=decision.learned, allocations=(*kept, *new))
        if turn % 30 == 0:
            told.setdefault(hour, set()).update(each.code for each in list_reasons(records, seen, {}, True))
    assert site.work[0].done == 40 * (HOURS - 6)
    assert not site.pools()
    assert not [each for each in records.allocations if each.is_alive]
    for hour, (habit, code) in HABITS.items():
        assert submitted[hour] <= TRIES_MAX, habit
        assert not code or code in told[hour], (habit, told[hour])
