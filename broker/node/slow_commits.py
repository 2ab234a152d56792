"""Keeps a primary's own delays from harming its clients.

All replies wait for the commit, even the replies to pings. While large entries are on their way to the replicas, the
primary tells its clients that it is alive, or they would send their data again (decision 64). After any other delay,
they leave to look for another primary, and must not be taken for dead (decision 68).
"""

from collections.abc import Collection
from typing import Final

from ...common.flow import LARGE_BYTES, SLOWEST_BYTES_PER_MS
from ...peers.raft.core import Raft
from ...protocol import wire
from .outbox import Message

NOTICE_MS: Final = 400  # A client of a cluster pings a node after 750 ms of silence.
LATE_MS: Final = 750  # A client leaves after 1.5 s of silence, and its reply may wait for two commits.
SEARCH_MS: Final = 12_000  # It may then spend 5 s on each of two other nodes, and pause for 2 s, before it returns.


class SlowCommits:
    """A timer for one commit after another.

    A *notice* is a `progress` reply that tells a client that the primary is alive. It confirms nothing.
    """

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        # The log index whose commit is being timed, when the timing started, and when the next notice is due.
        self._index = self._since_ms = self._due_ms = 0
        self._late_ms = 0  # From this time on, the current commit or iteration of the loop is late.
        self._search_ms = 0  # Until this time, clients may be looking for another primary.

    def find_end_of_search(self, now_ms: int) -> int:
        """Return until when clients may be looking for another primary, which is now unless this one has been late."""
        self._check_delay(now_ms)
        return max(now_ms, self._search_ms)

    def _check_delay(self, now_ms: int) -> None:
        """If this primary is late, record that its clients may now be looking for another primary."""
        raft = self._raft
        if now_ms >= self._late_ms and raft.is_primary and raft.peers and self._index >= raft.term_start:
            self._search_ms = now_ms + SEARCH_MS

    def make_notices(self, listeners: Collection[bytes], now_ms: int) -> list[Message]:
        """Return a notice for each connection in `listeners` if a large commit is taking long, or else an empty list.

        Also start to time the next commit once the previous one has finished.
        """
        self._check_delay(now_ms)
        log = self._raft.log
        confirmed_index = min(log.commit, log.stable)  # Replies also wait for a flush in the background.
        # Unless this primary is still waiting for the entry that it is timing, start to time the newest entry.
        if not self._raft.is_primary or not confirmed_index < self._index <= log.last:
            self._index = log.last
            self._since_ms = now_ms
            self._due_ms = now_ms + NOTICE_MS
            # With nothing to commit, the node may sleep until its next heartbeat.
            self._late_ms = now_ms + LATE_MS + (0 if confirmed_index < log.last else self._raft.timing.heartbeat_ms)

        if now_ms < self._due_ms:
            return []
        self._due_ms = now_ms + NOTICE_MS

        uncommitted_bytes = log.bytes_after(log.commit)
        # Send notices only for large entries, and only for as long as copying them can plausibly take.
        # Replicas with full disks answer the primary too, but never finish.
        if uncommitted_bytes < LARGE_BYTES or now_ms - self._since_ms > uncommitted_bytes // SLOWEST_BYTES_PER_MS:
            return []
        notice = wire.reply(0, wire.PROGRESS, {"bytes": uncommitted_bytes})
        return [(route, notice) for route in sorted(listeners)]
