"""Exchanges messages with the other nodes of the cluster. A single node does not use this module.

Raft messages are passed to and from the `Node`. Snapshot chunks and copies of log entries are not part of Raft:
`SnapshotService` and `EntryRepair` handle them after the turn.

A starting node does not participate until it has heard from the other nodes (`awaited`), because only they can tell
whether it still has the same disk. If its disk is empty, whether new or lost, it waits for all of them. Otherwise it
stops waiting after one election timeout, since some nodes may be down. That timeout is measured by counting attempts,
because a slow disk or a pause can use up time in which the node neither asks nor reads replies.

When a node greets another node, it also sends the list of members. So a new node, or a node that was down, learns about
nodes that have joined in the meantime (possibly including the primary), as long as it knows one current member.

`raft.member_history` lists the membership changes as (log index, members), so its last item is the latest change.
"""

import logging
import zlib
from collections.abc import Collection, Iterable, Mapping

from ...common.errors import InvalidArgument
from ...peers.node_address import Address
from ...peers.raft.messages import RaftMessage
from ...peers.transport.codec import PeerMessage
from ...peers.transport.messages import (
    EntryCopy,
    MemberList,
    RequestEntry,
    SnapshotChunk,
    SnapshotChunkAck,
    ThinnedCopy,
    pack_members,
    unpack_members,
)
from ...peers.transport.node_identity import IdentityConflict
from ...peers.transport.transfers import Direction
from ...peers.transport.transport import PeerAddress, PeerTransport
from ...protocol.version import FRAMES_PROTOCOL
from ..commands.state_machine import StateMachine
from ..node.node import Node, Turn
from ..node.turn_context import ROOM_MS
from ..replication.entry_repair import EntryRepair, RepairMessage
from ..replication.snapshot_service import SnapshotService
from ..requests.membership import NO_ADDRESS
from ..storage.damaged_entries import DamagedEntries
from ..storage.data_folder import StartError, rejoin_hint
from ..storage.store import Store
from .client_socket import ClientSocket

LARGE_BYTES = 1 << 20  # After receiving this many bytes, the node checks the free disk space before it writes them.
# The interval at which the other nodes' latest reports about their disks are saved with the next write.
REPORTS_MS = 1000

logger = logging.getLogger("penstock.peering")


