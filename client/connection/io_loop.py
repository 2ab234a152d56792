"""Connects the session to its socket: it sends, receives, and runs timers.

The session decides what to send and where to connect, but does no I/O. `IoLoop.turn` carries out its decisions until
nothing is left to do. This module ignores threads; the caller holds the connection's lock.
"""

import logging
from collections.abc import Callable
from typing import Protocol

import zmq

from ...common.errors import LimitReached, ProtocolError
from ...common.flow import ByteCounts, Flow
from ...common.sockets.open_files import check_free_files
from ...common.sockets.shared_context import ContextShare
from ..session.request import Request
from ..session.session import READY, Session
from .credentials import Credentials
from .socket import NodeSocket
from .ssh_link import SshLogins

POLL_MAX_MS = 5_000  # the longest time between two runs of the timers
FLOW_CHECK_MS = 200  # the shortest time between two checks of the kernel's counters
WARN_MS = 60_000  # the time between two warnings about an outage
NOT_ATTEMPTED = "cannot even try to connect to"  # the start of the reason if libzmq refuses an endpoint
FILES_PER_CONNECTION = 10  # the file descriptors needed for a connection and its address lookup

log = logging.getLogger("penstock")


class Timer(Protocol):
    """An object whose `tick` must be called at `due_ms`, such as a producer or consumer."""

    due_ms: int

    def tick(self, now_ms: int) -> None: ...


