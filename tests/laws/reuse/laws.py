"""Judges one run of one seed. Each check yields the name of a law and its violation. A warning excuses nothing.

| law | what has to hold |
|---|---|
| results | The results equal those of the control, which is `ProcessPoolExecutor` in a clean directory. |
| files | The control's output files exist, with the same contents. Shared files may also keep rows of earlier runs. |
| reused | With unchanged inputs, a call is reused if it is checked, declared, or of the interrupted run. |
| repeated | Any other unchecked call runs again. So does a call that draws from a generator whose seed has changed. |
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass

from .ingredients import FILES
from .plan import Function, Plan

Violations = Iterator[tuple[str, str]]


@dataclass(frozen=True)
class Outcome:
    """What one run of a script has done for one seed."""

    points: list[int]
    is_interrupted: bool
    results: list[list[object]] | str  # a list for each function, or a traceback
    calls: set[tuple[str, int]]  # the function and the point of each call that has really run
    earlier_outputs: dict[str, str]  # the output files before the run, by their names
    outputs: dict[str, str]


def check_results(outcome: Outcome, control: Outcome) -> Violations:
    # An interrupted run has only the first points.
    expected_results = [results[: len(outcome.points)] for results in control.results]
    if outcome.results != expected_results:
        yield "results", f"the results are {outcome.results}, but the control has {expected_results}"


def check_files(outcome: Outcome, control: Outcome) -> Violations:
    for name, expected_text in control.outputs.items():
        text = outcome.outputs.get(name)
        if text is None:
            yield "files", f"{name} is missing"
        elif not name.endswith(".rows"):
            if text != expected_text:
                yield "files", f"{name} has {text!r}, but the control has {expected_text!r}"
        elif missing_rows := _count_rows(expected_text) - _count_rows(text):
            yield "files", f"{name} lacks the rows {[*missing_rows]}"
        elif extra_rows := _count_rows(text) - _count_rows(expected_text + outcome.earlier_outputs.get(name, "")):
            yield "files", f"{name} has gained the rows {[*extra_rows]}, which the control lacks"


def check_calls(plan: Plan, outcome: Outcome, history: list[Outcome], change: str) -> Violations:
    """Check which calls have run. `history` has the earlier runs, and `change` is "" if nothing has changed since."""
    stored_points = {point for earlier in history for point in earlier.points}
    continued_points = history[-1].points if history and history[-1].is_interrupted else []
    for function in plan.functions:
        is_reseeded = change == "generator" and "generator" in function.uses
        is_unchanged = change in ("", "point")
        for point in stored_points.intersection(outcome.points):
            is_continued = point in continued_points
            must_run = is_reseeded or (_is_unchecked(plan, function) and not is_continued)
            must_be_reused = is_unchanged and (is_continued or _is_reusable(plan, function))

            has_run = (function.name, point) in outcome.calls
            if must_run and not has_run:
                yield "repeated", f"{function.name}({point}) was reused"
            if must_be_reused and has_run:
                yield "reused", f"{function.name}({point}) has run again"


def _count_rows(text: str) -> Counter[str]:
    return Counter(text.splitlines())


def _is_unchecked(plan: Plan, function: Function) -> bool:
    """Return whether a function itself uses something unchecked that the user has not declared."""
    return not function.needs <= plan.list_declarations(function)


def _is_reusable(plan: Plan, function: Function) -> bool:
    """Return whether a function is checked or declared, even with what it may get from the seed's other function."""
    if function.name == "second" and plan.second == "chained" and not _is_reusable(plan, plan.functions[0]):
        return False

    needs = function.needs
    for neighbour in plan.functions:
        if neighbour.keeps_objects:
            needs |= neighbour.needs
        # A function of a module counts as using all libraries that the module imports.
        if plan.place == "module" and any("sqlite3" in ingredient.imports for ingredient in neighbour.ingredients):
            needs.add(FILES)
    return needs <= plan.list_declarations(function)
