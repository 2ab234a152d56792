"""Follows the large transfers between this node and its peers (decision 64). This module does no I/O."""

from collections.abc import Callable
from enum import Enum
from typing import Final

from ...common.flow import ByteCounts, Flow
from ..raft.messages import AppendEntries
from ..raft.state import FOREVER_MS

CHECKS_PER_TIMEOUT: Final = 10  # How often the connections are checked in one election timeout.


class Direction(Enum):
    """One of the three connections over which a node and a peer exchange large messages."""

    BROADCASTS = "the peer's broadcasts"
    FROM_PEER = "the peer's messages to this node"
    TO_PEER = "this node's messages to the peer"


class Transfers:
    """The progress of a node's connections. `check_progress` must be called at the time `due_ms`."""

    def __init__(self, election_ms: int) -> None:
        self.due_ms = FOREVER_MS
        self._election_ms = election_ms
        self._flows: dict[tuple[int, Direction], tuple[Flow, Callable[[], ByteCounts]]] = {}
        self._broadcasts_ms: dict[int, int] = {}  # When each peer's broadcasts were last seen to arrive in bulk.
        # The checks in a row at which nothing came from each peer. Checks are counted instead of time, because a pause
        # of this process says nothing about the peer.
        self._quiet_checks: dict[int, int] = {}

    def watch(self, node: int, channel: Direction, count: Callable[[], ByteCounts], now_ms: int) -> None:
        """Follow a new connection. `count` returns its counters."""
        self._flows[node, channel] = Flow(now_ms), count
        self.due_ms = min(self.due_ms, now_ms + self._election_ms // CHECKS_PER_TIMEOUT)
        if channel is Direction.FROM_PEER:
            self._quiet_checks[node] = 0

    def forget(self, node: int, *channels: Direction) -> None:
        for channel in channels:
            self._flows.pop((node, channel), None)

    def check_progress(self, now_ms: int) -> list[tuple[int, Direction]]:
        """Return (node, direction) for the connections on which data has moved in bulk since the last check.

        This also counts how long each peer has been silent, for `take_silent`. Before `due_ms`, it does nothing and
        returns an empty list.
        """
        if now_ms < self.due_ms:
            return []
        self.due_ms = now_ms + self._election_ms // CHECKS_PER_TIMEOUT if self._flows else FOREVER_MS

        moving = []
        for (node, channel), (flow, count_bytes) in self._flows.items():
            flow.update(count_bytes(), now_ms)
            is_moving = flow.is_leaving if channel is Direction.TO_PEER else flow.is_arriving
            if is_moving:
                moving.append((node, channel))
            if channel is Direction.FROM_PEER:
                self._quiet_checks[node] = self._quiet_checks[node] + 1 if flow.is_quiet else 0

        for node, channel in moving:
            if channel is Direction.BROADCASTS:
                self._broadcasts_ms[node] = now_ms
                self._quiet_checks[node] = 0  # The broadcasts may crowd out the replies to pings.
        return moving

    def take_silent(self) -> list[int]:
        """Return the peers that have not even answered ZeroMQ's pings for an election timeout."""
        silent = [node for node, checks in self._quiet_checks.items() if checks > CHECKS_PER_TIMEOUT]
        self._quiet_checks.update(dict.fromkeys(silent, 0))
        return silent

    def screen[M](self, message: M, now_ms: int) -> M | AppendEntries:
        """Return a message that was sent to this node alone, in the form in which Raft should see it.

        A heartbeat that has overtaken the broadcasts names entries that are still arriving. It must not reveal a gap,
        or the replica would fetch them too.
        """
        # Only heartbeats are changed, and only if the sender's broadcasts have recently been arriving in bulk.
        if not isinstance(message, AppendEntries) or message.entries or message.fetched:
            return message
        if now_ms - self._broadcasts_ms.get(message.sender, -FOREVER_MS) >= self._election_ms // 2:
            return message
        # Index 0 is before the start of every log, so it never looks like a gap.
        return message._replace(prev_index=0, prev_term=0)