class PeerIo:
    """Connects a `Node` to the other nodes of its cluster.

    `founders` lists the other nodes of a new cluster. This node must hear from all of them before it participates.
    """

    def __init__(
        self,
        node: Node,
        store: Store,
        transport: PeerTransport,
        client_socket: ClientSocket,
        heartbeat_ms: int,
        founders: Iterable[int],
        now_ms: int,
    ) -> None:
        self.node = node
        self.transport = transport
        self.disks = transport.identities  # What the nodes have reported about their data directories.
        self._store = store

        self.founders = {*founders}
        if self.founders:
            # This checksum lets the nodes detect that they were configured with different sets of founders.
            self.disks.founders = zlib.crc32(repr(sorted({*founders, node.raft.node})).encode())
        # Wait for the other nodes even if this node has never voted, because its disk may be a stale copy made before
        # its first vote.
        self.awaited = {*founders} or {*node.raft.members.everyone} - {node.raft.node}

        # How many more times this starting node greets the other nodes before it stops waiting for their replies.
        self._greetings_left = node.raft.timing.election_ms // heartbeat_ms
        # The times at which to next save the nodes' reports, greet the nodes, and check the free disk space.
        self._reports_ms = now_ms + REPORTS_MS
        self._greet_ms = 0
        self._room_ms = now_ms
        self._new_bytes = 0  # Bytes received since the last check of free disk space.
        self._missing_bytes = 0  # The size of the log data that arrived while there was no disk space for it.
        self._synced_members: object = None  # The membership state that `_follow_members` last handled.
        # The cluster's members according to the other nodes, as of log index `_reported_index`.
        self._reported_members: dict[int, Address] = {}
        self._reported_index = 0

        node.surroundings.disks = self.disks.disk_ids
        node.surroundings.refusals = transport.refusals.reasons
        self.snapshots = SnapshotService(node.raft, store)
        self.repair = EntryRepair(node.raft, DamagedEntries(store.directory, store), node.admits_copy)
        self._heartbeat_ms = heartbeat_ms
        self._snapshot_messages: list[SnapshotChunk | SnapshotChunkAck] = []
        self._repair_messages: list[RepairMessage] = []
        self._listed_keys = {node: address.key for node, address in transport.addresses.items()}
        # The address at which other nodes reach this node. The node itself may listen on all interfaces.
        self._own_listen = node.surroundings.addresses[node.raft.node].listen
        self._last_receive_ms = 0
        self._grace_ms = 0  # Until this time, `receive` assumes that more messages are in transit.

        client_socket.share(transport.register)
        # Apply the membership from the log before receiving anything, because the configuration may still list a
        # removed node.
        self._follow_members()

    def receive(self, now_ms: int) -> tuple[list[RaftMessage], list[int], bool]:
        """Return the Raft messages received, the nodes whose connection broke, and whether all messages were read.

        Snapshot and repair messages are kept for `send`. This method also checks the identities of the nodes' disks and
        the free disk space. While a starting node is waiting for other nodes (`awaited`), it discards all messages.
        """
        if now_ms - self._last_receive_ms > 2 * self._heartbeat_ms:
            # This process was stalled (by a long fsync or SIGSTOP), so messages may still be in transit in the kernel.
            self._grace_ms = now_ms + self._heartbeat_ms
        self._last_receive_ms = now_ms

        peer_messages: list[RaftMessage] = []
        for message in self.transport.receive(now_ms):
            # Keep the newest list of members that a known node has sent.
            if isinstance(message, MemberList):
                if message.index > self._reported_index and message.sender in self.transport.addresses:
                    self._reported_members = unpack_members(message)
                    self._reported_index = message.index
            elif isinstance(message, (SnapshotChunk, SnapshotChunkAck, RequestEntry, EntryCopy, ThinnedCopy)):
                if not self.node.raft.is_known(message.sender):
                    continue  # An unknown node may neither read nor replace any part of the log.
                if isinstance(message, (SnapshotChunk, SnapshotChunkAck)):
                    self._snapshot_messages.append(message)
                else:
                    self._repair_messages.append(message)
            else:
                peer_messages.append(message)

        # Report the progress of large transfers, and update the state of the connections.
        for node, direction in self.transport.moving:
            self._on_transfer_progress(node, direction, now_ms)
        # Large entries may be split into several frames only if all nodes can read them.
        self.transport.cuts_frames = self.node.context.state.protocol >= FRAMES_PROTOCOL
        self.node.surroundings.connected = self.transport.get_connected()
        self._check_disk_identities(now_ms)

        lost = self.transport.take_lost()
        self._new_bytes += self.transport.received_bytes
        # Check the disk space periodically, and earlier if much data has arrived or the data may not fit.
        if now_ms >= self._room_ms or self._new_bytes > min(LARGE_BYTES, self.disks.local_report.room_bytes):
            self._check_disk_space(now_ms)

        # Discard everything while this node is starting. In a new cluster, it must not start an election either.
        if self.awaited:
            if self.founders:
                self.node.raft.postpone_election(now_ms)
            self._snapshot_messages.clear()
            self._repair_messages.clear()
            return [], [], False
        return peer_messages, lost, self.transport.drained and now_ms >= self._grace_ms

    def _on_transfer_progress(self, node: int, direction: Direction, now_ms: int) -> None:
        """Tell the timers that large messages are under way, so that they neither give up nor send them again."""
        if direction is Direction.TO_PEER:
            self.node.raft.on_data_leaving(node, now_ms)
            self.snapshots.on_data_leaving(node, now_ms)
            return
        self.node.raft.on_data_arriving(node, direction is Direction.FROM_PEER, now_ms)
        if direction is Direction.FROM_PEER:
            self.repair.on_data_arriving(node, now_ms)

    def _check_disk_space(self, now_ms: int) -> None:
        """Report this node's free disk space to the other nodes, and pass their reports to the `Node`.

        Also tell Raft to stop copying the log when the disk is full, and to continue when there is space again.
        """
        self._room_ms = now_ms + ROOM_MS
        self._new_bytes = 0
        room_bytes = self._store.room_bytes(self.transport.received_bytes)
        self.disks.local_report = self.disks.local_report._replace(room_bytes=room_bytes)
        connected = self.node.surroundings.connected
        self.node.record_free_space(
            room_bytes, {node: report.room_bytes for node, report in self.disks.reports.items() if node in connected}
        )

        raft = self.node.raft
        received_bytes = self.transport.received_bytes
        if raft.has_room:
            self._missing_bytes = 0
        # The log data that did not fit will be sent again, so the disk counts as full until at least that much is free.
        self._missing_bytes = max(self._missing_bytes, received_bytes)
        has_room_changed = raft.has_room is not self._store.has_room_for_log(self._missing_bytes, raft.has_room)
        if has_room_changed:
            raft.set_has_room(not raft.has_room)
            if raft.has_room:
                logger.info("the disk has room again: this node copies the log")
            else:
                logger.error("the disk is full: this node copies no more of the log until there is room again")

    def _check_disk_identities(self, now_ms: int) -> None:
        """Save the id of each other node's data directory, and send the greetings that are due.

        Call this before processing any message that relies on an id. Raises StartError if another node remembers this
        node with a different directory, or with newer data.
        """
        disks = self.disks
        if disks.refusal is not None:
            raise make_disk_conflict_error(disks.node, disks.local_report.number, disks.refusal)
        if self.awaited:
            self._update_awaited(now_ms)
        if disks.is_changed:
            self._store.keep_disks(disks.disk_ids)
            disks.is_changed = False
        if now_ms >= self._reports_ms:
            self._reports_ms = now_ms + REPORTS_MS
            self._store.keep_reports(disks.reports)

        # Greet the nodes that have not answered yet, and those that refuse this node for now, once per heartbeat.
        to_greet = self.awaited | disks.objecting
        is_greeting_due = to_greet and now_ms >= self._greet_ms
        if is_greeting_due:
            self._greet_ms = now_ms + self._heartbeat_ms
        if greetings := disks.take_messages(to_greet if is_greeting_due else ()):
            self.transport.send(greetings)
            self._send_members([node for node, _ in greetings])

    def _send_members(self, nodes: Iterable[int]) -> None:
        raft = self.node.raft
        addresses = self.node.context.state.addresses | self.node.raft.addresses
        # Until the first membership change, every node has the members from its configuration.
        if index := raft.member_history[-1][0]:
            members = {node: addresses[node] for node in raft.members.everyone if node in addresses}
            member_list = pack_members(raft.node, index, members)
            self.transport.send((node, member_list) for node in nodes)

    def _update_awaited(self, now_ms: int) -> None:
        """Stop waiting for the other nodes that have confirmed this node's disk identity at startup.

        In a new cluster, all nodes must confirm it. Otherwise the wait also ends after a fixed number of attempts.
        """
        self.awaited -= self.disks.confirmed_by
        # `founders` is not empty only while a new cluster is being formed.
        if self.founders and not self.awaited:
            self.founders.clear()
            self.disks.founders = 0
            self.disks.admit()
            logger.info("all nodes of the new cluster have met")
        # Count one attempt each time that a greeting is due.
        elif not self.founders and now_ms >= self._greet_ms:
            if self._greetings_left:
                self._greetings_left -= 1
            else:
                self.awaited.clear()

    def publish(self, turn: Turn) -> None:
        """Broadcast new entries before this node writes them, so that all nodes write in parallel.

        Raft counts this node towards the majority only after its own write.
        """
        if turn.broadcasts:
            log = self.node.raft.log
            self.transport.publish(turn.broadcasts, log.bytes_after(log.commit))

    def send(self, turn: Turn, now_ms: int) -> StateMachine | None:
        """Send the messages to other nodes that had to wait until this loop iteration's changes were on disk.

        Then continue the transfers of snapshots and the repair of damaged log entries. Returns the new state machine if
        a snapshot has replaced the state, and otherwise None.
        """
        # Report this disk's count of writes, with which other nodes can detect an older copy of the disk.
        if (written := self._store.write_number) != self.disks.local_report.written:
            self.disks.local_report = self.disks.local_report._replace(written=written)
        self.transport.send(turn.peer_messages)
        self._follow_members()

        # Usually there is no snapshot or repair to work on.
        if not (
            self._snapshot_messages
            or self._repair_messages
            or turn.snapshot_targets
            or self.snapshots.is_busy
            or self.repair.is_busy
        ):
            return None

        snapshot_messages = self._snapshot_messages
        self._snapshot_messages = []
        self.snapshots.handle(snapshot_messages, now_ms)
        self.snapshots.start(turn.snapshot_targets, now_ms)
        state_machine = self.snapshots.install(now_ms)
        # Keep the log entries that a node will need after it has received its snapshot.
        self.node.floor_max = self.snapshots.floor_max(now_ms)

        repair_messages = self._repair_messages
        self._repair_messages = []
        self.repair.handle(repair_messages)

        messages: list[tuple[int, PeerMessage]] = [
            *self.snapshots.next_messages(now_ms),
            *self.repair.next_messages(now_ms),
        ]
        self.transport.send(messages)
        return state_machine

    def wait_ms(self, now_ms: int) -> int:
        """Return how long the main loop may sleep if no message from another node arrives."""
        if self.transport.has_input():
            return 0
        wait_ms = max(0, self.transport.transfers.due_ms - now_ms)
        if self.snapshots.is_busy or self.repair.is_busy:
            wait_ms = min(wait_ms, self.snapshots.wait_ms(now_ms), self.repair.wait_ms(now_ms))
        # A node that is waiting to be accepted repeats its greetings once per heartbeat.
        if self.awaited or self.disks.objecting:
            return self._heartbeat_ms
        # After a stall, wake up when the grace period for messages in transit ends.
        return min(wait_ms, self._grace_ms - now_ms) if now_ms < self._grace_ms else wait_ms

    def _follow_members(self) -> None:
        """Apply membership changes: connect to new members, adopt their disk identities, and disconnect removed nodes.

        A membership entry takes effect before it is committed, so a new member's address is needed immediately. A
        removal, however, can be undone until it is committed. Only nodes that the state lists as former members are
        disconnected: a new or lagging node replays old changes first, and other nodes in its configuration may have
        joined in later changes.
        """
        raft = self.node.raft
        state = self.node.context.state
        transport = self.transport
        latest_change = raft.member_history[-1]  # The latest change, as (log index, members).
        is_final = latest_change[0] <= min(raft.log.commit, state.applied)
        # Do nothing if these inputs are the same as in the last call.
        if self._synced_members == (latest_change, is_final, self._reported_index):
            return
        self._synced_members = latest_change, is_final, self._reported_index

        # Disconnect the removed nodes, once the change is committed and applied.
        addresses = state.addresses | raft.addresses
        members = raft.members.everyone
        # Node ids are never reused, but a state written by version 0.2 may list nodes that had not joined yet.
        self.disks.removed.difference_update(members)
        if is_final:
            removed = {*state.addresses} - {*members, raft.node}
            for node in removed - self.disks.removed:
                transport.cut_off(node)
            self.disks.forget(removed)

        current_members = {node: addresses.get(node, NO_ADDRESS) for node in members}
        # Other nodes have reported a newer member list than this node's log has. Use it, because it may include the
        # primary.
        if self._reported_index > latest_change[0]:
            current_members = self._reported_members
        # Connect to new members, after dropping any other node that had the same address.
        for node in find_superseded_peers(transport.addresses, current_members, current_members):
            transport.remove_peer(node)
        for node, (_, listen, publish, key) in current_members.items():
            address = PeerAddress(listen, publish, key or self._listed_keys.get(node, ""))
            # Do not connect to our own address. This node may have taken over the address of a lost node, which counts
            # as a member until this node has read the end of the log.
            if listen and transport.addresses.get(node) != address and listen != self._own_listen:
                self._connect(node, address)

        self.disks.members = members
        self.disks.set_from_log(raft.disks or state.disks)

    def _connect(self, node: int, address: PeerAddress) -> None:
        """Connect to a node. An invalid address is only logged, because raising would permanently stop every node."""
        try:
            self.transport.add_peer(node, address)
        except InvalidArgument as error:
            self.transport.refusals.reasons[node] = error.message
            logger.error("%s; remove the node, and add it with another address and id", error.message)


