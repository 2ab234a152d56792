"""Sends snapshots to lagging replicas, and installs received snapshots.

The primary deletes old log entries. A replica that still needs them gets a snapshot instead, which consists of the last
checkpoint and the entries up to it (InstallSnapshot in Raft). Replicas that lag at the same time share one
`SnapshotExport`. A replica writes the snapshot next to its current data, and replaces that data atomically once the
snapshot is complete.

While there is such work, `PeerIo` calls these methods in each turn, after the turn's writes are on disk:

    service.handle(messages, now_ms)                  # pieces and acknowledgements that have arrived
    service.start(turn.snapshot_targets, now_ms)      # nodes that need a snapshot
    state_machine = service.install(now_ms)           # if not None, the node continues with this state
    node.floor_max = service.floor_max(now_ms)        # before the next checkpoint deletes log entries
    transport.send(service.next_messages(now_ms))

The order matters: the last piece must not be acknowledged before the snapshot is installed. Otherwise the primary would
consider the replica up to date, and delete entries that the replica needs after a crash. `floor_max` keeps the entries
that follow a snapshot while it is being sent. Without it, the replica would need another snapshot as soon as it had
received this one.
"""

import logging
from collections.abc import Iterable, Sequence

from ...peers.raft.core import FOREVER_MS, Raft
from ...peers.transport.messages import SnapshotChunk, SnapshotChunkAck, make_chunk
from ..commands.state_machine import StateMachine
from ..storage.recovery import load_state_machine
from ..storage.rows import FORMATS
from ..storage.snapshot_export import SnapshotExport
from ..storage.snapshot_import import BadSnapshot, NoRoom, SnapshotImport
from ..storage.store import Store
from .snapshot_transfer import SnapshotReceiver, SnapshotSender

# The most snapshot bytes sent to one node per loop iteration (but at least one piece). More would delay the next
# heartbeat.
TURN_BYTES = 256 << 10
# How long the log entries after a snapshot are kept for a node that has received it but makes no further progress.
CATCH_UP_MS = 10_000

logger = logging.getLogger("penstock.snapshots")

SnapshotMessage = SnapshotChunk | SnapshotChunkAck


class _KeptEntries:
    """Records that the log entries above `index` must be kept for a node, because its snapshot lacks them."""

    def __init__(self, index: int, now_ms: int) -> None:
        self.index = index
        self.progress_ms = now_ms