class IoLoop:
    """Does the socket I/O for one session.

    The callbacks in `on_session_lost` run when the broker has ended the session.
    """

    def __init__(self, session: Session, credentials: Credentials | None = None) -> None:
        self.timers: list[Timer] = []
        self.on_session_lost: list[Callable[[], None]] = []
        self.socket: NodeSocket | None = None
        self.before_close: Callable[[NodeSocket], None] | None = None  # called with a socket before it is closed
        self.tick_ms = 0  # when the timers have to run
        self.ended_waits: list[Request] = []  # long-polling requests that the broker should be told to answer at once
        self.is_running = False  # true while `turn` runs; it also sends the requests that are added meanwhile
        self._session = session
        self._credentials = credentials
        self.context_share = ContextShare()
        self.ssh_logins = SshLogins()
        self._link = 0  # the value of `session.link`, a connection counter, for which `socket` was opened
        self._epoch = 0  # the last seen value of `session.epoch`, which counts the sessions opened at the broker
        self.is_closing = False  # If true, the client itself has ended the session.
        self.logs_outages = False  # If true, a warning is logged regularly while the broker is unreachable.
        self._warn_ms = 0  # the earliest time for the next warning about an outage
        self._flow = Flow(0)  # tracks whether the kernel's byte counters for the socket are moving

    def turn(self, now_ms: int) -> bool:
        """Send and receive everything pending, and run the timers that are due.

        Returns whether a request was answered or a timer ran. If so, a waiting thread or task may be able to continue.
        """
        session = self._session
        has_changed = False
        self.is_running = True
        try:
            if now_ms >= self.tick_ms or session.state is not READY:
                self._run_timers(now_ms)
                has_changed = True

            # Repeat until the session has nothing to send, no finished requests and no wish to reconnect.
            # A ZeroMQ socket's file descriptor signals again only after the socket has been drained, and any use of the
            # socket may consume the signal. So each send is followed by a check for messages.
            may_have_replies = True
            while (
                may_have_replies or session.sends or session.finished or session.link != self._link or self.ended_waits
            ):
                while self.ended_waits:
                    session.end_wait(self.ended_waits.pop(), now_ms)
                # The session changes `link` when it wants another connection.
                if session.link != self._link:
                    self._reconnect(now_ms)

                # The session holds single jobs back for a while, so that further jobs can join their request.
                if session.held:
                    session.send_held(now_ms)
                if session.sends:
                    self.send(now_ms)
                    may_have_replies = True
                if may_have_replies and self.socket is not None:
                    self._receive(self.socket, now_ms)
                may_have_replies = False

                # The epoch changes when a new session has been opened at the broker.
                if session.epoch != self._epoch:
                    self._renew_epoch()

                # Run the callbacks of the finished requests. They may add requests, which the next iteration sends.
                finished = session.finished
                session.finished = []
                for request in finished:
                    has_changed = True
                    if request.then is not None:
                        request.then(request)

                # The callbacks may have added jobs that are held back, which the loop's condition does not notice.
                if session.held:
                    session.send_held(now_ms)
        finally:
            self.is_running = False
        return has_changed

    def send(self, now_ms: int) -> None:
        """Send the session's pending messages without receiving anything."""
        session = self._session
        socket = self.socket
        # Keep the messages if there is no socket, or if the session has asked for another connection.
        if socket is None or session.link != self._link:
            return

        sends = session.sends
        session.sends = []
        try:
            for frames in sends:
                socket.send(frames)
        except zmq.Again:
            session.disconnected(now_ms, f"{socket.endpoint}: the connection was lost")
        except BaseException:
            # Half a message may have been sent. Reconnect, so that the next message is not appended to it.
            session.disconnected(now_ms, "sending was interrupted")
            raise

    def read_events(self, socket: NodeSocket, now_ms: int) -> None:
        """Pass the socket's connection events to the session, as long as it is still the current socket.

        A refused connection produces two events, and the session moves on to another node after the first.
        """
        session = self._session
        while (
            socket is self.socket
            and session.link == self._link
            and (disconnect_reason := socket.read_event()) is not None
        ):
            # An empty reason means that the socket has connected.
            if disconnect_reason:
                self._receive(socket, now_ms)  # process replies that arrived before the disconnect
                if session.link != self._link:
                    return  # One of these replies has already sent the session to another node.
                # `refusal` is the error if the node has refused the handshake, for example because of the key.
                if socket.refusal is None:
                    session.disconnected(now_ms, f"{socket.endpoint}: {disconnect_reason}")
                else:
                    session.rejected(socket.refusal, now_ms)
            else:
                session.connected(now_ms)

    def end(self) -> None:
        """Release the SSH logins and the ZeroMQ context. Call this after the last `turn` of a closed session."""
        self.ssh_logins.close()
        self.context_share.end()

    def _receive(self, socket: NodeSocket, now_ms: int) -> None:
        """Pass the messages that have arrived on `socket` to the session.

        Stop early if the session asks for another connection, or expects no more replies. An invalid message counts as
        a disconnect.
        """
        session = self._session
        link = self._link
        while session.link == link and (frames := socket.receive()) is not None:
            try:
                session.receive(frames, now_ms)
            except ProtocolError as error:
                log.warning("%s: %s", socket.endpoint, error)
                session.disconnected(now_ms, str(error))
            if session.state is READY and not session.outstanding:
                return  # no request is outstanding, and checking the socket again costs as much as receiving a message

    def _run_timers(self, now_ms: int) -> None:
        """Run the session's checks and the timers that are due, warn about an outage, and schedule the next run."""
        # While replies are outstanding, check from time to time whether bytes are still moving on the connection.
        if self._session.outstanding and self.socket is not None and now_ms >= self._flow.updated_ms + FLOW_CHECK_MS:
            self._check_flow(self.socket, now_ms)
        self._session.tick(now_ms)

        if self.logs_outages and now_ms >= self._warn_ms and (outage := self._session.describe_outage(now_ms)):
            self._warn_ms = now_ms + WARN_MS
            log.warning("%s", outage)

        for timer in list(self.timers):
            if timer.due_ms <= now_ms:
                timer.tick(now_ms)
        # Run again when the next timer or check of the session is due, and after POLL_MAX_MS at the latest.
        self.tick_ms = min((timer.due_ms for timer in self.timers), default=now_ms + POLL_MAX_MS)
        self.tick_ms = min(self.tick_ms, self._session.next_ms(now_ms), now_ms + POLL_MAX_MS)

    def _check_flow(self, socket: NodeSocket, now_ms: int) -> None:
        """Tell the session if the kernel's counters show that bytes are still arriving or leaving."""
        counts = socket.count_bytes()
        flow = self._flow
        self._session._transfers.has_counters = counts is not None
        flow.update(counts or ByteCounts(), now_ms)
        if flow.is_arriving or flow.is_leaving:
            self._session.note_movement(flow.since_ms, now_ms)

    def _renew_epoch(self) -> None:
        """Record that a new session was opened.

        If it replaces an earlier session, run the `on_session_lost` callbacks.
        """
        if self._epoch:
            if not self.is_closing:  # A request of another thread may follow the `bye`.
                log.warning("the session ended at the broker, and its leases are lost: a new session was opened")
            for callback in self.on_session_lost:
                callback()
        self._epoch = self._session.epoch

    def _reconnect(self, now_ms: int) -> None:
        """Close the current socket, and open one to the endpoint that the session has chosen."""
        session = self._session
        # A failed attempt makes the session choose again, which changes `link` and repeats the loop.
        while session.link != self._link:
            self._link, self._flow = session.link, Flow(now_ms)  # The new connection's byte counters start afresh.
            if self.socket is not None:
                if self.before_close is not None:
                    self.before_close(self.socket)
                self.socket.close()
                self.socket = None

            if session.endpoint is not None:
                try:
                    check_free_files(FILES_PER_CONNECTION)
                    key = session.known_nodes.keys.get(session.endpoint, "")  # The node's public key, if it has one.
                    context = self.context_share.context
                    self.socket = NodeSocket(context, session.endpoint, self._credentials, key, self.ssh_logins)
                except LimitReached as error:
                    session.rejected(error, now_ms)
                except zmq.ZMQError as error:
                    session.disconnected(now_ms, f"{NOT_ATTEMPTED} {session.endpoint}: {error}")
            if self.socket is not None:
                # A new socket signals its events only after they have been read once.
                self.read_events(self.socket, now_ms)
        # Make sure that the timers run in time for the session's next check.
        self.tick_ms = min(self.tick_ms, session.next_ms(now_ms))
