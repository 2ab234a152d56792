"""The broker's error messages and reasons that clients parse. Clients of the last release must still match them.

A client that needs to know something new gets a field for it, and not another text.
"""

import re
from typing import Final, NamedTuple

from ..common.errors import shown
from .job_status import PARENT_FAILED, JobStatus

MESSAGES: Final = "messages"
BYTES: Final = "bytes"
QUEUE_OR_TOPIC: Final = "queue or topic"
CANCELLED: Final = "it was cancelled"  # The reason of a job that a client has cancelled.
SEQUENCE_GAP_HINT: Final = (
    "number counted requests one by one; after a new connection resend unanswered ones in order"  # A hint.
)
_TOO_OFTEN: Final = " too often"
FAILED_TOO_OFTEN: Final = f"it failed{_TOO_OFTEN}"  # The reason of a message whose consumers have reported failures.
# A pool ends an error with this remark. The broker stores it with the failure, and so tells any pool about it later.
SHARED_CALL: Final = (
    " (this job shared a call whose jobs all failed; if the task raises the error instead of returning it, the pool "
    "finds the culprit)"
)


class Fullness(NamedTuple):
    """Why a queue has refused a batch: it holds `used` of at most `limit` messages or bytes, and needs more room."""

    used: int
    limit: int
    unit: str
    needed: int

    def describe(self, queue: str) -> str:
        return f"queue {queue} holds {self.used} of at most {self.limit} {self.unit}: no room for {self.needed}"


def parse_fullness(message: str) -> Fullness | None:
    match = re.search(r" holds (\d+) of at most (\d+) (\w+): no room for (\d+)", message)
    return None if match is None else Fullness(int(match[1]), int(match[2]), match[3], int(match[4]))


def describe_large_body(size: int, queue: str, limit: int) -> str:
    return f"a body has {size} bytes, {queue} takes at most {limit}"


def parse_body_limit(message: str) -> int | None:
    """Return the queue's `max_message` in a message from `describe_large_body`, or None for any other message."""
    match = re.fullmatch(r"a body has \d+ bytes, .+ takes at most (\d+)", message)
    return None if match is None else int(match[1])


def describe_missing(noun: str, name: str) -> str:
    return f"there is no {noun} {name!r}"


def parse_missing(message: str) -> tuple[str, str] | None:
    """Return the noun and the name in a message from `describe_missing`, or None for any other message."""
    match = re.fullmatch(rf"there is no ({QUEUE_OR_TOPIC}|table|schedule|user|role) '([^']+)'", message)
    return None if match is None else (match[1], match[2])


def is_queue_missing(message: str) -> bool:
    return message.startswith("there is no queue")


def parse_unreadable(message: str) -> str:
    """Return the queue that a consumer cannot read, because it, its group or the right is missing, or else ""."""
    match = re.search(
        rf"^there is no {QUEUE_OR_TOPIC} '(.+)'|^\w+ (\S+) has no group | may not pull from (\S+)$", message
    )
    return "" if match is None else match[1] or match[2] or match[3]


def describe_unknown(noun: str, name: object) -> str:
    """Return the message about an unknown "argument" or "option"."""
    return f"unknown {noun} {shown(name)}"


def describe_loss(cause: str) -> str:
    """Return the reason of a message that is dead because its consumers kept vanishing."""
    return cause + _TOO_OFTEN


def is_loss(reason: str) -> bool:
    return reason.endswith(_TOO_OFTEN) and reason != FAILED_TOO_OFTEN


def describe_cause(queue: str, offset: int, status: str) -> str:
    """Describe a parent that has not succeeded, for `ParentEnd.cause`. Return "" if `queue` is empty."""
    verb = {JobStatus.DEAD: "is", JobStatus.EXPIRED: "has"}.get(JobStatus(status), "was")
    return queue and f"{queue}/{offset} {verb} {status}"


def parse_cause(reason: str) -> str | None:
    """Return the id of the failed parent that a cancelled job's reason names, or None if it names no parent."""
    match = re.match(rf"{PARENT_FAILED}: (\S+/\d+) (?:is|was|has) ", reason)
    return match and match[1]
