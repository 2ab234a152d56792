"""Submits the jobs of a deploy, and collects their outcomes. Job n should return 2 * n."""

from concurrent.futures import Future, ThreadPoolExecutor
from itertools import count, groupby
from random import Random
from time import monotonic

import penstock

from ..history import Outcome
from .code import QUEUE, Installation
from .history import History, Job
from .plan import OLD, PARAMETERS
from .work import LONG_JOB

BACKLOG = 16  # During the deploy, at least this many jobs are unfinished.
BLOCK = 24  # This many jobs in a row have the same arguments, so that they can hide other jobs from a pool.
KEYS = 8
MISSPELT = ("sacle",)


class Submitter:
    """The programs that submit jobs. Some have a release of the task, and others know only its queue."""

    def __init__(
        self, history: History, client: penstock.Client, installation: Installation, threads: ThreadPoolExecutor
    ) -> None:
        self._history, self._client, self._threads = history, client, threads
        self._plan = history.plan
        self._tasks = {release: installation.import_task(release) for release in {OLD, *self._plan.final_releases}}
        self._random = Random(f"{self._plan.seed} deploy jobs")
        self._numbers = count()
        self._collectors: list[Future] = []
        self._outcomes: dict[int, Outcome] = {}

    def read_outcomes(self) -> dict[int, Outcome]:
        for collector in filter(Future.done, self._collectors):
            collector.result()  # This raises its exception.
        return self._outcomes.copy()

    def submit_long_job(self) -> None:
        self._start_collector(self._submit([LONG_JOB], self._list_safe_arguments()[0], key="long"))

    def keep_backlog(self) -> None:
        """Submit further jobs if few are unfinished."""
        if len(self._history.list_unfinished()) < BACKLOG:
            self.submit_mixture()

    def submit_mixture(self) -> None:
        """Submit short runs of jobs with different arguments."""
        jobs = {}
        while len(jobs) < BACKLOG:
            names = self._random.choice(self._list_safe_arguments())
            jobs |= self._submit_run(self._random.choice((1, 2, 5)), names)
        self._start_collector(jobs)

    def submit_blocks(self) -> None:
        """Submit a long run of jobs for each list of arguments."""
        choices = self._list_safe_arguments()
        for names in self._random.sample(choices, len(choices)):
            self._start_collector(self._submit_run(BLOCK, names))

    def submit_unfit_jobs(self) -> None:
        """Submit a misspelt job by name, and a job with the old arguments if no pool accepts them any more."""
        plan = self._plan
        for names in MISSPELT, PARAMETERS[plan.deploy][OLD]:
            if not any(plan.accepts(release, names) for release in plan.final_releases):
                number = next(self._numbers)
                self._start_collector(self._submit([number], names, key=f"unfit{number}", may_use_task=False))

    def _list_safe_arguments(self) -> list[tuple[str, ...]]:
        """Return the lists of arguments that a pool accepts now, and that a pool still accepts after the deploy."""
        plan = self._plan
        running = {pool.release for pool in self._history.pools.values()}
        return [
            names
            for names in sorted({(), *PARAMETERS[plan.deploy].values()})
            if any(plan.accepts(release, names) for release in running)
            and any(plan.accepts(release, names) for release in plan.final_releases)
        ]

    def _submit_run(self, length: int, names: tuple[str, ...]) -> dict[int, penstock.Job]:
        numbers = [next(self._numbers) for _ in range(length)]
        jobs = {}
        for key, same_key in groupby(numbers, self._choose_key):
            jobs |= self._submit([*same_key], names, key)
        return jobs

    def _choose_key(self, number: int) -> str | None:
        return str(number % KEYS) if self._plan.sharing == "keys" else None

    def _submit(
        self, numbers: list[int], names: tuple[str, ...], key: str | None, may_use_task: bool = True
    ) -> dict[int, penstock.Job]:
        plan, random = self._plan, self._random
        options = {
            "keys": {"key": key},
            "tenant": {"tenant": random.choice(("large", "large", "small"))},
            "priority": {"priority": random.choice((0, 0, 0, 5))},
        }.get(plan.sharing, {})
        arguments = [{"n": number, **dict.fromkeys(names, 2)} for number in numbers]
        way = random.choice(("task", "name")) if plan.submission == "mixed" else plan.submission
        is_by_name = way == "name" or not may_use_task

        if is_by_name:
            jobs = self._client.submit_many(QUEUE, arguments, **options)
        else:
            release = random.choice([release for release in sorted(self._tasks) if plan.accepts(release, names)])
            jobs = self._tasks[release].options(**options).submit_many(self._client, arguments)
        for number in numbers:
            self._history.jobs[number] = Job(monotonic(), names, options.get("key"), is_by_name)
        return dict(zip(numbers, jobs, strict=True))

    def _start_collector(self, jobs: dict[int, penstock.Job]) -> None:
        self._collectors.append(self._threads.submit(self._collect, jobs))

    def _collect(self, jobs: dict[int, penstock.Job]) -> None:
        numbers = {job.id: number for number, job in jobs.items()}
        for job in self._client.as_completed(jobs.values()):
            outcome = job.outcome
            error = str(outcome.error) if outcome.status == "dead" and outcome.data else ""
            self._outcomes[numbers[job.id]] = Outcome(monotonic(), outcome.status, outcome.value, error)