class SnapshotService:
    """Manages the snapshots that this node sends and receives."""

    def __init__(self, raft: Raft, store: Store) -> None:
        self.raft = raft
        self.store = store
        # State for sending snapshots.
        self._export: SnapshotExport | None = None  # The snapshot that is being sent.
        self._senders: dict[int, SnapshotSender] = {}  # The transfers in progress, by receiving node.
        # Nodes that have received the snapshot being sent, or have stopped answering. If they need one again, they get
        # a newer one.
        self._finished: set[int] = set()
        self._kept_entries: dict[int, _KeptEntries] = {}  # The log entries that each receiving node still needs.
        # State for receiving snapshots.
        self._import: SnapshotImport | None = None  # The snapshot that is being received, or was received last.
        self._receiver = SnapshotReceiver(FORMATS, self._open_import)
        self._acks: dict[int, SnapshotChunkAck] = {}  # The acknowledgement to send to each sending node.

    @property
    def is_busy(self) -> bool:
        """Whether a snapshot is under way, or entries are being kept for its receiver."""
        return bool(self._kept_entries) or self._export is not None or self._receiver.sink is not None

    # -- called in each iteration of the main loop ------------------------------------------------------------------

    def handle(self, peer_messages: Iterable[SnapshotMessage], now_ms: int) -> None:
        """Write received snapshot pieces to disk, and record the acknowledgements of sent pieces."""
        for message in peer_messages:
            if isinstance(message, SnapshotChunkAck):
                self._handle_ack(message, now_ms)
            elif message.term >= self.raft.term and not self.raft.is_primary:
                self._handle_chunk(message, now_ms)
        self._receiver.discard_outdated(self.raft.log.commit)

    def start(self, nodes: Sequence[int], now_ms: int) -> None:
        """Start sending a snapshot to each of these nodes, unless it is receiving or has finished the current one.

        Only the primary sends snapshots. All nodes share one export, which is opened if needed.
        """
        if not self.raft.is_primary:
            return
        if self._export is not None and not self._export.is_open:
            self._end_export()

        for node in nodes:
            if node in self._senders or node in self._finished:
                continue
            if self._export is None:
                self._export = self.store.export()
            self._senders[node] = SnapshotSender(self._export, now_ms)
            # Keep the log entries after the snapshot for this node, and restart their timeout.
            self._kept_entries.setdefault(node, _KeptEntries(self._export.index, now_ms)).progress_ms = now_ms
            logger.info("sending a snapshot up to entry %d to node %d, which lags behind", self._export.index, node)

    def on_data_leaving(self, node: int, now_ms: int) -> None:
        """Handle the news that data for this node is still on its way."""
        if node in self._senders:
            self._senders[node].on_data_leaving(now_ms)
        if node in self._kept_entries:
            self._kept_entries[node].progress_ms = now_ms

    def install(self, now_ms: int) -> StateMachine | None:
        """If a snapshot has arrived completely, replace the log and the stored data with it and return the new state.

        Returns None if no snapshot is complete, or if the snapshot was discarded because it is bad or Raft has refused
        it.

        Raises OSError or lmdb.Error if the disk fails. The node must then stop, and its next start finds either the old
        or the new data.
        """
        receiver = self._receiver
        if receiver.arrived is None:
            return None

        index, term = receiver.arrived
        assert self._import is not None
        try:
            members = self._import.members(index)
        except BadSnapshot as error:
            receiver.reject(now_ms)
            logger.warning("discarded a snapshot, and will ask for another one: %s", error)
            return None

        if not self.raft.snapshot_installed(index, term, members):
            receiver.discard()
            return None

        self.store.install_snapshot(self._import)
        receiver.release()
        logger.info("installed a snapshot up to entry %d in place of the data of this node", index)
        return load_state_machine(self.store)

    def next_messages(self, now_ms: int) -> list[tuple[int, SnapshotMessage]]:
        """Return the acknowledgements and snapshot pieces to send now, as (node id, message) pairs."""
        assert self._receiver.arrived is None, "a snapshot is acknowledged when it is installed, not before"
        peer_messages: list[tuple[int, SnapshotMessage]] = list(self._acks.items())
        self._acks = {}

        self._check_export(now_ms)
        export = self._export
        raft = self.raft
        for node, sender in self._senders.items():
            assert export is not None
            for number, last, payload in sender.next_pieces(now_ms, TURN_BYTES):
                chunk = make_chunk(raft.term, raft.node, export.index, export.index_term, number, last, payload)
                peer_messages.append((node, chunk))
        return peer_messages

    def wait_ms(self, now_ms: int) -> int:
        """Return how long the main loop may sleep if no message arrives."""
        return max(0, min([sender.next_ms(now_ms) for sender in self._senders.values()], default=FOREVER_MS) - now_ms)

    def floor_max(self, now_ms: int) -> int:
        """Return the highest index up to which the log may be deleted. Nodes need the entries after their snapshots.

        Also stop keeping entries for nodes that have caught up or made no progress for CATCH_UP_MS. If no entries are
        kept, the result is FOREVER_MS, which means no limit.
        """
        peers = self.raft.peers
        commit = self.raft.log.commit
        for node, kept in list(self._kept_entries.items()):
            replicated_index = peers[node].match if node in peers else 0
            if node in self._senders:
                kept.progress_ms = now_ms
            elif replicated_index > kept.index:  # The node has its snapshot, and is catching up with the log.
                kept.index = replicated_index
                kept.progress_ms = now_ms
            if replicated_index >= commit or now_ms >= kept.progress_ms + CATCH_UP_MS or not self.raft.is_primary:
                del self._kept_entries[node]
        return min([kept.index for kept in self._kept_entries.values()], default=FOREVER_MS)

    # -- sending ------------------------------------------------------------------------------------------------------

    def _handle_ack(self, ack: SnapshotChunkAck, now_ms: int) -> None:
        """Pass an acknowledgement to the node's transfer, and end the transfer once the node has all pieces.

        An acknowledgement from another term or for another snapshot is ignored.
        """
        sender = self._senders.get(ack.sender)
        export = self._export
        if sender is None or export is None or ack.term != self.raft.term:
            return
        if (ack.index, ack.index_term) == (export.index, export.index_term):
            sender.acknowledge(ack.next, now_ms)
            if sender.is_done:
                self._finish(ack.sender)
                logger.info("node %d has the snapshot up to entry %d", ack.sender, export.index)

    def _check_export(self, now_ms: int) -> None:
        """Stop the transfers that are stuck, and close the snapshot being sent once no node needs it.

        It is closed early because the data file grows while a snapshot is open.
        """
        if self._export is None:
            return

        index = self._export.index
        if not self._export.is_open or not self.raft.is_primary:
            logger.info("stopped sending the snapshot up to entry %d; nodes that need one will get a newer one", index)
            self._end_export()
            return

        for node in [node for node, sender in self._senders.items() if sender.is_stuck(now_ms)]:
            self._finish(node)
            logger.info("node %d does not answer: stopped sending it the snapshot up to entry %d", node, index)
        if not self._senders:
            self._end_export()

    def _finish(self, node: int) -> None:
        del self._senders[node]
        self._finished.add(node)

    def _end_export(self) -> None:
        if self._export is not None:
            self._export.close()
            self._export = None
        self._senders = {}
        self._finished = set()

    # -- receiving ----------------------------------------------------------------------------------------------------

    def _open_import(self, size: int) -> SnapshotImport:
        self._import = self.store.open_import(size)
        return self._import

    def _handle_chunk(self, chunk: SnapshotChunk, now_ms: int) -> None:
        """Store a received piece, and queue its acknowledgement. Log a warning if the snapshot had to be discarded."""
        try:
            next_piece = self._receiver.handle(chunk, self.raft.log.commit, now_ms)
        except (BadSnapshot, NoRoom) as error:
            logger.warning(
                "discarded a snapshot of node %d, so this node stays behind until the next one: %s", chunk.sender, error
            )
            return
        if next_piece is not None:
            ack = SnapshotChunkAck(chunk.term, self.raft.node, chunk.index, chunk.index_term, next_piece)
            self._acks[chunk.sender] = ack
