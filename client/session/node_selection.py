"""Which node the client tries next, and after what pause."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

# A pause is any part of these, so that a thousand clients come one after the other when their node is back.
PAUSE_FIRST_MS, PAUSE_MAX_MS = 60, 2_000
PAUSE_SHARE = 6  # it is at most this part of the outage; an election takes only a few of the first pauses
SHUN_MS = 1_000  # a silent node is left out for so long, since each attempt costs a whole time-out


class NodeSelection:
    """Tries all nodes in rounds, with a pause after each. The node that another one names as the primary goes first.

    Within a round a node is tried once, unless it has answered requests since: two nodes that take each other for the
    primary must not keep the client busy.
    """

    def __init__(self, endpoints: Sequence[str], random: Random) -> None:
        self.endpoints = list(endpoints)
        self.lone = len(self.endpoints) == 1
        self._random = random
        self._at = ""  # the present node, or the last one
        self._hint: str | None = None  # the primary, as the last node named it
        self._tried: set[str] = set()  # in this round
        self._shunned: dict[str, int] = {}  # silent nodes, and until when they are left out
        self.failing_ms: int | None = None  # since when no node has answered a request
        self._refused = False  # the present node refused a request, since it is not primary

    def take(self, now_ms: int) -> str:
        """The node to try now."""
        choice = self._choose(now_ms)
        if choice is None:  # all nodes have been silent
            choice = min(self.endpoints, key=lambda endpoint: self._shunned.get(endpoint, 0))
        self._at, self._hint, self._refused = choice, None, False
        self._tried.add(choice)
        return choice

    def served(self) -> None:
        """The present node has answered a request."""
        self.failing_ms = None

    def refused(self, moved_to: str | None) -> None:
        """The present node is not primary. `moved_to`: the node that it takes for the primary."""
        self._refused = True
        self._hint = moved_to

    def failed(self, now_ms: int, *, was_ready: bool, silent: bool) -> int:
        """The connection was lost, or could not be made. Returns the pause before the next attempt. `was_ready`: it had
        worked; `silent`: the node did not answer in time."""
        if silent and not self.lone:
            self._shunned[self._at] = now_ms + SHUN_MS
        if self.failing_ms is None:
            self.failing_ms = now_ms
            if was_ready:
                # A lost connection may be made again at once, but a node that refused would refuse again.
                self._tried = {self._at} if self._refused else set()
        if self._choose(now_ms) is not None:
            return 0
        self._tried.clear()
        outage_ms = now_ms - self.failing_ms
        return self._random.randint(1, min(PAUSE_MAX_MS, max(PAUSE_FIRST_MS, outage_ms // PAUSE_SHARE)))

    def _choose(self, now_ms: int) -> str | None:
        """A node that was not tried in this round; the present one comes last."""
        if self._hint is not None and self._open(self._hint, now_ms):
            return self._hint
        after = self.endpoints.index(self._at) + 1 if self._at in self.endpoints else 0
        in_turn = self.endpoints[after:] + self.endpoints[:after]
        return next((endpoint for endpoint in in_turn if self._open(endpoint, now_ms)), None)

    def _open(self, endpoint: str, now_ms: int) -> bool:
        return endpoint not in self._tried and self._shunned.get(endpoint, 0) <= now_ms
