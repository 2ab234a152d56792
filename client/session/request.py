"""One request of a client and its answer."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ...common.errors import PenstockError
from ...protocol.buffers import Chain
from ...protocol.operations import COUNTED

# After these errors, nothing was done and the sequence number is unused, so the request can be retried on any node.
RETRY_ELSEWHERE = frozenset({"NotPrimary", "NoQuorum", "Closed"})
TEMPORARY = RETRY_ELSEWHERE | {"StorageFull", "LimitReached", "Timeout"}  # errors after which `hello` is retried


class Request:
    """A request and, once it is `done`, its reply: `body` and the payload `data`, or `error`.

    Attributes:
        counted: Whether the request changes something. Its sequence number then makes a repeat harmless.
        wait_ms: How long the request may wait at the broker.
        deadline_ms: When the request fails with Timeout. A large transfer can postpone it if there is `patience_ms`.
        overdue_max_ms: How long the reply may be overdue while no data moves, or 0.
        outage_ms: How long the request outlasts an outage, if that is longer than the session's `retry_for`.
        last_ms: The caller's own deadline, which nothing postpones, or None.
        single: If true, the request fails instead of being repeated when its connection is lost.
        then: A callback that runs once when the request is done, in the thread that received the reply.
        orphaned: A function that returns the requests that undo this request if its caller was cancelled.
    """

    __slots__ = (
        "__weakref__", "args", "asked_ms", "body", "counted", "data", "deadline_ms", "done", "error", "frames",
        "last_ms", "link", "op", "orphaned", "outage_ms", "patience_ms", "payload", "refused_ms", "sent_ms", "sequence",
        "single", "then", "wait_ms",
    )  # fmt: skip

    def __init__(
        self,
        op: str,
        args: Mapping[str, Any],
        payload: bytes | Chain | None = None,
        *,
        wait_ms: int = 0,
        deadline_ms: int | None = None,
        single: bool = False,
        then: Callable[[Request], None] | None = None,
        orphaned: Callable[[Request], Sequence[Request]] | None = None,
    ) -> None:
        self.op = op
        self.args = args
        self.payload = payload
        self.counted = op in COUNTED
        self.wait_ms = wait_ms
        self.deadline_ms = self.last_ms = deadline_ms
        self.patience_ms = self.outage_ms = 0
        self.single = single
        self.then = then
        self.orphaned = orphaned

        self.done = False
        self.body: dict[str, Any] = {}
        self.data: bytes | None = None
        self.error: PenstockError | None = None
        self.sequence = 0  # 0 until the request is sent
        self.frames: list[bytes] = []  # the encoded request, which is kept so that it can be sent again
        self.link = 0  # the number of the connection on which the request was first sent
        self.asked_ms = 0  # when the request was given to the session
        self.sent_ms = 0  # when it was last sent
        # when a node first refused the request with one of the errors in `RETRY_ELSEWHERE`
        self.refused_ms: int | None = None

    def announce(self, notice: Mapping[str, Any]) -> None:
        """Handle the broker's notice that a large reply is on its way. Most requests have nothing to do."""


class OneWayRequest(Request):
    """A request whose reply is not awaited."""

    __slots__ = ()


class PatientRequest(Request):
    """A request that waits as long as the broker is reachable, like the messages of a producer."""

    __slots__ = ()


class KeptRequest(Request):
    """A request about a lease that waits through any outage of the broker, but is never sent in a later session."""

    __slots__ = ()
