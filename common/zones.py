"""Detects times whose time zone is lost when they are sent, and warns of the loss.

A time is sent in ISO format, which has an offset from UTC but no zone. The receiver gets the same instant, but its
arithmetic ignores daylight saving time.
"""

from contextlib import suppress
from datetime import datetime, time, timezone, tzinfo
from typing import Final

from .warnings import warn

SUBJECTS_MAX: Final = 10_000  # A program that invents names of queues must not fill the memory.

_warned_subjects: dict[str, object] = {}


def find_zone_name(moment: datetime | time) -> str:
    """Return the name of a time's zone, or an empty string if the time is naive or its offset never changes."""
    zone = moment.tzinfo
    if zone is None or type(zone) is timezone or _has_fixed_offset(zone):
        return ""

    # These are the attributes of zoneinfo, pytz and dateutil. pandas uses the zones of those libraries.
    for attribute in ("key", "zone", "_filename"):
        name = getattr(zone, attribute, None)
        if name and isinstance(name, str):
            return name.rpartition("zoneinfo/")[2]
    return type(zone).__name__


def warn_of_lost_zone(subject: str, zone_name: str) -> None:
    """Warn once for each subject, such as "an argument of tasks.remind", that its times lose their zone."""
    if len(_warned_subjects) >= SUBJECTS_MAX:
        return
    # `setdefault` is atomic, so only the first call for a subject gets its own object back, even with several threads.
    claim = object()
    if _warned_subjects.setdefault(subject, claim) is not claim:
        return

    # Put the name in the example only if it looks like "Europe/Berlin", and not like the path of a file.
    is_known_name = "/" in zone_name and not zone_name.startswith("/")
    example = repr(zone_name) if is_known_name else "name"
    warn(
        f"{subject} has a time in the time zone {zone_name}, which arrives without that zone, so adding days or months "
        f"can be an hour off: send the zone's name too, and restore it with value.astimezone(ZoneInfo({example}))"
    )


def _has_fixed_offset(zone: tzinfo) -> bool:
    if getattr(zone, "_trans_list", None) == ():  # dateutil has read a zone without transitions, such as UTC.
        return True
    with suppress(Exception):  # A user's subclass of `tzinfo` may not expect None.
        return zone.utcoffset(None) is not None
    return False
