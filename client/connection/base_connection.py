"""The logic that `Connection` (for threads) and `AsyncConnection` (for an event loop) share.

A client and its producers, consumers and jobs send all requests over one connection. Their logic is written once, as
generators of requests ("steps"), and the two connection classes differ only in how they wait.
"""

import logging
import random
import threading
import weakref
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, Self

from ...common.errors import Closed, InvalidArgument, PenstockError
from ...common.sockets.curve import raw
from ...common.sockets.machine import network_id
from ...common.sockets.open_files import check_free_files
from ...common.sockets.shared_context import forget_context
from ...protocol.message_options import NO_TENANT
from ...protocol.version import KEEPING_PROTOCOL, PROTOCOLS
from ..session.request import PatientRequest, Request
from ..session.session import Session, State
from ..types.info import Staleness
from . import clock
from .credentials import Credentials
from .forks import after_fork_in_child, notice_fork
from .io_loop import IoLoop
from .steps import Steps, Wait

if TYPE_CHECKING:
    from ..tracing import Tracing

IMPATIENT_SLACK_MS = 500
CALL_SLACK_MS = 30_000  # how much longer than `retry_for` a request waits for a connected broker that does not reply
BYE_S = 2.0
FILES_PER_CLIENT = (
    20  # the file descriptors that a process's first client needs; each later client needs under half as many
)
SILENT_S = 2.0  # `reach` logs a warning after this many seconds without an answer
SSH_PROMPT_MIN_MS = 2_000  # if `retry_for` is shorter, as in shell completion, ssh must not prompt for a password
# If `retry_for` is shorter, `reach` does not warn that it is still waiting, because its error comes soon.
WAIT_WARNING_MIN_MS = 10_000
ENDLESS_MS = 365 * 86_400_000  # A client that retries for this long has no limit worth mentioning.
FOREVER_MS = 100 * ENDLESS_MS  # This stands for `retry_for=None`.
LONG_OUTAGE_MS = 25_000  # The default of `retry_for`.

Consistency = Literal["primary", "local"]

log = logging.getLogger("penstock.connecting")


