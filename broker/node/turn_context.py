"""The context of one iteration of the main loop (a *turn*), which collects its commands and replies.

The components of a node (`RequestHandler`, `BlockingRequests`, `ClientConnections` and so on) share one `TurnContext`.
They change the replicated state only through `propose`, and add replies to `replies`. Nothing is written or sent until
the end of the turn, when `Node` hands everything to the broker's loop.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from ...common.errors import PenstockError, StorageFull
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...peers.node_address import Address
from ...peers.raft.core import Raft
from ...protocol import wire
from ...protocol.users.audit import Act
from .. import config
from ..commands.state_machine import title_of
from ..requests.membership import Disks
from ..requests.payload_reader import BYTES_OF_WORK, FileReader, PayloadReader
from ..requests.refused_results import RefusedResults
from ..rows.row_store import CheckpointReader
from ..state.job_figures import Histogram
from ..state.sessions import Answer, refusal
from .applier import Applier, SavedCheckpoint
from .cluster_room import ClusterRoom
from .internal_errors import InternalErrors
from .size_scan import NEED_SIZES, measure_before_moving, with_sizes

Frames = list[bytes]
Delivery = tuple[bytes, int, int]  # A lease that was sent to a consumer, as (connection name, session id, lease id).
# In a private broker, this ends the key of a connection that may not change anything.
READERS = b"readers"
ROOM_MS = 100  # The interval between checks of the free disk space. In between, the node subtracts what is published.
# The disk space that is reserved each time the node checks the free space. It checks again after publishing this many
# bytes.
ASIDE_BYTES = 4 << 20
# The work budget of one loop iteration, in the units of `State.work`. It is about 130 ms, so that heartbeats and
# replies are on time.
WORK_MAX = 64 << 10
SHARE_MAX = WORK_MAX // 8  # The work budget of one client or user per loop iteration.
# Request and reply headers up to this size are not charged to the client's work budget (`State.work`).
LARGE_BYTES = 1 << 10
# The most bytes of reply payloads per loop iteration. Further replies wait for the next iteration.
REPLY_BYTES_MAX = 16 << 20
# The disk space assumed for a command without a payload. Such commands are accepted even if storage is full.
ACK_ROOM_BYTES = 4096
REFUSING_MS = 8_000  # A pool offers a refused result again within this time.


class Disk(CheckpointReader, SavedCheckpoint, Protocol):
    """The read-only view of storage that a node uses. `fatal` lists the exceptions after which the node must stop."""

    fatal: tuple[type[Exception], ...]

    def payload(self, index: int) -> bytes:
        """Return the payload of a log entry that has already been written. Raises CorruptEntry."""

    def raw_entry(self, index: int) -> bytes | None:
        """Return an encoded log entry, even if it is damaged, or None if it has been deleted."""

    def can_write(self, size: int) -> bool:
        """Return whether a write of `size` bytes that frees space would succeed, even if the storage counts as full."""

    def room_bytes(self, next_bytes: int = 0) -> int:
        """Return how many bytes can still be published before the storage counts as full.

        Also reserve `next_bytes` on disk, so that other programs cannot take that space.
        """

    def spare_bytes(self) -> int:
        """Return how many bytes of small results can still be stored. They may use a part of the disk's reserve."""

    def usage(self) -> dict[str, Any]:
        """Return storage statistics for display: `used_bytes`, `file_bytes`, `map_bytes`, `room_bytes` and `full`."""


@dataclass
class Limits(config.Limits):
    """The [limits] settings, plus the [storage] settings that a node needs."""

    max_message: int = 64 << 20
    max_value: int = 64 << 30  # The largest value.
    max_body: int = 64 << 30  # The largest body, result or saved value of a job, including its large values.
    retain_bytes: int = 64 << 20  # The most log data that is kept for lagging replicas.


@dataclass
class Counters:
    """Counters of what this node has done since it started."""

    heard: int = 0
    turns: int = 0
    commits: int = 0
    slow_commits: int = 0
    commit_max_ms: float = 0.0
    commit_times: Histogram = field(default_factory=Histogram)
    # The wall-clock time and the duration of the latest slow commits, in milliseconds.
    latest_slow: deque[tuple[float, float]] = field(default_factory=lambda: deque(maxlen=240))
    appended: int = 0
    delivered: int = 0
    acked: int = 0
    refused: int = 0
    bad_frames: int = 0
    dropped_replies: int = 0  # Replies that were dropped because the client had disconnected.
    paused_connections: int = 0
    closed_connections: int = 0


