"""Client sessions, which make it safe to repeat a request.

A client numbers its changing requests consecutively. If the connection breaks, it resumes its session and resends every
request that has no reply. The session is part of the replicated state and keeps the latest replies, so any primary
executes each request once and gives a repeat the same reply.

The session also keeps a checksum of each request. If two clients resume the same session and use the same number for
different requests, the second request is refused instead of appearing to succeed.

A client's leases belong to its session and end with it, unless they are shared (`broker/queues/leases.py`).
"""

from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from ...common.errors import PenstockError, ProtocolError, to_body
from ...protocol.refusal_texts import SEQUENCE_GAP_HINT
from ..queues.submitters import submitter_of
from ..rows.row_store import number

# The most state-changing requests that a client may have sent without a reply. It must be the same on all nodes, so it
# is not a setting.
WINDOW = 128
CALLS_MAX = 1_000  # The most replies to `call` requests that a session keeps.
CANCELLED_MAX = 1_000  # The most leases per session whose cancelled messages are remembered until the client asks.
FORGOTTEN = ""  # The queue name that is stored in `Session.calls` once a call's job has been forgotten.

Body = dict[str, Any]


class Answer(NamedTuple):
    """The result of a command: either status "ok" and the reply body, or an error code and the error's details."""

    status: str
    body: Body


def refusal(error: PenstockError) -> Answer:
    """Convert an error to an `Answer`."""
    return Answer(error.code, to_body(error))


class Session:
    """A client session. `last` is the highest sequence number used so far.

    Replies to `call` requests are kept separately, in `calls`. A client may wait a long time for a call, and other
    requests could push its reply out of `answers` in the meantime.
    """

    __slots__ = (
        "answers", "calls", "cancelled", "client", "holds", "id", "is_silent", "last", "leased", "leases", "rights",
        "secret", "submitter", "user",
    )  # fmt: skip

    def __init__(self, id: int, secret: str, client: str, last: int, user: int = 0, rights: str = "") -> None:
        self.id = id
        self.secret = secret
        self.client = client  # The client's human-readable name.
        self.user = user  # Only this user may resume the session. It is 0 for a node or if there are no users.
        self.rights = rights  # As in `OpenSession`.
        # The submitter of everything that the session publishes, if it has no `rights`.
        self.submitter = submitter_of(client, user)
        self.last = last
        # The replies to the latest requests, as (sequence number, reply, request checksum).
        self.answers: deque[tuple[int, Answer, int]] = deque(maxlen=WINDOW)
        # The replies to `call` requests, as (reply, queue name, request checksum) by sequence number.
        self.calls: dict[int, tuple[Answer, str, int]] = {}
        # Maps a lease id to its cancelled messages, as (first, count).
        self.cancelled: dict[int, list[tuple[int, int]]] = {}
        self.leases: dict[int, int] = {}  # Maps the sequence number of a pull to its lease id.
        self.holds: list[int] = []  # The ids of the session's holds (leases without messages).
        self.leased = 0  # The number of messages in the session's leases.
        # Whether one of the session's leases has expired and the client has sent no state-changing request since.
        self.is_silent = False

    @property
    def token(self) -> str:
        """The string that a client uses to resume the session. It includes a secret that others cannot guess."""
        return f"{self.id:x}-{self.secret}"

    def recall(self, sequence: int, request_crc: int = 0) -> Answer | None:
        """Return None if `sequence` is the next expected number, and otherwise the reply to send without executing it.

        A repeated request gets its original reply. The reply is an error if the number skips ahead, is too old, or was
        used for a different request. `request_crc` is the request's checksum, or 0 if unknown.
        """
        if sequence == self.last + 1:
            return None
        if sequence > self.last:
            return refusal(
                ProtocolError(
                    f"sequence {sequence} leaves a gap: the next one of this session is {self.last + 1}",
                    SEQUENCE_GAP_HINT,
                )
            )

        for stored_sequence, answer, crc in self.answers:
            if stored_sequence == sequence:
                return _answer_if_same_request(sequence, answer, crc, request_crc)
        if sequence in self.calls:
            answer, _, crc = self.calls[sequence]
            return _answer_if_same_request(sequence, answer, crc, request_crc)
        return refusal(
            ProtocolError(
                f"sequence {sequence} was used long ago, its answer is no longer remembered (the last is {self.last})",
                "keep at most `window` counted requests without a reply",
            )
        )

    def remember(self, sequence: int, answer: Answer, request_crc: int) -> None:
        """Store the reply to a request and advance the sequence number."""
        self.last = sequence
        if sequence not in self.calls:
            self.answers.append((sequence, answer, request_crc))

    def keep_call(self, sequence: int, answer: Answer, queue: str, request_crc: int) -> None:
        """Store the reply to a `call` request until its job is forgotten."""
        self.calls[sequence] = answer, queue, request_crc
        if len(self.calls) > CALLS_MAX:
            forgotten = (sequence for sequence, (_, name, _) in self.calls.items() if name == FORGOTTEN)
            del self.calls[next(forgotten, next(iter(self.calls)))]

    def has_job(self, sequence: int) -> bool:
        """Return whether this request was a `call` whose job has not been forgotten."""
        return sequence in self.calls and self.calls[sequence][1] != FORGOTTEN

    def drop_calls(self, queue: str, is_forgotten: Callable[[int], bool]) -> None:
        """Mark the stored `call` requests whose jobs were forgotten.

        Their replies stay in `calls`, because moving them to `answers` would push out the replies to newer requests.
        """
        for sequence, (answer, name, crc) in self.calls.items():
            if name == queue and is_forgotten(answer.body["offset"]):
                self.calls[sequence] = answer, FORGOTTEN, crc

    def add_cancelled(self, lease: int, ranges: list[tuple[int, int]]) -> None:
        """Record that messages of a lease were cancelled. The client finds out when it extends the lease."""
        self.cancelled.setdefault(lease, []).extend(ranges)
        if len(self.cancelled) > CANCELLED_MAX:
            del self.cancelled[next(iter(self.cancelled))]

    def take_cancelled(self, leases: tuple[int, ...]) -> list[tuple[int, int, int]]:
        """Remove and return the unreported cancellations in these leases, as (lease, first, count)."""
        if not self.cancelled:
            return []
        return [(lease, *cancelled_range) for lease in leases for cancelled_range in self.cancelled.pop(lease, ())]


def key_of(session_id: int) -> bytes:
    """Return the key of a session's row in the LMDB table `state`."""
    return b"s" + number(session_id)


def _answer_if_same_request(sequence: int, answer: Answer, crc: int, request_crc: int) -> Answer:
    """Return the stored reply if the checksums show that the request is the same, and an error otherwise.

    `crc` is the checksum of the original request. A checksum of 0 means "unknown" and matches any request.
    """
    if crc == request_crc or not crc or not request_crc:
        return answer
    return refusal(
        ProtocolError(
            f"sequence {sequence} belongs to another request of this session, so this one was not carried out",
            "let one client at a time use a session, and repeat a request exactly as it was",
        )
    )
