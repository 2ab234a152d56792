"""Reads positions in a topic from the command line: earliest, latest, an offset, a time, or an age."""

from datetime import datetime
from typing import TYPE_CHECKING, Final

import click

from ...common.text.moments import offset_or_moment, past_moment
from ...common.units import normalize_text
from .options import raise_as_bad_parameter

if TYPE_CHECKING:
    from ...client.messages.replay import Start, Stop

NAMED_POSITIONS: Final[dict[str, Start]] = {"earliest": "earliest", "latest": "latest"}


def position(value: str) -> Start:
    """Parse earliest, latest, an offset (42), a time (2026-11-22T10:00, local by default) or an age (15m)."""
    return NAMED_POSITIONS.get(normalize_text(value).lower()) or stop(value)


def stop(value: str) -> Stop:
    """Parse an end position: an offset, a time or an age."""
    with raise_as_bad_parameter():
        return offset_or_moment(value, datetime.now())


def moment(value: str | datetime) -> datetime:
    """Parse a time (2026-11-22T10:00, local by default), an age (15m) or a Unix timestamp."""
    if isinstance(value, datetime):
        return value
    with raise_as_bad_parameter():
        return past_moment(value, datetime.now())


def parse_start(start: str, at: str | None) -> Start:
    """Return the position given by --start and --at. Raise BadParameter if the two options do not fit together."""
    if start in NAMED_POSITIONS:
        if at is not None:
            raise click.BadParameter(
                f"--at {at} cannot be used with --start {start}: leave it out, or use --start offset or --start time"
            )
        return NAMED_POSITIONS[start]

    if at is None:
        raise click.BadParameter(f"--start {start} needs --at")
    if start == "time":
        return moment(at)
    if not at.isdecimal():
        raise click.BadParameter(f"--at {at} is not an offset (give a number, 0 or more)")
    return int(at)
