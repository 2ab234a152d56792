"""Checks the events that the clients of `penstock demo failover` have recorded for lost and duplicated messages.

The functions are pure, except that `read_history` reads a file.
"""

import json
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any

# An event that a demo client has recorded: [type, time in seconds, values that depend on the type...].
Event = Sequence[Any]


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a fail-over run.

    `gaps_s` holds the longest time without a confirmed publish after each kill. `lost` counts messages that were
    confirmed but never acked. `duplicates` counts messages that were delivered after their ack was confirmed, or that
    were published once but stored twice.
    """

    gaps_s: list[float]
    acknowledged: int
    completed: int
    lost: int
    duplicates: int

    @property
    def is_ok(self) -> bool:
        """Whether no message was lost or duplicated."""
        return self.lost == 0 and self.duplicates == 0

    @property
    def median_s(self) -> float | None:
        return median(self.gaps_s) if self.gaps_s else None


def read_history(path: Path) -> list[Event]:
    """Return the events in a history file, ignoring an incomplete last line."""
    lines = path.read_bytes().splitlines(keepends=True)
    return [json.loads(line) for line in lines if line.endswith(b"\n")]


def judge(produced: Iterable[Event], consumed: Iterable[Event], kills_s: Sequence[float]) -> Verdict:
    """Compare the events that the producer and the consumer have recorded, and count lost and duplicated messages.

    The queue must have been empty at the end of the run.
    """
    # All of these are keyed by the number that the producer has given each message.
    offsets, confirmed_s = _collect_confirmations(produced)
    deliveries, ack_requested, acked_s = _summarize_consumer(consumed)
    lost = sum(1 for number in offsets if number not in ack_requested)
    return Verdict(
        gaps_s=find_gaps(confirmed_s, kills_s),
        acknowledged=len(offsets),
        completed=len(acked_s),
        lost=lost,
        duplicates=sum(
            1
            for number, message_deliveries in deliveries.items()
            if _is_duplicated(message_deliveries, offsets.get(number), acked_s.get(number))
        ),
    )


def find_gaps(confirmed_s: Sequence[float], kills_s: Sequence[float]) -> list[float]:
    """Return, for each kill of the primary, the longest pause between two confirmed publishes before the next kill."""
    gaps_s = []
    for kill_s, next_s in pairwise([*kills_s, float("inf")]):
        pauses = [later_s - earlier_s for earlier_s, later_s in pairwise(confirmed_s) if kill_s < later_s <= next_s]
        if not pauses:
            raise ValueError("no publish was confirmed after a kill")
        gaps_s.append(max(pauses))
    return gaps_s


def _collect_confirmations(produced: Iterable[Event]) -> tuple[dict[int, int], list[float]]:
    """Return the offset of each confirmed message by its number, and the times of all confirmations."""
    offsets: dict[int, int] = {}
    times_s: list[float] = []
    for kind, at_s, *fields in produced:
        if kind == "confirmed":
            # The event covers `count` messages, whose numbers start at `first` and whose offsets start at `offset`.
            first, count, offset = fields
            offsets |= {first + index: offset + index for index in range(count)}
            times_s.append(at_s)
    return offsets, times_s


def _summarize_consumer(
    consumed: Iterable[Event],
) -> tuple[dict[int, list[tuple[float, int]]], set[int], dict[int, float]]:
    """Summarize the consumer's history.

    Return the time and offset of each message's deliveries, the messages whose ack may have taken effect, and the time
    at which each ack was confirmed.
    """
    deliveries: dict[int, list[tuple[float, int]]] = defaultdict(list)
    ack_requested: set[int] = set()
    acked_s: dict[int, float] = {}
    # "asked" means that acks were sent, "denied" that they had no effect, and "acked" that they were confirmed. For
    # these, `fields[0]` lists message numbers. For "delivered", it lists [number, offset, attempt].
    for kind, at_s, *fields in consumed:
        if kind == "delivered":
            for number, offset, _ in fields[0]:
                deliveries[number].append((at_s, offset))
        elif kind == "asked":
            ack_requested.update(fields[0])
        elif kind == "denied":
            ack_requested.difference_update(fields[0])
        elif kind == "acked":
            acked_s |= dict.fromkeys(fields[0], at_s)
    return deliveries, ack_requested, acked_s


def _is_duplicated(deliveries: list[tuple[float, int]], offset: int | None, acked_s: float | None) -> bool:
    """Return whether a message was delivered after its ack was confirmed, or was stored at two offsets."""
    offsets = {stored_at for _, stored_at in deliveries} | (set() if offset is None else {offset})
    return len(offsets) > 1 or (acked_s is not None and any(at_s > acked_s for at_s, _ in deliveries))
