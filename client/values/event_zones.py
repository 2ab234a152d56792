"""Carries the named time zones of an event in the header ZONES, because a time in JSON has only an offset.

The header has a word such as `Europe/Berlin:1,3` for each zone. The numbers are positions among all strings of the
JSON, including its keys. A zone of pytz has the prefix `pytz:`.
"""

import json
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, time
from typing import Any

from ...common.errors import ProtocolError
from ...protocol.time_zones import attach_zone, split_zone


def format_zones(moments: list[datetime | time], text: str) -> str:
    """Return the header for an event that has these times in this order, and this JSON. Raises InvalidArgument."""
    names = [*map(_name_zone, moments)]
    if not any(names):
        return ""

    # pydantic writes the times of its models, so they are found by their text. Equal texts may have different zones.
    names_by_text = defaultdict[str, deque[str]](deque)
    for moment, name in zip(moments, names, strict=True):
        names_by_text[_parse_time(moment.isoformat()).isoformat()].append(name)
    positions_by_name = defaultdict(list)
    for position, string in enumerate(_iter_strings(json.loads(text))):
        with suppress(ValueError):
            if pending := names_by_text.get(_parse_time(string).isoformat()):
                positions_by_name[pending.popleft() if len(pending) > 1 else pending[0]].append(str(position))
    return " ".join(f"{name}:{','.join(positions)}" for name, positions in positions_by_name.items() if name)


def parse_zones(header: Any) -> dict[int, str]:
    """Return the zone for each position in the header. Anybody can set a header, so invalid words are ignored."""
    words = (word.rpartition(":") for word in header.split()) if type(header) is str else ()
    return {int(number): name for name, _, numbers in words for number in numbers.split(",") if number.isdecimal()}


def read_zoned_time(text: str, zone: str) -> datetime | time | str:
    """Return a time in a zone from the header, or `text` if it is no such time. Raises ValueError."""
    try:
        moment = _parse_time(text)
    except ValueError:
        return text
    kind, _, name = zone.rpartition(":")
    try:
        zoned = attach_zone(moment, kind or "zoneinfo", name)  # type: ignore[type-var]
    except ProtocolError as error:
        raise ValueError(str(error)) from None

    if isinstance(moment, time) or zoned.utcoffset() == moment.utcoffset():
        return zoned
    # The clocks repeat this hour, or the sender has other rules for the zone. Either way, the instant counts.
    return text if moment.tzinfo is None else moment.astimezone(zoned.tzinfo)


def _name_zone(moment: datetime | time) -> str:
    kind, name = split_zone(moment) or ("", "")
    return {"zoneinfo": name, "pytz": f"pytz:{name}"}.get(kind, "")


def _parse_time(text: str) -> datetime | time:
    return time.fromisoformat(text) if text[2:3] == ":" else datetime.fromisoformat(text)


def _iter_strings(plain: Any) -> Iterator[str]:
    if type(plain) is str:
        yield plain
    elif type(plain) is list:
        for item in plain:
            yield from _iter_strings(item)
    elif type(plain) is dict:
        for key, item in plain.items():
            yield key
            yield from _iter_strings(item)
