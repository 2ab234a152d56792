"""The client's side of the protocol, without sockets or a clock: what to send, when to repeat it, and where.

The caller (`IoLoop` or a simulation) reports events through `ask`, `connected`, `disconnected`, `receive` and `tick`.
After each event, it calls `send_held`, sends the messages in `sends` and completes the requests in `finished`. When the
number `link` changes, it closes its connection, and connects to `endpoint` unless that is None.

After each reconnect, the session sends all outstanding requests again, in order. They are unchanged, except that a long
poll asks only for the rest of its wait. Requests that change something are "counted": the broker remembers their
replies by sequence number, so nothing is done twice. The sequence number of an abandoned counted request must still be
used, so the session sends a counted `ping` in its place.

When the broker has ended a session, the request that it refused for that reason, and later requests on the same
connection, were certainly not carried out. They are sent again in a new session. Counted requests with an unknown
outcome fail with SessionExpired.
"""

from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from random import Random
from typing import Any

from ...common.errors import (
    Closed,
    InvalidArgument,
    LimitReached,
    NoQuorum,
    NotPrimary,
    PenstockError,
    ProtocolError,
    SessionExpired,
    Timeout,
    TooLarge,
    Unauthenticated,
    from_body,
)
from ...protocol import wire
from ...protocol.large_values import OPS_WITH_STUBS
from ...protocol.refusal_texts import SEQUENCE_GAP_HINT
from ...protocol.users.addresses import Address
from ...protocol.version import CHAINS_PROTOCOL, PROTOCOLS
from .error_messages import with_python_names
from .failure_detector import SILENCE_MS, FailureDetector, SilenceAction
from .known_nodes import KnownNodes
from .merging import WORTHWHILE_JOBS, Merged, Submission
from .node_selection import NodeSelection
from .old_nodes import PROBE, UPGRADE_REQUESTS, judge_hello, judge_probe, make_old_node_error
from .request import RETRY_ELSEWHERE, TEMPORARY, KeptRequest, Request
from .terms import Term, Terms
from .transfers import Transfers
from .window import Window

DROPPED_MS = 3 * SILENCE_MS  # a reply that is overdue by this long counts as lost, even if other replies still arrive
IDLE_CHECK_MS = 60_000
REFRESH_MS = 10_000  # how often to refresh the list of nodes and, during an upgrade, the protocol revision
NEVER_MS = 2**62
OUTAGE_MS = 2_000
WRITES_AHEAD = 3  # With this many write requests in flight, single jobs wait for a reply and are merged.
DELAYED_MS = 100  # A long poll that is sent later than this asks only for the rest of its wait.
WAITING_CHECK_MS = 1_000  # how often to check for expired requests while connecting
ONLY_REPLICAS = "replicas answer, but the primary"  # The command line recognizes an error by these words.


class State(Enum):
    DISCONNECTED = "disconnected"  # the next attempt to connect is at `_retry_ms`
    CONNECTING = "connecting"
    GREETING = "greeting"  # `hello` was sent, and its reply has not arrived yet
    READY = "ready"
    CLOSED = "closed"


READY = State.READY  # a module constant is faster than an enum attribute on this hot path


