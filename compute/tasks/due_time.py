"""Turns the headers of a scheduled job into its due time. Jobs that do not ask for that time never import this."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from ...common.errors import InvalidArgument, NotFound, PermissionDenied
from ...common.text.zones import load_zone
from ...common.units import datetime_of
from ...protocol.scheduled import read_scheduled
from .saved_values import JobOrigin


def find_due_time(headers: Mapping[str, Any], origin: JobOrigin) -> datetime | None:
    """Return a job's due time in the zone of its schedule, or None if the job is not scheduled.

    Raises InvalidArgument if the time or the zone is unknown. With UTC instead, the task might compute the wrong day.
    """
    scheduled = read_scheduled(headers)
    if scheduled is None:
        return None
    if scheduled.due_ms is None:
        raise InvalidArgument(
            f"this job repeats a job of the schedule {scheduled.name}, whose due time the broker has not kept",
            f"compute the time again, such as with `penstock schedule run {scheduled.name} --since 2030-01-31`",
        )
    zone = scheduled.zone or _fetch_zone(scheduled.name, origin)
    return datetime_of(scheduled.due_ms).astimezone(load_zone(zone))


def _fetch_zone(name: str, origin: JobOrigin) -> str:
    """Return the time zone of a schedule, for a job that was stored without it."""
    try:
        return origin.read(lambda client: client.schedules.get(name)).tz
    except (NotFound, PermissionDenied) as error:
        raise InvalidArgument(
            f"the time zone of this job's due time is unknown: {error.message}",
            f"add the schedule {name} again, and then retry the job",
        ) from error
