"""Repairs damaged log entries on this node's disk with copies from other nodes.

Committed entries are identical on all nodes, so any node can provide a copy. `DamagedEntries` lists the damaged
entries. The node asks one other node at a time (`RequestEntry`), verifies the checksum of the reply (`EntryCopy`), and
overwrites its own entry. Uncommitted entries are never sent, because another primary may still replace them.

The other node may have thinned its copy (`ThinnedCopy`), which means that it has removed the bodies that are no longer
needed. This node then first catches up and writes a checkpoint, so that it never needs those bodies, and asks again.

Until all entries are repaired, this node must not become the primary (`Raft.may_campaign`), because it would have to
deliver messages and send log entries that it cannot read. It still votes and acknowledges entries, which needs only
intact data.
"""

import logging
from collections.abc import Callable, Iterable

from ...peers.entry import decode, get_thinning_index
from ...peers.raft.core import FOREVER_MS, Raft
from ...peers.transport.messages import EntryCopy, RequestEntry, ThinnedCopy
from ..storage.damaged_entries import DamagedEntries, is_sound

RETRY_MS = 500  # If a request for a copy of a damaged entry gets no reply for this long, the next node is asked.
REQUESTS_MAX = 16  # The most damaged log entries whose copies are requested at a time.

logger = logging.getLogger("penstock.repair")

RepairMessage = RequestEntry | EntryCopy | ThinnedCopy


class EntryRepair:
    """Requests copies of this node's damaged entries, and sends copies to other nodes that ask."""

    def __init__(self, raft: Raft, log: DamagedEntries, admits: Callable[[int, int], bool]) -> None:
        """Load the list of damaged entries, and warn if there are any.

        `admits` is `Node.admits_copy`, which returns whether this node can use a copy that may have been thinned.
        """
        self._admits_copy = admits
        self.raft = raft
        self.log = log
        self._damaged: list[int] = []  # The indexes of the entries that are still to be repaired.
        self._copies: list[tuple[int, RepairMessage]] = []  # The copies to send, as (node id, message).
        self._next_request_ms = 0
        self._tries = 0  # The number of rounds of requests, which selects the next node to ask.
        self._asked_node = 0  # The node that has the latest requests.
        self._reload_damaged()
        if self._damaged:
            logger.warning(
                "log entries %s are damaged on this disk: this node fetches them from the others and cannot become "
                "primary until then; check the disk, and replace it if this happens again",
                ", ".join(map(str, self._damaged[:REQUESTS_MAX])),
            )

    def _reload_damaged(self) -> None:
        """Reload the list of damaged entries, since some may have been deleted or replaced by a snapshot."""
        self._damaged = self.log.list_damaged()
        self.raft.may_campaign = not self._damaged

    @property
    def is_busy(self) -> bool:
        """Whether this node has damaged entries to fetch."""
        return bool(self._damaged)

    def handle(self, peer_messages: Iterable[RepairMessage]) -> None:
        """Answer requests for copies, and repair the entries for which a copy has arrived."""
        for message in peer_messages:
            if isinstance(message, RequestEntry):
                self._queue_copy(message)
            elif message.index in self._damaged:
                self._repair(message)

    def on_data_arriving(self, node: int, now_ms: int) -> None:
        """Handle the news that data from `node` is arriving, which may be the copy that it was asked for."""
        if node == self._asked_node:
            self._next_request_ms = now_ms + RETRY_MS

    def _queue_copy(self, request: RequestEntry) -> None:
        """Queue a copy of the requested entry for sending.

        Ignore the request unless the entry is committed and intact.
        """
        raw = self.log.read_if_sound(request.index) if request.index <= self.raft.log.commit else None
        if raw is None:
            return

        header = (self.raft.term, self.raft.node, request.index)
        log = self.raft.log
        if get_thinning_index(decode(request.index, raw)):  # This is 0 unless the entry has been thinned.
            self._copies.append((request.sender, ThinnedCopy(*header, log.commit, log.term_at(log.commit) or 0, raw)))
        else:
            self._copies.append((request.sender, EntryCopy(*header, raw)))

    def _repair(self, copy: EntryCopy | ThinnedCopy) -> None:
        """Overwrite a damaged entry with another node's copy, if the copy is intact and this node can use it."""
        if not is_sound(copy.index, copy.raw):
            logger.warning("node %d sent a damaged copy of log entry %d: asking another node", copy.sender, copy.index)
            return
        if copy.index not in self.log.list_damaged():
            return  # The entry was deleted after the request, and must not be brought back.

        # Adopt the sender's commit index if both logs agree up to it.
        # There may be no primary to announce the commit, because this node has the longest log and cannot campaign.
        if isinstance(copy, ThinnedCopy) and self.raft.log.term_at(copy.commit) == copy.commit_term:
            self.raft.log.commit = max(self.raft.log.commit, copy.commit)
        # A thinned copy is refused until this node no longer needs the missing bodies. It is requested again later.
        if not self._admits_copy(copy.index, get_thinning_index(decode(copy.index, copy.raw))):
            return

        self.log.replace_entry(copy.index, copy.raw)
        logger.warning("log entry %d was damaged, and is repaired with the copy of node %d", copy.index, copy.sender)
        self._next_request_ms = self._asked_node = 0  # Ask for the remaining entries at once.
        self._reload_damaged()

    def next_messages(self, now_ms: int) -> list[tuple[int, RepairMessage]]:
        """Return the messages to send now, as (node id, message) pairs.

        They are the copies that other nodes have asked for and, every RETRY_MS, this node's requests to the next node
        in turn.
        """
        messages = self._copies
        self._copies = []
        if not self._damaged or now_ms < self._next_request_ms:
            return messages

        self._next_request_ms = now_ms + RETRY_MS
        self._reload_damaged()
        others = [node for node in self.raft.members.everyone if node != self.raft.node]
        if others:
            target = self._asked_node = others[self._tries % len(others)]
            self._tries += 1
            term = self.raft.term
            node = self.raft.node
            messages += [(target, RequestEntry(term, node, index)) for index in self._damaged[:REQUESTS_MAX]]
        return messages

    def wait_ms(self, now_ms: int) -> int:
        """Return how long the main loop may sleep if no message arrives."""
        return max(0, self._next_request_ms - now_ms) if self._damaged else FOREVER_MS
