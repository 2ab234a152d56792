"""Parsing and formatting of job ids (QUEUE/OFFSET) and job array ids (QUEUE/FIRST-LAST)."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from ...common.errors import InvalidArgument
from ...protocol.limits import OFFSET_MAX

Span = tuple[int, int]  # (first offset, number of jobs)

_PART = re.compile(r"(\d{1,19})(?:-(\d{1,19}))?")


class Parent(NamedTuple):
    """The id of a job or array for the option `after`, with the incarnation of its queue if that is known."""

    id: str
    incarnation: str | None


def parse_id(text: str) -> tuple[str, int]:
    """Split a job id into its queue and offset. Raises InvalidArgument if it is malformed."""
    queue, _, offset = text.rpartition("/") if isinstance(text, str) else ("", "", "")
    if not queue or not offset.isdecimal() or not offset.isascii():
        hint = 'a job id looks like "forecast/42"'
        if queue and _PART.match(offset):
            hint += f"; for the array {text} use job_array()"
        raise InvalidArgument(f"{text!r} is not a job id", hint)
    return queue, int(offset)


def parse_array_id(text: str) -> tuple[str, list[Span]]:
    """Split an array id such as "work/0-499,510,600-699" into its queue and its (first offset, count) ranges.

    Raises InvalidArgument if the id is malformed.
    """
    queue, _, parts = text.rpartition("/") if isinstance(text, str) else ("", "", "")
    spans: list[Span] = []
    for part in parts.split(","):
        match = _PART.fullmatch(part)
        # A malformed part becomes (0, -1), which the next check refuses. A single offset is both first and last.
        first, last = (0, -1) if match is None else (int(match[1]), int(match[2] or match[1]))
        if not queue or last < first or last >= OFFSET_MAX:
            raise InvalidArgument(f"{text!r} is not a job id", 'one looks like "forecast/42" or "forecast/0-499"')
        spans.append((first, last - first + 1))
    return queue, spans


def array_id(queue: str, spans: Iterable[Span]) -> str:
    """Return the array id for these (first offset, count) ranges of a queue, or "" if there are no ranges."""
    parts = [str(first) if count == 1 else f"{first}-{first + count - 1}" for first, count in spans]
    return f"{queue}/{','.join(parts)}" if parts else ""


def spans_of(offsets: Iterable[int]) -> list[Span]:
    """Merge consecutive offsets into (first offset, count) ranges, keeping their order."""
    spans: list[Span] = []
    for offset in offsets:
        if spans and spans[-1][0] + spans[-1][1] == offset:
            spans[-1] = (spans[-1][0], spans[-1][1] + 1)
        else:
            spans.append((offset, 1))
    return spans


def merge_spans(spans: Iterable[Span]) -> list[Span]:
    """Return the (first offset, count) ranges sorted, with overlapping and adjacent ranges merged."""
    merged: list[Span] = []
    for first, count in sorted(spans):
        end = sum(merged[-1]) if merged else 0  # The end of the previous range: its first offset plus its count.
        if first > end or not merged:
            merged.append((first, count))
        elif first + count > end:
            merged[-1] = (merged[-1][0], first + count - merged[-1][0])
    return merged
