"""Judges the cases of a seed. `play` runs in a process of its own, which may have a planted bug."""

import json
from collections.abc import Iterator
from pathlib import Path

import penstock.testing

from .control import describe, drop_zone, is_carried, load_module, write_json
from .exceptions import is_excused
from .forms import draw_case
from .odd_forms import draw_plain_case, draw_unknown_case
from .source import Case, Draw
from .trips import PATHS, Courier, Outcome

DRAWS_MAX = 20
ODD_INTERVAL = 5  # One in this many numbers also gets a case for each of the two smaller laws.


def play(seed: int, numbers: list[int], report: str) -> None:
    """Write the violations to the file `report`, each with the name of its law."""
    violations = []
    with penstock.testing.Broker() as broker, broker.connect() as client:
        courier = Courier(broker, client)
        for number in numbers:
            violations += check_carried(courier, seed, number)
            if number % ODD_INTERVAL == 0:
                violations += check_plain(courier, seed, number)
                violations += check_unknown(courier, seed, number)
    Path(report).write_text(json.dumps(violations))


def draw_carried_case(seed: int, number: int) -> Case:
    for attempt in range(DRAWS_MAX):
        case = draw_case(Draw(f"{seed} {number} {attempt}", str(number)))
        if is_carried(case):
            return case
    raise AssertionError(f"pydantic carries none of the {DRAWS_MAX} cases that were drawn for the number {number}")


def check_carried(courier: Courier, seed: int, number: int) -> Iterator[tuple[str, str]]:
    """Check that Penstock delivers what pydantic carries, with the same type and value, and without a warning."""
    case = draw_carried_case(seed, number)
    module = load_module(f"carried_{number}", case.source)
    for path in PATHS:
        outcome = courier.send(case, module, path, write_json(case) if path == "text" else b"")
        if _has_arrived(module.VALUE, outcome, path) and not outcome.warnings:
            continue
        has_warning = outcome.warnings and not outcome.refusal  # The failure of a job is logged.
        if outcome.crash or has_warning or not is_excused(case, module, path, outcome):
            yield "carried", _format_violation(case, number, path, outcome)


def check_plain(courier: Courier, seed: int, number: int) -> Iterator[tuple[str, str]]:
    """Check that a plain tuple or dictionary arrives in a task as it did in 0.9.0."""
    case, expected_source = draw_plain_case(Draw(f"{seed} {number} plain", str(number)))
    module = load_module(f"plain_{number}", f"{case.source}EXPECTED = {expected_source}")
    outcome = courier.send(case, module, "argument")
    if not _has_arrived(module.EXPECTED, outcome) or outcome.warnings:
        yield "plain", _format_violation(case, number, "argument", outcome)


def check_unknown(courier: Courier, seed: int, number: int) -> Iterator[tuple[str, str]]:
    """Check that an annotation that Penstock does not understand causes at most a refusal."""
    case = draw_unknown_case(Draw(f"{seed} {number} unknown", str(number)))
    module = load_module(f"unknown_{number}", case.source)
    for path in PATHS:
        outcome = courier.send(case, module, path, json.dumps(module.VALUE, default=vars).encode())
        if outcome.crash:
            yield "unknown", _format_violation(case, number, path, outcome)


def _has_arrived(expected: object, outcome: Outcome, path: str = "argument") -> bool:
    description = describe(expected, drop_zone if path == "text" else None)
    return not (outcome.refusal or outcome.crash) and describe(outcome.value) == description


def _format_violation(case: Case, number: int, path: str, outcome: Outcome) -> str:
    finding = outcome.crash or outcome.refusal or f"it arrives as {outcome.value!r}"
    warnings = "".join(f"; warning: {warning}" for warning in outcome.warnings[:1])
    return f"the {path} {number} fails: {finding}{warnings}\nIt is {case}"
