"""The network of the world: what was said arrives late, twice, out of order, or never."""

from collections import defaultdict
from random import Random
from typing import Any

from penstock.common.flow import ByteCounts

REPLAY_MS = 8000  # a duplicate may come so much later, though most come soon
HEADER_BYTES = 60  # of a message, and of each of its entries


def measure(message: Any) -> int:
    """Return the approximate size of a message between nodes."""
    entries = sum(HEADER_BYTES + len(entry.payload) for entry in getattr(message, "entries", ()))
    return HEADER_BYTES + entries + len(getattr(message, "payload", b"")) + len(getattr(message, "raw", b""))


class Pipe:
    """One connection of limited speed, in which messages wait behind each other."""

    def __init__(self) -> None:
        self.total = 0
        self._rate, self.free_ms = 1, 0.0

    def put(self, size: int, rate: int, now_ms: int) -> int:
        """Add a message, and return when its last byte has crossed."""
        self.total += size
        self._rate, self.free_ms = rate, max(now_ms, self.free_ms) + size / rate
        return int(self.free_ms)

    def count_bytes(self, now_ms: int) -> ByteCounts:
        """Return the counters of both ends: the receiver has what the sender has had acknowledged."""
        queued = int(max(0, self.free_ms - now_ms) * self._rate)
        return ByteCounts(self.total - queued, self.total - queued, queued)


class Network:
    """Words between two nodes, and broadcasts, which have ways of their own to be lost."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.loss = 0.0
        self.replay = 0.0
        self.jitter_ms = 2
        self.broadcast_skew_ms = 0  # broadcasts come later than messages by up to so much
        self.cut: set[tuple[int, int]] = set()
        self.clogged: dict[tuple[int, int], int] = {}  # until when
        self.dark: dict[tuple[int, int], int] = {}  # until when broadcasts are dropped
        self.away: set[tuple[str, int]] = set()  # (client, node): nothing passes, and nobody is told
        self.rates: dict[int, int] = {}  # The bytes per millisecond of the nodes whose links have a limit.
        # A key has the source, the target, and whether the connection carries broadcasts.
        self.pipes: dict[tuple[int, int, bool], Pipe] = defaultdict(Pipe)

    def count_received(self, node: int) -> int:
        """Return how many bytes were sent to a node over links with a limit."""
        return sum(pipe.total for (_, target, _), pipe in self.pipes.items() if target == node)

    def find_backlog_end_ms(self) -> int:
        """Return when the slow links have delivered what is in them. `heal` does not speed up these messages."""
        return int(max([pipe.free_ms for pipe in self.pipes.values()], default=0))

    def heal(self) -> None:
        self.rates = {}
        self.loss = self.replay = 0.0
        self.jitter_ms, self.broadcast_skew_ms = 0, 0  # in order, as TCP is
        self.cut, self.clogged, self.dark, self.away = set(), {}, {}, set()

    def arrivals(self, source: int, target: int, broadcast: bool, now_ms: int, message: Any) -> list[int]:
        """When a message said now arrives: never, once or twice."""
        way = source, target
        if way in self.cut:
            return []
        random = self.random.random
        if self.loss and random() < self.loss:
            return []
        if broadcast and self.dark and self.dark.get(way, 0) > now_ms:
            return []
        at_ms = now_ms + 1
        if self.rates and (rates := [self.rates[node] for node in way if node in self.rates]):
            at_ms = self.pipes[source, target, broadcast].put(measure(message), min(rates), now_ms) + 1
        if self.jitter_ms:
            at_ms += int(random() * self.jitter_ms)
        if self.clogged:
            at_ms = max(at_ms, self.clogged.get(way, 0))
        if broadcast and self.broadcast_skew_ms:
            at_ms += int(random() * self.broadcast_skew_ms)
        if self.replay and random() < self.replay:
            return [at_ms, at_ms + int(random() ** 2 * REPLAY_MS)]
        return [at_ms]

    # -- clients ------------------------------------------------------------------------------------------------------

    def is_away(self, client: str, node: int) -> bool:
        """Nothing passes between these two."""
        return (client, node) in self.away

    def client_arrival(self, now_ms: int) -> int:
        """When something arrives that is said now, if nothing before it is late."""
        return now_ms + 1 + int(self.random.random() * min(self.jitter_ms, 20))
