"""Runs the study of a batch three times, and returns the violations by seed and by law."""

from dataclasses import replace
from pathlib import Path
from random import Random

from ..stage import Setup
from .laws import Outcome, Violations, check_calls, check_files, check_results
from .plan import Plan
from .server import serve
from .sources import Sources
from .stage import ReuseStage, locate_outputs

CHANGED_RUN = 3


def play(plans: list[Plan], directory: Path, setup: Setup) -> dict[int, dict[str, list[str]]]:
    violations: dict[int, dict[str, list[str]]] = {plan.seed: {} for plan in plans}
    histories: dict[int, list[Outcome]] = {plan.seed: [] for plan in plans}
    project = directory / "project"
    changed_questions: set[str] = set()

    with serve(changed_questions) as port, ReuseStage(directory, setup) as stage:
        for number in range(1, CHANGED_RUN + 1):
            sources = Sources(plans, port, is_changed=number == CHANGED_RUN)
            if sources.is_changed:
                for plan in plans:
                    changed_questions.add(f"{plan.seed} {plan.change}")
                    _damage_output(plan, project)
            if number == 1 or sources.is_changed:
                name = f"control{number}"
                controls = stage.run_study(name, directory / name, replace(sources, is_control=True))

            interruption = plans[0].interruption if number == plans[0].interrupted_run else ""
            outcomes = stage.run_study(f"run{number}", project, sources, interruption)
            for plan in plans:
                seed = plan.seed
                for law, violation in _check_run(plan, outcomes[seed], controls[seed], histories[seed]):
                    violations[seed].setdefault(law, []).append(f"run {number}: {violation}")
                histories[seed].append(outcomes[seed])
    return violations


def _check_run(plan: Plan, outcome: Outcome, control: Outcome, history: list[Outcome]) -> Violations:
    if isinstance(control.results, str):
        yield "error", f"the control has failed: {control.results}"
        return

    yield from check_results(outcome, control)
    if not outcome.is_interrupted:
        yield from check_files(outcome, control)
    is_changed = len(history) + 1 == CHANGED_RUN
    yield from check_calls(plan, outcome, history, plan.change if is_changed else "")


def _damage_output(plan: Plan, project: Path) -> None:
    """Delete one output file, or cut off its last rows, if that is the plan's change."""
    paths = sorted(locate_outputs(project, plan.seed).iterdir())
    if plan.change not in ("delete", "truncate") or not paths:
        return

    random = Random(f"{plan.seed} damage")
    path = random.choice(paths)
    if plan.change == "delete":
        path.unlink()
    else:
        rows = path.read_text().splitlines(keepends=True)
        path.write_text("".join(rows[: random.randrange(len(rows))]))