class BaseConnection(ABC):
    """A client's connection to the broker, with one session. Some methods require the caller to hold `lock`."""

    def __init__(
        self,
        endpoints: Sequence[str],
        hello: Mapping[str, Any],
        retry_for_ms: int,
        credentials: Credentials | None = None,
    ) -> None:
        notice_fork()
        self.lock = threading.RLock()
        self.dead: PenstockError | None = None  # the error that all calls raise once the connection has ended
        self.retry_for_ms = retry_for_ms
        # if true, a connected broker that does not reply times out as fast as an unreachable broker
        self.is_impatient = False
        self.has_patient_waits = False  # Whether a wait for a result outlasts LONG_OUTAGE_MS despite `retry_for`.
        self.staleness: Staleness | None = None  # how old the data of the latest read with `consistency="local"` was
        # `_seen` is the highest log index at which this client has read or written a table. Later reads must not return
        # older data. `_seen_terms` is the session's count of terms at that time, with which `seen` detects a restore.
        self._seen = self._seen_terms = 0
        self.compared_rates: set[tuple[str, str]] = set()  # the (queue, rate) pairs that were checked at submission
        self.user_name = ""  # the owner of this client's large values, once it is known
        self.claims: Counter[str] = Counter()  # how many parts of the program need the claim on each large value
        token_address = None if credentials is None else credentials.token.address

        self.session = Session(
            endpoints, hello, retry_for_ms, random.Random(), self.now_ms(), token_address, network_id()
        )
        self.credentials = credentials
        self.tracing: Tracing | None = None  # None if tracing is off
        self.tracker: object = None  # None until the client has a consumer; `find_tracker` gives it its type
        self._endpoints = list(endpoints)
        self._hello = dict(hello)  # `hello` has the arguments that open a session
        self.name: str = self._hello.get("client", "")
        self._local: Self | None = None  # the second connection, for reads with `consistency="local"`

        self._io_loop = IoLoop(self.session, credentials)
        self._io_loop.ssh_logins.may_ask = retry_for_ms >= SSH_PROMPT_MIN_MS
        self._io_loop.logs_outages = retry_for_ms == FOREVER_MS
        self.timers = self._io_loop.timers
        self.on_session_lost = self._io_loop.on_session_lost
        _connections.add(self)

    now_ms = staticmethod(clock.now_ms)

    # -- requests --------------------------------------------------------------------------------------------------

    @abstractmethod
    def ask(self, request: Request) -> None:
        """Send a request without waiting for the reply. The lock must be held."""

    @abstractmethod
    def listen(self) -> None:
        """Receive any pending replies, unless another thread is already doing so. The lock must be held."""

    @abstractmethod
    def end_wait(self, request: Request) -> None:
        """Ask the broker to answer a long-polling request now. The lock must be held."""

    @abstractmethod
    def hurry(self, at_ms: int) -> None:
        """Make sure that the timers run no later than `at_ms`. The lock must be held."""

    @abstractmethod
    def notify(self) -> None:
        """Make all waiting threads or tasks check their conditions again. The lock must be held."""

    def tell(self, request: Request) -> None:
        """Send a request, and ignore its reply. The lock must not be held."""
        self.check()
        with self.lock:
            self.ask(request)

    def reach(self) -> Steps[None]:
        """Wait until a node serves this client.

        If that takes long, log one warning, because a program that starts before its broker would otherwise seem to
        hang.
        """
        # If the broker is reached through SSH, wait for the login first. Then send a ping, without waiting for its
        # reply.
        yield from self._io_loop.ssh_logins.wait_for_login(self._endpoints)
        request = Request("ping", {})
        self.limit(request)
        self.tell(request)

        if self.retry_for_ms >= WAIT_WARNING_MIN_MS:
            is_answered = yield Wait(lambda: request.done, SILENT_S)
            if not is_answered:
                is_endless = self.retry_for_ms >= ENDLESS_MS
                how_long = "until the broker is back" if is_endless else f"up to {self.retry_for_ms / 1000:g} s"
                # `missing` says what has not answered.
                log.warning("%s yet: waiting %s", self.session.missing, how_long)

        # The ping ends with a reply or at its deadline. Raise its error, if any, with a hint about a failed SSH login.
        yield Wait(lambda: request.done)
        request.error = self._io_loop.ssh_logins.add_failure_hint(request.error)
        self._check_reply(request)

    def retry_for(self, retry_for_ms: int) -> None:
        """Change how long requests keep trying to find a node that will serve them."""
        self.retry_for_ms = retry_for_ms
        self.session.retry_for(retry_for_ms)

    def log_outages(self) -> None:
        """Log a warning whenever the broker is away for more than a few seconds."""
        self._io_loop.logs_outages = True

    def check(self) -> None:
        """Raise Closed if the client is closed, or was created before a fork."""
        notice_fork()
        if self.dead is not None:
            raise self.dead

    @property
    def stands(self) -> bool:
        """Whether there is a working connection, as far as the session knows."""
        return self.session.state is State.READY

    @property
    def knows_id_tenants(self) -> bool:
        """Whether the broker records the tenant of each deduplication id."""
        return self.session.revision >= PROTOCOLS[KEEPING_PROTOCOL].revision

    @property
    def knows_task_rates(self) -> bool:
        """Whether the broker gives a queue the rate limit that a pool declares for its task."""
        return self.session.revision >= PROTOCOLS[KEEPING_PROTOCOL].revision

    @property
    def knows_environments(self) -> bool:
        """Whether the broker takes the environments of pools, and passes them on in replies to `job_find`."""
        return self.session.revision >= PROTOCOLS[KEEPING_PROTOCOL].revision

    @property
    def knows_event_outlines(self) -> bool:
        """Whether the broker can leave an event to another version of its handler."""
        return self.session.revision >= PROTOCOLS[KEEPING_PROTOCOL].revision

    @property
    def lists_dead_letters(self) -> bool:
        """Whether the broker has the operation `dead_letters`."""
        return self.session.revision >= PROTOCOLS[KEEPING_PROTOCOL].revision

    def blocks_application(self) -> bool:
        """Return whether none of the application's code can run while the current call waits for the broker."""
        return False

    def build_tenant_filter(self, append_args: Mapping[str, Any]) -> dict[str, str]:
        """Return the argument with which `job_find` finds only jobs of the same tenant as an `append` request."""
        return {"tenant": append_args.get("tenant", NO_TENANT)} if self.knows_id_tenants else {}

    @property
    def has_long_outage(self) -> bool:
        """Whether a client with `retry_for=None` is still waiting where other clients would have given up."""
        return self.retry_for_ms == FOREVER_MS and self.session.measure_outage(self.now_ms()) >= LONG_OUTAGE_MS

    def limit(self, request: Request) -> None:
        """Give a request a deadline, so that its caller cannot wait forever. An earlier deadline stays in force.

        A `PatientRequest` gets no deadline, unless the connection `is_impatient`.
        """
        if not self.is_impatient and isinstance(request, PatientRequest):
            return
        # A long poll (it has `wait_ms`) that changes nothing (it is not `counted`) may outlast an outage longer than
        # `retry_for`. `outage_ms` is the outage that this request tolerates.
        if self.has_patient_waits and request.wait_ms and not request.counted:
            request.outage_ms = LONG_OUTAGE_MS

        slack_ms = IMPATIENT_SLACK_MS if self.is_impatient else CALL_SLACK_MS
        timeout_ms = max(self.retry_for_ms, request.outage_ms) + slack_ms
        # `patience_ms` is how long the reply may be overdue, or 0 if it is not set. Keep a shorter value that the
        # caller has set.
        if not 0 < request.patience_ms < timeout_ms:
            request.patience_ms = timeout_ms

        deadline_ms = self.now_ms() + request.wait_ms + request.patience_ms
        request.deadline_ms = deadline_ms if request.deadline_ms is None else min(request.deadline_ms, deadline_ms)

    def _check_reply(self, request: Request) -> Request:
        """Return an answered request, or raise its error.

        If the reply says how old its data is, record that in `staleness`.
        """
        if request.error is not None:
            raise request.error
        if "lag_ms" in request.body:
            self.staleness = Staleness(request.body["applied"], request.body["lag_ms"])
        return request

    # -- local reads -----------------------------------------------------------------------------------------------

    def saw(self, entry: int) -> None:
        """Record that the client has read or written tables as of this log index."""
        with self.lock:
            self._seen = max(self.seen, entry)
            self._seen_terms = self.session.terms.count

    @property
    def seen(self) -> int:
        """The highest log index from `saw` that no restore has taken back."""
        return self.session.terms.rewind(self._seen_terms, self._seen)

    def local(self) -> Self:
        """Return the read-only connection for reads with `consistency="local"`, creating it on first use.

        The caller must not hold the lock. Raises LimitReached if this process has too few file descriptors left.
        """
        self.check()
        if self.session.read_only:
            return self
        with self.lock:
            if self._local is None:
                check_free_files(FILES_PER_CLIENT)
                self._local = self.open_another(read_only=True)
            return self._local

    def open_another(self, **hello: Any) -> Self:
        """Return a new connection to the same broker, with the same settings and credentials."""
        return type(self)(self._endpoints, self._hello | hello, self.retry_for_ms, self.credentials)

    def reader(self, consistency: Consistency) -> Self:
        """Return the connection for reads with this consistency. Raises InvalidArgument for an unknown value."""
        if consistency not in ("primary", "local"):
            raise InvalidArgument(f"consistency is {consistency!r}", 'give "primary" or "local"')
        return self if consistency == "primary" else self.local()

    @property
    def last_staleness(self) -> Staleness | None:
        """How old the data of the latest read with `consistency="local"` was, or None before the first local read."""
        return self.staleness if self._local is None else self._local.staleness

    # -- the end ---------------------------------------------------------------------------------------------------

    def bye(self) -> Steps[None]:
        """End the session at the broker, if the client is connected. Wait at most BYE_S for the reply."""
        if self.dead is None and self.stands and not self.session.read_only:
            request = Request("bye", {})
            self._io_loop.is_closing = True
            # Revoking the client's own login key also ends the session.
            if self.credentials is not None and self.credentials.is_own:
                request = Request("key_remove", {"public": raw(self.credentials.keys.public)})
            self.tell(request)
            yield Wait(lambda: request.done, BYE_S)

    @abstractmethod
    def end(self) -> None:
        """Disconnect, and fail unanswered requests with Closed. This is idempotent. The lock must not be held."""

    def forked(self) -> None:
        """Disable this connection in the child of a fork, since its sockets and thread belong to the parent.

        The lock is reset, because the parent's thread may have held it.
        """
        self.lock._at_fork_reinit()  # type: ignore[attr-defined]  # of the standard library, whose locks do so, too
        self.dead = Closed("this client was made in the parent process", "connect again after the fork")


_connections: weakref.WeakSet[BaseConnection] = weakref.WeakSet()


def has_connections() -> bool:
    """Return whether this process has a connection to a broker."""
    return bool(_connections)


def _after_fork_in_child() -> None:
    for connection in list(_connections):
        connection.forked()


after_fork_in_child(_after_fork_in_child)
after_fork_in_child(forget_context)
