"""The broker process and its main loop.

The broker handles all requests in one thread. `Daemon.run` repeats these steps, which are called a turn:

1. `ClientSocket.receive` waits for client requests, and `PeerIo.receive` reads messages from other nodes.
2. `Node.turn` processes all of them in memory and returns a `Turn`.
3. `_write_and_send` broadcasts new log entries, makes all of the turn's writes durable at once, and then sends replies
   and votes. So one fsync covers all requests of a turn. Replies whose entries a majority already has on disk leave
   before the write. On a slow disk, the primary of a cluster leaves the flush to a second thread, and the end of the
   flush is an input of a later turn (`node/flush_overlap.py`).

This order is required for safety. If a vote or a reply were sent before its write, a crash could make the node forget
it. Then there could be two primaries, or an acknowledged message could be lost.
"""

import contextlib
import logging
import os
import signal
import time
from pathlib import Path

import zmq

from ...common.sockets.open_files import raise_file_limit
from ...common.system.file_system import file_system_of
from ...common.units import duration_text
from ...peers.entry import CorruptEntry
from ...protocol.users.addresses import ADDRESS_FILE
from ..commands.state_machine import StateMachine
from ..config import Config
from ..node.node import Turn
from ..node.turn_context import Counters
from ..replication.cluster_log import ClusterLog
from ..requests.membership import explain_ignored_peers
from ..storage import damaged_entries
from ..storage.data_folder import StartError, free_space_hint
from ..storage.late_files import LateFiles
from ..storage.recovery import load_state_machine
from ..storage.store import Store
from ..storage.value_files import ValueFiles
from .applied_sections import AppliedSections
from .audit_hash import AuditHash
from .client_access import ClientAccess
from .client_socket import ClientSocket, Guests
from .clock import Clock, ClockLog
from .error_log import ErrorLog
from .full_log import FullLog
from .gc_schedule import GcSchedule
from .node_keys import keys_for_clients
from .peer_io import PeerIo
from .settings import Settings
from .signals import Signals
from .startup import connect_to_peers, make_node, read_data
from .system import keep_freed_memory, tell_systemd

__all__ = ["StartError", "serve"]

# The interval between periodic checks, such as whether the data file still exists and whether users send too much.
CHECK_INTERVAL_MS = 250
logger = logging.getLogger("penstock.daemon")


def serve(config: Config, source: str | None = None, is_private: bool = False, guests: Guests | None = None) -> None:
    """Run a node until SIGTERM or SIGINT. `source` is the configuration file, which is reloaded on SIGHUP.

    A private broker is one that a program has started for itself. Its clients share its disk, and keep large values in
    files. `guests` says which other clients may connect to it.

    Raises StartError if the node cannot start. Raises OSError, lmdb.Error, CorruptEntry or CorruptRow if the node must
    stop, since the contents of the disk are unknown after a failed write.
    """
    raise_file_limit()
    keep_freed_memory()
    with contextlib.ExitStack() as exit_stack:
        daemon = Daemon(config, source, exit_stack, is_private)
        if guests is not None:
            daemon.client_socket.admit_guests(guests)
        try:
            daemon.run()
        except CorruptEntry as error:
            # Record which log entry is damaged, so that the next start fetches it from the other nodes.
            if daemon.peer_io is not None:
                damaged_entries.record_damage(daemon.store.directory, [error.index])
            raise


