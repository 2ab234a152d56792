"""Sends and receives the messages between nodes over ZeroMQ sockets.

Each node has two listening sockets: an XPUB for broadcasts, which sends new log entries to all nodes at once, and a
ROUTER for messages to a single node. For each other node (a peer), it has a SUB that receives the peer's broadcasts and
a DEALER that is connected to the peer's ROUTER.

A message to a single node is sent through this node's ROUTER, over the connection that the receiver made. So the
receiver can trust the sender's identity even without keys: any process can connect to a ROUTER under any node id, but
no other process can listen at a running node's address. The DEALER is used for peers that have not connected to this
node yet.

No call blocks, because the broker has a single thread. A message is dropped if it cannot be sent immediately, because
its peer is disconnected or slow or a queue is full. Nothing is kept or resent, since stale messages are useless, and
Raft, snapshots and repair all request what they lack again. Incoming messages must first pass `MessageFilter`.

`take_lost` reports broken connections, so that Raft can start an election without waiting for the election timeout.
libzmq's socket monitor detects them, and also reports failed handshakes (see refusals.py). After some handshake
failures libzmq never reconnects, so this module creates a new connection.

`transfers` follows the kernel's counters. It reports the connections on which large messages are under way (`moving`),
and finds the peers that no longer answer ZeroMQ's pings.
"""

import contextlib
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import zmq

from ...common.errors import InvalidArgument
from ...common.sockets.curve import KeyPair, ZapAuthenticator
from ...common.sockets.kernel_socket import KernelSocket, has_counters
from ...common.sockets.listening import bind, fill_in_port
from ...common.sockets.monitor import socket_event
from ...common.sockets.sockets import Context, Socket, Sockets
from .codec import MAGIC_OF_CUT, AnyMessage, PeerMessage, cut_frames, encode_message
from .entry_cache import EntryCache
from .handshake_guard import HandshakeGuard
from .incoming import IncomingConnections
from .message_filter import MessageFilter
from .messages import IdentityMessage
from .named_hosts import NamedHosts
from .node_identity import NodeIdentities, Objection
from .owner_guard import OwnerGuard
from .ready_sockets import ReadySockets
from .refusals import AUTH, FAILURES, PROTOCOL, Refusals
from .subscribers import Subscribers
from .transfers import Direction, Transfers

# The maximum number of broadcasts queued for one peer. Further broadcasts are dropped, and the peer fetches the entries
# later.
BROADCASTS_MAX = 1000
QUEUE_MAX = 256  # The maximum number of queued direct messages for one peer.
MESSAGES_MAX = 1024  # The most messages that one `receive` reads, so that the next heartbeat is not delayed.
BYTES_MAX = 16 << 20  # The most bytes that one `receive` reads.
FRAME_MAX = 80 << 20
# Each peer gets its own libzmq I/O thread while there are enough, and thread 0 serves incoming connections. So a slow
# operation for one peer, such as resolving the host name of its `publish` endpoint, does not delay the other peers.
THREADS = 10
UNANSWERED_MAX = 3  # Reconnect to a peer after this many unanswered identity requests, sent one election timeout apart.
ZERO_COPY = 64 << 10  # Frames with fewer bytes are copied, which is cheaper than zero-copy bookkeeping.

# Use plain integers, because pyzmq's enums cost 2 us per frame.
NOBLOCK = int(zmq.NOBLOCK)
NOBLOCK_SNDMORE = int(zmq.NOBLOCK | zmq.SNDMORE)
NOT_CONNECTED = int(zmq.EHOSTUNREACH)  # Only a ROUTER reports this. A DEALER reports EAGAIN.
CANNOT_SEND = int(zmq.EAGAIN), NOT_CONNECTED
CONNECTED = int(zmq.EVENT_HANDSHAKE_SUCCEEDED)
DISCONNECTED = int(zmq.EVENT_DISCONNECTED)
OPENED = int(zmq.EVENT_CONNECTED)  # This event comes before the handshake, and has the file descriptor.
GIVEN_UP = AUTH, PROTOCOL  # libzmq never reconnects after these events, even if the other node gets fixed.


class PeerAddress(NamedTuple):
    """A node's endpoints for other nodes, `listen` (ROUTER) and `publish` (XPUB), and its public key."""

    listen: str
    publish: str
    key: str = ""


class _Peer(NamedTuple):
    dealer: Socket
    sub: Socket
    monitors: tuple[Socket, ...]
    thread: int


