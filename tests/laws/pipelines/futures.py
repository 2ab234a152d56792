"""Plays a graph with the chained futures of a study, once with its broken calls and again after the fix."""

import json
import pickle
from collections import Counter
from pathlib import Path

import penstock

from .laws import compute_plainly
from .plan import RANKS, SHAPES, Plan, flatten
from .tasks import work


def run_study() -> None:
    """Submit the graph in the working directory, and save each call's result or error."""
    plan, stages, directory = pickle.loads(Path("plan").read_bytes()), [], str(Path.cwd())
    with penstock.Executor.local("study", max_workers=RANKS) as executor:
        for step in plan.graph:
            given = [SHAPES[step.shape](plan.take(step, at, stages)) for at in range(len(step.names))]
            calls = zip(step.names, given, strict=True)
            stages.append([executor.submit(work, directory, name, each, step.result_bytes) for name, each in calls])
        outcomes = [repr(future.exception()) if future.exception() else future.result() for future in flatten(stages)]
    Path("outcomes").write_text(json.dumps(outcomes))


def play(plan: Plan, stage) -> dict[str, list[str]]:
    directory, broken, violations = stage.directory, plan.choose_broken(), {}
    (directory / "plan").write_bytes(pickle.dumps(plan))
    (directory / "script.py").write_text(f"from {__name__} import run_study\nrun_study()\n")
    (directory / "calls").touch()
    for name in broken:
        (directory / f"broken-{name}").touch()
    stage.run_script("first", "script.py")
    violations["causes"] = [*_compare(plan, directory, broken)]
    for name in broken:
        (directory / f"broken-{name}").unlink()
    stage.run_script("second", "script.py")
    violations["repaired"] = [*_compare(plan, directory, set())]
    calls = Counter((directory / "calls").read_text().split())
    violations["bounded"] = [
        f"{name} ran {count} times" for name, count in calls.items() if count > 1 + (name in broken)
    ]
    return {law: found for law, found in violations.items() if found}


def _compare(plan: Plan, directory: Path, broken: set[str]):
    """Yield the calls that have neither the plain result nor the error of the first broken call before them."""
    results, names, errors = compute_plainly(plan, directory, "arguments"), [it.names for it in plan.graph], {}
    outcomes = dict(zip(results, json.loads((directory / "outcomes").read_text()), strict=True))
    for step in plan.graph:
        for at, name in enumerate(step.names):
            inherited = {error for parent in flatten(plan.take(step, at, names)) for error in errors[parent]}
            errors[name] = inherited or ({repr(ValueError(f"{name} is broken"))} if name in broken else set())
            if outcomes[name] not in (errors[name] or {results[name]}):
                yield f"{name} has given {outcomes[name][:80]}"