class Daemon:
    """A running node, together with its storage, sockets and signal handlers."""

    def __init__(
        self, config: Config, source: str | None, exit_stack: contextlib.ExitStack, is_private: bool = False
    ) -> None:
        """Open the storage and the sockets, and load the node. `exit_stack` closes everything again.

        `source` and `is_private` are as in `serve`.
        """
        self.settings = settings = Settings(config, source)
        self.clock = Clock()
        self._started_s = time.monotonic()
        counters = Counters()
        storage = config.storage
        self.store = Store(
            Path(config.node.data), storage.map_size_bytes, storage.durability, settings.turn_bytes_max, counters
        )
        exit_stack.callback(self.store.close)

        # Load the stored state, and listen for clients. `client_keys` is None if authentication is disabled.
        start = read_data(config, self.store)
        client_keys = keys_for_clients(config, source, start.state_machine.state)
        self.client_socket = ClientSocket(
            config.node.listen, settings.frame_max, config.limits, counters, client_keys, config.security.curve,
            config.security.system_users,
        )  # fmt: skip
        exit_stack.callback(self.client_socket.close)

        # Create the node. A private broker tells its clients in which directory to store large values.
        self._value_files = ValueFiles.of(self.store.directory, is_private)
        self._is_private = is_private
        self.node = make_node(
            settings, self.store, start, self.client_socket, counters, self.clock.now_ms(), self._value_files
        )
        if is_private and self._value_files is not None:
            self.node.surroundings.files = {
                "directory": str(self._value_files.directory),
                "durable": storage.durability != "interval",
            }

        # Let signals interrupt the wait for requests, and connect to the other nodes, if there are any.
        self.signals = exit_stack.enter_context(Signals())
        self.client_socket.watch(self.signals.fileno())
        self.peer_io: PeerIo | None = None
        if config.cluster.peers:
            self.peer_io = connect_to_peers(
                settings, self.node, self.store, start.saved, self.client_socket, exit_stack, self.clock.now_ms()
            )
            self._add_flusher()

        # Set up the periodic tasks and the warnings.
        now_ms = self._flush_ms = self._next_check_ms = self.clock.now_ms()
        self._turn_bytes = config.limits.heard_bytes
        self.gc_schedule = exit_stack.enter_context(GcSchedule(now_ms))
        addresses = {} if self.peer_io is None else self.peer_io.transport.addresses
        self._cluster_log = ClusterLog(self.node.raft, addresses, self.node.surroundings.refusals, now_ms)
        self._clock_log = ClockLog(self.node.context, now_ms)
        self._error_log = ErrorLog()
        self._full_log = FullLog()
        self._audit_hash = AuditHash()

        # Set up authentication. The address file exists only if there are users.
        self._files = LateFiles(self.store.directory)
        self._applied_sections = AppliedSections(self._files)
        self._client_access: ClientAccess | None = None
        if client_keys is None:
            self._files.remove(ADDRESS_FILE)
        else:
            self._client_access = ClientAccess(self.node, self.client_socket, client_keys.public, self._files)

    def _add_flusher(self) -> None:
        """Let the store flush in the background, and let the end of a flush interrupt the wait for requests."""
        from ..storage.flusher import Flusher  # A single node need not load the modules for threads.

        flusher = Flusher()
        self.store.use_flusher(flusher)
        self.client_socket.share(lambda poller: poller.register(flusher.fileno(), zmq.POLLIN))

    def run(self) -> None:
        """Run the main loop until a signal stops the broker."""
        node = self.node
        store = self.store
        client_socket = self.client_socket
        clock = self.clock

        # Run the first turn. On a new broker, a second turn creates the first user.
        node.declared = self.settings.declare_queues(self._applied_sections.load(), is_primary=False)
        self._write_and_send(node.begin(clock.now_ms()))
        if node.first_user is not None:
            self._write_and_send(node.turn(clock.now_ms(), ()))
        self._sweep_value_files()
        self._save_applied_sections()
        self._log_started()

        lost: list[bytes] = []  # The connections that turned out to be closed in the previous turn.
        while not self.signals.stopping:
            limits = self.settings.config.limits
            # Wait for requests, unless lost connections must be handled. Two limits bound how much one turn reads.
            received_max = 0 if node.pauses_requests else limits.heard_max
            received = client_socket.receive(_no_wait if lost else self._wait_ms, received_max, self._turn_bytes)

            now_ms = clock.now_ms()
            # Detect changes of the wall clock and suspensions of the machine.
            if now_ms >= clock.check_ms:
                clock.check(now_ms)
                node.wall_ahead_ms = clock.wall_ahead_ms
                if clock.slept_ms:
                    logger.info("this machine was suspended for %s", duration_text(clock.slept_ms))
                    node.housekeeping.extend_leases(clock.slept_ms)
                self._clock_log.check(now_ms, node.context)

            if self.peer_io is None:
                turn = node.turn(now_ms, received, lost)
            else:
                # `broken` lists the nodes whose connection broke. `drained` says whether all messages from nodes were
                # read.
                peer_messages, broken, drained = self.peer_io.receive(now_ms)
                has_flush_ended = node.overlap.is_flushing and store.check_flush()
                turn = node.turn(now_ms, received, lost, peer_messages, broken, drained, has_flush_ended)
            lost = self._write_and_send(turn)
            self._between_turns(now_ms)
            self.gc_schedule.run_if_due(now_ms, bool(received))

        # Shut down: write the last changes and answer the waiting requests.
        if not self._is_private:
            tell_systemd("STOPPING=1")
        turn = node.close(clock.now_ms())
        store.commit(turn.writes)
        store.flush()
        client_socket.send(turn.replies)
        self._sweep_value_files()
        self._save_applied_sections()
        self._audit_hash.log(node.context.state.audit, node.raft.log.commit)
        if self._is_private:  # A user may have many studies, and most of them are much smaller than their reserves.
            store.shrink_reserves()
        logger.info("stopped applied=%d", node.context.state.applied)

    def _sweep_value_files(self) -> None:
        """Delete the files of a private executor that no job holds, such as those that a crash has left behind."""
        state = self.node.context.state
        if self._is_private and self._value_files is not None and state.applied == self.node.raft.log.last:
            self._value_files.sweep(state.values)

    def _write_and_send(self, turn: Turn) -> list[bytes]:
        """Write the changes of one loop iteration to disk, then send its replies.

        Return the connections that turned out to be closed.
        """
        node = self.node
        peer_io = self.peer_io
        if peer_io is not None:
            peer_io.publish(turn)

        # Replies that do not depend on this turn's writes can be sent before the write.
        lost = []
        replies = turn.replies
        if replies and turn.may_reply_first:
            self._admit_clients(turn)
            lost = self.client_socket.send(replies)
            replies = []

        # `commit` returns False if the flush continues in the background.
        if self.store.commit(turn.writes, turn.may_flush_later):
            replies = replies + node.writes_durable()
        else:
            node.overlap.mark_flushing()

        # `greeted` lists the connections whose hello was accepted. A realm exists once the broker has users.
        if turn.greeted or self._client_access is not None or node.context.state.access.realm:
            self._admit_clients(turn)
        lost += self.client_socket.send(replies)
        if turn.revoked:
            self.client_socket.cut(turn.revoked)
        if turn.postponed:
            self.client_socket.put_back(turn.postponed)

        # A client has asked for a crash, as a test.
        if turn.crash:
            os.kill(os.getpid(), signal.SIGKILL)
        # Replace the state if this node is no longer the primary, or if it has installed a snapshot.
        if turn.deposed:
            self._reset(load_state_machine(self.store))
        if peer_io is not None and (state_machine := peer_io.send(turn, self.clock.now_ms())) is not None:
            self._reset(state_machine)
        return lost

    def _admit_clients(self, turn: Turn) -> None:
        """Update the accepted keys and mark the accepted hellos. Call this before the turn's replies are sent."""
        # The realm is set once the log has users.
        if self._client_access is None and self.node.context.state.access.realm:
            self._client_access = self._enable_authentication()
        if self._client_access is not None:
            # Update the accepted keys before replying, because a client may connect with a new key immediately.
            self._client_access.sync()
        if turn.greeted:
            # Mark the hello as accepted before replying. That lifts the connection's size limit, and the client may
            # send a lot as soon as it has the reply.
            self.client_socket.greet(turn.greeted)

    def _enable_authentication(self) -> ClientAccess:
        """Enable authentication on a node that started without it and has found users in the log."""
        keys = keys_for_clients(self.settings.config, self.settings.source, self.node.context.state)
        assert keys is not None
        logger.warning(
            "the log has users, and the configuration of this node has none: from now on clients need a key here, too; "
            "set auth = true in the section [security] of all nodes"
        )
        self.client_socket.encrypt(keys)
        return ClientAccess(self.node, self.client_socket, keys.public, self._files)

    def _reset(self, state_machine: StateMachine) -> None:
        """Replace the node's state machine with one that was loaded from disk."""
        self.node.reset(state_machine, self.clock.now_ms())
        self.gc_schedule.collect_now(self.clock.now_ms())

    def _wait_ms(self) -> int:
        """Return how long the broker may wait for the next request before other work is due."""
        # A background flush has just ended, and the next turn must handle that.
        if self.node.overlap.is_flushing and self.store.check_flush():
            return 0
        now_ms = self.clock.now_ms()
        wait_ms = self.node.wait_ms(now_ms)
        if self.peer_io is not None:
            wait_ms = min(wait_ms, self.peer_io.wait_ms(now_ms))
        # With interval durability, unflushed writes must be flushed at `_flush_ms`.
        if self.store.durability == "interval" and self.store.dirty:
            wait_ms = min(wait_ms, max(0, self._flush_ms - now_ms))
        return wait_ms

    def _between_turns(self, now_ms: int) -> None:
        """Do the work that is not part of a turn: logging, periodic flushes and checks, cleanup, and signals."""
        if self.peer_io is not None:
            # While a new cluster is being founded, the log also says which nodes have not answered yet.
            awaited = self.peer_io.awaited if self.peer_io.founders else ()
            self._cluster_log.log_changes(now_ms, self.node.surroundings.connected, awaited)
        if self.store.durability == "interval" and now_ms >= self._flush_ms:
            self.store.flush()
            self._flush_ms = self.clock.now_ms() + self.settings.config.storage.interval_ms
        # Warn if a publish was refused for lack of space, or if the cluster continues without a full node.
        if self.node.context.full or self.node.context.cluster_room.passed_over:
            self._full_log.warn_if_due(self.node.context, self.store, now_ms)

        # Run the periodic checks, such as whether the data files still exist and whether users send too many requests.
        if now_ms >= self._next_check_ms:
            self._next_check_ms = now_ms + CHECK_INTERVAL_MS
            self.store.check_in_place()
            self._turn_bytes = self.store.commits.limit_turn(self.settings.config.limits.heard_bytes)
            self._audit_hash.log_if_due(now_ms, self.node.context.state.audit, self.node.raft.log.commit)
            self.store.reserve.maintain()
            self._save_applied_sections()
            self._files.write_outstanding()
            if self._client_access is not None:
                self.client_socket.slow_down()

        if self._value_files is not None:
            self._value_files.delete_freed(self.node.context.state.values)
        if self.node.errors.unlogged:
            self._error_log.log_new_errors(self.node, now_ms)
        self.store.grow()

        # Handle the connections that have closed, and the signals that have arrived.
        if self.client_socket.gate.ended:
            self.node.forget_connections(self.client_socket.take_ended(), self.clock.now_ms())
        if self.client_socket.signalled:
            self.signals.clear()
        if self.signals.reloading:
            self.signals.reloading = False
            self._reload()

    def _log_started(self) -> None:
        """Announce that the broker is ready, and log warnings about its configuration.

        The broker writes the file `endpoint`, logs a line and notifies systemd. Raises StartError if a private broker
        cannot write the file.
        """
        config = self.settings.config
        node = self.node
        node.surroundings.node_info["recovery_ms"] = recovery_ms = round((time.monotonic() - self._started_s) * 1000)
        endpoints = "".join(f"{endpoint}\n" for endpoint in self.client_socket.endpoints)
        is_announced = self._files.write("endpoint", endpoints)
        if self._is_private and not is_announced:  # The program that has started this broker waits for the file.
            raise StartError(f"the disk of {self.store.directory} is full", free_space_hint(self.store.directory))

        logger.info(
            "started node=%d data=%s listen=%s applied=%d recovery_ms=%d durability=%s",
            config.node.id, self.store.directory.absolute(), ",".join(self.client_socket.endpoints),
            node.context.state.applied, recovery_ms, config.storage.durability,
        )  # fmt: skip
        if not self._is_private:  # A private broker is not the service of the program that has started it.
            tell_systemd("READY=1")

        if warning := explain_ignored_peers(node.raft, node.context.state, node.surroundings.addresses):
            logger.warning("%s", warning)
        if (system := file_system_of(self.store.directory)).is_shared:
            logger.warning(
                "the data directory %s is on a network or FUSE file system (%s), where an outage or a full quota can "
                "stop the broker: prefer a local disk (--data), and use this directory from one machine only",
                self.store.directory.absolute(), system.kind,
            )  # fmt: skip
        if config.storage.durability == "interval":
            logger.warning(
                "durability=interval: a crash loses what was acknowledged in the last %d ms", config.storage.interval_ms
            )

    def _save_applied_sections(self) -> None:
        if self.settings.source is not None or not self._is_private:  # The broker of a program never gets a file.
            self._applied_sections.save(self.node.declared.applied)

    def _reload(self) -> None:
        if self.settings.reload():
            self.node.change_limits(self.settings.limits)
            self.node.declared = self.settings.declare_queues(self.node.declared.applied, self.node.raft.is_primary)
            self.client_socket.change_limits(self.settings.config.limits)
            self._turn_bytes = self.store.commits.limit_turn(self.settings.config.limits.heard_bytes)
            self.store.turn_bytes_max = self.settings.turn_bytes_max
            self.store.flush()
            self.store.grow()


def _no_wait() -> int:
    return 0
