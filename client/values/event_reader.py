"""Reads the JSON of an event as an annotated type, for `Message.json`."""

import json
from contextlib import suppress
from typing import Any

from ...common.errors import InvalidArgument
from ...protocol.digits import parse_exactly
from .converter import find_converter
from .event_zones import parse_zones
from .flat_events import find_flat_class
from .plain_values import EVENT, is_record
from .prepared_json import EventPreparation, has_output_keys
from .translation import rebuild


def read_event(body: bytes, annotation: Any, zones: Any = None) -> Any:
    """Convert JSON to the annotated type. `zones` is the message's header ZONES, if any. Raises ValueError."""
    flat_class = find_flat_class(annotation) if type(annotation) is type else None
    if flat_class is not None and flat_class.is_readable and (event := flat_class.read(body)) is not None:
        return event

    if is_record(type(annotation)):
        hint = f"write json({type(annotation).__name__})"
        raise InvalidArgument("json() has got an event instead of its class", hint)
    converter = find_converter(annotation)
    plain = parse_exactly(body) if converter.has_decimals else json.loads(body)

    if zones:
        with_zones = EventPreparation(parse_zones(zones)).prepare(plain, [converter])
        # A validator of the reader's class may insist on strings, and then decides about the zone.
        with suppress(InvalidArgument):
            return rebuild(converter, with_zones, "the message", EVENT)
    if has_output_keys(converter):
        plain = EventPreparation({}).prepare(plain, [converter])
    try:
        return rebuild(converter, plain, "the message", EVENT)
    except InvalidArgument as error:
        raise ValueError(str(error)) from None
