"""Times that users give: a datetime, seconds since 1970, or a text as on the command line."""

from __future__ import annotations

import time
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from ...peers.texts.moments import distance_of, next_moment, offset_or_moment, past_moment
from ...peers.units import Moment, moment_ms


def past_ms(given: Moment, what: str) -> int:
    """A time of a range in ms since 1970. "15m" is 15 minutes ago. Raises InvalidArgument, which names `what`."""
    return moment_ms(past_moment(given, _now(), what) if isinstance(given, str) else given, what)


def place_in(text: str, what: str) -> int | datetime:
    """The offset or the time of a range that this text means. Raises InvalidArgument."""
    return offset_or_moment(text, _now(), what)


def read_due(options: Mapping[str, Any]) -> Mapping[str, Any]:
    """The options of messages, with `due` and `dues` as times if they are texts. "+15m" is a delay: so a request that
    is repeated asks for the same. Raises InvalidArgument."""
    due, dues = options.get("due"), options.get("dues")
    if isinstance(due, str):
        distance = distance_of(due)
        if distance is not None and options.get("delay") is None:
            options = {**options, "due": None, "delay": distance}
        else:
            options = {**options, "due": next_moment(due, _now(), "due")}
    if isinstance(dues, (list, tuple)) and any(isinstance(each, str) for each in dues):
        now = _now()
        times = [next_moment(each, now, "due") if isinstance(each, str) else each for each in dues]
        options = {**options, "dues": times}
    return options


def _now() -> datetime:
    """Local time, by the clock that simulations turn."""
    return datetime.fromtimestamp(time.time())
