"""What a service has sent, and what has become of it."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from .plan import Plan


class Send(NamedTuple):
    """One attempt to send an output. The sends of one `chain` follow each other in the program."""

    chain: object
    queue: str
    line: tuple[int | None, int]


@dataclass
class History:
    plan: Plan
    sent: list[Send] = field(default_factory=list)
    # For each queue and offset, an index into `sent`.
    arrived: dict[str, dict[int, int]] = field(default_factory=lambda: defaultdict(dict))
    runs: Counter[int] = field(default_factory=Counter)  # How often the handler was called with each input.
    put_off: dict[int, float] = field(default_factory=dict)  # When the handler raised `RetryLater` for an input.
    early: set[int] = field(default_factory=set)  # The inputs that came back before their delay had passed.
    large_notes: set[int] = field(default_factory=set)
    note_outcomes: dict[int, int | Exception] = field(default_factory=dict)  # What the receipt of each note gave.
    stored_notes: list[int] = field(default_factory=list)
    dead: set[int] = field(default_factory=set)
    crashed_on: set[int] = field(default_factory=set)  # The inputs whose handler has raised for a missing queue.
    left: int = 0  # The number of inputs that are not settled in the end.
    # Why the program began again: it had ended, or had been told of a full queue.
    restarts: list[str] = field(default_factory=list)
    seconds: float = 0
    careful_seconds: float | None = None  # The time of the same program if it waits for each receipt.

    def arrivals(self, queue: str) -> list[int]:
        """Return the contents of a queue in order, as indexes into `sent`."""
        return [index for _, index in sorted(self.arrived[queue].items())]

    def lines(self, queue: str) -> list[tuple[int | None, int]]:
        return [self.sent[index].line for index in self.arrivals(queue)]
