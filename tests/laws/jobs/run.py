"""Plays a plan on a real broker and real pools, until its jobs have finished or a law is broken."""

import json
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import groupby
from math import inf
from time import monotonic
from typing import BinaryIO

import penstock

from ..stage import START_S, Stage, is_alive
from .history import History, Outcome, Pool
from .laws import EXIT_BEATS, busy, judge
from .plan import BEAT_S, EARLIER, LONG_LIMIT_S, NEWCOMER, SLOW_S, Plan
from .waits import is_quiet

STEP_S = 0.05
JUDGE_S = 0.5  # The laws are checked this often.
RUN_S = 240  # This only ends a run that would never finish.
SHORT_LEASE_S = 3  # The jobs of a killed pool come back after this time.


def play(plan: Plan, stage: Stage) -> dict[str, list[str]]:
    """Return the violations by law. If the jobs never finish, that is reported as `ends`."""
    with _running(plan, stage) as run:
        return run.watch(judge)


def record(plan: Plan, stage: Stage) -> History:
    """Play a plan until its jobs have finished or stand still, even if it breaks a law."""
    with _running(plan, stage) as run:
        if "busy" in run.watch(partial(judge, laws=[busy])):
            run.remove_obstacles()
            run.watch(partial(judge, laws=[busy]))
        return run.history


@contextmanager
def _running(plan: Plan, stage: Stage) -> Iterator[Run]:
    (stage.directory / "plan.json").write_text(json.dumps(plan.to_fields()))
    began = monotonic()
    stage.start_broker()
    with (
        (stage.directory / "calls.jsonl").open("w+b") as log,
        ThreadPoolExecutor(3) as threads,  # Closing the client ends their waits.
        penstock.connect(stage.endpoint, retry_for=START_S) as client,
    ):
        run = Run(plan, stage, client, log, threads)
        run.start()
        # The time that the processes took to start shows how busy the machine is.
        run.history.patience_s = stage.setup.patience_s + monotonic() - began
        if plan.event in ("kill", "restart"):
            run.history.patience_s += SHORT_LEASE_S
        run.submit()
        yield run
    lines = [json.dumps({"job": job, **vars(outcome)}) + "\n" for job, outcome in run.history.outcomes.items()]
    (stage.directory / "outcomes.jsonl").write_text("".join(lines))