def make_disk_conflict_error(node: int, disk: int, conflict: IdentityConflict) -> StartError:
    """Build the error that stops `node`, whose disk id is `disk`, after another node has rejected that disk."""
    # `conflict.by` is the node that objects, and `conflict.known` is the disk id that it has on record.
    if conflict.known == disk:
        return StartError(
            f"node {conflict.by} has received later data of node {node} than this directory had at the start: it is "
            "an older copy, such as a restored backup or snapshot of the machine",
            rejoin_hint(node),
        )
    return StartError(
        f"node {conflict.by} knows node {node} on another disk ({conflict.known:016x}) than this one ({disk:016x}): "
        "its data was lost or replaced, or belongs to another node",
        f"{rejoin_hint(node)}. In a new cluster that has never worked: clear the data directories of all its nodes",
    )


def find_superseded_peers(
    configured: Mapping[int, PeerAddress], members: Collection[int], addresses: Mapping[int, Address]
) -> list[int]:
    """Return the configured nodes that are not members, and whose address belongs to a member.

    Other configured nodes stay connected, because they may have joined in an entry that this log lacks. But a node's
    ROUTER socket accepts only one connection from each other node, so two connections to one address would keep
    interrupting each other.
    """
    member_endpoints = {address.listen for node, address in addresses.items() if node in members}
    return [node for node, address in configured.items() if node not in members and address.listen in member_endpoints]
