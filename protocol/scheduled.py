"""The schedule, due time and time zone of a scheduled job.

The broker adds the headers SCHEDULE and DUE to a job that a schedule creates, but forgets them when the job is done or
cancelled. The ordinary header SCHEDULED then takes their place, in the copy of the job and in its retries. The jobs
that fill the gaps of a schedule have that header from the start. Any client can set it, so its value may be invalid.
"""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from .headers import DUE, SCHEDULE, SCHEDULED, ZONE

SUBMITTER_PREFIX: Final = "schedule "  # The submitter of a schedule's jobs is this prefix and the schedule's name.
# Fourteen digits reach beyond the year 5000, and always fit into a `datetime`.
_HEADER: Final = re.compile(r"(?P<name>\S+)(?: (?P<due_ms>[0-9]{1,14}) (?P<zone>.*))?", re.DOTALL)


class Scheduled(NamedTuple):
    """What is known about a job of the schedule `name`. An unknown time is None, and an unknown zone is empty."""

    name: str
    due_ms: int | None = None
    zone: str = ""

    def format_header(self) -> str:
        """Return the value of the header SCHEDULED."""
        return self.name if self.due_ms is None else f"{self.name} {self.due_ms} {self.zone}"


def parse_header(value: Any) -> Scheduled | None:
    """Parse the value of the header SCHEDULED. Return None if it is missing or invalid."""
    match = _HEADER.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        return None
    if match["due_ms"] is None:
        return Scheduled(match["name"])
    return Scheduled(match["name"], int(match["due_ms"]), match["zone"])


def read_scheduled(headers: Mapping[str, Any]) -> Scheduled | None:
    """Return what the headers of a delivered job say about its schedule, or None if the job is not scheduled."""
    if SCHEDULE in headers and DUE in headers:
        return Scheduled(headers[SCHEDULE], headers[DUE], headers.get(ZONE, ""))
    return parse_header(headers.get(SCHEDULED))
