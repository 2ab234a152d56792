"""The law for events: `message.json(cls)` returns what `send_json` was given, or there is an error or a warning."""

import json
import re
from collections.abc import Iterator

from ..stage import Stage
from .plan import Plan, define
from .source import Value

BEYOND_JSON = r"nan|complex|b'x'|numpy|pandas"


def check_events(plan: Plan, stage: Stage) -> Iterator[tuple[str, str]]:
    """Yield the name of a law and its violation."""
    values = {number: plan.draw_value(number) for number in plan.numbers}
    rows = "".join(f"({number}, {value.hint}, make_{number}), " for number, value in values.items())
    text = "".join(define(number, value) for number, value in values.items())
    (stage.directory / "events.py").write_text(plan.add_imports(f"import driver\n{text}driver.run_events([{rows}])\n"))
    stage.run_script("events", "events.py")
    for number, found, wanted, warnings, fails_in_pydantic in json.loads((stage.directory / "events.json").read_text()):
        value, what = values[number], f"the event {number} ({plan.kind_of(number)})"
        is_warned = any(not _is_promised_warning(warning, value) for warning in warnings)
        is_refused = found.startswith("refused: ")
        # pydantic writes and reads a model. If it cannot, Penstock only has to warn the sender.
        is_beyond_model = fails_in_pydantic and is_warned and "pydantic.BaseModel" in value.definitions
        must_arrive = value.is_promised and not is_beyond_model and not re.search(BEYOND_JSON, value.expression)
        if must_arrive and (is_refused or is_warned):
            yield "refused", f"{what} is {found}{', with a warning' * is_warned}"
        elif found != wanted and not (is_refused or is_warned or "typing.Any" in value.hint + value.definitions):
            yield "event", f"{what} is {found}, and not {wanted}"


def _is_promised_warning(warning: str, value: Value) -> bool:
    """Return whether the manual promises this warning for the value. Such a warning excuses no other difference."""
    if "leaves out the computed fields" in warning:
        return "@pydantic.computed_field" in value.definitions
    return "arrives without that zone" in warning and "ZoneInfo" in value.expression
