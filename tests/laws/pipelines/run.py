"""Plays a plan: submits the pipeline, lets the event happen, repairs what has failed, and checks the laws."""

import re
from contextlib import suppress
from pathlib import Path
from random import Random

import penstock
from penstock.testing import Broker

from . import futures, laws, tasks
from .plan import SHAPES, Plan, Step, flatten
from .sites import ClockSite, RealSite

SAVING_KINDS = ("plain", "other", "keyed", "threads")


def play(plan: Plan, directory: Path) -> dict[str, list[str]]:
    """Play a plan on the test broker, and return the violations by law."""
    with Broker() as broker:
        return Run(plan, ClockSite(broker), directory).play()


def play_real(plan: Plan, stage) -> dict[str, list[str]]:
    """Play a plan with real processes, and return the violations by law."""
    if plan.via == "futures":
        return futures.play(plan, stage)
    site = RealSite(stage)
    with site.client:
        return Run(plan, site, stage.directory).play()


class Run:
    """One play of a plan. Jobs go by their names, and `hit` has the jobs that the event has affected."""

    def __init__(self, plan: Plan, site, directory: Path) -> None:
        self.plan, self.site, self.client, self.directory = plan, site, site.client, directory
        self.random = Random(plan.seed)
        self.steps = {name: step for step in plan.graph for name in step.names}
        names = [step.names for step in plan.graph]
        self.parents = {
            name: flatten(plan.take(step, at, names)) for step in plan.graph for at, name in enumerate(step.names)
        }
        self.broken, self.victim = plan.choose_broken(), self.random.randrange(plan.stages)
        self.due_s = site.read_clock() + site.SOON_S
        self.hit, self.done, self.ever_cancelled, self.ever_dead = set(), set(), set(), {*self.broken}
        self.violations, self.refusal = {}, ""

    def play(self) -> dict[str, list[str]]:
        (self.directory / "calls").touch()
        for name in self.broken:
            (self.directory / f"broken-{name}").touch()
        for queue in tasks.QUEUES if self.plan.event in ("redo", "cancel") else ():
            self.client.configure(queue, max_kept_arguments="4MiB")  # These events run finished jobs again.
        for queue in tasks.QUEUES if self.plan.keeping else ():
            self.client.configure(
                queue, **{"ttl": {"result_ttl": "1d"}, "size": {"keep_results": 1}}[self.plan.keeping]
            )
        try:
            self._submit()
            self._let_event_happen()
            if leaks := [*laws.tenants(self)]:
                self.violations["tenants"] = leaks
            self._check(laws.values, laws.causes, laws.keys, laws.order, laws.due, laws.bounded)
            if self.done != self.steps.keys() or self.plan.event == "redo":
                self._fix_and_repair()
            if self.plan.weekend and not self.plan.keeping:
                self.site.broker.advance("21d")
                self._check(laws.values, laws.kept)
        except TimeoutError as error:
            self.violations["ends"] = [str(error)]
        for queue in tasks.QUEUES:
            self.client.jobs(queue).cancel()
            with suppress(penstock.NotFound):  # No job has died.
                self.client.purge(f"{queue}.dead")
        for queue in () if self.plan.keeping else tasks.QUEUES:
            self.client.jobs(queue).forget()
        self.site.tidy(lambda: not any(laws.clean(self)))
        return self.violations | ({"clean": found} if (found := [*laws.clean(self)]) else {})

    def find_latest(self, name: str) -> penstock.Job:
        return self.client.job_array(self._ids[name]).latest()[0]

    def _submit(self) -> None:
        stages = []
        for step in self.plan.graph:
            parts = [self.plan.take(step, number, stages) for number in range(len(step.names))]
            task, options = getattr(tasks, step.kind), self._choose_options(step)
            if step.link != "arguments" and step.takes:
                options["afters"] = [*map(flatten, parts)]
            ballast = Random(step.name).randbytes(step.argument_bytes)
            same = {"directory": str(self.directory), "size": step.result_bytes, "ballast": ballast}
            same |= {"reads": step.link == "reads"} | ({"inner": self.plan.inner} if step.kind == "outer" else {})
            if self.plan.saves and step.takes and step.link in ("arguments", "reads") and step.kind in SAVING_KINDS:
                same["saves"] = True
            rows = [
                {"name": name, "given": SHAPES[step.shape](each) if step.link == "arguments" else None, **same}
                for name, each in zip(step.names, parts, strict=True)
            ]
            if step.width is None:
                options |= {name[:-1]: options.pop(name)[0] for name in ("ids", "afters") if name in options}
                stages.append([task.options(**options).submit(self.client, **rows[0])])
            else:
                stages.append(self.client.submit_many(task, rows, **options))
        self._ids = {name: job.id for name, job in zip(self.steps, flatten(stages), strict=True)}
        self._arrays = [self.client.job_array(it[0].id) if isinstance(it, list) else it for it in stages]

    def _choose_options(self, step: Step) -> dict:
        has_parents = any(self.parents[name] for name in step.names)
        options = {
            "priority": {"priority": 0 if step.kind == "keyed" else 7},
            "tenant": {"tenant": step.name},
            "ttl": {"ttl": "9d"},
            "due": {"due": self.due_s},
            "release": {"on_failure": "release"} if has_parents else {},
        }.get(step.option, {})
        options |= {"key": "same"} if step.kind == "keyed" else {}
        if self.plan.event == "expire" and step is self.plan.graph[self.victim]:
            options |= {"ttl": 0.05, "due": max(self.due_s, self.site.read_clock() + self.site.SOON_S)}
        unique = {"once": {"once": step.name}, "id": {"ids": step.names, "if_exists": "return"}}
        if step.kind == "outer":  # This task has no `reuse`, so a second submission would rightly call it again.
            unique["reuse"] = unique["id"]
        return options | unique.get(self.plan.unique, {})

    def _let_event_happen(self) -> None:
        event, jobs, names = self.plan.event, self._arrays[self.victim], self.plan.graph[self.victim].names
        self.site.work_a_little(self.random)
        if event in ("cancel", "expire"):
            self.hit = {*names}
        if event == "cancel":
            jobs.cancel()
        elif event == "purge":
            self.hit = {name for name, id in self._ids.items() if id.startswith(f"{jobs.queue}/")}
            self.client.purge(jobs.queue)
        elif event == "forget" and not self.broken:  # Later stages may still need these results.
            self.hit, self.done = {*names}, {*names}
            jobs.forget()
        elif event == "twice":
            self._submit()
        elif event in ("broker", "kill", "stop"):
            self.site.restart(event)

    def _fix_and_repair(self) -> None:
        if self.plan.repair == "too_early":
            self._repair("last")
            self._check(laws.values)
        if self.plan.weekend and self.plan.event not in ("cancel", "redo"):
            self.site.broker.advance("3d")
        for name in self.broken:
            (self.directory / f"broken-{name}").unlink()
        if self.plan.event == "redo":  # The user corrects the first input, and runs all finished jobs again.
            self.hit = {*self.done}
            for name in self.plan.graph[0].names:
                (self.directory / f"edited-{name}").touch()
            for jobs in self._arrays:
                jobs.retry(status="done")
        self._repair(self.plan.repair)
        self._check(laws.values)
        # A job with on_failure="release" does not wait for a dead parent that is retried only afterwards.
        if any(self.steps[name].option == "release" and it.status == "dead" for name, it in self.outcomes.items()):
            self._repair("stages")
        self._check(laws.values, laws.order, laws.due, laws.bounded, laws.repaired)

    def _repair(self, way: str) -> None:
        """Retry the failed jobs. If saved steps are refused, discard them as the hint says, and try again."""
        for _ in range(len(self.steps) + 1):
            self.refusal = ""
            self._retry(way)
            if not (match := re.search(r"; retry (.*?)( and others)? with fresh=True", self.refusal)):
                return
            for id in match[1].split():
                self.client.job_array(id).retry(fresh=True)

    def _retry(self, way: str) -> None:
        """Retry in one of the ways of the manual. Jobs that were cancelled by hand have to be named."""
        failed = [name for name in self.steps if name not in self.done]
        needed = {it for name in failed if self.steps[name].option != "release" for it in self.parents[name]}
        try:
            if self.plan.event == "cancel":
                self._arrays[self.victim].retry(status="cancelled")
            for queue in tasks.QUEUES if way == "dead_first" else ():
                self.client.retry_dead(queue)
            for queue in tasks.QUEUES if way == "queues" else ():
                self.client.jobs(queue).retry()
            for jobs in self._arrays if way == "stages" else ():
                jobs.retry()
            for name in () if way in ("stages", "queues") else failed:
                if name not in needed and (job := self.find_latest(name)).status() in ("dead", "cancelled"):
                    job.retry()
        except (penstock.InvalidArgument, penstock.NotFound) as error:  # The law `repaired` judges a refusal.
            self.refusal = str(error)

    def _check(self, *chosen) -> None:
        if not self.site.settle():
            raise TimeoutError({queue: self.client.count_jobs(queue) for queue in tasks.QUEUES})
        self.calls = (self.directory / "calls").read_text().split()
        outcomes = [outcome for jobs in self._arrays for outcome in jobs.latest().outcomes(60)]
        self.outcomes = dict(zip(self.steps, outcomes, strict=True))
        self.done |= {name for name, it in self.outcomes.items() if it.status == "done"}
        self.ever_cancelled |= {name for name, it in self.outcomes.items() if it.status == "cancelled"}
        self.ever_dead |= {name for name, it in self.outcomes.items() if it.status == "dead"}
        self.violations = {law.__name__: found for law in chosen if (found := [*law(self)])} | self.violations
