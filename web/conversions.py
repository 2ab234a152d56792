"""The conversions between the bodies of HTTP and packed values, in the form that `run_conversion` needs.

Workers import this module, so it does not import the web framework.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from ..client.jobs.outcomes import JobOutcome
from ..client.tables.rows import PackedRow, pack_row
from ..common.errors import ProtocolError, TooLarge
from ..protocol import values
from ..protocol.digits import drop_digits, format_digits, parse_exactly
from ..protocol.limits import LEASES_MAX
from .errors import Malformed
from .plain import json_text

MSGPACK: Final = "application/msgpack"
FIELD_VALUES_MAX: Final = 50_000  # The most values in a body with fields, which the server itself has to validate.
SETTLE_VALUES_MAX: Final = 5 * LEASES_MAX + 100  # This is enough for five full lists of lease tokens.


@dataclass(frozen=True)
class PackedArguments:
    """The packed arguments of a job, their header DIGITS, and whether they are a dictionary."""

    data: bytes
    digits: str
    is_named: bool


def parse_value(body: bytes, is_packed: bool, loads: Callable[[bytes], Any] = json.loads) -> Any:
    """Parse a body as msgpack or JSON. Raise Malformed if it is invalid."""
    try:
        return values.unpack(body) if is_packed else loads(body)
    except (ValueError, RecursionError, ProtocolError) as error:
        name = "msgpack" if is_packed else "JSON"
        raise Malformed(f"the body is not valid {name}: {error}", f"send JSON, or {MSGPACK}") from error


def parse_arguments(body: bytes, is_packed: bool) -> tuple[Any, str]:
    """Return the arguments of a job, and their header DIGITS."""
    arguments = parse_value(body, is_packed, parse_exactly)
    digits = format_digits(arguments)
    try:
        return drop_digits(arguments) if digits else arguments, digits  # Plain floats are packed much faster.
    except RecursionError:
        return arguments, digits


def pack_arguments(body: bytes, is_packed: bool) -> PackedArguments | bytes:
    """Return the packed arguments of a job, or the bytes of a plain message."""
    arguments, digits = parse_arguments(body, is_packed)
    if isinstance(arguments, bytes):
        return arguments
    return PackedArguments(values.pack(arguments), digits, isinstance(arguments, dict))


def pack_row_value(body: bytes, is_packed: bool) -> bytes:
    return pack_row(parse_value(body, is_packed))


def parse_fields(body: bytes) -> Any:
    """Parse a JSON body with fields. Raise TooLarge if validating it would hold up other requests."""
    fields = json.loads(body)
    _check_count(fields, FIELD_VALUES_MAX)
    return fields


def parse_settlement(body: bytes) -> Any:
    """Parse the body of `/settle` like `parse_fields`, but return each result in `complete` as packed bytes."""
    fields = json.loads(body)
    if type(fields) is dict and type(results := fields.get("complete")) is dict:
        fields["complete"] = {token: values.pack(result) for token, result in results.items()}
    _check_count(fields, SETTLE_VALUES_MAX)
    return fields


def _check_count(value: Any, count_max: int) -> None:
    """Raise TooLarge if the lists and dictionaries of parsed JSON have more than `count_max` items in all."""
    count = 0
    pending = [value]
    while pending:
        item = pending.pop()
        if type(item) in (dict, list):
            count += len(item)
            if count > count_max:
                raise TooLarge(f"the body has more than {count_max} values", "send it with the Python client")
            pending += item.values() if type(item) is dict else item


def format_json(value: Any, as_lists: bool = False) -> bytes:
    """Return the body of a JSON response."""
    return json_text(value, as_lists).encode() + b"\n"


def format_call_result(outcome: JobOutcome) -> bytes:
    return format_json(outcome.value, as_lists=True)


def format_row(row: PackedRow) -> bytes:
    return format_json(row.unpacked())
