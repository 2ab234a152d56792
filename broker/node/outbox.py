"""The outbox, where a primary holds replies until a majority of the nodes has the log entries that they depend on.

A primary applies its commands and builds the replies before the commands are committed. If a reply were sent before the
commit, a client could see a change that a failover then undoes. Replies to reads also wait, until a majority has
answered a heartbeat that was sent after the read (ReadIndex in Raft). That stops a former primary that is cut off from
returning stale data. A single node is its own majority and holds nothing back.
"""

from collections import deque
from typing import NamedTuple

Frames = list[bytes]
Message = tuple[bytes, Frames]  # A message from or to a client, as (connection name, frames).


class HeldReplies(NamedTuple):
    """The replies of one loop iteration.

    They can be sent once log entry `index` is committed and a majority has answered the heartbeat numbered `round`.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, which nobody calls
    round: int
    replies: list[Message]
    size: int  # The total size of the replies' payloads, in bytes.


class Outbox:
    """A FIFO queue of replies that wait until a majority of the nodes has the log entries that they depend on."""

    def __init__(self) -> None:
        self.pending: deque[HeldReplies] = deque()
        self.held_bytes = 0  # The total payload size of the held replies.

    def put(self, index: int, round: int, replies: list[Message], size: int) -> None:
        """Hold replies until log entry `index` is committed and heartbeat `round` is confirmed.

        `size` is their payload bytes.
        """
        if replies:
            self.pending.append(HeldReplies(index, round, replies, size))
            self.held_bytes += size

    def release(self, commit: int, confirmed_round: int) -> list[Message]:
        """Remove and return the replies that can be sent."""
        ready: list[Message] = []
        while self.pending and self.pending[0].index <= commit and self.pending[0].round <= confirmed_round:
            released = self.pending.popleft()
            ready += released.replies
            self.held_bytes -= released.size
        return ready

    def discard(self) -> list[Message]:
        """Remove and return all held replies after losing the primary role. They must not be sent to clients."""
        discarded = [message for batch in self.pending for message in batch.replies]
        self.pending.clear()
        self.held_bytes = 0
        return discarded