class PeerTransport:
    """All of a node's sockets to the other nodes. Not thread-safe."""

    def __init__(
        self,
        context: Context,
        cluster: str,
        node: int,
        listen: str,
        publish: str,
        peers: Mapping[int, PeerAddress],
        identities: NodeIdentities,
        election_ms: int = 1000,
        frame_max: int = FRAME_MAX,
        entry_cache: EntryCache | None = None,
        keys: KeyPair | None = None,
        system_users: Sequence[str | int] = (),
    ) -> None:
        """Open the sockets. Raises CannotListen if an endpoint cannot be bound.

        `peers` may include this node, which is ignored. A peer that answers no ZeroMQ heartbeat for `election_ms`
        counts as lost. A frame over `frame_max` bytes closes its connection. If `keys` is given, traffic is encrypted
        and only nodes with a known public key are admitted. Otherwise only this process's user, root and `system_users`
        may connect.
        """
        self.cluster = cluster
        self.node = node
        self.entry_cache = entry_cache or EntryCache()
        self.identities = identities
        self.filter = MessageFilter(cluster, identities, self.entry_cache)
        self.unsent = 0  # The number of messages that were dropped because they could not be sent immediately.
        # Whether the last `receive` read all waiting messages. If not, a peer that seems silent may have unread
        # messages.
        self.drained = True
        self.cuts_frames = False  # Whether all nodes can read frames that are cut into pieces.
        self.transfers = Transfers(election_ms)
        # The connections on which the last `receive` saw data move in bulk.
        self.moving: list[tuple[int, Direction]] = []

        self._now_ms = 0
        self._dealer_connections: dict[int, KernelSocket] = {}  # The connection of each peer's DEALER.
        self.addresses = {peer: address for peer, address in peers.items() if peer != node}
        context.set(zmq.IO_THREADS, THREADS)  # This must be set before the context's first socket is created.
        self._sockets = Sockets(context, election_ms, frame_max, keys)
        self._peers: dict[int, _Peer] = {}
        # The function that reads one message from each socket.
        self._sources: dict[Any, Callable[[Socket], PeerMessage | None]] = {}
        self._ready = ReadySockets()
        self._connected: set[int] = set()
        self._lost: list[int] = []  # The peers whose connection has broken since the last `take_lost`.
        self.received_bytes = 0  # The number of bytes that the latest `receive` read.

        self._given_up: dict[int, float] = {}  # When to reconnect to each peer that libzmq has given up on.
        self._unanswered: dict[int, int] = {}  # The number of unanswered identity requests, by peer.
        self._next_ask_s = 0.0  # When to send the next identity requests to silent peers.
        # Peers that say that this node was removed. This node disconnects from them, because without keys they cannot
        # refuse its connections.
        self._to_disconnect: list[int] = []
        self._incoming = IncomingConnections()
        self._subscribers = Subscribers()
        self.refusals = Refusals(node, keys is not None)
        self._hosts = NamedHosts()
        self._authenticator: ZapAuthenticator | None = None
        self._guard = OwnerGuard(context, system_users) if keys is None else HandshakeGuard(context, election_ms)

        try:
            self._open_sockets(keys is not None)
            self.address = self._listen(listen, publish, keys)
            self._watch(self._router, self._read_router)
            self._watch(self._pub, self._read_subscription)
            for peer, address in peers.items():
                self.add_peer(peer, address)
        except BaseException:
            self.close()  # An open socket would block the termination of the ZeroMQ context, and so the process's exit.
            raise

    def _open_sockets(self, has_keys: bool) -> None:
        """Create the ROUTER and XPUB sockets without binding them, and set up their guard and authentication."""
        if has_keys:
            self._authenticator = ZapAuthenticator(self._sockets.open(zmq.REP, QUEUE_MAX), self._on_key_refused)
            self._watch(self._authenticator.socket, self._answer_zap)

        self._router = self._sockets.open(zmq.ROUTER, QUEUE_MAX)
        # A restarted peer may reconnect before its old connection is seen to be closed.
        self._router.setsockopt(zmq.ROUTER_HANDOVER, 1)
        self._router.setsockopt(zmq.ROUTER_MANDATORY, 1)  # Raise an error if the recipient is not connected.

        self._pub = self._sockets.open(zmq.XPUB, BROADCASTS_MAX)
        self._pub.setsockopt(zmq.XPUB_VERBOSE, 1)  # Report every connection's subscription, not only the first.

        self._guard.watch(self._router)
        self._guard.watch(self._pub)
        self._guard.start()

    def _listen(self, listen: str, publish: str, keys: KeyPair | None) -> PeerAddress:
        has_keys = keys is not None
        key = "" if keys is None else keys.public
        bound = bind(self._router, listen, has_keys), bind(self._pub, publish, has_keys)
        return PeerAddress(fill_in_port(listen, bound[0]), fill_in_port(publish, bound[1]), key)

    # -- peers --------------------------------------------------------------------------------------------------------

    def add_peer(self, node: int, address: PeerAddress) -> None:
        """Connect or reconnect to a node, unless it is this node or a removed node.

        Raises InvalidArgument if an endpoint is invalid.
        """
        if node == self.node or node in self.identities.removed:
            return
        self.remove_peer(node)
        self.addresses[node] = address
        if self._authenticator is not None:
            self._authenticator.allow(node, address.key)

        # Give the peer the least used I/O thread. Thread 0 serves incoming connections.
        used_threads = [peer.thread for peer in self._peers.values()]
        thread = min(range(1, THREADS), key=used_threads.count)
        dealer = self._sockets.open(zmq.DEALER, QUEUE_MAX, address.listen, address.key, thread)
        dealer.setsockopt(zmq.ROUTING_ID, b"%d" % self.node)
        dealer.setsockopt(zmq.IMMEDIATE, 1)  # Queue nothing for a disconnected peer, because it would be stale.
        sub = self._sockets.open(zmq.SUB, BROADCASTS_MAX, address.publish, address.key, thread)
        sub.setsockopt(zmq.SUBSCRIBE, b"")

        monitors = (
            dealer.get_monitor_socket(OPENED | CONNECTED | DISCONNECTED | FAILURES),
            sub.get_monitor_socket(OPENED | FAILURES),
        )
        self._peers[node] = _Peer(dealer, sub, monitors, thread)

        for socket, endpoint in ((sub, address.publish), (dealer, address.listen)):
            resolved = self._hosts.resolve(endpoint, address.listen)
            try:
                if resolved is not None:  # Otherwise `receive` connects once the host name is resolved.
                    socket.setsockopt(zmq.IPV6, int("[" in resolved))
                    socket.connect(resolved)
            except zmq.ZMQError as error:
                self.remove_peer(node)
                raise InvalidArgument(
                    f"cannot connect to node {node} at {endpoint}: {error.strerror}",
                    'give "tcp://HOST:PORT" or "ipc://PATH"',
                ) from error

        # Register the function that reads each socket. This node chose the address, so the sender is proven.
        self._watch(sub, lambda source: self._accept(self._read(source), node, is_proven=True))
        self._watch(dealer, lambda source: self._read_dealer(source, node))
        for monitor in monitors:
            self._watch(monitor, lambda source: self._read_monitor(source, node))

    def remove_peer(self, node: int) -> None:
        """Close any outgoing connections to a node, and forget its address and key.

        Its incoming connections stay open.
        """
        self._connected.discard(node)
        self._given_up.pop(node, None)
        self._dealer_connections.pop(node, None)
        self.transfers.forget(node, Direction.BROADCASTS, Direction.FROM_PEER)
        self.addresses.pop(node, None)
        if self._authenticator is not None:
            self._authenticator.revoke(node, is_removed=False)

        peer = self._peers.pop(node, None)
        if peer is None:
            return
        for source in (peer.sub, peer.dealer, *peer.monitors):
            if self._sources.pop(source, None) is not None:
                self._ready.remove(source)
        for socket in (peer.dealer, peer.sub):
            socket.disable_monitor()
        for socket in (peer.dealer, peer.sub, *peer.monitors):
            socket.close()

    def cut_off(self, node: int) -> None:
        """Close all connections to and from a node that was removed from the membership, and refuse new ones."""
        if node in self._connected:
            self._lost.append(node)  # If the node was the primary, Raft need not wait for the timeout.
        if self._authenticator is not None:
            self._authenticator.revoke(node, is_removed=True)
        self.remove_peer(node)
        self.identities.removed.add(node)
        self.refusals.on_connected(node)  # This only clears any recorded problem with the node.
        self._incoming.close_all(node)
        self.transfers.forget(node, Direction.TO_PEER)

    def get_connected(self) -> set[int]:
        """Return the peers that were connected at the last `receive`."""
        return set(self._connected)

    def take_lost(self) -> list[int]:
        """Return the peers whose connection broke since the last call, and whose processes have probably exited.

        Handle the messages from the last `receive` first, because a peer sent them before it exited.
        """
        lost = self._lost
        self._lost = []
        return lost

    # -- sending ------------------------------------------------------------------------------------------------------

    def publish(self, peer_messages: Iterable[PeerMessage], uncommitted_bytes: int = 0) -> None:
        """Broadcast messages to all peers. A peer that reads too slowly misses some.

        `uncommitted_bytes` is the size of the uncommitted part of the log.
        """
        self._subscribers.end_slow(uncommitted_bytes)
        for message in peer_messages:
            self._send(self._pub, frames := self._encode_frames(message))
            self._subscribers.count(sum(map(len, frames)))

    def send(self, peer_messages: Iterable[tuple[int, AnyMessage]]) -> None:
        """Send each (node, message) pair. A message that cannot be sent immediately is dropped."""
        previous: AnyMessage | None = None
        frames: list[bytes] = []
        for node, message in peer_messages:
            if message is not previous:  # The same message often goes to several nodes, so encode it only once.
                previous = message
                frames = self._encode_frames(message)
            is_question = type(message) is IdentityMessage and message.answer
            if not self._send_to(node, frames, is_question):
                self.unsent += 1

    def _send_to(self, node: int, frames: list[bytes], is_question: bool) -> bool:
        """Send frames to a node, and return False if there is no connection to it.

        An IdentityMessage that asks for a reply (`is_question`) uses this node's outgoing connection. That tells the
        other node whose connection it is, so that it can close the connection if this node is removed.
        """
        peer = self._peers.get(node)
        if is_question and peer is not None:
            return self._send(peer.dealer, frames)
        # Prefer the connection that the receiver made, on which it can trust the sender. The first frame addresses it.
        return self._send(self._router, [b"%d" % node, *frames]) or (
            peer is not None and self._send(peer.dealer, frames)
        )

    def _encode_frames(self, message: AnyMessage) -> list[bytes]:
        assert message.sender == self.node, message
        frames = encode_message(message, self.cluster, self.identities.local_report, self.entry_cache)
        return cut_frames(frames) if self.cuts_frames and len(frames) > 2 else frames

    def _send(self, socket: Socket, frames: list[bytes]) -> bool:
        """Send frames, or drop them if the queue is full. Return False if the receiver is not connected."""
        self._ready.mark_used(socket)
        send: Any = super(zmq.Socket, socket).send  # This skips a wrapper that is written in Python.
        try:
            # The third argument of `send` says whether to copy the frame.
            for frame in frames[:-1]:
                send(frame, NOBLOCK_SNDMORE, len(frame) < ZERO_COPY)
            send(frames[-1], NOBLOCK, len(frames[-1]) < ZERO_COPY)
        except zmq.ZMQError as error:  # Only the first frame can fail. After that, libzmq accepts the rest.
            if error.errno not in CANNOT_SEND:
                raise
            if error.errno == NOT_CONNECTED:
                return False
            self.unsent += 1
        return True

    # -- receiving ----------------------------------------------------------------------------------------------------

    def register(self, poller: zmq.Poller) -> None:
        """Let messages wake `poller`, also from peers that are added later. Check `has_input` before each wait."""
        self._ready.register(poller)

    def has_input(self) -> bool:
        """Return whether messages are waiting that might not wake a poller."""
        return self._ready.has_input()

    def receive(self, now_ms: int, messages_max: int = MESSAGES_MAX, bytes_max: int = BYTES_MAX) -> list[PeerMessage]:
        """Return the messages that have arrived and passed the filter, without blocking.

        Peers are read in turn, up to about `messages_max` messages or `bytes_max` bytes. If that limit is reached,
        `drained` is set to False.
        """
        received: list[PeerMessage] = []
        # Re-raise an error that has stopped the guard's thread.
        if self._guard.fault is not None:
            raise self._guard.fault
        self._now_ms = now_ms
        self.moving = []

        # Maintain the connections before reading from them.
        if now_ms >= self.transfers.due_ms:
            self._check_transfers()
        if self._given_up:
            self._reconnect_given_up()
        if len(self._connected) < len(self.addresses):
            self._resolve_host_names()
        if self._authenticator is None and time.monotonic() >= self._next_ask_s:
            self._ask_silent_peers()
        while self._to_disconnect:
            self.remove_peer(self._to_disconnect.pop())

        # Read one message from each ready socket per round, with the function that `_sources` has for that socket.
        count = self.received_bytes = 0
        # The sockets keep their order, so that a peer's last messages come before the news that it is lost.
        while ready := self._ready.find():
            for source in ready:
                message = self._sources[source](source)
                if message is not None:
                    received.append(message)
            count += len(ready)
            if count >= messages_max or self.received_bytes >= bytes_max:
                self.drained = False
                break
        else:
            self.drained = True
        return received

    def _check_transfers(self) -> None:
        self.moving = self.transfers.check_progress(self._now_ms)
        for node, channel in self.moving:
            if channel is not Direction.TO_PEER:
                self._unanswered.pop(node, None)
        for node in self.transfers.take_silent():
            if node in self._dealer_connections:
                self._dealer_connections[node].shut_down()

    def _track_transfer(self, node: int, channel: Direction, connection: KernelSocket | None) -> None:
        if connection is not None:
            self.transfers.watch(node, channel, connection.count_bytes, self._now_ms)
            if channel is Direction.FROM_PEER:
                self._dealer_connections[node] = connection

    def _watch(self, source: Socket, read: Callable[[Socket], PeerMessage | None]) -> None:
        self._sources[source] = read
        self._ready.add(source)

    def _read(self, source: Socket) -> list[bytes]:
        frames: list[Any] = [(frame := source.recv(NOBLOCK, copy=False)).bytes]
        is_cut = frames[0] == MAGIC_OF_CUT
        while frame.more:  # This is faster than asking the socket.
            frame = source.recv(NOBLOCK, copy=False)
            # `join_frames` copies the pieces after the header, so they need no copy here.
            frames.append(frame.buffer if is_cut and frames[1:] else frame.bytes)
        self.received_bytes += sum(map(len, frames))
        return frames

    def _accept(self, frames: list[bytes], sender: int, is_proven: bool) -> PeerMessage | None:
        """Filter one message, and return it if the caller should handle it, or else None.

        Identity messages are handled here. `is_proven` is true if the key or the connection's address proves that the
        message comes from `sender`.
        """
        message = self.filter.accept(frames, sender, is_proven)
        if isinstance(message, IdentityMessage):
            self.identities.handle(message, is_proven)
            if is_proven:
                objection = self.identities.objection(message)
                self.refusals.on_objection(sender, objection)
                if objection is Objection.REMOVED:
                    self._to_disconnect.append(sender)
            return None

        # An unproven message is passed on only if it claims to come from an unknown node, which may have just joined.
        if is_proven or not (sender in self._peers or sender in self.identities.removed):
            return message
        # Drop the message, because any process could have sent it. A real peer replies on this node's connection to it.
        self.filter.dropped["foreign"] += 1
        return None

    def _read_dealer(self, dealer: Socket, node: int) -> PeerMessage | None:
        self._unanswered.pop(node, None)
        return self.transfers.screen(self._accept(self._read(dealer), node, is_proven=True), self._now_ms)

    def _ask_silent_peers(self) -> None:
        """Ask silent peers for a reply, and reconnect to a peer that keeps failing to answer.

        Without keys, any process can connect to a peer under this node's id. libzmq then routes this node's messages to
        that process, and never uses the original connection again, even after that process has left. A new connection
        reclaims the id.
        """
        self._next_ask_s = time.monotonic() + self._sockets.election_ms / 1000
        for node in list(self._connected):
            unanswered = self._unanswered.get(node, 0)
            if unanswered == UNANSWERED_MAX:
                del self._unanswered[node]
                self.add_peer(node, self.addresses[node])
            else:
                self._unanswered[node] = unanswered + 1
                self.identities.greet(node, needs_reply=True)

    def _read_router(self, router: Socket) -> PeerMessage | None:
        """Read a message from a connection that another node made. Return None if there is nothing to pass on.

        Without keys, unknown nodes can also send messages, and Raft decides whether to use them.
        """
        route = router.recv(NOBLOCK, copy=False)
        frames = self._read(router) if route.more else []
        # `key_owner` is None if keys are not in use, and 0 if the connection's key has been revoked.
        key_owner = self._key_owner(route)
        sender = 0 if key_owner == 0 else self.filter.sender(route.bytes, key_owner)
        if not sender:
            return None

        connection = self._incoming.record(route, sender)
        # This connection carries this node's messages to the sender, so follow its progress if the kernel counts its
        # bytes. Do that only for a known node, which has a listed key or is a peer.
        if has_counters(self.address.listen) and (key_owner or sender in self._peers):
            self._track_transfer(sender, Direction.TO_PEER, connection)
        return self._accept(frames, sender, is_proven=key_owner is not None)

    def _read_subscription(self, pub: Socket) -> None:
        """Handle a subscription to the broadcasts. Without keys, the subscribing node is unknown.

        Real nodes subscribe to everything. A connection that names a topic is closed, because a million topics would
        fill the memory.
        """
        frame = pub.recv(NOBLOCK, copy=False)
        # The frame is one byte (1 to subscribe, 0 to unsubscribe), followed by the topic.
        if len(frame) > 1:
            self._incoming.close_connection(frame)
            return
        if frame.bytes.startswith(b"\x01"):
            self._subscribers.track(frame)
            if node := self._key_owner(frame):
                self._incoming.record(frame, node)

    def _key_owner(self, frame: zmq.Frame) -> int | None:
        """Return the node whose key this frame's connection uses, or None if keys are not in use.

        If the key has been revoked, return 0 and close the connection. It is still open because it was not yet tracked
        when its node was removed.
        """
        if self._authenticator is None:
            return None
        # The authenticator sets User-Id to the public key.
        owner = self._authenticator.owner(str(frame.get("User-Id")))
        if not owner:
            # Record the connection under the node id 0, so that `close_all` finds it.
            self._incoming.record(frame, owner)
            self._incoming.close_all(owner)
        return owner

    def _on_key_refused(self, address: str, key: str, removed: int) -> None:
        """Report a refused connection, and guess its node from the disconnected peers at this address."""
        missing = [
            node
            for node, peer in self.addresses.items()
            if node not in self._connected and peer.listen.startswith(f"tcp://{address}:")
        ]
        self.refusals.on_key_refused(address, key, [removed] if removed else missing, is_removed=removed != 0)

    def _answer_zap(self, socket: Socket) -> None:
        assert self._authenticator is not None
        self._authenticator.answer(self._read(socket))

    def _read_monitor(self, monitor: Socket, node: int) -> None:
        """Handle one event about the outgoing connections to `node`: opened, connected, failed or disconnected."""
        report = socket_event(self._read(monitor))
        event = report.event
        if event == OPENED:
            if has_counters(self.addresses[node].listen):
                # The first monitor belongs to the DEALER socket, and the second to the SUB socket.
                channel = Direction.FROM_PEER if monitor is self._peers[node].monitors[0] else Direction.BROADCASTS
                self._track_transfer(node, channel, KernelSocket.of(report.value))
        elif event == CONNECTED:
            self._connected.add(node)
            self.refusals.on_connected(node)
            self.identities.greet(node, needs_reply=True)
        elif event & FAILURES:
            self.refusals.on_handshake_failed(node, self.addresses[node].listen, event, report.value)
            if event in GIVEN_UP:
                self._given_up.setdefault(node, time.monotonic() + self._sockets.election_ms / 1000)
        elif event == DISCONNECTED and node in self._connected:
            self._connected.discard(node)
            self._lost.append(node)

    def _resolve_host_names(self) -> None:
        missing = {node: address.listen for node, address in self.addresses.items() if node not in self._connected}
        for node in self._hosts.poll_moved(missing):
            self.add_peer(node, self.addresses[node])
        if self._hosts.reasons:
            for node, listen in missing.items():
                if listen in self._hosts.reasons:
                    self.refusals.on_host_not_found(node, listen, self._hosts.reasons.pop(listen))

    def _reconnect_given_up(self) -> None:
        now_s = time.monotonic()
        for node in [node for node, due_s in self._given_up.items() if now_s >= due_s]:
            self.add_peer(node, self.addresses[node])

    def close(self) -> None:
        """Close all sockets. Messages that libzmq cannot send within LINGER_MS are dropped."""
        for node in list(self._peers):
            self.remove_peer(node)
        # These attributes may not exist if `__init__` has failed.
        for name in ("_router", "_pub"):
            socket = getattr(self, name, None)
            if socket is not None:
                with contextlib.suppress(zmq.ZMQError):
                    socket.close()
        self._hosts.close()
        self._guard.close()
        if self._authenticator is not None:
            self._authenticator.socket.close()
