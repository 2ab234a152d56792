"""The nodes of a test broker: real nodes with in-memory disks, sharing one clock that the test controls.

`Node` does no I/O, so this module replaces only the broker's main loop. It carries out each `Turn` in the same order,
with `MemoryDisk` in place of LMDB and lists in place of sockets.

Messages between nodes arrive instantly, so elections take no time. There are no heartbeats: a crash is reported
directly to the other nodes, and the node with the longest log becomes the primary. A crashed node loses only what it
had not written to its disk.
"""

from collections.abc import Callable, Mapping, Sequence
from random import Random

from ..broker.daemon.error_log import ErrorLog
from ..broker.node.node import Node, Turn
from ..broker.node.outbox import Message
from ..broker.node.turn_context import Limits, Surroundings
from ..broker.storage.recovery import load_state_machine, recover
from ..peers.node_address import Address
from ..peers.raft.core import Timing
from ..peers.raft.messages import Members, RaftMessage, TimeoutNow
from ..protocol.version import VERSION
from .memory_disk import MemoryDisk

NEVER_MS = 100 * 365 * 86_400_000
TURNS_MAX = 10_000  # The most rounds of the nodes' main loops that `settle` runs without moving the clock.
# The clock jumps when nothing is due for longer than JUMP_MS. But a node mistakes a jump for a pause of its process,
# and then ends no lease or timer for a while. So a jump stops LANDING_MS before the next due time, and the clock moves
# in normal steps from there.
JUMP_MS = 10_000
LANDING_MS = 4_000

# A function that sends a node's replies, given its id, and returns the connections of the clients that are gone.
SendReplies = Callable[[int, Sequence[Message]], list[bytes]]


