"""The choice of which node the client tries next, and after what pause."""

from collections.abc import Sequence
from random import Random

# Limits for the pause after all nodes have been tried. The pause is random, so that many clients do not all reconnect
# at once.
PAUSE_FIRST_MS = 60
PAUSE_MAX_MS = 2_000
# A pause is at most the outage's duration so far divided by this number, so it stays short during an election.
PAUSE_DIVISOR = 6
SKIP_MS = 1_000  # skip an unresponsive node for this long, since each attempt to use it costs a full timeout


class NodeSelection:
    """Chooses the node to connect to. It tries all nodes in rounds, with a pause after each round.

    A node that another node has named as the primary goes first. Each node is tried once in a round, unless it has
    served requests since. Otherwise two nodes that each name the other as the primary would keep the client in a busy
    loop.
    """

    def __init__(self, endpoints: Sequence[str], random: Random) -> None:
        self.endpoints = list(endpoints)
        self.lone = len(self.endpoints) == 1  # true if there is no other node to try
        self._random = random
        self._current = ""  # the current or most recent endpoint
        self._hint: str | None = None  # the primary's endpoint, according to the node that was tried last
        self._tried: set[str] = set()  # the endpoints tried in this round
        # maps the endpoints of unresponsive nodes to the time until which they are skipped
        self._skipped_until_ms: dict[str, int] = {}
        self.outage_start_ms: int | None = None  # the start of the current outage, or None
        self._was_refused = False  # true if the current node refused a request because it is not the primary

    def take(self, now_ms: int) -> str:
        """Return the endpoint to try now, and mark it as tried."""
        choice = self._choose(now_ms)
        if choice is None:  # every node has been tried or is being skipped as unresponsive
            choice = min(self.endpoints, key=lambda endpoint: self._skipped_until_ms.get(endpoint, 0))
        self._current = choice
        self._hint = None
        self._was_refused = False
        self._tried.add(choice)
        return choice

    def on_served(self) -> None:
        """Record that the current node has served a request, which ends the outage."""
        self.outage_start_ms = None

    def on_refused(self, moved_to: str | None) -> None:
        """Record that the current node is not the primary. `moved_to` is the primary that it named, if any."""
        self._was_refused = True
        self._hint = moved_to

    def on_failed(self, now_ms: int, *, was_ready: bool, silent: bool) -> int:
        """Record a lost or failed connection, and return the pause before the next attempt.

        `was_ready` means that the connection had worked, and `silent` that the node did not answer in time.
        """
        if silent and not self.lone:
            self._skipped_until_ms[self._current] = now_ms + SKIP_MS
        if self.outage_start_ms is None:
            self.outage_start_ms = now_ms
            if was_ready:
                # Start a new round of attempts. A node whose connection was merely lost may be tried again at once, but
                # a node that said it is not the primary would refuse again.
                self._tried = {self._current} if self._was_refused else set()

        # Try the next node at once. If the round is over, start a new one after a random pause.
        if self._choose(now_ms) is not None:
            return 0
        self._tried.clear()
        outage_ms = now_ms - self.outage_start_ms
        return self._random.randint(1, min(PAUSE_MAX_MS, max(PAUSE_FIRST_MS, outage_ms // PAUSE_DIVISOR)))

    def _choose(self, now_ms: int) -> str | None:
        """Return an endpoint that has not been tried in this round, or None. The current endpoint comes last."""
        if self._hint is not None and self._may_try(self._hint, now_ms):
            return self._hint
        start = self.endpoints.index(self._current) + 1 if self._current in self.endpoints else 0
        rotated = self.endpoints[start:] + self.endpoints[:start]
        return next((endpoint for endpoint in rotated if self._may_try(endpoint, now_ms)), None)

    def _may_try(self, endpoint: str, now_ms: int) -> bool:
        return endpoint not in self._tried and self._skipped_until_ms.get(endpoint, 0) <= now_ms
