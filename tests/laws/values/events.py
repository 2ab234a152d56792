"""The law for events: `message.json(cls)` returns what `send_json` was given, or there is an error or a warning."""

import json
import re
from collections.abc import Iterator

from ..stage import Stage
from .plan import Plan, define

BEYOND_JSON = r"nan|complex|b'x'|numpy|pandas"
COMPUTED_FIELDS = "leaves out the computed fields"


def check_events(plan: Plan, stage: Stage) -> Iterator[tuple[str, str]]:
    """Yield the name of a law and its violation."""
    values = {number: plan.draw_value(number) for number in plan.numbers}
    rows = "".join(f"({number}, {value.hint}, make_{number}), " for number, value in values.items())
    text = "".join(define(number, value) for number, value in values.items())
    (stage.directory / "events.py").write_text(plan.add_imports(f"import driver\n{text}driver.run_events([{rows}])\n"))
    stage.run_script("events", "events.py")
    for number, found, wanted, warnings in json.loads((stage.directory / "events.json").read_text()):
        value, what = values[number], f"the event {number} ({plan.kind_of(number)})"
        if "@pydantic.computed_field" in value.definitions:
            # The manual promises this warning. The value must still be equal, because its class computes the fields.
            warnings = [warning for warning in warnings if COMPUTED_FIELDS not in warning]
        is_warned = bool(warnings)
        is_refused = found.startswith("refused: ")
        if value.is_promised and (is_refused or is_warned) and not re.search(BEYOND_JSON, value.expression):
            yield "refused", f"{what} is {found}{', with a warning' * is_warned}"
        elif found != wanted and not (is_refused or is_warned or "typing.Any" in value.hint + value.definitions):
            yield "event", f"{what} is {found}, and not {wanted}"
