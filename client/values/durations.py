"""Reads the durations in JSON and text with all their digits, and with their sign."""

import re
from collections.abc import Callable
from datetime import timedelta
from functools import cache
from typing import Any, Final

_PRINTED: Final = re.compile(r"(?:(-?\d+) days?, )?(\d+):([0-5]\d):([0-5]\d(?:\.\d+)?)")  # `str` writes this form.
_ISO: Final = re.compile(r"-?P(\d+Y)?(\d+D)?(T[\d.HMS]+)?")  # pydantic writes this form, whose years have 365 days.


def read_exact_duration(plain: Any) -> timedelta | None:
    """Return the duration for a number of seconds or a form that programs write, or else None. Raises ValueError."""
    if type(plain) in (int, float):
        return timedelta(seconds=plain)
    if type(plain) is not str:
        return None
    if match := _PRINTED.fullmatch(plain):
        days, hours, minutes, seconds = match.groups("0")
        return timedelta(int(days), float(seconds), minutes=int(minutes), hours=int(hours))
    return _load_iso_reader()(plain) if _ISO.fullmatch(plain) else None


@cache
def _load_iso_reader() -> Callable[[str], timedelta]:
    from pydantic import TypeAdapter  # This import takes a tenth of a second.

    return TypeAdapter(timedelta).validate_python