@dataclass
class Surroundings:
    """Information about a node's environment. The process that runs the node updates it, and the node only reads it.

    - `node_info` holds the fields for replies to hello and status.
    - `addresses` holds the configured address of each node.
    - `machine` identifies the machine that this node runs on, for clients that may be elsewhere.
    - `connected` holds the nodes that this node is connected to.
    - `refusals` maps each node that cannot be connected to the reason.
    - `disks` maps each node to its disk identity.
    - `paused` holds the connections that get no messages for now, because their clients are not reading.
    - `listeners` holds the connections whose hello has asked for `progress` notices. The node maintains this set.
    - `keys` maps each connection to its public key, if there are users.
    - `node_keys` holds the public keys of the nodes, which have every right.
    - `address_of` and `host_of` return the address and the host of a connection's client, or None if unknown.
    - `take_refused` returns the addresses of the handshakes that were refused since the last call.
    - `destinations` holds the names of the configured destinations for notices.
    - `only_reads` is true if clients may not change anything, because the node serves a copy for inspection.
    - `files` tells the clients of a private broker where to keep large values, and `read_file` reads those files.
    """

    node_info: dict[str, Any]
    addresses: Mapping[int, Address] = field(default_factory=dict)
    machine: str = ""
    connected: set[int] = field(default_factory=set)
    refusals: Mapping[int, str] = field(default_factory=dict)
    disks: Disks = field(default_factory=dict)
    paused: set[bytes] = field(default_factory=set)
    listeners: set[bytes] = field(default_factory=set)
    keys: dict[bytes, bytes] = field(default_factory=dict)
    node_keys: set[bytes] = field(default_factory=set)
    address_of: Callable[[bytes], str | None] = lambda route: None
    host_of: Callable[[bytes], str | None] = lambda route: None
    take_refused: Callable[[], Iterable[str]] = lambda: ()
    only_reads: bool = False
    destinations: tuple[str, ...] = ()
    files: dict[str, Any] | None = None
    read_file: FileReader | None = None


