"""The laws. Each takes a `Run` whose jobs have all ended, and yields its violations."""

from collections import Counter
from itertools import pairwise
from random import Random

import penstock

from . import tasks
from .plan import SHAPES, flatten
from .tasks import QUEUES, compute


def compute_plainly(plan, directory, link=None) -> dict[str, str]:
    """Return the result of each job, as plain Python computes it. `link` replaces the link of each stage."""
    stages, results = [], {}
    for step in plan.graph:
        for number, name in enumerate(step.names):
            parts = plan.take(step, number, stages)
            given = {"arguments": SHAPES[step.shape](parts), "reads": flatten(parts)}.get(link or step.link)
            results[name] = compute(directory, name, given, step.result_bytes)
        stages.append([results[name] for name in step.names])
    return results


def values(run):
    """A result is what plain Python computes."""
    for name, right in compute_plainly(run.plan, run.directory).items():
        if run.outcomes[name].status == "done" and run.outcomes[name].value != right:
            yield f"{name} has a wrong result"


def causes(run):
    """A job is done unless it is broken, the event has hit it, or a parent has failed. Then it is not called."""
    for name, outcome in run.outcomes.items():
        step, lacks_parent = run.steps[name], not run.done.issuperset(run.parents[name])
        is_dead = name in run.broken or (lacks_parent and step.link != "after")
        right = "cancelled" if lacks_parent and step.option != "release" else "dead" if is_dead else "done"
        if (outcome.status != right and name not in run.hit) or (right == "cancelled" and name in run.calls):
            yield f"{name} is {outcome.status}, not {right}: {outcome.reason}"


def order(run):
    """A job is first called after its parents."""
    for name in run.steps.keys() & run.calls:
        earlier = run.calls[: run.calls.index(name)]
        if run.steps[name].option != "release" and not {*earlier}.issuperset(run.parents[name]):
            yield f"{name} ran before a parent"


def due(run):
    """A job is not leased before it is due. But the retry of a job that was cancelled by hand means "run now"."""
    for name in run.steps.keys() & run.calls:
        if run.steps[name].option == "due" and not (run.plan.event == "cancel" and name in run.hit):
            leased_ms = run.find_latest(name).describe().leased_ms
            if leased_ms and leased_ms < run.due_s * 1000 - 50:
                yield f"{name} ran before it was due"


def keys(run):
    """A job with a key starts after all calls of the key's earlier jobs, unless those wait for a parent or a time."""
    names = [name for name, step in run.steps.items() if step.kind == "keyed"]
    for earlier, later in pairwise(name for name in run.calls if name in names):
        may_wait = run.parents[later] or run.steps[later].option == "due"
        if names.index(earlier) > names.index(later) and not may_wait:
            yield f"{earlier} has overtaken {later}"


def bounded(run):
    """A good job is called once. A kill or a retry by hand adds a call, and a failing batch adds a search."""
    for name, count in Counter(run.calls).items():
        step = run.steps.get(name)
        if step is None or name in run.ever_dead or (run.broken and "batch" in step.kind):
            continue
        # Reuse takes no failed job, so a second submission has its own copy, which a retry of the queue also revives.
        has_copy = run.plan.unique == "reuse" and name in run.ever_cancelled
        if count > 1 + has_copy + (name in run.hit) + (run.plan.event in ("kill", "stop", "broker")):
            yield f"{name} was called {count} times"


def tenants(run):
    """Another tenant that uses the id or the key of a stage is refused, whatever has happened to that stage."""
    if run.plan.unique not in ("id", "once"):
        return
    for step in [step for step in run.plan.graph if step.names]:
        random = Random(f"{run.plan.seed} rival of {step.name}")
        options = {"once": step.name}
        if run.plan.unique == "id":
            options = {"id": random.choice(step.names), "if_exists": random.choice(("return", "join", "replace"))}
        tenant = random.choice(("rival", None)) if step.option == "tenant" else "rival"
        try:
            job = run.client.submit(getattr(tasks, step.kind).queue, {}, tenant=tenant, **options)
        except (penstock.AlreadyExists, penstock.InvalidArgument) as error:
            if "another tenant" not in error.message:
                yield f"the tenant {tenant} was refused for another reason: {error}"
        else:
            yield f"the tenant {tenant} got {job.id} with {options}"


def repaired(run):
    """After the fix and a retry, the whole graph is done, unless some of its jobs are no longer stored."""
    for name in () if run.plan.event in ("purge", "expire") else run.steps.keys() - run.done:
        yield f"{name} stays {run.outcomes[name].status}: {run.refusal or run.outcomes[name].reason}"


def kept(run):
    """Under default settings, time deletes no result."""
    for name in () if run.plan.event in ("purge", "forget") else run.done:
        if run.outcomes[name].status == "expired":
            yield f"the result of {name} is gone"


def clean(run):
    """Without dead letters, and after `forget`, `result_ttl` or `keep_results`, no job is stored."""
    for queue in QUEUES:
        if counts := +Counter(run.client.count_jobs(queue)):
            yield f"{queue} keeps {dict(counts)}"
