"""Tells clients that the primary is alive while large entries are still on their way to the replicas (decision 64).

All replies wait for the commit, even those to pings. Clients would otherwise reconnect, and send their data again.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ...common.flow import LARGE_BYTES, SLOWEST_BYTES_PER_MS
from ...peers.raft.core import Raft
from ...protocol import wire
from .outbox import Message

NOTICE_MS: Final = 400  # A client of a cluster pings a node after 750 ms of silence.


class SlowCommits:
    """Times one commit after another. A notice confirms nothing."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._index = self._since_ms = self._due_ms = 0

    def make_notices(self, listeners: Collection[bytes], now_ms: int) -> list[Message]:
        """Return the notices that are due for these connections."""
        log = self._raft.log
        if not self._raft.is_primary or not log.commit < self._index <= log.last:
            self._index, self._since_ms, self._due_ms = log.last, now_ms, now_ms + NOTICE_MS
        if now_ms < self._due_ms:
            return []
        self._due_ms = now_ms + NOTICE_MS
        size = log.bytes_after(log.commit)
        # Replicas with full disks answer the primary too, but never finish.
        if size < LARGE_BYTES or now_ms - self._since_ms > size // SLOWEST_BYTES_PER_MS:
            return []
        notice = wire.reply(0, wire.PROGRESS, {"bytes": size})
        return [(route, notice) for route in sorted(listeners)]
