"""Reads the dead letters of a queue or topic without removing them."""

from collections import Counter
from dataclasses import dataclass
from typing import Any, NamedTuple

from ...protocol.headers import ERROR, FAILURES, ORIGIN_GROUP, ORIGIN_OFFSET, ORIGIN_QUEUE, REASON
from ...protocol.job_status import cause_of_letter
from ...protocol.limits import ITEMS_MAX
from ..connection.steps import Steps
from ..session.request import Request
from ..types.checks import check_count
from .delivery import Delivery, DeliveryOwner
from .large_bodies import with_whole_bodies
from .message import BaseMessage


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message that has failed too often or was rejected. `Client.dead_letters` returns a list of them.

    Attributes:
        position: Its offset in the queue `NAME.dead`. Pass it as `after` to list the dead letters that follow.
        queue: The queue or topic in which the message failed. It is `None`, like `offset`, for a message that was sent
            directly to `NAME.dead`.
        group: The consumer group in which the message failed, or `None` if it comes from a queue.
        offset: The message's offset in that queue or topic.
        error: The last error that a consumer reported, or else the reason why the message became a dead letter.
        cause: The first line of the error, with `…` for words that have digits. Similar errors have the same cause.
        failures: How many attempts have failed.
        died_at: When the message became a dead letter, in seconds since 1970.
        key: The ordering key that the producer sent, or `None`.
        headers: The headers that the producer sent.
        body: The body that the producer sent.
    """

    position: int
    queue: str | None
    group: str | None
    offset: int | None
    error: str
    cause: str
    failures: int
    died_at: float
    key: str | None
    headers: dict[str, Any]
    body: bytes

    @classmethod
    def from_message(cls, message: BaseMessage) -> DeadLetter:
        """Build an instance from a message of a dead-letter queue. For internal use."""
        headers = message.all_headers
        error = headers.get(ERROR) or headers.get(REASON, "")
        return cls(
            message.offset, headers.get(ORIGIN_QUEUE), headers.get(ORIGIN_GROUP), headers.get(ORIGIN_OFFSET), error,
            cause_of_letter(error, headers.get(REASON, "")), headers.get(FAILURES, 0), message.timestamp, message.key,
            message.headers, message.body,
        )  # fmt: skip


class LetterRun(NamedTuple):
    """Consecutive dead letters with one cause. The fields are those that `DeadLetter` has for the first of them."""

    position: int
    size: int
    queue: str | None
    group: str | None
    offset: int | None
    cause: str


class Causes(NamedTuple):
    """The number of dead letters for each cause. `end` is the position after the last one that was counted."""

    counts: Counter[str]
    end: int


def read_letters(
    reader: DeliveryOwner, group: str | None, cause: str | None, after: int | None, limit: int, max_bytes: int | None
) -> Steps[list[BaseMessage]]:
    """Return the messages that are dead letters of `reader.queue`. `Client.dead_letters` explains the arguments."""
    position: int | None = 0 if after is None else check_count(after, "after") + 1
    remaining = check_count(limit, "limit")
    args = {"name": reader.queue, "group": group, "cause": cause, "bodies": True}

    messages: list[BaseMessage] = []
    size = 0
    while position is not None and remaining:
        reply = yield Request("dead_letters", {**args, "after": position, "limit": min(remaining, ITEMS_MAX)})
        position = reply.body["next"]
        if not reply.data:
            continue

        page = yield from with_whole_bodies(Delivery(reader, reply.body, reply.data).messages)
        messages += page
        remaining -= len(page)
        size += sum(len(message.body) for message in page)
        if max_bytes is not None and size >= max_bytes:
            break
    return messages


def list_letters(
    reader: DeliveryOwner, group: str | None, cause: str | None, after: int | None, limit: int, max_bytes: int | None
) -> Steps[list[DeadLetter]]:
    messages = yield from read_letters(reader, group, cause, after, limit, max_bytes)
    return [DeadLetter.from_message(message) for message in messages]


def read_runs(name: str, group: str | None, first: int) -> Steps[tuple[list[LetterRun], int | None]]:
    """Return the next dead letters from the position `first` on, and where to continue, or None at the end."""
    reply = yield Request("dead_letters", {"name": name, "group": group, "after": first})
    return [*map(LetterRun._make, reply.body["runs"])], reply.body["next"]


def count_causes(name: str, group: str | None) -> Steps[Causes]:
    counts: Counter[str] = Counter()
    end = 0
    position: int | None = 0
    while position is not None:
        runs, position = yield from read_runs(name, group, position)
        for run in runs:
            counts[run.cause] += run.size
            end = run.position + run.size
    return Causes(counts, end)


def rank_causes(name: str, group: str | None) -> Steps[dict[str, int]]:
    """Return the number of dead letters for each cause, most frequent first."""
    causes = yield from count_causes(name, group)
    return dict(causes.counts.most_common())