class Run:
    """The user and the operator of one program."""

    def __init__(
        self, plan: Plan, stage: Stage, client: penstock.Client, log: BinaryIO, threads: ThreadPoolExecutor
    ) -> None:
        self.history = History(plan)
        self._plan, self._stage, self._client, self._log, self._threads = plan, stage, client, log, threads
        self._jobs: list[penstock.Job] = []
        self._collectors: list[Future] = []
        self._collected: dict[int, Outcome] = {}
        self._partial_line = b""
        self._is_event_pending = plan.event != "none"

    def start(self) -> None:
        plan = self._plan
        options = {"keys": {"ordered_by": "key"}, "tenant": {"fair_by": "tenant"}}.get(plan.sharing, {})
        self._client.create_queue("work", max_failures=plan.max_failures, retry_delay=plan.retry_delay, **options)
        (self._stage.directory / f"broker-{self._client.status()['version']}").touch()
        self._start_pools(plan.pools)

    def submit(self) -> None:
        plan = self._plan
        if plan.sharing == "queue":  # The second queue has been used too, so failing calls must be charged to lose.
            seconds = 2.5 if (plan.trouble, plan.spread) == ("hang", "all") else 0.5
            self._client.submit("other", {"n": EARLIER, "seconds": seconds}).result(START_S)
        if plan.slow:
            slow = self._client.submit_many("slow", [{"n": job, "seconds": SLOW_S} for job in reversed(plan.slow_jobs)])
            self._collectors.append(self._threads.submit(self._collect, [*slow], plan.slow_jobs[-1]))
        for options, jobs in groupby(range(plan.count), self._options_of):
            self._jobs += self._client.submit_many("work", [{"n": job} for job in jobs], **options)
        self._collectors.append(self._threads.submit(self._collect, self._jobs, 0))
        self.history.changed = monotonic()

    def watch(self, check: Callable[[History], dict[str, list[str]]]) -> dict[str, list[str]]:
        history, deadline, judged, finished = self.history, monotonic() + RUN_S, 0.0, inf
        while history.now < deadline:
            self._stage.sleep(STEP_S)
            self._observe()
            if history.has_finished():
                finished = min(finished, history.now)
                if not self._has_children() or history.now > finished + 2 * EXIT_BEATS * BEAT_S:
                    return check(history)
            if history.now > judged + JUDGE_S:
                judged = history.now
                if broken := check(history):
                    return broken
                self._end_long_waits()
            self._act()
        return {"ends": [f"only {len(history.outcomes)} jobs have finished after {RUN_S} s"]}

    def remove_obstacles(self) -> None:
        """Let the straggler finish, and stop a drained pool."""
        (self._stage.directory / "release").touch()
        if self.history.pools["pool0"].state == "drain":
            self._retire_first_pool("stop")
        self.history.changed = monotonic()

    def _start_pools(self, count: int) -> None:
        pools = self.history.pools
        names = [f"pool{len(pools) + place}" for place in range(count)]
        for name in names:
            host = f"host{len(pools) % self._plan.hosts}"
            lease_s = SHORT_LEASE_S if self._plan.event == "kill" and not pools else 30
            pools[name] = Pool(host)
            command = f"pool start --tasks laws.jobs.tasks --ranks {self._plan.ranks} --name {name} --lease {lease_s}s"
            arguments = [*command.split(), "--grace", "1s", "--cancel-grace", "1s"]
            shown_host = host if self._plan.hosts > 1 else ""
            self._stage.start(name, self._stage.setup.pool_python, arguments, LAWS_POOL=name, LAWS_HOST=shown_host)
        for name in names:
            self._stage.wait_for(name, "ready for")

    def _options_of(self, job: int) -> dict[str, object]:
        plan = self._plan
        options = {"keys": {"key": str(job % plan.keys)}, "tenant": {"tenant": "large"}}.get(plan.sharing, {})
        if job == plan.straggler and plan.trouble == "hang":
            options["time_limit"] = LONG_LIMIT_S
        return options

    def _collect(self, jobs: list[penstock.Job], first: int) -> None:
        numbers = {job.id: number for number, job in enumerate(jobs, first)}
        for job in self._client.as_completed(jobs):
            outcome = job.outcome
            error = str(outcome.error) if outcome.status == "dead" and outcome.data else ""
            self._collected[numbers[job.id]] = Outcome(monotonic(), outcome.status, outcome.value, error)

    def _observe(self) -> None:
        """Update the history. The log is read last, so that it has all calls that have led to the rest."""
        history = self.history
        for collector in filter(Future.done, self._collectors):
            collector.result()  # This raises its exception.
        history.now, history.outcomes = monotonic(), self._collected.copy()
        for call in history.running():
            if not is_alive(call.pid):
                call.vanished = history.changed = monotonic()
        *lines, self._partial_line = (self._partial_line + self._log.read()).split(b"\n")
        for line in lines:
            history.add(**json.loads(line))

    def _has_children(self) -> bool:
        return any(call.beats[-1] > self.history.now - 1 for call in self.history.calls.values() if call.beats)

    def _act(self) -> None:
        """Cause the event when its job has started, and submit the newcomer when the trouble has begun."""
        plan, history = self._plan, self.history
        is_newcomer_waiting = history.newcomer_at < inf and not history.calls_of[NEWCOMER]
        # A newcomer that went down with its pool would seem to be passed over.
        if self._is_event_pending and history.calls_of[plan.event_at] and not is_newcomer_waiting:
            self._is_event_pending = False
            self._cause_event()
            history.changed = monotonic()
        if history.is_newcomer_due():
            options = {"priority": {"priority": 9}, "tenant": {"tenant": "small"}}.get(plan.sharing, {})
            job = self._client.submit("other" if plan.sharing == "queue" else "work", {"n": NEWCOMER}, **options)
            history.newcomer_at = history.changed = monotonic()
            self._collectors.append(self._threads.submit(self._collect, [job], NEWCOMER))

    def _cause_event(self) -> None:
        if self._plan.event == "cancel":
            latest = max(job for job, calls in self.history.calls_of.items() if calls)
            for job in self._jobs[latest : latest + 12 : 3]:
                with suppress(penstock.InvalidArgument):  # The job has finished.
                    job.cancel()
                    self.history.cancelled.add(job.offset)
        elif self._plan.event == "restart":
            self._stage.start_broker()
        else:
            self._retire_first_pool(self._plan.event)
            if self._plan.pools == 1:
                self._start_pools(1)

    def _retire_first_pool(self, how: str) -> None:
        self.history.pools["pool0"].state = how
        if how == "drain":
            self._stage.run("drain", ["pool", "drain", "pool0"])
        else:
            self._stage.signal("pool0", signal.SIGKILL if how == "kill" else signal.SIGTERM)

    def _end_long_waits(self) -> None:
        """If no job has to start soon, let the straggler finish, or stop a drained pool that retries may wait for."""
        plan, history = self._plan, self.history
        if not is_quiet(history):
            return
        if any(plan.straggler in call.jobs for call in history.running()):
            (self._stage.directory / "release").touch()
        elif history.pools["pool0"].state == "drain" and not history.running():
            self._retire_first_pool("stop")
            history.changed = monotonic()