class Session:
    """The protocol state of one client.

    `epoch` counts the sessions that the client has had at the broker; leases from earlier sessions are lost. `address`
    has the nodes and their keys, if the broker has users.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        hello: Mapping[str, Any],
        retry_for_ms: int,
        random: Random,
        now_ms: int,
        address: Address | None = None,
        machine: str = "",
    ) -> None:
        self.sends: list[list[bytes]] = []  # the messages that the caller has to send
        self.finished: list[Request] = []  # the requests that the caller has to complete
        self.held: dict[str, Merged] = {}  # For each queue, the single jobs that further jobs can still join.
        self.link = 0  # a number that changes whenever the caller has to close or open a connection
        self.endpoint: str | None = None
        self.state = State.DISCONNECTED
        self.id: str | None = None  # the broker's id for the session, or None if there is no session
        self.epoch = 0
        self.terms = Terms()  # the changes of the broker's Raft term, which may reveal a restore from a backup
        # The reply to `hello` replaces these limits.
        self.timeout_ms = 60_000
        self.max_message = 64 * 2**20
        self.max_batch = 10_000
        self.max_value = self.max_body = 0  # the largest value, and the largest body with its values
        self.nodes: set[str] = set()  # the addresses that the broker has announced
        self.files: Mapping[str, Any] | None = None  # where a private broker keeps large values
        self.revision = 1  # the protocol revision that the current node supports
        self.on_ready: Callable[[], None] | None = None  # called whenever a node has accepted `hello`
        self.read_only = bool(hello.get("read_only"))
        self.known_nodes = KnownNodes(endpoints, address, machine)

        self._refresh_ms = NEVER_MS  # when to refresh the list of nodes
        # the authentication error from each endpoint since the last successful `hello`
        self._rejections: dict[str, Unauthenticated] = {}
        self._node_selection = NodeSelection(endpoints, random)
        self._hello = dict(hello)
        self._retry_for_ms = retry_for_ms
        # The first request that a node has refused because it had forgotten the connection, and that connection.
        self._forgotten: tuple[Request, int] | None = None
        self._window = Window()  # the unanswered requests, and the limits on requests in flight
        self._transfers = Transfers()  # allows more time while large messages cross the connection
        self.is_node_old = False  # whether the current node gets only UPGRADE_REQUESTS
        self._probed_hello: Mapping[str, Any] | None = None  # the reply to `hello`, until PROBE has been answered
        self.outstanding = self._window.outstanding  # requests that were sent and have no reply, by sequence number

        self._retry_ms = now_ms  # when to make the next attempt to connect
        self._deadline_ms = 0  # the deadline for connecting or for the reply to `hello`
        self._lost_ms = now_ms  # when the last working connection was lost
        self._sent_ms = now_ms  # when the last message was sent
        self._failure_detector = FailureDetector(self._node_selection.lone, now_ms)
        self.check_ms = self._failure_detector.check_ms  # how often `tick` has to run while a reply is expected
        self._failure_reason = "nobody has answered yet"
        # The reason why a reachable node has not served this client since the connection was lost.
        self._service_error: NoQuorum | LimitReached | None = None
        # The nodes that answered their last attempt in this outage, each with the primary that it named, if any.
        self._answering: dict[str | None, str | None] = {}

    # -- events ----------------------------------------------------------------------------------------------------

    def retry_for(self, retry_for_ms: int) -> None:
        """Change how long requests keep trying to find a node that will serve them."""
        self._retry_for_ms = retry_for_ms

    def ask(self, request: Request, now_ms: int) -> None:
        """Send a request as soon as there is a connection and the limit on requests in flight allows it.

        While the connection is busy, single jobs are held back, so that the jobs of one queue can share a request.
        """
        request.asked_ms = now_ms
        if self.state is State.CLOSED:
            self._finish(request, Closed("the client is closed", "connect again"))
            return
        if self.read_only and request.counted:
            error = InvalidArgument(
                f"this client is read-only, so it cannot send {request.op!r}", "use a client without read_only"
            )
            self._finish(request, error)
            return

        # The connection is busy if messages or jobs are waiting to leave, or a merged request or several writes are in
        # flight. A `Submission` is the request for a single job.
        is_busy = self.sends or self.held or self._window.merged or self._window.writes >= WRITES_AHEAD
        if is_busy and type(request) is Submission and self.state is READY:
            queue = request.args["queue"]
            merged = self.held.get(queue)
            # If the job cannot join the held jobs of its queue, send those, and start a new group with this job.
            if merged is None or not merged.add(request, self.max_batch, self.max_message):
                self.held[queue] = Merged(request)
                if merged is not None:
                    self._start_jobs(merged, WORTHWHILE_JOBS, now_ms)
            return

        if self.held:
            self._start_held_jobs(now_ms, WORTHWHILE_JOBS)  # No other request may overtake the jobs.
        self._start(request, now_ms)

    def send_held(self, now_ms: int) -> None:
        """Send the single jobs that have gathered, unless the broker is still busy with earlier requests."""
        if self._window.writes < WRITES_AHEAD:
            for queue in [name for name in self.held if name not in self._window.merged]:
                self._start(self.held.pop(queue).seal(), now_ms)

    def _start_held_jobs(self, now_ms: int, min_jobs: int = 0) -> None:
        while self.held:
            self._start_jobs(self.held.pop(next(iter(self.held))), min_jobs, now_ms)

    def _start_jobs(self, merged: Merged, min_jobs: int, now_ms: int) -> None:
        """Start one request for these jobs if there are at least `min_jobs`, and otherwise one for each job."""
        for request in (merged.seal(),) if len(merged.members) >= min_jobs else merged.members:
            self._start(request, now_ms)

    def _start(self, request: Request, now_ms: int) -> None:
        if request.deadline_ms is not None:
            self._window.timed.add(request)
        if self.is_node_old and self.state is READY and request.op not in UPGRADE_REQUESTS:
            self._drop(now_ms)  # The reply to the next `hello` decides what becomes of the request.
        if self.state is READY and self._window.can_send(request):
            self._send(request, now_ms)
        else:
            self._window.wait(request)

    def end_wait(self, request: Request, now_ms: int) -> None:
        """Ask the broker to answer a long-polling request now."""
        if request.done or self.read_only or request.args.get("wait_ms") == 0:  # read-only requests never wait
            return
        # if the request is repeated after a reconnect, it must not wait again
        request.args = {**request.args, "wait_ms": 0}
        if request.sequence:  # The request has been sent.
            request.frames = wire.request(request.op, request.sequence, request.args, request.payload)
            if self.state is State.READY:
                self.sends.append(
                    wire.request("end_wait", self._window.free_sequence(), {"sequence": request.sequence})
                )
                self._sent_ms = now_ms

    def connected(self, now_ms: int) -> None:
        """Handle a newly established connection by sending `hello`."""
        if self.state is State.CONNECTING:
            self._send_hello(now_ms)

    def note_movement(self, since_ms: int, now_ms: int) -> None:
        """Record that data has crossed the connection in bulk at some time after `since_ms`."""
        self._failure_detector.on_data_moved(since_ms)
        self._transfers.on_data_moved(since_ms, now_ms)

    def disconnected(self, now_ms: int, why: str) -> None:
        """Handle a connection that was lost or could not be made."""
        if self.state not in (State.DISCONNECTED, State.CLOSED):
            self._failure_reason = why
            self._answering.pop(self.endpoint, None)
            self._record_break(now_ms)
            self._drop(now_ms)

    def rejected(self, error: Unauthenticated | LimitReached, now_ms: int) -> None:
        """Handle a node that refuses this client, or that has an unexpected key.

        Requests fail only once all nodes have refused, because other nodes may already know a new key. After a
        retryable LimitReached, the client keeps trying.
        """
        if self.state in (State.DISCONNECTED, State.CLOSED):
            return
        # LimitReached is about a lack of resources, such as file descriptors, and does not count as a refusal of the
        # key.
        if isinstance(error, LimitReached):
            self._service_error = error
            if not self.epoch and not error.retryable:  # Only a client that has never had a session gives up.
                self._fail_all(error)
            self.disconnected(now_ms, str(error))
            return

        self._rejections[self.endpoint or ""] = error
        self._answering[self.endpoint] = None  # The node has answered, but has named no primary.
        self._failure_reason = str(error)
        if self._rejections.keys() >= {*self._node_selection.endpoints}:  # All nodes have refused.
            self._fail_all(error)
        self._drop(now_ms)

    def receive(self, frames: Sequence[bytes], now_ms: int) -> None:
        """Handle a message from the node. Raises ProtocolError if it is malformed; the caller must then disconnect."""
        sequence, status, body, payload = wire.parse_reply(frames)
        request = self.outstanding.get(sequence)
        if status == wire.PROGRESS:
            self._on_progress(request, body, now_ms)
            return

        if request is None:
            self._failure_detector.on_received(now_ms)
            if sequence == 0 and self.state is State.GREETING:
                self._on_hello_reply(status, body, now_ms)
            elif status == "ok" and "now_ms" in body:  # a reply to a ping
                self.revision = int(body.get("revision", self.revision))
                self._update_nodes(body, now_ms)
            return  # the message answers no outstanding request: it is a reply to `hello` or a ping, or a duplicate

        # Record the reply's time for the timeouts of large transfers, and then finish the request or handle its
        # refusal.
        self._transfers.answered_ms = now_ms
        self._transfers.answered_requested_ms = request.asked_ms
        if status == "ok":
            self._failure_detector.on_answered(now_ms)
            if self._node_selection.outage_start_ms is not None:  # This reply ends an outage.
                self._node_selection.on_served()
            self._window.settle(request)
            if not request.done:  # Otherwise the request has timed out, and the reply comes too late.
                request.body = body
                request.data = payload
                request.done = True
                # A merged request stands for several jobs, each of which gets its part of the reply.
                self.finished += request.distribute() if type(request) is Merged else (request,)
        else:
            self._failure_detector.on_received(now_ms)
            self._on_refused(request, with_python_names(from_body(status, body), request.args), now_ms)

        # The reply may have made room for requests that wait.
        if self._window.waiting or self._window.waiting_to_park:
            self._send_waiting(now_ms)

    def tick(self, now_ms: int) -> None:
        """Reconnect, ping or time out requests as needed. Call this no later than `next_ms`."""
        if self.state is State.CLOSED:
            return

        self._start_held_jobs(now_ms)  # From now on, the timeouts below apply to these jobs.
        self._fail_overdue(now_ms)
        if self.state is State.READY:
            self._tick_ready(now_ms)
            return

        # Without a working connection, connect once the pause is over, or give up an attempt that takes too long.
        self._fail_unserved(now_ms)
        if self.state is State.DISCONNECTED:
            if now_ms >= self._retry_ms:
                self._connect(now_ms)
        elif now_ms >= self._deadline_ms:
            self._failure_reason = f"{self.endpoint} did not accept the connection in time"
            self._answering.pop(self.endpoint, None)
            self._drop(now_ms, silent=True)

    def close(self, error: PenstockError) -> None:
        """End the session, and fail all unanswered requests with `error`."""
        self.state = State.CLOSED
        self._disconnect()
        self._start_held_jobs(self._sent_ms)
        for request in self._window.list_unanswered():
            self._finish(request, error)
        self._window.clear()

    def next_ms(self, now_ms: int) -> int:
        """Return the latest time at which `tick` must run."""
        # `timed` has the requests with a deadline. The earliest deadline limits the time in every open state.
        deadline_ms = min((request.deadline_ms or 0 for request in self._window.timed), default=now_ms + IDLE_CHECK_MS)
        match self.state:
            case State.READY:
                interval_ms = self.check_ms if self.outstanding else IDLE_CHECK_MS
                # After a third of the session's timeout, a ping has to keep the session alive.
                return min(deadline_ms, self._sent_ms + self.timeout_ms // 3, now_ms + interval_ms, self._refresh_ms)
            case State.DISCONNECTED:
                return min(deadline_ms, self._retry_ms)
            case State.CONNECTING | State.GREETING:
                return min(deadline_ms, self._deadline_ms, now_ms + WAITING_CHECK_MS)
            case State.CLOSED:
                return now_ms + IDLE_CHECK_MS

    # -- connections -----------------------------------------------------------------------------------------------

    def _connect(self, now_ms: int) -> None:
        self.link += 1
        self.endpoint = self._node_selection.take(now_ms)
        self.sends.clear()
        self.state = State.CONNECTING
        self.is_node_old = False
        self._probed_hello = None
        self._deadline_ms = now_ms + self._failure_detector.handshake_ms(now_ms - self._lost_ms)

    def _record_break(self, now_ms: int) -> None:
        if self.state is READY:
            self._transfers.record_break(self.endpoint, self.outstanding.values(), now_ms)

    def _drop(self, now_ms: int, silent: bool = False) -> None:
        """Give up the current connection, and connect to the next node, either at once or after a pause.

        `silent` means that the node did not answer in time.
        """
        was_ready = self.state is State.READY
        self.state = State.DISCONNECTED
        if was_ready:
            self._lost_ms = now_ms
            self._fail_single_node_requests()

        self._disconnect()
        pause_ms = self._node_selection.on_failed(now_ms, was_ready=was_ready, silent=silent)
        self._retry_ms = now_ms + pause_ms
        if pause_ms == 0:
            self._connect(now_ms)

    def _disconnect(self) -> None:
        self.link += 1
        self.endpoint = None
        self.sends.clear()

    def _send_hello(self, now_ms: int) -> None:
        self.state = State.GREETING
        self._deadline_ms = now_ms + self._failure_detector.connect_ms(now_ms - self._lost_ms)
        args = self._hello if self.id is None else {**self._hello, "session": self.id}
        self.sends.append(wire.request("hello", 0, args if self.is_node_old else {**args, "progress": True}))

    def _on_hello_reply(self, status: str, body: Mapping[str, Any], now_ms: int) -> None:
        """Handle the reply to `hello` or PROBE: start serving requests, ask again, or leave the node."""
        if self._probed_hello is not None:
            self.is_node_old = judge_probe(body)
            self._enter_ready(self._probed_hello, now_ms)
        elif status == "SessionExpired" and self.id is not None:
            # The old session is gone, so ask for a new one.
            self._expire(None)
            self._send_hello(now_ms)
        elif status == "InvalidArgument" and not self.is_node_old:
            # A node before 0.7.0 refuses the argument `progress`.
            self.is_node_old = True
            self._send_hello(now_ms)
        elif status == "ok":
            self._forgotten = None  # The session goes on, so an earlier refusal no longer matters.
            is_node_old = judge_hello(body, self.read_only)
            if is_node_old is None:
                self._probed_hello = body
                self.sends.append(wire.request(PROBE, 0, {}))
            else:
                self.is_node_old = is_node_old
                self._enter_ready(body, now_ms)
        else:
            self._leave_node(from_body(status, body), now_ms)

    def _leave_node(self, error: PenstockError, now_ms: int) -> None:
        """Give up a node that does not serve this client. Unless the error is temporary, fail all requests with it."""
        self._failure_reason = str(error)
        if error.code in TEMPORARY:
            if isinstance(error, NoQuorum | LimitReached):
                self._service_error = error
            self._follow_redirect(error)
        else:
            self._fail_all(error)
        self._drop(now_ms)

    def _enter_ready(self, body: Mapping[str, Any], now_ms: int) -> None:
        """Adopt the session and the limits from a successful reply to `hello`, and send all unanswered requests.

        Raises ProtocolError if the reply is malformed.
        """
        try:
            session = body["session"]
            last_sequence = int(body["last"])  # the last counted request that the broker has carried out
            self._adopt_settings(body)
            term = self.terms.note(body.get("term"))  # the broker's Raft term if it has changed, or else None
        except (KeyError, TypeError, ValueError) as error:
            raise ProtocolError(f"the reply to hello has a missing or wrong field: {error}") from error

        self._update_nodes(body, now_ms)
        self._rejections.clear()
        self._answering.clear()
        if session != self.id:  # The broker has started a new session.
            if not isinstance(session, str):
                raise ProtocolError(f"the answer to hello has the session {session!r}")
            self.id = session
            self.epoch += 1
            self._window.count_from(last_sequence + 1)

        unanswered_ops = {request.op for request in self._window.list_unanswered() if not request.done}
        if self.is_node_old and not unanswered_ops <= UPGRADE_REQUESTS:
            self._leave_node(make_old_node_error(is_replicated=len(body.get("nodes", ())) > 1), now_ms)
            return

        self.state = State.READY
        self._sent_ms = now_ms
        self._service_error = None

        self._fail_hopeless(last_sequence)
        if term is not None:
            self._end_polls_after_restore(term)
        self._resend_outstanding(now_ms)
        self._send_waiting(now_ms)
        if self.on_ready is not None:
            self.on_ready()

    def _adopt_settings(self, body: Mapping[str, Any]) -> None:
        """Take the limits, the protocol revision and the announced nodes from a reply to `hello`."""
        limits = body["limits"]
        self._window.size, self._window.parked_max = int(limits["window"]), int(limits["parked"])
        self.timeout_ms = int(limits["session_timeout_ms"])
        self.max_message, self.max_batch = int(limits["max_message"]), int(limits["max_batch"])
        self.max_value, self.max_body = int(limits.get("max_value", 0)), int(limits.get("max_body", 0))
        # The directory of a private broker's large values is of no use through SSH.
        self.files = body.get("files") if (self.endpoint or "").startswith(("ipc://", "tcp://")) else None
        self.revision = int(body.get("revision", 1))
        self.nodes = {*filter(None, (body.get("primary"), *body.get("nodes", ())))}
        self._window.frame_max = self.max_message
        self._window.takes_chains = self.revision >= PROTOCOLS[CHAINS_PROTOCOL].revision

    def _fail_hopeless(self, last_sequence: int) -> None:
        """Fail the large requests that keep failing to cross the network, unless the broker has carried them out."""
        for request, size_error in self._transfers.take_hopeless(self.endpoint):
            was_carried_out = 0 < request.sequence <= last_sequence  # Only counted requests have positive numbers.
            if self.outstanding.get(request.sequence) is request and not was_carried_out:
                self._give_up(request, size_error)

    def _end_polls_after_restore(self, new_term: Term) -> None:
        """Keep long polls for a table's changes from waiting at a log position that a restore has taken back."""
        for request in self._window.list_unanswered():
            # A new term that starts at or before the poll's position reveals a restore from a backup.
            if request.op == "rows_changes" and request.args["after"] >= new_term.start:
                request.args = {**request.args, "wait_ms": 0}
                request.frames = wire.request(request.op, request.sequence, request.args, request.payload)

    def _resend_outstanding(self, now_ms: int) -> None:
        """Send the outstanding requests again, in order, with each long poll shortened to the rest of its wait."""
        for request in self._window.outstanding.values():
            request.sent_ms = now_ms
            if request.wait_ms and not request.done and self._shorten_wait(request, now_ms):
                request.frames = wire.request(request.op, request.sequence, request.args, request.payload)
            self.sends.append(request.frames)

    def _update_nodes(self, body: Mapping[str, Any], now_ms: int) -> None:
        """Update the list of nodes from a reply to `hello` or `ping`.

        Also schedule another ping if the list of nodes or the broker's protocol revision may still change.
        """
        # A read-only client sticks to the nodes that it was given.
        follows_nodes = "keys" in body and bool(self.known_nodes.keys) and not self.read_only
        if follows_nodes:
            self.known_nodes.learn(body)
            self._node_selection.endpoints = [*self.known_nodes.keys]
        self._refresh_ms = now_ms + REFRESH_MS if follows_nodes or self.revision < wire.REVISION else NEVER_MS

    # -- requests --------------------------------------------------------------------------------------------------

    def _send_waiting(self, now_ms: int) -> None:
        while self.state is State.READY and (request := self._window.next()) is not None:
            self._send(request, now_ms)

    def _send(self, request: Request, now_ms: int) -> None:
        """Give a request a sequence number, and add it to `sends`. The request fails if it is invalid or too large."""
        if request.op in OPS_WITH_STUBS:
            # With a limit of 0 for inline values, the node replies with stubs, which refer to large values.
            request.args = {**request.args, "inline_max": 0}
        if request.wait_ms:
            self._shorten_wait(request, now_ms)
        try:
            self.sends.append(self._window.send(request, self.link, now_ms))
        except (InvalidArgument, TooLarge) as error:
            self._fail_or_split(request, error, now_ms)
        else:
            self._sent_ms = now_ms

    def _shorten_wait(self, request: Request, now_ms: int) -> bool:
        """Make a delayed long poll end when it would have ended anyway, and return whether its arguments changed.

        Otherwise its reply would come after its deadline.
        """
        if now_ms - request.asked_ms < DELAYED_MS or not request.args.get("wait_ms"):
            return False
        request.args = {**request.args, "wait_ms": max(0, request.asked_ms + request.wait_ms - now_ms)}
        return True

    def _on_progress(self, request: Request | None, notice: Mapping[str, Any], now_ms: int) -> None:
        """Handle the node's notice about a large reply to this request, or else about a slow commit."""
        if self.state is READY:
            self.note_movement(now_ms, now_ms)
            if request is not None:
                self._transfers.record_reply_size(request, int(notice["bytes"]))
                request.announce(notice)

    def _finish(self, request: Request, error: PenstockError) -> None:
        self._window.timed.discard(request)
        if not request.done:
            request.done = True
            request.error = error
            self.finished += request.distribute() if type(request) is Merged else (request,)

    def _fail_or_split(self, request: Request, error: PenstockError, now_ms: int) -> None:
        """Fail a refused request. If it has several jobs, and certainly none was stored, send each job by itself."""
        if type(request) is not Merged or request.done or isinstance(error, ProtocolError):
            self._finish(request, error)
            return
        self._window.timed.discard(request)
        self._window.timed.update(job for job in request.members if job.deadline_ms is not None)
        self._window.waiting.extendleft(reversed(request.members))
        self._send_waiting(now_ms)

    def _on_refused(self, request: Request, error: PenstockError, now_ms: int) -> None:
        """Handle a node's error reply: reconnect and repeat the request if that may help, and otherwise fail it."""
        if error.hint == wire.HELLO_FIRST and self.id is not None:
            # A node that is elected again has forgotten its connections, but not their sessions. So reconnect, and try
            # to resume the session. If that fails, `_expire` needs to know which request was refused first.
            self._forgotten = request, self.link
            self._drop(now_ms)
        elif error.code == "SessionExpired" or error.hint == wire.HELLO_FIRST:
            # When the broker ends a session, it also forgets the session's connection, so reconnect.
            self._expire(request)
            self._drop(now_ms)
        elif error.hint == SEQUENCE_GAP_HINT:
            # The broker was restored from a backup, which has an earlier state of this session.
            self._expire(None)  # No request is known to have been refused for an expired session.
            self._drop(now_ms)
        elif error.code in RETRY_ELSEWHERE:  # nothing was done, and the sequence number is still unused
            self._retry_elsewhere(request, error, now_ms)
        else:
            self._window.settle(request)
            self._fail_or_split(request, error, now_ms)

    def _retry_elsewhere(self, request: Request, error: PenstockError, now_ms: int) -> None:
        if request.refused_ms is None:
            request.refused_ms = now_ms
        if now_ms - request.refused_ms >= self._retry_ms_of(request) and type(request) is not KeptRequest:
            self._give_up(request, self._explain_redirects(request, error, now_ms))
        self._failure_reason = str(error)
        self._follow_redirect(error)
        self._drop(now_ms)

    def _follow_redirect(self, error: PenstockError) -> None:
        """Try the primary next, if this error names it."""
        if isinstance(error, NotPrimary) and self.known_nodes.is_elsewhere(error):
            self._service_error = NoQuorum(
                f"the primary is at {error.endpoint} on the machine of {self.endpoint}, and not on this one",
                "give endpoints that reach all nodes from this machine, for example through tunnels",
            )
        self._answering[self.endpoint] = primary = self.known_nodes.primary_of(error)
        self._node_selection.on_refused(primary)

    def _explain_redirects(self, request: Request, error: PenstockError, now_ms: int) -> PenstockError:
        """Return `error`, or NoQuorum if the nodes kept redirecting the request to each other."""
        if not isinstance(error, NotPrimary) or request.refused_ms is None:
            return error
        waited_s = (now_ms - request.refused_ms) / 1000
        return NoQuorum(
            f"{request.op!r} found no primary within {waited_s:.3g} s: {error.message}",
            "the nodes keep holding elections: check their logs, and whether their machines are overloaded",
        )

    def _expire(self, refused: Request | None) -> None:
        """Handle a session that the broker has ended, so that the next `hello` starts a new one.

        Requests with an unknown outcome fail with SessionExpired, and the others will be sent again. `refused` is the
        request that got the SessionExpired error, or None if no request got it.
        """
        error = SessionExpired(
            "the session ended before the answer came: the request may or may not have been carried out",
            "check whether it was done before you repeat it",
        )
        # If a node had forgotten the connection earlier, the request that it refused then is the first refused one.
        for request in self._window.expire(*(self._forgotten or (refused, self.link))):
            self._finish(request, error)
        # A `KeptRequest` is about leases of the old session, so it must not be sent in the new one.
        for request in self._window.list_unanswered():
            if type(request) is KeptRequest:
                self._give_up(request, error)
        self.id = None

    # -- timeouts --------------------------------------------------------------------------------------------------

    def _tick_ready(self, now_ms: int) -> None:
        """Check a working connection: ping the node if necessary, and reconnect if a reply is lost or it is silent."""
        # A ping keeps the session alive, and its reply refreshes the list of nodes.
        if now_ms - self._sent_ms >= self.timeout_ms // 3 or now_ms >= self._refresh_ms:
            self._probe(now_ms)

        # Check for a lost reply. Large messages in transit give the node more time. With `parked`, the reply to a long
        # poll is due only when its wait is over.
        grace_ms = self._transfers.compute_grace(self.outstanding.values())
        oldest_due_ms = self._window.find_oldest_due_ms(now_ms, parked=True)
        lost_after_ms = self._transfers.extend(oldest_due_ms, DROPPED_MS + grace_ms)
        if now_ms > lost_after_ms:
            # Drop the connection, because reconnecting sends all outstanding requests again.
            self.disconnected(now_ms, f"{self.endpoint} left a request unanswered")
            return

        # Check for a silent node. Unless it is the only node (`lone`), a long poll counts as due at once, so that a
        # frozen primary is noticed early.
        match self._failure_detector.judge(
            self._window.find_oldest_due_ms(now_ms, parked=self._node_selection.lone), now_ms, grace_ms
        ):
            case SilenceAction.PROBE:
                self._probe(now_ms)
            case SilenceAction.LEAVE:
                self._failure_reason = f"{self.endpoint} has been silent"
                self._record_break(now_ms)
                self._drop(now_ms, silent=True)
            case SilenceAction.WAIT:
                pass

    def _probe(self, now_ms: int) -> None:
        self.sends.append(wire.request("ping", self._window.free_sequence(), {}))
        self._sent_ms = now_ms
        self._refresh_ms = max(self._refresh_ms, now_ms + REFRESH_MS)

    def _fail_overdue(self, now_ms: int) -> None:
        """Fail the requests whose deadline has passed with Timeout.

        A request with `patience_ms` gets a later deadline instead, as long as large messages are crossing the
        connection. It never outlasts the caller's own deadline, `last_ms`.
        """
        overdue = [
            request
            for request in self._window.timed
            if request.deadline_ms is not None and now_ms >= request.deadline_ms
        ]
        grace_ms = self._transfers.compute_grace(self.outstanding.values()) if overdue else 0
        for request in overdue:
            if request.patience_ms and self.state is READY:
                # The reply is due after the request's own wait, and may be late by its patience and the grace for
                # transfers.
                later_ms = self._transfers.extend(request.asked_ms + request.wait_ms, request.patience_ms + grace_ms)
                request.deadline_ms = min(later_ms, request.last_ms or NEVER_MS)
                if request.deadline_ms > now_ms:
                    continue
            waited_s = (now_ms - request.asked_ms) / 1000
            self._give_up(
                request, Timeout(f"no answer to {request.op!r} within {waited_s:.3g} s", self._describe_disconnection())
            )

    def _fail_unserved(self, now_ms: int) -> None:
        """Fail the requests that have been without a connection for `retry_for`."""
        for request in self._window.list_unanswered():
            is_late = now_ms - max(self._lost_ms, request.asked_ms) >= self._retry_ms_of(request)
            if is_late and not request.done and type(request) is not KeptRequest:
                self._give_up(request, self._make_unserved_error(request))

    def _describe_unreachable(self) -> str:
        """Describe a primary that replicas name but that does not answer, or return "" if there is none."""
        for primary in map(self._answering.get, self._node_selection.endpoints):
            if primary and primary not in self._answering and not isinstance(self._service_error, LimitReached):
                return f"{ONLY_REPLICAS} at {primary} does not"
        return ""

    @property
    def missing(self) -> str:
        """A description of what the disconnected client is waiting for, for use in a warning."""
        if unreachable := self._describe_unreachable():
            return f"no service ({unreachable})"
        names = ", ".join(self._node_selection.endpoints)
        return (
            f"no broker at {names}"
            if self._service_error is None
            else f"no service at {names} ({self._service_error.message})"
        )

    def measure_outage(self, now_ms: int) -> int:
        """Return for how many milliseconds the client has been without a broker."""
        return 0 if self.state in (READY, State.CLOSED) else now_ms - self._lost_ms

    def describe_outage(self, now_ms: int) -> str:
        """Return a warning if a client that was connected has been without a broker for OUTAGE_MS, or else ""."""
        if not self.epoch or self.measure_outage(now_ms) < OUTAGE_MS:
            return ""
        return f"{self.missing} for {(now_ms - self._lost_ms) // 1000} s: the client keeps waiting"

    def _retry_ms_of(self, request: Request) -> int:
        return max(self._retry_for_ms, request.outage_ms)

    def _make_unserved_error(self, request: Request) -> PenstockError:
        """Return the error for a request that has found no node to serve it within `retry_for`.

        The most specific known cause is reported: an unreachable primary, a limit, a missing primary, a refused login,
        or else that no broker answers.
        """
        op = request.op
        waited_s = self._retry_ms_of(request) / 1000
        names = ", ".join(self._node_selection.endpoints)
        # Replicas name a primary that does not answer. A refused login is reported instead, unless a node has also
        # given a reason for not serving (`_service_error`).
        if (unreachable := self._describe_unreachable()) and (self._service_error or not self._rejections):
            error_class = Timeout if self._service_error is None else NoQuorum
            hint = "check that the primary runs, and that the network and firewalls let this machine reach it"
            return error_class(f"{op!r} reached no primary within {waited_s:g} s: {unreachable}", hint)

        if isinstance(self._service_error, LimitReached):
            # A client that has never connected gets the LimitReached error. Other clients get a retryable Timeout
            # below.
            if not self.epoch:
                return self._service_error
        elif self._service_error is not None:
            message = f"{op!r} found no primary within {waited_s:g} s: {self._service_error.message}"
            return NoQuorum(message, self._service_error.hint)
        for rejection in self._rejections.values():  # Return the first authentication error, if there is one.
            return rejection

        reason = f"{self._failure_reason}; " if self._failure_reason else ""
        remedy = "does a broker run there, and is the network up? `penstock serve` and `penstock up` start a broker"
        return Timeout(f"{op!r} found no broker at {names} within {waited_s:g} s", reason + remedy)

    def _fail_single_node_requests(self) -> None:
        """Fail the requests that are meant for one specific node, because its connection is lost."""
        for request in [candidate for candidate in self._window.outstanding.values() if candidate.single]:
            self._window.settle(request)
            self._finish(request, Closed(f"{self.endpoint}: the connection was lost before the answer came"))

    def _describe_disconnection(self) -> str:
        return (
            ""
            if self.state is State.READY
            else f"not connected: {self._describe_unreachable() or self._failure_reason}"
        )

    def _give_up(self, request: Request, error: PenstockError) -> None:
        self._finish(request, error)
        self._window.abandon(request)

    def _fail_all(self, error: PenstockError) -> None:
        for request in self._window.list_unanswered():
            if not request.done:
                self._give_up(request, error)