class Nodes:
    """The nodes of a single or replicated broker. This class is not thread-safe.

    `running` has the running nodes by id. `disks` gives their initial disks, which are empty by default.
    """

    def __init__(
        self,
        endpoints: Mapping[int, str],
        limits: Limits,
        now_ms: int,
        seed: int,
        send_replies: SendReplies,
        disks: Mapping[int, MemoryDisk] | None = None,
    ) -> None:
        self.now_ms = now_ms
        self.running: dict[int, Node] = {}
        self._members = Members(tuple(endpoints))
        # A test node has only one endpoint, which stands in for all of its addresses.
        self._addresses = {node: Address(endpoint, endpoint, endpoint) for node, endpoint in endpoints.items()}
        self._limits = limits
        self._random = Random(seed)
        self._send_replies = send_replies
        self._error_log = ErrorLog()
        self._disks = disks or {node: MemoryDisk() for node in endpoints}

        # The inputs that each node has yet to process, by node id.
        self._requests: dict[int, list[Message]] = {}  # The requests from clients.
        self._peer_messages: dict[int, list[RaftMessage]] = {}  # The messages from other nodes.
        self._broken: dict[int, list[int]] = {}  # The ids of the nodes that have crashed.
        self._lost: dict[int, list[bytes]] = {}  # The routing ids of the clients that have disconnected.

    @property
    def primary(self) -> int | None:
        return next((number for number, node in self.running.items() if node.raft.is_primary), None)

    # -- start and crash ----------------------------------------------------------------------------------------------

    def start(self, number: int) -> None:
        """Start a node from its disk, as a broker does, and elect a primary if there is none."""
        disk = self._disks[number]
        recovered = recover(disk, self._members, self._limits.cache_bytes, directory=None)
        # Turn off Raft's election and heartbeat timers. `_elect` starts the elections instead.
        raft = recovered.raft(number, Timing(NEVER_MS, NEVER_MS), self._random, self.now_ms)

        # `Surroundings` is what the node knows about its process and the other nodes.
        endpoint = self._addresses[number].client
        description = {
            "node": number, "cluster": "testing", "primary": endpoint, "version": VERSION, "pid": 0,
            "data": "memory", "durability": "fsync", "started_ms": self.now_ms, "recovery_ms": 0,
        }  # fmt: skip
        is_cluster = len(self._addresses) > 1
        surroundings = Surroundings(description, self._addresses if is_cluster else {})
        node = Node(recovered.state_machine, raft, disk, self._random, self._limits, surroundings, self.now_ms)
        if is_cluster:
            node.floor_max = 0  # Keep the whole log, because a test node cannot send a snapshot to a restarted node.

        self.running[number] = node
        self._requests[number] = []
        self._peer_messages[number] = []
        self._broken[number] = []
        self._lost[number] = []

        # Tell the nodes about each other, and run them until the new node has caught up.
        self._connect_nodes()
        self._carry_out(number, node.begin(self.now_ms))
        self.settle()
        self._elect()

    def crash(self, number: int) -> None:
        """Kill a node as `kill -9` does, so that it sends and writes nothing more.

        The other nodes notice at once, and elect a new primary if they need one and still have a majority.
        """
        del self.running[number]
        for peer, node in self.running.items():
            self._broken[peer].append(number)
            # Check for a majority now, so that a primary that has lost it steps down at once.
            node.raft.quorum_check_ms = self.now_ms
        self._connect_nodes()
        for peer in list(self.running):
            self._turn(peer)
        self.settle()
        self._elect()

    def _connect_nodes(self) -> None:
        for number, node in self.running.items():
            node.surroundings.connected = {*self.running} - {number}
            node.surroundings.disks = {member: member for member in self._addresses}
            if node.raft.is_primary and not node.raft.is_alone:
                # Make the primary contact all nodes, so that a node that has just started gets the log entries that it
                # lacks.
                node.raft.request_round()

    def _elect(self) -> None:
        """If a majority is running and there is no primary, elect the node with the longest log."""
        if len(self.running) <= len(self._addresses) // 2:
            return
        logs = {number: node.raft.log for number, node in self.running.items()}
        # Try the nodes with the most recent logs first. `TimeoutNow` makes a node start an election at once.
        for number in sorted(
            logs, key=lambda candidate: (-logs[candidate].last_term, -logs[candidate].last, candidate)
        ):
            if self.primary is None:
                self._peer_messages[number].append(TimeoutNow(self.running[number].raft.term, number))
                self.settle()

    # -- running the nodes ---------------------------------------------------------------------------------------------

    def receive(self, number: int, requests: Sequence[Message]) -> None:
        """Queue client requests for a node to process next. They are dropped if the node is not running."""
        if number in self.running:
            self._requests[number] += requests

    def on_disconnect(self, number: int, routes: Sequence[bytes]) -> None:
        """Tell a node that these client connections have closed."""
        if number in self.running:
            self.running[number].forget_connections(routes, self.now_ms)

    def settle(self) -> None:
        """Run the nodes' main loops until they have nothing more to do at the current time."""
        for _ in range(TURNS_MAX):
            busy = [number for number in self.running if self._is_busy(number)] or self._primary_ahead()
            if not busy:
                return
            for number in busy:
                if number in self.running:
                    self._turn(number)

    def _primary_ahead(self) -> list[int]:
        """Return [id of the primary] if it has to tell the other nodes about newly committed entries, and otherwise [].

        A real broker does that with heartbeats, which test nodes do not send.
        """
        # `primary` is None if there is none, and no node has the id 0.
        node = self.running.get(self.primary or 0)
        # `log.commit` is the index of the last entry that a node knows to be committed.
        commits = [peer.raft.log.commit for peer in self.running.values()]
        if node is None or min(commits) == node.raft.log.commit:
            return []
        node.raft.has_broadcast = True  # Make the primary's next turn send its commit index to all nodes.
        return [node.raft.node]

    def _is_busy(self, number: int) -> bool:
        node = self.running[number]
        if self._peer_messages[number] or self._lost[number] or self._broken[number]:
            return True
        return bool(self._requests[number] and not node.pauses_requests) or node.wait_ms(self.now_ms) == 0

    def _turn(self, number: int) -> None:
        """Run one iteration of a node's main loop on its queued inputs, and carry out the result.

        Client requests stay queued while the node pauses them.
        """
        node = self.running[number]
        requests: list[Message] = []
        if not node.pauses_requests:
            requests = self._requests[number]
            self._requests[number] = []

        peer_messages = self._peer_messages[number]
        self._peer_messages[number] = []
        crashed_nodes = self._broken[number]
        self._broken[number] = []
        lost_clients = self._lost[number]
        self._lost[number] = []

        self._carry_out(number, node.turn(self.now_ms, requests, lost_clients, peer_messages, crashed_nodes))

    def _carry_out(self, number: int, turn: Turn) -> None:
        """Write and send what `Node.turn` returned. As in a real broker, replies and votes follow the writes.

        Afterwards, crash the node or reload its state if the turn says so.
        """
        node = self.running[number]
        disk = self._disks[number]
        if node.errors.unlogged:
            self._error_log.log_new_errors(node, self.now_ms)

        # Broadcasts go to the other nodes before the write, and all other messages only after it.
        for peer in self.running:
            if peer != number:
                self._peer_messages[peer] += turn.broadcasts
        disk.commit(turn.writes)
        # Requests that the node has postponed go before the newer ones. Sending returns the clients that are gone.
        self._requests[number] = turn.postponed + self._requests[number]
        self._lost[number] += self._send_replies(number, turn.replies + node.writes_durable())

        if turn.crash:
            self.crash(number)
            return
        if turn.deposed:  # The node is no longer the primary, so it reloads its state from the disk.
            node.reset(load_state_machine(disk), self.now_ms)
        for peer, message in turn.peer_messages:
            if peer in self.running:
                self._peer_messages[peer].append(message)

    # -- time ---------------------------------------------------------------------------------------------------------

    def next_due_ms(self) -> int | None:
        """Return when the next delay, lease, ttl or schedule is due, or None if there is none or no primary."""
        node = self.running.get(self.primary or 0)
        if node is None:
            return None
        due_ms = min(node.housekeeping.next_timer_ms(), node.housekeeping.schedule_runner.next_due_ms())
        return due_ms if due_ms < self.now_ms + NEVER_MS else None

    def advance_to(self, end_ms: int, stop: Callable[[], bool] = lambda: False) -> None:
        """Move the clock to `end_ms`, running everything that falls due on the way.

        Stop early once `stop()` is true.
        """
        while self.now_ms < end_ms and not stop():
            # Move by at least 1 ms, so that the loop always makes progress.
            self.now_ms = min(end_ms, max(self.now_ms + 1, self._next_step_ms(end_ms)))
            for number in list(self.running):
                if number in self.running:  # A node may crash during a turn.
                    self._turn(number)
            self.settle()

    def _next_step_ms(self, end_ms: int) -> int:
        due_ms = self.next_due_ms()
        goal_ms = end_ms if due_ms is None else min(end_ms, due_ms)
        if goal_ms - self.now_ms > JUMP_MS and self._limits.session_timeout_ms >= NEVER_MS:
            return goal_ms - LANDING_MS
        return self.now_ms + min((node.wait_ms(self.now_ms) for node in self.running.values()), default=NEVER_MS)