class TurnContext:
    """The state shared by a node's components during one iteration of the main loop.

    It is recreated whenever the state is reloaded from disk.
    """

    def __init__(
        self, applier: Applier, raft: Raft, disk: Disk, limits: Limits, surroundings: Surroundings, counters: Counters,
        errors: InternalErrors, now_ms: int,
    ) -> None:  # fmt: skip
        # The parts of the node, which stay the same in all loop iterations.
        self.applier = applier
        self.errors = errors
        self.state_machine = applier.state_machine
        self.state = applier.state_machine.state
        self.raft = raft
        self.disk = disk
        self.payload = PayloadReader(raft, disk.payload, self.state, limits.max_message, surroundings.read_file)
        self.limits = limits
        self.surroundings = surroundings
        self.counters = counters

        self.now_ms = now_ms  # The current time on the log's clock, which new log entries get as their timestamp.
        self.wall_ms = now_ms  # The time on this node's wall clock.
        # The time on this node's monotonic clock. The log's clock (`now_ms`) may be ahead of it.
        self.clock_ms = now_ms
        self.lag_ms = 0  # The time since this node last heard from a primary.

        self.replies: list[tuple[bytes, Frames]] = []  # The replies to send, as (connection name, frames).
        # The payload bytes of `replies`, plus the payload bytes of earlier replies that still wait for a commit.
        self.reply_bytes = 0
        self.greeted: list[bytes] = []  # The connections whose hello was accepted in this loop iteration.
        self.deliveries: list[Delivery] = []  # The leases that were sent to consumers in this loop iteration.
        # The leases that were sent in the previous loop iteration. They are released if sending them failed.
        self.last_deliveries: list[Delivery] = []

        self.full = False  # Whether a publish was refused in this loop iteration because storage is full.
        self.refused_bytes = 0  # The size of the last request that was refused for it, until the next retention scan.
        self.cluster_room = ClusterRoom(raft)
        self.room_bytes = 1 << 62  # An estimate of how many bytes can still be published.
        self.overdrawn_bytes = 0  # The bytes that were accepted although storage is full. See `full_storage.py`.
        self.refused_results = RefusedResults()
        self.result_refused_ms: int | None = None  # When a result was last refused because the storage was full.
        self.full_node = raft.node  # The node with the least free space.
        self._aside_bytes = 0  # The bytes that may be published before the disk is checked again.
        self._room_ms = -ROOM_MS  # When the disk was last checked. The initial value forces a check.

    def begin(self, clock_ms: int, log_ms: int, wall_ms: int, lag_ms: int, held_bytes: int) -> None:
        """Start a new iteration of the main loop. `held_bytes` is the size of the replies that still wait for a commit.

        `now_ms` never falls below the timestamp of the last log entry, whatever the clocks do.
        """
        stamp_ms = self.state.stamp_ms
        self.now_ms = log_ms if log_ms > stamp_ms else stamp_ms
        self.clock_ms = clock_ms
        self.wall_ms = wall_ms
        self.lag_ms = lag_ms
        self.replies = []
        self.greeted = []
        self.reply_bytes = held_bytes
        self.state.work = 0
        self.deliveries, self.last_deliveries = [], self.deliveries
        self.full = False

    @property
    def refuses_results(self) -> bool:
        """Whether a result has lately been refused because the storage is full."""
        return self.result_refused_ms is not None and self.now_ms < self.result_refused_ms + REFUSING_MS

    @property
    def clock_ahead_ms(self) -> int:
        """How far this node's wall clock is ahead of the primary's wall clock."""
        return self.wall_ms - self.now_ms - self.state.clock.offset_ms

    def propose(
        self,
        session: int,
        sequence: int,
        command: cmd.Command,
        payload: bytes = b"",
        request_crc: int = 0,
        act: Act | None = None,
        once: str = "",
        values: tuple[str, ...] = (),
    ) -> Answer:
        """Append a command to the log and apply it immediately, before a majority has it. `act` is its audit record.

        The outbox holds the replies until the entry is committed. A primary that loses its role before then reloads its
        state from disk.

        Raises InternalError if the command fails because of a bug. In that case nothing has changed, and the command is
        not in the log.
        """
        # The state machine cannot read stored messages, so add their sizes to the commands that need them.
        if command.__class__ in NEED_SIZES:
            command = self._prepare_sizes(command)
        entry = self.raft.propose(self.now_ms, session, sequence, command, payload, request_crc, act, once, values)
        try:
            return self.state_machine.apply(entry)
        except Exception as error:
            raise self._take_back(entry, error) from None

    def _prepare_sizes(self, command: cmd.Command) -> cmd.Command:
        """Read the sizes of stored messages that a command needs, because the state machine cannot read them."""
        if isinstance(command, cmd.Measure):
            return command if command.sizes else with_sizes(command, self.payload)
        for measure in measure_before_moving(command, self.payload):
            self.propose(0, 0, measure)
        return command

    def _take_back(self, entry: Entry, exception: Exception) -> PenstockError:
        """Withdraw a log entry that could not be applied, and return the error for the client.

        The request's sequence number is still used up.
        """
        error = self.errors.error_of(exception, title_of(entry))
        self.raft.withdraw(entry.index)
        # The command may have changed a part of the state, so rebuild the state as of the previous entry.
        self.applier.rebuild(entry.index - 1, entry.index - 1)
        # Log the refusal, so that a repeated request gets the same answer. A refusal that fails is not logged again.
        if entry.sequence > 0 and type(entry.command) is not cmd.RecordRefusal:
            refusal_command = cmd.RecordRefusal(error.code, error.message, error.hint)
            self.propose(entry.session, entry.sequence, refusal_command, b"", entry.request_crc)
        return error

    def reserve_bytes(self, size: int) -> None:
        """Reserve space for a publish of `size` bytes. Raises StorageFull."""
        # Charge one unit of work per KiB, because writing the bytes takes longer than reading them.
        self.state.work += size >> 10
        size += ACK_ROOM_BYTES

        # Measure the free space again if the estimate is too low or too old, or if the space set aside is used up.
        if size > self.room_bytes or size > self._aside_bytes or self.now_ms >= self._room_ms + ROOM_MS:
            # The newest log entries have not been written yet, so subtract their size from the free space.
            unwritten_bytes = sum([len(entry.payload) + ACK_ROOM_BYTES for entry in self.raft.log.unwritten])
            self._aside_bytes = max(size, ASIDE_BYTES)
            local_bytes = self.disk.room_bytes(unwritten_bytes + self._aside_bytes) - unwritten_bytes
            fullest = self.cluster_room.find_fullest(size, local_bytes, self.now_ms)
            (self.room_bytes, self.full_node) = fullest
            self._room_ms = self.now_ms

        if size > self.room_bytes:
            self.full = True
            self.refused_bytes = size
            node_suffix = f" of node {self.full_node}" if self.raft.peers else ""
            raise StorageFull(
                f"the storage{node_suffix} is 90 % full: nothing is published until there is room again",
                "see whether other files fill its disk; otherwise consume, purge or delete messages, or give a larger "
                "[storage] map_size or disk. Smaller batches may still fit. If `penstock status` shows a file that is "
                "much larger than its data, stop the node and run `penstock compact`",
            )

        self.room_bytes -= size
        self._aside_bytes -= size

    # -- replies ------------------------------------------------------------------------------------------------------

    def reply(self, route: bytes, sequence: int, body: dict[str, Any], payload: bytes | None = None) -> None:
        """Add a successful reply to the replies that are sent at the end of this loop iteration."""
        if payload is not None:
            self.reply_bytes += len(payload)
            self.state.work += len(payload) // BYTES_OF_WORK
        frames = wire.reply(sequence, "ok", body, payload)
        if frames[1][LARGE_BYTES:]:
            self.state.work += len(frames[1]) // 4
        self.replies.append((route, frames))

    def answer(self, route: bytes, sequence: int, answer: Answer) -> None:
        """Add a reply from an `Answer`, which is the result of a command or an error."""
        self.replies.append((route, wire.reply(sequence, answer.status, answer.body)))

    def refuse(self, route: bytes, sequence: int, error: Exception, op: str = "a request") -> None:
        """Add an error reply for a request that had no effect. Re-raises `error` if the node must stop."""
        self.counters.refused += 1
        self.answer(route, sequence, refusal(self.errors.error_of(error, op)))
