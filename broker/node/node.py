"""One node of the cluster, without sockets, disk or clock.

The broker's main loop calls `Node.turn` once per iteration with everything received since the last call: client
requests, messages from other nodes, and broken connections. The node processes all of it in memory and returns a
`Turn`, which says what to broadcast, what to write to disk, and what to send after the write. The broker does these
things in that order. On a slow disk, a primary may go on while the write is flushed (`flush_overlap.py`).

A primary (`_turn_as_primary`) handles requests, proposes the commands that are due (for expired leases, schedules and
so on), answers waiting requests, and holds its replies in the `outbox` until a majority has the entries. It applies its
own entries before they are committed, so if it loses its role, its state may contain changes that never happened. In
that case `Turn.deposed` is set, and the broker reloads the state from disk (`reset`).

A replica (`_turn_as_replica`) applies committed entries, redirects clients to the primary, and answers the reads that
any node may answer.

Time, randomness and the disk are passed in as arguments, so the simulation in tests/sim can run whole clusters of this
class. `now_ms` counts elapsed time and never decreases. The broker sets `wall_ahead_ms`, the offset from `now_ms` to
the wall clock.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from random import Random

from ...common.errors import InternalError
from ...peers import commands as cmd
from ...peers.node_address import Address
from ...peers.raft.core import APPLY_BYTES, Raft
from ...peers.raft.messages import AppendEntries, RaftMessage
from ...protocol import wire
from ...protocol.access import NODE
from ...protocol.users.audit import FIRST_USER, Act
from ...protocol.version import OLDEST_PROTOCOL, PROTOCOL
from ..commands.state_machine import StateMachine
from ..requests import membership
from ..requests.cron import Calendar
from ..requests.proposals import Bounds
from ..requests.schedule_runner import ScheduleRunner
from ..state.access import AccessTable
from ..state.events import EventBuffer
from ..state.job_figures import JobFigures
from ..state.schedules import NEVER_MS
from . import checkpoint, child_care
from .about_node import AboutNode
from .applier import Applier
from .blocking_requests import BlockingRequests
from .checkpoint_policy import CheckpointPolicy
from .client_connections import ClientConnections
from .declared_queues import DeclaredQueues
from .fair_turn import handle_fairly
from .flush_overlap import FlushOverlap
from .housekeeping import RESUME_MS, Housekeeping
from .internal_errors import InternalErrors
from .log_time import LogTime
from .older_results import check_disk_short
from .outbox import Message, Outbox
from .request_handler import RequestHandler
from .slow_commits import SlowCommits
from .thinning import Thinning
from .turn_context import REPLY_BYTES_MAX, Counters, Disk, Limits, Surroundings, TurnContext
from .upgrades import choose_protocol

WAIT_MAX_MS = 60_000
# If the wall clock has moved by more than this relative to the log's timestamps, the primary records the new offset
# with `SetClock`.
CLOCK_STEP_MS = 100
FLOOR_STEP = 10_000  # The most log entries that one checkpoint deletes.
# With more uncommitted log entries than this, the primary stops reading requests until the replicas catch up.
UNCOMMITTED_MAX = 4_000
# With more bytes of uncommitted log entries than this, the primary stops reading requests.
UNCOMMITTED_BYTES = 64 << 20


@dataclass(slots=True)
class Turn:
    """What to write and send as the result of one iteration of the main loop.

    `broadcasts` may be sent immediately. `peer_messages` and `replies` may be sent only after `writes` is on disk,
    because otherwise a crash could make the node forget a vote or an acknowledged message. With `may_reply_first`, the
    replies need not wait, because they depend only on earlier entries that a majority has on disk. With
    `may_flush_later`, nothing in the turn waits for the disk, so the next turn may start while it flushes.
    """

    broadcasts: list[RaftMessage]  # Messages for all nodes.
    writes: checkpoint.Writes
    peer_messages: list[tuple[int, RaftMessage]]  # Messages for individual nodes, as (node id, message).
    replies: list[Message]  # Replies for clients, as (connection name, frames).
    greeted: list[bytes]  # Connections whose hello was accepted.
    # Requests that were not handled. Pass them to a later call of `Node.turn`, before newer requests of the same
    # clients.
    postponed: list[Message]
    snapshot_targets: list[int]  # Nodes that need a snapshot, because log entries that they lack have been deleted.
    crash: bool  # Whether a client asked for a test crash. If so, exit as if killed with SIGKILL.
    # Whether this node stopped being the primary. If so, reload the state after the writes and call `reset`.
    deposed: bool
    revoked: list[bytes]  # Connections to close, because their keys were revoked or their clients were kicked.
    may_reply_first: bool = False
    may_flush_later: bool = False


class Node:
    """One node of the cluster.

    It combines Raft, the state machine and the request handlers; see the module's docstring.
    """

    def __init__(
        self,
        state_machine: StateMachine,
        raft: Raft,
        disk: Disk,
        random: Random,
        limits: Limits,
        surroundings: Surroundings,
        now_ms: int,
        calendar: Calendar | None = None,
        counters: Counters | None = None,
    ) -> None:
        self.surroundings = surroundings
        self.raft = raft
        self.random = random
        self.calendar = calendar or Calendar()
        self.counters = counters or Counters()
        self.wall_ahead_ms = 0  # How far the wall clock is ahead of `now_ms`.
        self._log_time = LogTime()  # Converts `now_ms` to the time scale of the log's timestamps.
        self.checkpoint_policy = CheckpointPolicy(raft.log, state_machine.state.applied, now_ms)

        self.floor_max = 1 << 62  # Log entries above this index are kept for a node that is receiving a snapshot.
        self.outbox = Outbox()
        self.overlap = FlushOverlap(raft)
        self._slow_commits = SlowCommits(raft)
        self.event_buffer = EventBuffer(state_machine.state.last_event)
        self._primary_term = 0  # The term in which this node is acting as the primary, or 0 if it is a replica.
        # The command that creates the initial admin user. The primary proposes it if the broker has no users yet.
        self.first_user: cmd.Secure | None = None
        self.declared = DeclaredQueues()
        self.primary_contact_ms = now_ms  # The time of the latest message from the primary.
        self._readers: set[bytes] = set()  # The read-only connections; see `RequestHandler`.
        self._postponed: list[Message] = []  # The requests that this loop iteration has left for a later one.
        # The log index up to which clients may already have seen the state. After a `reset`, reads wait until that
        # entry is applied again.
        self._exposed_index = 0
        self._awaits_commit = False  # Whether a checkpoint is due but is waiting for all entries to be committed.
        # Pairs of (index of a log entry that this node cannot apply, node that was asked to become the primary and try
        # it).
        self._transfer_attempts: set[tuple[int, int]] = set()

        self.errors = InternalErrors(disk.fatal)
        self.job_figures = JobFigures()
        self._make_parts(state_machine, disk, limits, now_ms, AccessTable())
        # Thinning removes the message bodies that are no longer needed from stored log entries.
        self.thinning = Thinning(self.context, now_ms)

    def _make_parts(
        self, state_machine: StateMachine, disk: Disk, limits: Limits, now_ms: int, access: AccessTable
    ) -> None:
        """Create the components that depend on the state machine, replacing any earlier ones.

        This runs at the start, after a `reset`, and when the node becomes the primary. `access` is the table of users
        that `RequestHandler` last processed.
        """
        surroundings = self.surroundings
        # The job statistics outlive the state machine. They skip the entries that are already in the log.
        state_machine.state.job_figures = self.job_figures
        self.job_figures.after = self.raft.log.last
        log_ms = now_ms + self._log_time.ahead_ms  # The current time on the scale of the log's timestamps.

        applier = Applier(state_machine, self.raft, disk, self.errors, self._with_configured)
        self.context = TurnContext(applier, self.raft, disk, limits, surroundings, self.counters, self.errors, log_ms)
        schedule_runner = ScheduleRunner(state_machine.state, self.calendar, limits.schedule_rate)
        self.housekeeping = Housekeeping(
            state_machine.state, schedule_runner, log_ms, partial(check_disk_short, self.context)
        )

        connections = ClientConnections(
            self.context,
            self.housekeeping,
            self.random,
            surroundings.node_info,
            surroundings.keys,
            surroundings.node_keys,
        )
        self.blocking = BlockingRequests(
            self.context,
            _make_bounds(limits, state_machine),
            self.event_buffer,
            surroundings.paused,
            connections.caller,
        )
        self.about_node = AboutNode(
            self.context, connections, self.blocking, self.checkpoint_policy, lambda: self.thinning.is_busy
        )
        self.requests = RequestHandler(
            self.context, connections, self.blocking, schedule_runner, self.about_node, self._readers, access,
            lambda queue: self.declared.has_option(queue, "rate"),
        )  # fmt: skip

    def _with_configured(self, logged: dict[int, Address], applied: int) -> dict[int, Address]:
        """Return the address of each node, merged from the log and the configuration.

        `logged` has the addresses in the log as of the entry `applied`. Configured addresses apply until the first
        membership change. Configured keys apply as long as the log has no keys, which happens if the cluster was
        created without them.
        """
        if not self.raft.log.last:
            logged = {}  # The log is still empty, so an address that was wrong at the first start can be corrected.
        members = self.raft.members_at(applied).everyone  # The configuration may list a node that has not joined yet.
        configured = {node: address for node, address in self.surroundings.addresses.items() if node in members}
        # A logged address wins over a configured one, but gets the configured key if it has none.
        return {
            node: address if address.key or node not in configured else address._replace(key=configured[node].key)
            for node, address in (configured | logged).items()
        }

    def reset(self, state_machine: StateMachine, now_ms: int) -> None:
        """Continue with a state machine that was loaded from disk, and so contains only committed entries."""
        log = self.raft.log
        log.applied = state_machine.state.applied
        self._exposed_index = log.commit
        self.checkpoint_policy.restart(log.applied, now_ms)
        self.event_buffer.reset(state_machine.state.last_event)
        self._make_parts(state_machine, self.context.disk, self.context.limits, now_ms, self.requests.access)
        self.thinning = Thinning(self.context, now_ms)

    def admits_copy(self, index: int, thinned_at: int) -> bool:
        """Return whether a copy from another node may replace the damaged log entry `index`, and if so, prepare for it.

        A *thinned* copy lacks the message bodies that were no longer needed in the checkpoint at the index
        `thinned_at`, which is 0 for a complete copy. A thinned copy must wait until no restart can bring back an
        earlier state, or make this node replicate the entry.
        """
        if thinned_at and (self.thinning.applied < thinned_at or self.thinning.floor < index):
            # Ask for a checkpoint soon if the state has come far enough for that to help.
            self.checkpoint_policy.is_overdue |= self.context.state.applied >= thinned_at
            return False
        # Drop the cached payload of the entry, and make thinning start a new scan.
        self.context.payload.forget(index)
        self.thinning.scan(self.context.clock_ms)
        return True

    def change_limits(self, limits: Limits) -> None:
        """Apply new limits, starting with the next loop iteration."""
        self.context.limits = limits
        self.raft.log.cache_bytes = limits.cache_bytes
        self.housekeeping.schedule_runner.rate = limits.schedule_rate
        self.blocking.bounds = _make_bounds(limits, self.context.state_machine)

    def record_free_space(self, local_bytes: int, reported: Mapping[int, int]) -> None:
        """Record the space left for new messages on this node (`local_bytes`) and on connected nodes (`reported`)."""
        self.context.cluster_room.reported = reported
        if not self._primary_term:  # A primary tracks its own free space as it publishes.
            self.context.room_bytes = local_bytes

    @property
    def pauses_requests(self) -> bool:
        """Whether the broker should stop reading requests for now.

        This is the case while too many entries are uncommitted, while a checkpoint or large replies wait for a commit,
        and while the primary role is being transferred.
        """
        if self._awaits_commit or self.requests.transfer_target or self.raft.transferee:
            return True
        if self.outbox.held_bytes >= REPLY_BYTES_MAX:
            return True
        log = self.raft.log
        uncommitted = log.last - log.commit
        # A former primary may have many uncommitted entries too, but it must keep reading to redirect clients.
        if not uncommitted or not self._primary_term:
            return False
        return uncommitted > UNCOMMITTED_MAX or log.bytes_after(log.commit) > UNCOMMITTED_BYTES

    # -- one iteration of the main loop --------------------------------------------------------------------------------

    def begin(self, now_ms: int) -> Turn:
        """Run the first iteration of the main loop. A single node elects itself immediately."""
        if self.raft.is_alone:
            self.raft.campaign_alone(now_ms)
        return self.turn(now_ms, ())

    def turn(
        self,
        now_ms: int,
        received: Sequence[Message],
        lost: Sequence[bytes] = (),
        peer_messages: Sequence[RaftMessage] = (),
        broken: Sequence[int] = (),
        drained: bool = True,
        has_flush_ended: bool = False,
    ) -> Turn:
        """Process everything that was received, and return what to write and send.

        `lost` lists the client connections to which a reply from the previous call could not be sent. `peer_messages`
        are the messages from other nodes, and `broken` lists the nodes whose connection broke. `drained` is true if no
        message from another node is left in the sockets. `has_flush_ended` is true if a flush that an earlier turn has
        left running in the background is complete.
        """
        if has_flush_ended:
            self.overlap.count_flush()

        self.counters.turns += 1
        self.counters.heard += len(received)
        # While requests are waiting unread, the hello of a reconnecting client may be among them, so wait longer.
        if self.housekeeping.disconnected and (self._postponed or self.pauses_requests):
            until_ms = now_ms + self._log_time.ahead_ms + self.context.limits.reconnect_timeout_ms
            self.housekeeping.await_clients(until_ms)
        self._postponed = []

        # Pass the other nodes' messages to Raft. The primary's timestamps tell this node the log's time.
        for message in peer_messages:
            self.raft.step(message, now_ms)
            if message.sender == self.raft.primary:
                self.primary_contact_ms = now_ms
                if type(message) is AppendEntries:
                    self._log_time.on_stamp_received(message.stamp_ms, now_ms)
        for node in broken:
            self.raft.on_disconnected(node, now_ms)

        # After this process was stalled, heartbeats may still be unread. Do not time out the primary until they are
        # read.
        if drained or self.raft.is_primary:
            self.raft.tick(now_ms)
        if not self._log_time.is_known:
            self._log_time.estimate(self.context.state, now_ms, now_ms + self.wall_ahead_ms)
        is_primary = self.raft.is_primary
        if is_primary:
            self.primary_contact_ms = now_ms

        # Run the turn in this node's role. `_primary_term` is set if this node has acted as the primary so far.
        self._begin_turn(now_ms)
        if self.checkpoint_policy.finished:
            self.about_node.answer_checkpoints()
        if self._primary_term and (self._primary_term != self.raft.term or not is_primary):
            return self._step_down(now_ms, received)
        if is_primary:
            self._turn_as_primary(now_ms, received, lost)
        else:
            self._turn_as_replica(received, may_answer=self.context.state.applied >= self._exposed_index)
        return self._end_turn(now_ms)

    def _begin_turn(self, now_ms: int) -> None:
        log_ms = now_ms + self._log_time.ahead_ms
        wall_ms = now_ms + self.wall_ahead_ms
        self.context.begin(now_ms, log_ms, wall_ms, now_ms - self.primary_contact_ms, self.outbox.held_bytes)

    def _turn_as_primary(self, now_ms: int, received: Sequence[Message], lost: Sequence[bytes]) -> None:
        """Handle the requests, propose the commands that are due, and answer waiting requests.

        The first call after an election also makes this node act as the primary. `lost` lists the connections to which
        the previous turn's replies could not be sent.
        """
        # If this node has just won an election, it takes up the role now. Until that succeeds, it behaves as a replica.
        if not self._primary_term and (self.raft.transferee or not self._become_primary(now_ms)):
            self._turn_as_replica(received, may_answer=False)
            return

        context = self.context
        raft = self.raft
        # While the primary role is being handed to another node (the transferee), nothing new is proposed.
        if self.requests.transfer_target and not raft.transferee:
            self._begin_transfer(now_ms)
        if raft.transferee:
            return

        # Propose the commands that must precede the requests. After one has failed because of a bug, none is proposed
        # until `resume_ms`.
        may_propose = context.now_ms >= self.housekeeping.resume_ms
        offset_ms = context.wall_ms - context.now_ms
        is_clock_steady = -CLOCK_STEP_MS <= offset_ms - context.state.clock.offset_ms <= CLOCK_STEP_MS
        if may_propose and not is_clock_steady:
            # Record the clock change before handling requests, so that a pull does not get messages that were due only
            # by the old clock.
            self._propose(self.housekeeping.schedule_runner.set_clock(offset_ms, context.now_ms))
        if may_propose and context.state.protocol < PROTOCOL:
            self._upgrade_protocol()
        if may_propose and self.first_user is not None:
            # Create the admin user before handling requests, so that no request is served without authentication.
            self._add_first_user(self.first_user)
        protocol = context.state.protocol
        if may_propose and self.declared.compared != (self._primary_term, protocol) and protocol >= OLDEST_PROTOCOL:
            # Once per term, apply the queues that the configuration declares.
            self.declared.apply(context)

        # Handle the requests. If the storage is full and another node has room, hand the primary role to that node.
        if lost:
            self.blocking.release_undelivered(lost, context.last_deliveries)
        if received:
            self._postponed = handle_fairly(received, self.requests.handle, context, self.requests.connections.payer_of)
        if context.full and context.cluster_room.successor:
            self.requests.transfer_target = context.cluster_room.successor

        # No lease may expire before a new primary's first commit, because clients could not extend their leases while
        # there was no primary (rule 10).
        if may_propose and raft.has_committed and not self._awaits_commit:
            try:
                self._propose_due(now_ms)
            except Exception as error:
                self.errors.error_of(error, "housekeeping")
                self.housekeeping.resume_ms = context.now_ms + RESUME_MS

        self.blocking.end_turn()
        if context.replies and raft.peers:
            # Confirm with a majority that this node is still the primary before replies to reads are sent.
            raft.request_round()

    def _begin_transfer(self, now_ms: int) -> None:
        """Start to hand the primary role to the node in `transfer_target`."""
        # The node that was chosen as the next primary may have been removed from the cluster since.
        if self.requests.transfer_target in self.raft.members.voters:
            self.raft.transfer(self.requests.transfer_target, now_ms)
        self.requests.transfer_target = 0

    def _upgrade_protocol(self) -> None:
        """Switch to a newer protocol version if all nodes support it."""
        protocol = choose_protocol(self.raft, self.context.state)
        if protocol > self.context.state.protocol:
            self._propose(cmd.SetProtocol(protocol))

    def _propose(self, command: cmd.Command, act: Act | None = None) -> bool:
        """Propose a command that no client has requested, and return whether that worked. `act` is its audit record.

        If the command fails because of a bug, housekeeping pauses briefly, and the command is retried later.
        """
        try:
            self.context.propose(0, 0, command, act=act)  # The command has no session and no sequence number.
        except InternalError:  # `propose` has already counted and logged the error.
            self.housekeeping.resume_ms = self.context.now_ms + RESUME_MS
            return False
        return True

    def _add_first_user(self, command: cmd.Secure) -> None:
        if not self.context.state.access.realm:
            act = Act(None, NODE, "", None, FIRST_USER, {"name": command.name})
            if not self._propose(command, act):
                return
            self.requests.follow_access(is_primary=True)
        self.first_user = None

    def collect_accepted_keys(self) -> dict[bytes, int | None]:
        """Map each enabled user's public keys to the wall-clock time until which they may connect.

        None means forever. An expired key may still connect for `lease_max`, so that its client can finish the messages
        that it has leased.
        """
        access = self.context.state.access
        lease_max_ms = self.context.limits.lease_max_ms
        return {
            public: None if key.expires_ms is None else key.expires_ms + lease_max_ms
            for public, key in access.keys.items()
            if not access.users[key.user].disabled
        }

    def _propose_due(self, now_ms: int) -> None:
        """Propose the time-driven commands that are due, such as lease expiries, schedules and audit summaries."""
        context = self.context
        # If there are users, write the summed-up audit records, such as the counts of refused requests.
        if context.state.access.realm and context.now_ms >= self.requests.recorder.due_ms:
            self.requests.recorder.write_sums()
        if context.applier.rebuilt:
            context.applier.rebuilt = False
            # The timers belong to the old state.
            self.housekeeping.renew_timers()
            # The state was just rebuilt from the log. Make a checkpoint soon, so that another rebuild has fewer entries
            # to replay.
            self.checkpoint_policy.is_overdue = True

        # The node's own commands are proposed with 0 as the session and the sequence number.
        # Give a vote to a non-voting member that has caught up.
        if self.raft.peers and (promotion := self._plan_promotion(now_ms)) is not None:
            context.propose(0, 0, promotion)
        # Clients cannot extend their leases while the broker waits for an upgrade, so nothing may expire.
        if context.state.protocol < OLDEST_PROTOCOL:
            return

        commands = self.housekeeping.due_commands(
            context.now_ms, context.limits.session_timeout_ms, context.disk.spare_bytes
        )
        # `child_care` cleans up after jobs that depend on other jobs.
        if child_care.has_work(context.state):
            commands = chain(child_care.due_commands(context), commands)
        # Only a private broker, which serves a single program, has `files`. It also gives up the pools from before its
        # start, because they ended with the earlier broker, and it may not run long enough for their timeout.
        for command in chain(self.housekeeping.lose_earlier_pools(), commands) if self.surroundings.files else commands:
            if self.housekeeping.is_failed(command, context.now_ms):
                continue
            try:
                context.propose(0, 0, command)
            except InternalError as error:
                self.housekeeping.record_failure(command, context.now_ms, error.message)
                continue
            if isinstance(command, cmd.EndSession):
                self.requests.end_session(command.session)

        if self.housekeeping.retention.needs_checkpoint:
            self.housekeeping.retention.needs_checkpoint = False
            self.checkpoint_policy.is_overdue = True

    def _plan_promotion(self, now_ms: int) -> cmd.SetMembers | None:
        """Return the command that gives a vote to a non-voting member that has caught up with the log, or None."""
        if not self.raft.members.learners:
            return None
        return membership.propose_promotion(
            self.raft, self.context.state, self.surroundings.disks, self.surroundings.connected, now_ms
        )

    def _become_primary(self, now_ms: int) -> bool:
        """Apply the whole log after winning an election. The new primary's first entry will commit all of it.

        Returns False if this node cannot apply an entry and is handing its role to another voter.
        """
        state = self.context.state
        log = self.raft.log
        applier = self.context.applier
        given_up: list[int] = []
        # If an entry cannot be applied, let another voter try as the primary. When all have tried, skip the entry.
        while state.applied < log.last:
            applier.apply(log.entries(state.applied + 1, APPLY_BYTES), log.last, now_ms)
            self._discard_primary_work()
            if applier.failed is not None:
                if self._transfer_to_untried(applier.failed.index, now_ms):
                    return False
                given_up.append(applier.failed.index)
                applier.give_up(applier.failed)

        # Start the term with new components, and record when it began.
        self._log_time.begin(state, now_ms, now_ms + self.wall_ahead_ms)
        context = self.context
        self._make_parts(context.state_machine, context.disk, context.limits, now_ms, self.requests.access)
        self._begin_turn(now_ms)
        self._primary_term = self.raft.term
        state.term_ms = self.context.now_ms
        state.firsts_of_term = {}  # The first offset that each queue uses in this term.

        if given_up:
            self.context.propose(0, 0, cmd.SkipEntries(tuple(given_up)))
        return True

    def _transfer_to_untried(self, index: int, now_ms: int) -> bool:
        """Hand the primary role to a voting node that has not yet been asked to apply the failing log entry `index`.

        Returns False if all voting nodes have been asked.
        """
        for voter in self.raft.members.voters:
            if voter != self.raft.node and (index, voter) not in self._transfer_attempts:
                self._transfer_attempts.add((index, voter))
                self.raft.transfer(voter, now_ms)
                return True
        return False

    def _step_down(self, now_ms: int, received: Sequence[Message]) -> Turn:
        """Run the loop iteration in which this node stops being the primary.

        The replies in the outbox depend on entries that may never be committed. So those requests are refused, and the
        clients repeat them at the new primary.
        """
        self._primary_term = 0
        self._awaits_commit = False
        self.requests.transfer_target = 0
        # Refuse both the requests whose replies are in the outbox and the requests that are still waiting.
        unsent = [(route, wire.parse_reply(frames).sequence) for route, frames in self.outbox.discard()]
        for route, sequence in unsent + self.blocking.drain():
            self.context.refuse(route, sequence, self.about_node.not_primary_error())
        # Do not answer reads, because the state may contain uncommitted entries.
        self._turn_as_replica(received, may_answer=False)
        return self._end_turn(now_ms, deposed=True)

    def _turn_as_replica(self, received: Sequence[Message], may_answer: bool) -> None:
        """Answer the requests of read-only connections, and refuse other requests with NotPrimary.

        If `may_answer` is false, the reads are postponed. That is the case while the state contains uncommitted
        entries, or is older than what clients have already seen on this node.
        """
        handle = partial(self.requests.handle_as_replica, may_answer=may_answer)
        self._postponed = handle_fairly(received, handle, self.context, self.requests.connections.payer_of)
        failed = self.context.applier.failed
        # This node is stuck on a log entry and may not catch up for a long time, so refuse the reads instead of
        # postponing them.
        if failed is not None and not may_answer:
            for route, frames in self._postponed:
                error = InternalError(f"node {self.raft.node} cannot apply its log: {failed.error}", "ask another node")
                self.context.refuse(route, wire.parse_request(frames).sequence, error)
            self._postponed = []

    def forget_connections(self, routes: Sequence[bytes], now_ms: int) -> None:
        """Forget connections that have closed and have no unread requests left."""
        since_ms = self._slow_commits.find_end_of_search(now_ms)
        self.requests.forget_connections(routes, since_ms + self._log_time.ahead_ms)

    def wait_ms(self, now_ms: int) -> int:
        """Return how long the node can sleep if nothing is received."""
        raft = self.raft
        log = self.raft.log
        policy = self.checkpoint_policy
        max_wait_ms = WAIT_MAX_MS
        if self.thinning.is_busy:
            # Thinning, which removes unneeded message bodies from the log, works in small steps.
            max_wait_ms = min(max_wait_ms, self.thinning.next_ms() - now_ms)

        if policy.finished or (policy.requested and not self._awaits_commit):
            return 0  # A client's request for a checkpoint can be answered or started now.
        if not self._primary_term:
            # A replica sleeps until Raft's next deadline, or until it tries again to apply an entry that has failed.
            failed = self.context.applier.failed
            if failed is None and log.applied < log.commit:
                return 0  # Committed entries are still waiting to be applied, so do not sleep.
            next_ms = raft.next_ms() if failed is None else min(raft.next_ms(), failed.retry_ms)
            return max(0, min(next_ms - now_ms, max_wait_ms))

        # `revoked` has pairs of (log index, connection), oldest first.
        if self.requests.revoked and self.requests.revoked[0][0] <= log.commit:
            return 0  # Connections with revoked keys are ready to be closed, so do not sleep.
        if self._awaits_commit and self.context.state.applied <= log.commit:
            # A checkpoint was waiting for the last entry to be committed, which has now happened. Do not sleep, because
            # requests are paused until then.
            return 0
        if self.blocking.has_more and self.outbox.held_bytes < REPLY_BYTES_MAX:
            return 0  # More waiting requests can be served.

        # Otherwise sleep until the earliest deadline. `due_ms` is in the log's time, so it has to be converted.
        due_ms = self.housekeeping.next_due_ms() if self.context.state.protocol >= OLDEST_PROTOCOL else NEVER_MS
        if (deadline_ms := self.blocking.waiting.next_deadline_ms()) is not None and deadline_ms < due_ms:
            due_ms = deadline_ms
        return max(0, min(raft.next_ms() - now_ms, due_ms - self._log_time.ahead_ms - now_ms, max_wait_ms))

    def writes_durable(self) -> list[Message]:
        """Record that the last `turn` call's writes are on disk, and return the replies that can now be sent."""
        log = self.raft.log
        if log.stable < log.last:
            self.overlap.count_flush()
        return self.outbox.release(log.commit, self.raft.confirmed_round) if self.outbox.pending else []

    def close(self, now_ms: int) -> Turn:
        """Shut the node down: answer waiting requests, and make a checkpoint so that the next start is fast."""
        self._begin_turn(now_ms)
        self.blocking.close()
        return self._end_turn(now_ms, is_last=True)

    def _end_turn(self, now_ms: int, deposed: bool = False, is_last: bool = False) -> Turn:
        """Apply the newly committed entries, make a checkpoint if one is due, and return what to write and send."""
        context = self.context
        raft = self.raft
        state = self.context.state
        if self._postponed:
            # Postponed requests will be counted when they are passed in again.
            self.counters.heard -= len(self._postponed)

        # Give Raft what it sends along with its messages, and collect what it has to write, send and apply.
        raft.stamp_ms = context.now_ms
        raft.newer_protocol = PROTOCOL if state.protocol < PROTOCOL else 0
        applier = context.applier
        # When its delay has passed, an entry that could not be applied gets another try.
        if applier.failed is not None and now_ms >= applier.failed.retry_ms:
            applier.failed = None
        if self._awaits_commit and state.applied <= raft.log.commit:
            # This turn writes a checkpoint. Announce the commit first, so that the replicas write their checkpoints at
            # the same time. Otherwise the next requests would wait for one after the other.
            raft.request_round()
        # A primary has applied its entries already, and a node that is stuck on an entry can apply no more. Both pass
        # their last applied index, so that Raft gives them no committed entries to apply.
        ready = raft.take_ready(now_ms, state.applied if self._primary_term or applier.failed else None)

        if ready.committed and not deposed:
            applier.apply(ready.committed, raft.log.commit, now_ms)
            raft.log.applied = state.applied
        if not self._primary_term and not deposed:
            self._discard_primary_work()
        if state.access is not self.requests.access:
            # Only a replica gets here. A primary has already reacted to the change of users when it applied the
            # command.
            self.requests.follow_access(is_primary=False)

        # Do the work on storage. Thinning removes unneeded message bodies from stored log entries.
        if context.payload.large:
            context.payload.expire(now_ms)
        thinned = self.thinning.step(context, ready.entries, now_ms) if self.thinning.is_busy else ()
        new_checkpoint = None if deposed else self._take_checkpoint(now_ms, is_last)

        replies = context.replies
        if self._primary_term and (raft.peers or self.outbox.pending):
            replies = self._pass_through_outbox(replies, now_ms)

        writes = checkpoint.Writes(ready.truncate_from, ready.entries, ready.hard, new_checkpoint, thinned)
        turn = Turn(
            ready.broadcasts, writes, ready.messages, replies, context.greeted, self._postponed, ready.snapshot_targets,
            self.about_node.crash, deposed, self.requests.take_revoked() if self.requests.revoked else [],
            may_reply_first=bool(self._primary_term and raft.peers) and not raft.is_alone,
        )  # fmt: skip
        # If only replies follow the write, and they need not wait for it, the flush may overlap with the next turn.
        needs_disk = is_last or turn.peer_messages or turn.snapshot_targets
        if turn.may_reply_first and not needs_disk:
            turn.writes, turn.may_flush_later = self.overlap.plan(writes)
        return turn

    def _pass_through_outbox(self, replies: list[Message], now_ms: int) -> list[Message]:
        """Hold back this turn's replies until their entries are confirmed, and return what can be sent now."""
        raft = self.raft
        self.outbox.put(raft.log.last, raft.round, replies, self.context.reply_bytes - self.outbox.held_bytes)
        # The replicas alone may be a majority, but a backup of the primary must have all that it has confirmed.
        confirmed_index = min(raft.log.commit, raft.log.stable)
        released = self.outbox.release(confirmed_index, raft.confirmed_round)
        released += self._slow_commits.make_notices(self.surroundings.listeners, now_ms)
        return released

    def _take_checkpoint(self, now_ms: int, is_last: bool) -> checkpoint.Checkpoint | None:
        """Make and return a checkpoint if one is due, or if this is the last turn before a shutdown.

        Returns None if none is due, if it has to wait for a commit (`_awaits_commit`), or if it fails. Call this last
        in a loop iteration, because afterwards the state machine expects to find the checkpoint's rows on disk.
        """
        context = self.context
        limits = self.context.limits
        raft = self.raft
        policy = self.checkpoint_policy
        state = context.state
        is_due = policy.is_due(
            state.applied, state.rows.count, now_ms, limits.checkpoint_entries, limits.checkpoint_bytes,
            0 if context.full else context.room_bytes,
        )  # fmt: skip

        # A checkpoint that a client has requested does not wait for the retry delay after a failure.
        is_wanted = ((is_due or is_last) and now_ms >= policy.retry_ms) or policy.requested
        if not is_wanted:
            self._awaits_commit = False
            return None
        if state.applied > raft.log.commit:  # A checkpoint must not contain entries that may never be committed.
            self._awaits_commit = bool(self._primary_term)
            return None

        self._awaits_commit = False
        self.requests.overview.forget_old(context.now_ms)
        consensus = self._plan_consensus()
        try:
            new_checkpoint = checkpoint.take(context.state_machine, consensus)
        # A failed checkpoint loses no data, because the log still has everything. The next start just takes longer.
        except Exception as exception:
            error = self.errors.error_of(exception, "a checkpoint")
            for request in policy.record_failure(now_ms):
                context.refuse(request.route, request.sequence, error)
            context.applier.rebuild(state.applied, raft.log.commit)
            return None

        # The log entries up to the new floor are deleted with this checkpoint.
        raft.log.raise_floor(consensus.floor)
        policy.record_checkpoint(new_checkpoint, raft.is_alone, self.floor_max, now_ms)
        self.thinning.on_checkpoint(context, new_checkpoint, now_ms)
        return new_checkpoint

    def _plan_consensus(self) -> checkpoint.Consensus:
        """Choose the floor, the index up to which the log is deleted.

        Return it with the term and members for a restart.
        """
        raft = self.raft
        log = self.raft.log
        applied = self.context.state.applied
        floor = self.checkpoint_policy.choose_floor(applied, raft.is_alone, self.context.limits.retain_bytes)
        # Limit the number of deleted log entries, because deleting them must not delay the next heartbeat.
        floor = max(log.floor, min(floor, self.floor_max, log.floor + FLOOR_STEP))

        term = log.term_at(floor)
        assert term is not None, floor
        # Each membership change starts with its log index. Keep the one in force at the floor, and all applied later.
        up_to_floor = [change for change in raft.member_history if change[0] <= floor]
        above_floor = [change for change in raft.member_history if floor < change[0] <= applied]
        return checkpoint.Consensus(floor, term, up_to_floor[-1:] + above_floor)

    def _discard_primary_work(self) -> None:
        """Discard the wake-ups and timers that only a primary needs.

        Events are kept, in case this node becomes primary.
        """
        state = self.context.state
        state.groups_to_wake.clear()
        state.queues_with_ended_jobs.clear()
        state.rows_to_wake.clear()
        state.timers.clear()
        self.event_buffer.take(state.events)


def _make_bounds(limits: Limits, state_machine: StateMachine) -> Bounds:
    state = state_machine.state
    return Bounds(limits.max_message, limits.max_batch, limits.lease_max_ms, state, limits.max_value, limits.max_body)
