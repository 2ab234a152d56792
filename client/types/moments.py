"""Parsing of times that users give as a datetime, as seconds since 1970, or as a string."""

import time
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from ...common.text.moments import next_moment, offset_or_moment, parse_relative_time, past_moment
from ...common.units import Moment, moment_ms


def past_ms(moment: Moment, name: str) -> int:
    """Return a time in ms since 1970, reading "15m" as 15 minutes ago. Errors name the argument `name`."""
    return moment_ms(past_moment(moment, _now(), name) if isinstance(moment, str) else moment, name)


def parse_position(text: str, name: str) -> int | datetime:
    """Parse a position in a topic, which is an offset or a time. Raises InvalidArgument."""
    return offset_or_moment(text, _now(), name)


def read_due(options: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return message options with the strings in `due` and `dues` parsed into times. Raises InvalidArgument.

    A relative `due` such as "+15m" becomes a `delay`, so that a repeated request has the same arguments.
    """
    due = options.get("due")
    dues = options.get("dues")
    if isinstance(due, str):
        distance = parse_relative_time(due)
        if distance is not None and options.get("delay") is None:
            options = {**options, "due": None, "delay": distance}
        else:
            options = {**options, "due": next_moment(due, _now(), "due")}

    if isinstance(dues, (list, tuple)) and any(isinstance(moment, str) for moment in dues):
        now = _now()
        times = [next_moment(moment, now, "due") if isinstance(moment, str) else moment for moment in dues]
        options = {**options, "dues": times}
    return options


def _now() -> datetime:
    """Return the current local time. It comes from `time.time`, so that simulations can patch the clock."""
    return datetime.fromtimestamp(time.time())
