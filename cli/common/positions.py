"""Reads positions in a topic from the command line: earliest, latest, an offset, a time, or an age."""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Final

import click

from ...peers.texts.moments import offset_or_moment, past_moment
from ...peers.units import plain
from .options import named_by_click

if TYPE_CHECKING:
    from ...client.messages.replay import Start, Stop

WORDS: Final[dict[str, Start]] = {"earliest": "earliest", "latest": "latest"}


def position(value: str) -> Start:
    """earliest, latest, an offset (42), a time (2026-11-22T10:00, by default local time), or an age (15m)."""
    return WORDS.get(plain(value).lower()) or stop(value)


def stop(value: str) -> Stop:
    """Like `position`, without `earliest` and `latest`."""
    with named_by_click():
        return offset_or_moment(value, datetime.now())


def moment(value: str | datetime) -> datetime:
    """A time: 2026-11-22T10:00 (by default local time), an age (15m), or seconds since 1970."""
    if isinstance(value, datetime):
        return value
    with named_by_click():
        return past_moment(value, datetime.now())


def start_at(start: str, at: str | None) -> Start:
    """The position that `--start` and `--at` give together. Raises BadParameter."""
    if start in WORDS:
        if at is not None:
            raise click.BadParameter(
                f"--at {at} cannot be used with --start {start}: leave it out, or use --start offset or --start time"
            )
        return WORDS[start]
    if at is None:
        raise click.BadParameter(f"--start {start} needs --at")
    if start == "time":
        return moment(at)
    if not at.isdecimal():
        raise click.BadParameter(f"--at {at} is not an offset (give a number, 0 or more)")
    return int(at)
