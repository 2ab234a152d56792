"""Client sessions: they make a repeated request harmless.

A client numbers the requests that change something, one by one. If the connection breaks, it resumes its session and
sends again what has no reply. The session is a part of the replicated state and keeps the last answers, so that any
primary carries out each request once and gives a repeated one the same answer. It also keeps a checksum of each
request: if two clients resume one session and number different requests alike, the second one is refused, and not
answered as if it had been carried out. The leases of a client belong to its session, too; they end when the session
ends, unless they are shared (`broker/queues/leases.py`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from ...peers.errors import PenstockError, ProtocolError, to_body
from ..queues.submitters import submitter_of
from ..rows.row_store import number

WINDOW = 128  # numbered requests that a client may have without a reply; the same on all nodes, so it is no setting
CALLS_MAX = 1_000  # answers to calls that a session keeps
CANCELLED_MAX = 1_000  # leases of a session whose cancelled messages are kept until the client asks
FORGOTTEN = ""  # in place of the queue of a call: its job is forgotten

Body = dict[str, Any]


class Answer(NamedTuple):
    """The result of a command: status "ok" with the body of the reply, or an error code with the body of the error."""

    status: str
    body: Body


def refusal(error: PenstockError) -> Answer:
    """The answer for an error."""
    return Answer(error.code, to_body(error))


class Session:
    """One session. `last` is the highest sequence number that was used.

    The answers to calls are kept apart, in `calls`: a client waits long for a call, and meanwhile any number of other
    requests may push its answer out of `answers`.
    """

    __slots__ = (
        "answers", "calls", "cancelled", "client", "holds", "id", "is_silent", "last", "leased", "leases", "secret",
        "submitter", "user",
    )  # fmt: skip

    def __init__(self, id: int, secret: str, client: str, last: int, user: int = 0) -> None:
        self.id = id
        self.secret = secret
        self.client = client  # a name for people
        self.user = user  # only this one may resume the session; 0: there are no users, or it is a node
        self.submitter = submitter_of(client, user)  # of what the session publishes
        self.last = last
        self.answers: deque[tuple[int, Answer, int]] = deque(maxlen=WINDOW)  # (sequence, answer, checksum)
        self.calls: dict[int, tuple[Answer, str, int]] = {}  # by sequence: (answer, queue, checksum)
        self.cancelled: dict[int, list[tuple[int, int]]] = {}  # by lease: cancelled messages, as (first, count)
        self.leases: dict[int, int] = {}  # by the sequence of the pull: its lease
        self.holds: list[int] = []  # its leases without messages
        self.leased = 0  # how many messages these hold
        self.is_silent = False  # a lease has ended for lack of time, and the client has changed nothing since

    @property
    def token(self) -> str:
        """The text with which a client resumes the session. Others cannot guess the secret part."""
        return f"{self.id:x}-{self.secret}"

    def recall(self, sequence: int, request_crc: int = 0) -> Answer | None:
        """None: this is the next request. Otherwise it is a repeated one, and this is the answer that it got before;
        or the number leaves a gap, is too old or belongs to another request, and this is the refusal. `request_crc`:
        the checksum of the request; 0: unknown."""
        if sequence == self.last + 1:
            return None
        if sequence > self.last:
            return refusal(
                ProtocolError(
                    f"sequence {sequence} leaves a gap: the next one of this session is {self.last + 1}",
                    "number counted requests one by one; after a new connection send what has no reply again, in order",
                )
            )
        for known, answer, crc in self.answers:
            if known == sequence:
                return _same_or_refusal(sequence, answer, crc, request_crc)
        if sequence in self.calls:
            answer, _, crc = self.calls[sequence]
            return _same_or_refusal(sequence, answer, crc, request_crc)
        return refusal(
            ProtocolError(
                f"sequence {sequence} was used long ago, its answer is no longer remembered (the last is {self.last})",
                "keep at most `window` counted requests without a reply",
            )
        )

    def remember(self, sequence: int, answer: Answer, request_crc: int) -> None:
        """Keep the answer to the next request."""
        self.last = sequence
        if sequence not in self.calls:
            self.answers.append((sequence, answer, request_crc))

    def keep_call(self, sequence: int, answer: Answer, queue: str, request_crc: int) -> None:
        """Keep the answer to a call until its job is forgotten."""
        self.calls[sequence] = answer, queue, request_crc
        if len(self.calls) > CALLS_MAX:
            forgotten = (sequence for sequence, (_, name, _) in self.calls.items() if name == FORGOTTEN)
            del self.calls[next(forgotten, next(iter(self.calls)))]

    def has_job(self, sequence: int) -> bool:
        """Whether this request was a call whose job is not forgotten."""
        return sequence in self.calls and self.calls[sequence][1] != FORGOTTEN

    def drop_calls(self, queue: str, is_forgotten: Callable[[int], bool]) -> None:
        """The jobs of some calls are forgotten. The answers stay here: in `answers` they would push out others."""
        for sequence, (answer, name, crc) in self.calls.items():
            if name == queue and is_forgotten(answer.body["offset"]):
                self.calls[sequence] = answer, FORGOTTEN, crc

    def add_cancelled(self, lease: int, ranges: list[tuple[int, int]]) -> None:
        """Messages of a lease were cancelled. The client learns that when it extends the lease."""
        self.cancelled.setdefault(lease, []).extend(ranges)
        if len(self.cancelled) > CANCELLED_MAX:
            del self.cancelled[next(iter(self.cancelled))]

    def take_cancelled(self, leases: tuple[int, ...]) -> list[tuple[int, int, int]]:
        """The cancelled messages of these leases that the client does not know yet, as (lease, first, count)."""
        if not self.cancelled:
            return []
        return [(lease, *each) for lease in leases for each in self.cancelled.pop(lease, ())]


def key_of(session_id: int) -> bytes:
    """The key of the row of a session in the table `state`."""
    return b"s" + number(session_id)


def _same_or_refusal(sequence: int, answer: Answer, crc: int, request_crc: int) -> Answer:
    """The remembered answer, if it was given to the same request."""
    if crc == request_crc or not crc or not request_crc:
        return answer
    return refusal(
        ProtocolError(
            f"sequence {sequence} belongs to another request of this session, so this one was not carried out",
            "let one client at a time use a session, and repeat a request exactly as it was",
        )
    )
