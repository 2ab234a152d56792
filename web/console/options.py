"""Displays the options of queues, topics and tables, and parses the form that changes them."""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from starlette.datastructures import FormData

from ...common.errors import InvalidArgument
from ...common.units import UNIT_BYTES, duration_text
from ...protocol.kinds import Bytes, Integer, Kind, Milliseconds, Nullable, OneOf, Rate
from ...protocol.queue_options import OPTIONS


class Field(NamedTuple):
    """An option as a form field.

    `choices` lists the allowed values, if there is a fixed set. `is_fixed` means that the option cannot be changed, and
    `is_default` that it has its default value. `overrides` says whether a queue's retry option is set, and so
    overrides the options of tasks. It is None for other options.
    """

    name: str
    label: str
    value: str
    help: str
    choices: tuple[str, ...]
    is_fixed: bool
    is_default: bool
    overrides: bool | None


def fields_of(options: Mapping[str, Any], overrides: Collection[str] | None = None) -> list[Field]:
    """Return the form fields for the options that `describe` returned for a queue, topic or table.

    `overrides` names the retry options that are set on a queue, and so override the options of tasks.
    """
    fields = []
    for name, value in options.items():
        if (option := OPTIONS.get(name)) is not None:  # Skip unknown options, which a newer broker may have.
            kind = _unwrap_nullable(option.kind)
            choices = kind.choices if isinstance(kind, OneOf) else ()
            if choices and option.kind.fits(None):  # Otherwise the browser would select and submit the first choice.
                choices = ("", *choices)
            label = option.user_name.replace("_", " ")
            # Only a retry option can be an override. `on_messages` marks these options, since messages can have them
            # too.
            is_override = name in overrides if overrides is not None and option.on_messages else None
            is_default = value == option.default and not is_override
            fields.append(
                Field(
                    name, label, _format_value(kind, value), option.help, choices, option.fixed, is_default, is_override
                )
            )
    return fields


def parse_changes(form: FormData, options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the user's changes as arguments for `configure`.

    Each field is compared with the value that the form showed, so that the form undoes nobody else's changes.
    Raise InvalidArgument if no option changed or one is invalid.
    """
    changes: dict[str, Any] = {}
    for field in fields_of(options):
        shown = form.get(f"shown-{field.name}", field.value)
        text = str(form.get(field.name, shown)).strip()
        option = OPTIONS[field.name]
        # The checkbox "unset" resets an option. The checkbox "set" sets an option even if its value is unchanged.
        if field.name in form.getlist("unset"):
            changes.setdefault("unset", []).append(option.user_name)
        if text != shown or field.name in form.getlist("set"):
            changes[option.user_name] = _parse_value(_unwrap_nullable(option.kind), text, field.label) if text else None
    if not changes:
        raise InvalidArgument("no option was changed", "change a value first")
    return changes


def _unwrap_nullable(kind: Kind) -> Kind:
    return kind.kind if isinstance(kind, Nullable) else kind


def _format_value(kind: Kind, value: Any) -> str:
    """Format an option's value as a user would type it, such as "30s", "10/s" or "2GiB". None becomes ""."""
    if value is None:
        return ""
    match kind:
        case Milliseconds():
            return duration_text(value)
        case Rate():
            number, period_ms = value
            period = duration_text(period_ms)
            # Write "10/s" instead of "10/1s". A period of two characters is one digit and its unit.
            return f"{number}/{period.removeprefix('1') if len(period) == 2 else period}"
        case Bytes():
            # Use the largest unit that divides the size exactly.
            for unit in ("TiB", "GiB", "MiB", "KiB"):
                if value and value % UNIT_BYTES[unit] == 0:
                    return f"{value // UNIT_BYTES[unit]}{unit}"
    return str(value)


def _parse_value(kind: Kind, text: str, name: str) -> Any:
    if isinstance(kind, Integer) and not isinstance(kind, (Bytes, Milliseconds)):
        if not (text.isascii() and text.isdecimal()):
            raise kind.wrong(text, name)
        return int(text)
    return text
