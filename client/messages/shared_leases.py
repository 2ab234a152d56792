"""Shared leases, whose messages any process of the same user can settle.

A normal consumer renews and settles its own leases. An HTTP server cannot, because its clients pull with one request
and ack with another, which may reach another process. So each message gets a *lease token*, a string with which any
client of the user can settle it until the lease ends. No process has to keep any state.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from ...common.errors import (
    Closed,
    InvalidArgument,
    LeaseLost,
    NoQuorum,
    PenstockError,
    SessionExpired,
    Timeout,
    TooLarge,
    shown,
)
from ...common.units import Duration, duration_ms
from ...protocol import values, wire
from ...protocol.limits import OFFSET_MAX
from ..connection.steps import AllOf, Deadline, Steps, Wait
from ..session.request import Request
from ..types.checks import check_list
from .ack_batcher import AckBatcher, Settlement
from .ack_sender import nack_args, reject_args
from .delivery import Delivery
from .large_bodies import with_whole_bodies
from .message import BaseMessage

PARK_MS = 20_000  # how long the broker may hold a pull before it is sent again
EARLY_REPLY_PAUSE_S = 0.2  # the pause before the next pull if the broker answered early with no messages
NOTHING: Mapping[str, Any] = {}
# after these errors, it is unknown whether the broker has carried out the request
UNKNOWN_OUTCOME_ERRORS = (Closed, NoQuorum, SessionExpired, Timeout)
# The hint for LeaseLost. A token does not say whether its message is in a queue or a topic, so the hint covers both.
LOST_HINT: Final = (
    "the message was already settled, or its job was cancelled; its group was moved with `group seek`; its queue, "
    "topic or group was deleted; the topic's retention has deleted it; the lease belongs to another user; or the lease "
    "has expired, and another consumer may process the message again"
)
_TOKEN: Final = re.compile(r"([A-Za-z0-9._-]{1,200})/(\d{1,19})@(\d{1,19})")


class LeasedMessage(BaseMessage):
    """A message from `Client.lease_messages`. Any process of the same user can settle it by its `lease_token`.

    Attributes:
        body: The content of the message, as bytes.
    """

    __slots__ = ()

    @property
    def lease_token(self) -> str:
        """A string such as `"work/0@5"` that identifies the message and its lease, for `Client.settle`."""
        return f"{self.id}@{self.lease}"


class LeasedOffset(NamedTuple):
    """The lease id and offset that a lease token names."""

    lease: int
    offset: int


def parse_token(token: str) -> LeasedOffset:
    """Parse a lease token. Raises InvalidArgument if it is malformed."""
    match = _TOKEN.fullmatch(token) if isinstance(token, str) else None
    if match is None or max(int(match[2]), int(match[3])) > OFFSET_MAX:
        raise InvalidArgument(f"{shown(token)} is no lease token", "give the lease_token of a message, unchanged")
    return LeasedOffset(int(match[3]), int(match[2]))


# -- pulling -----------------------------------------------------------------------------------------------------------


def lease_messages(
    queue: str, limit: int, group: str, tasks: Iterable[str | None] | None, wait: Duration, lease: Duration
) -> Steps[list[LeasedMessage]]:
    """Lease messages that any process of the same user can settle. This implements `Client.lease_messages`.

    Pulls until up to `limit` messages arrive and returns them, or returns [] once `wait` is over.
    """
    deadline = Deadline(wait, "wait")
    # `Delivery` needs these attributes of a consumer, but a shared lease has no consumer.
    owner = SimpleNamespace(MESSAGE=LeasedMessage, queue=queue, _keeps_stubs=False)
    args: dict[str, Any] = {"queue": queue, "group": group, "messages": limit, "shared": True}
    args["lease_ms"] = duration_ms(lease, "lease")
    args |= {} if tasks is None else {"tasks": check_list(tasks, "tasks", "names of tasks")}

    while True:
        wait_ms = deadline.wait_ms(PARK_MS)
        # If the caller is cancelled before the reply, `orphaned` gives the messages back.
        request = Request("pull", {**args, "wait_ms": wait_ms}, wait_ms=wait_ms, orphaned=_release_orphaned)
        yield request
        if request.body["lease"] is not None:
            return (yield from with_whole_bodies(Delivery(owner, request.body, request.data or b"").messages))
        if deadline.over:
            return []
        # If much of the time is left, the broker has answered early without messages, as it does when rights change.
        # Pause, to avoid a busy loop.
        if deadline.wait_ms(wait_ms) > wait_ms // 2:
            yield Wait(lambda: False, EARLY_REPLY_PAUSE_S)


def _release_orphaned(request: Request) -> list[Request]:
    """Return the request that releases the messages of a pull whose caller was cancelled before the reply came."""
    lease = request.body["lease"]
    return [] if lease is None else [Request("release", {"lease": lease})]


# -- settling ----------------------------------------------------------------------------------------------------------


class SettlementPlan:
    """The acks, nacks and other operations of one `Client.settle` call. All are validated before any is sent."""

    def __init__(self, max_message: int) -> None:
        self._max_message = max_message
        self._tokens: dict[LeasedOffset, str] = {}
        self._batcher = AckBatcher()  # messages of one lease that are settled in the same way share a request

    def add(self, op: str, tokens: Iterable[str], args: Mapping[str, Any]) -> None:
        """Plan the operation `op`, such as "ack", for these lease tokens. Raises InvalidArgument."""
        for token in check_list(tokens, op, "lease tokens"):
            self._add(op, token, args)

    def complete(self, results: Mapping[str, Any]) -> None:
        """Plan the completion of jobs, given their results by token. Raises InvalidArgument or TooLarge."""
        if not isinstance(results, Mapping):
            raise InvalidArgument(f"complete is {shown(results)}", "give a dictionary from lease tokens to results")
        for token, result in results.items():
            packed = values.pack(result)
            if len(packed) > self._max_message:
                raise TooLarge(f"the result of {token} has {len(packed)} bytes", f"at most {self._max_message}")
            self._add("complete", token, {}, packed)

    def _add(self, op: str, token: str, args: Mapping[str, Any], result: bytes | None = None) -> None:
        leased = parse_token(token)
        if leased in self._tokens:
            raise InvalidArgument(f"{token} is given twice", "give each token only once")
        self._tokens[leased] = token
        self._batcher.add(op, leased.lease, args, [(leased.offset, 1)], None if result is None else [result])

    def execute(self) -> Steps[dict[str, PenstockError]]:
        """Send the planned operations, and return the refused lease tokens with their errors.

        If some messages are no longer leased, the broker refuses the whole request and names them. The request is then
        sent again without those messages. If the outcome of a request is unknown, as after a timeout, its error is
        raised once all other requests are finished.
        """
        refused: dict[str, PenstockError] = {}
        unknown_error: PenstockError | None = None
        while self._batcher.gathered:
            settlements = self._batcher.take()
            requests = [_build_request(settlement) for settlement in settlements]
            try:
                yield AllOf(requests)
            except PenstockError:  # each request keeps its own error, which is examined below
                if not all(request.done for request in requests):
                    raise

            for settlement, request in zip(settlements, requests, strict=True):
                if isinstance(request.error, UNKNOWN_OUTCOME_ERRORS):
                    unknown_error = unknown_error or request.error
                elif request.error is not None:
                    refused |= self._handle_refusal(settlement, request.error)

        if unknown_error is not None:
            raise unknown_error
        return refused

    def _handle_refusal(self, settlement: Settlement, error: PenstockError) -> dict[str, PenstockError]:
        """Return {lease token: error} for the messages that a refusal concerns, and plan to send the rest again."""
        lost_ranges: Sequence[tuple[int, int]] = ()
        if isinstance(error, LeaseLost):
            lost_ranges = error.ranges
            error.hint = LOST_HINT

        refused: dict[str, PenstockError] = {}
        # Each range has exactly one message. If the broker has named the lost messages, the others are sent again.
        for index, (offset, _) in enumerate(settlement.ranges):
            if lost_ranges and not any(first <= offset < first + count for first, count in lost_ranges):
                bodies = None if settlement.bodies is None else [settlement.bodies[index]]
                self._batcher.add(settlement.op, settlement.lease, settlement.args, [(offset, 1)], bodies)
                continue

            token = self._tokens[LeasedOffset(settlement.lease, offset)]
            # The broker's error covers several messages, so write an error that names only this message.
            job_id = token.partition("@")[0]
            message = f"lease {settlement.lease} does not hold {job_id}"
            refused[token] = LeaseLost(message, error.hint) if lost_ranges else error
        return refused


def _build_request(settlement: Settlement) -> Request:
    args = settlement.request_args()
    if settlement.op == "extend":
        args["leases"] = [args.pop("lease")]
    return Request(settlement.op, args, None if settlement.bodies is None else wire.pack_payload(settlement.bodies))


def settle(
    max_message: int,
    ack: Iterable[str],
    nack: Iterable[str] | Mapping[str, Any],
    reject: Iterable[str] | Mapping[str, Any],
    release: Iterable[str],
    extend: Iterable[str],
    complete: Mapping[str, Any],
    delay: Duration | None,
    lease: Duration,
) -> Steps[dict[str, PenstockError]]:
    """Ack, nack or otherwise settle messages by their lease tokens. This implements `Client.settle`."""
    plan = SettlementPlan(max_message)
    plan.add("ack", ack, {})
    plan.add("release", release, {})
    plan.add("extend", extend, {"lease_ms": duration_ms(lease, "lease")})
    plan.complete(complete)
    for token, error in _pair_with_errors(nack, "nack"):
        plan.add("nack", [token], nack_args(delay, error))
    for token, error in _pair_with_errors(reject, "reject"):
        plan.add("reject", [token], reject_args("", error))
    return plan.execute()


def _pair_with_errors(tokens: Iterable[str] | Mapping[str, Any], op: str) -> Iterable[tuple[str, Any]]:
    if isinstance(tokens, Mapping):
        return tokens.items()
    return [(token, None) for token in check_list(tokens, op, "lease tokens, or a dictionary from them to errors")]
