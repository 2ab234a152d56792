"""Loads time zones by their names."""

from datetime import UTC, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from ..errors import InvalidArgument, shown


def load_zone(name: str) -> tzinfo:
    """Return the time zone of a schedule. Raises InvalidArgument if this machine does not know it."""
    if name == "UTC":  # The default must also work on a machine without time zone data.
        return UTC
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise InvalidArgument(
            f"this machine does not know the schedule's time zone {shown(name)}",
            'run `pip install tzdata`, or give the schedule a zone such as "Europe/Berlin"',
        ) from error
