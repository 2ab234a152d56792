"""Plays a plan on simulated pools, until its jobs have finished or a law is broken."""

from collections.abc import Callable
from contextlib import nullcontext
from itertools import count
from math import inf
from pathlib import Path
from pkgutil import resolve_name
from random import Random

from sim.planting import planted

from penstock.compute.dispatch.job_source import JobSpec
from penstock.compute.tasks.task import Task
from penstock.protocol.job_needs import NOTHING, Needs
from penstock.testing.simulation.simulate import silence_output

from ..jobs import history as histories
from ..jobs.laws import busy, judge
from ..jobs.plan import EARLIER, LONG_LIMIT_S, NEWCOMER, OUTAGE_S, SLOW_S, Plan
from ..jobs.program import Program
from ..jobs.waits import is_quiet
from .events import Events
from .pool import Pool
from .queues import Job, Queues

STEP_S = 0.1
PATIENCE_S = 2.5
RUN_S = 2000  # This only ends a run that would never finish.


def play(plan: Plan, bug: str = "", log: Path | None = None) -> dict[str, list[str]]:
    """Return the violations by law. If the jobs never finish, that is reported as `ends`."""
    with planted(resolve_name(bug)) if bug else nullcontext(), silence_output():
        run = Run(plan)
        run.submit()
        broken = run.watch()
    if log is not None:
        log.write_text("".join(f"{call}\n" for call in run.history.calls.values()))
    return broken


class Run:
    """The user of one program, and everything that the program runs on. Each queue has one task of the same name."""

    def __init__(self, plan: Plan, program: type[Program] = Program, **options: object) -> None:
        self.plan, self._program = plan, program
        self.events, self.random, self.pids = Events(), Random(plan.seed), count(1)
        self.history = histories.History(plan)
        self.history.patience_s = PATIENCE_S
        self.broker = Queues(self.events, self.history)
        self.is_released = False  # Whether the straggler may finish.
        self._seen, self._outage_at, self._is_event_pending = set(), inf, plan.event == "cancel"
        self.tasks = {"work": Task(_FUNCTIONS[plan.is_mpi], queue="work", name="work", **plan.options | options)}
        for name in ["other"] * (plan.sharing == "queue") + ["slow"] * (plan.slow > 0):
            self.tasks[name] = Task(_FUNCTIONS[False], queue=name, name=name)
        self.pools: list[Pool] = []
        for _ in range(plan.pools):
            self.start_pool()

    def start_pool(self) -> None:
        name = f"pool{len(self.pools)}"
        self.history.pools[name] = histories.Pool("host0")
        self.pools.append(Pool(self, name))

    def make_program(self) -> Program:
        return self._program(self.plan, self._mark_seen, self._is_away)

    def add(self, number: int, queue: str = "work", needs: Needs = NOTHING, **options: object) -> None:
        """Submit one job."""
        plan = self.plan
        limit_s = LONG_LIMIT_S if number == plan.straggler and plan.trouble == "hang" else None
        options = {"max_failures": plan.max_failures, "retry_delay": plan.retry_delay} | options
        self.broker.submit(Job(number, JobSpec(queue, queue, limit_s, needs), **options))
        self.history.changed = self.events.now

    def submit(self) -> None:
        plan = self.plan
        if plan.sharing == "queue":  # The second queue has been used too, so failing calls must be charged to lose.
            seconds = 2.5 if (plan.trouble, plan.spread) == ("hang", "all") else 0.5
            self.add(EARLIER, "other", seconds=seconds)
            self.events.run_for(seconds + 2 * STEP_S)
        for job in plan.slow_jobs:
            self.add(job, "slow", seconds=SLOW_S)
        for job in range(plan.count):
            self.add(job, key=job % plan.keys if plan.sharing == "keys" else None)

    def watch(self) -> dict[str, list[str]]:
        history, deadline = self.history, self.events.now + RUN_S
        while self.events.now < deadline:
            self.events.run_for(STEP_S)
            history.now = self.events.now
            if history.has_finished() or any(busy(history)):
                return judge(history)
            self._act()
        return {"ends": [f"only {len(history.outcomes)} jobs have finished after {RUN_S} s"]}

    def run_until(self, is_over: Callable[[], object], most_s: float = RUN_S) -> None:
        """Let time pass without judging, for a test that submits its own jobs."""
        deadline = self.events.now + most_s
        with silence_output():
            while not is_over():
                assert self.events.now < deadline, f"only {len(self.history.outcomes)} jobs have finished in {most_s} s"
                self.events.run_for(STEP_S)

    def finish(self, most_s: float = RUN_S) -> None:
        """Let time pass until all submitted jobs have an outcome."""
        self.run_until(lambda: len(self.history.outcomes) == len(self.broker.jobs), most_s)

    def _act(self) -> None:
        plan, history = self.plan, self.history
        if self._is_event_pending and history.calls_of[plan.event_at]:
            self._is_event_pending = False
            latest = max(job for job, calls in history.calls_of.items() if calls)
            for job in sorted({*range(latest, min(plan.count, latest + 12), 3)} - history.outcomes.keys()):
                self.broker.cancel(self.broker.jobs[job])
                history.cancelled.add(job)
            history.changed = history.now
        if history.is_newcomer_due():
            self.add(NEWCOMER, "other" if plan.sharing == "queue" else "work", priority=9)
            history.newcomer_at = history.now
        if plan.straggler is not None and history.calls_of[plan.straggler] and not self.is_released:
            self.is_released = history.calls_of[plan.straggler][-1].is_running and is_quiet(history)

    def _mark_seen(self, jobs: list[int]) -> bool:
        is_new = not self._seen.issuperset(jobs)
        self._seen.update(jobs)
        return is_new

    def _is_away(self, begins: bool) -> bool:
        if begins:
            self._outage_at = min(self._outage_at, self.events.now)
        return 0 <= self.events.now - self._outage_at < OUTAGE_S


_FUNCTIONS = {False: lambda jobs: None, True: lambda comm, jobs: None}  # The processes call `Program` instead.
