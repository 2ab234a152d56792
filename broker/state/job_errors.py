"""Why the jobs of a queue died, out of the headers of their dead letters."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

from ...peers.headers import ERROR, ORIGIN_QUEUE, REASON
from ...peers.limits import REASON_LISTED_MAX
from ..queues.queue import Queue
from .queue_info import dead_letter_name
from .state import State

WITH_DIGITS: Final = re.compile(r"\S*\d\S*(\s+\S*\d\S*)*")


def errors_of(
    state: State, queue: Queue, after: int, user: int | None, work_max: int
) -> tuple[Counter[str], int | None]:
    """How many dead jobs had which error, from the dead letter `after` on, until this has cost `work_max`; and with
    which dead letter the next look begins (None: there are no more). `user`: only jobs of this one."""
    found: Counter[str] = Counter()
    letters = state.queues.get(dead_letter_name(state, queue))
    work_max += state.work
    for first, end, headers in () if letters is None else _waiting(letters, after):
        if state.work >= work_max:
            return found, first
        count = end - first
        if user is not None and letters is not None:
            count = sum(stop - start for start, stop, by in letters.submitters.users(first, end) if by == user)
        if count and headers.get(ORIGIN_QUEUE) == queue.name:
            found[kind_of_error(str(headers.get(ERROR) or headers.get(REASON, "")))] += count
    return found, None


def _waiting(letters: Queue, after: int) -> Iterator[tuple[int, int, Mapping[str, Any]]]:
    """(first, end, headers) of the dead letters from `after` on that nobody has taken."""
    group = letters.groups[""]
    for first, end in group.ended.gaps(max(after, group.floor), letters.next):
        for extent, start, stop in letters.extents.between(first, end):
            yield start, stop, extent.extra_headers or {}


def kind_of_error(text: str) -> str:
    """What errors have in common that differ in their numbers: words with digits make no difference."""
    return WITH_DIGITS.sub("…", text.partition("\n")[0])[:REASON_LISTED_MAX].strip()
