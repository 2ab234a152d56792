"""The law for events: `message.json(cls)` returns what `send_json` was given, or there is an error."""

import json
import re
from collections.abc import Iterator

from ..stage import Stage
from .plan import Plan, define

BEYOND_JSON = r"nan|complex|b'x'|numpy|pandas"


def check_events(plan: Plan, stage: Stage) -> Iterator[tuple[str, str]]:
    """Yield the name of a law and its violation."""
    values = {number: plan.draw_value(number) for number in plan.numbers}
    rows = "".join(f"({number}, {value.hint}, make_{number}, expect_{number}), " for number, value in values.items())
    text = "".join(define(number, value) for number, value in values.items())
    (stage.directory / "events.py").write_text(plan.add_imports(f"import driver\n{text}driver.run_events([{rows}])\n"))
    stage.run_script("events", "events.py")

    for number, found, wanted, warnings, fails_in_pydantic in json.loads((stage.directory / "events.json").read_text()):
        value, what = values[number], f"the event {number} ({plan.kind_of(number)})"
        is_refused = found.startswith("refused: ")
        is_beyond_model = fails_in_pydantic and "pydantic.BaseModel" in value.definitions  # pydantic reads a model.
        must_arrive = value.is_promised and not is_beyond_model and not re.search(BEYOND_JSON, value.expression)
        stays_json = "typing.Any" in value.hint + value.definitions
        if warnings:
            yield "warning", f"{what} causes the warning {warnings[0]}"
        if must_arrive and is_refused:
            yield "refused", f"{what} is {found}"
        elif found != wanted and not (is_refused or stays_json):
            yield "event", f"{what} is {found}, and not {wanted}"
