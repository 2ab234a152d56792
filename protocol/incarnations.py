"""Tells a queue or topic from an earlier one that had the same name, and therefore the same job ids.

Each queue has an *incarnation*, a string that is made from its id when it is created, and that an export keeps. It is
empty for a queue that was created before protocol 6. So a reply or a stored job without an incarnation means such a
queue. From protocol 8 on, a new incarnation has a hyphen instead of a dot, which says that it is part of the queue's
idempotency keys. Older queues thus keep their keys. See docs/internals/decisions/0060-references.md.
"""

import re
from typing import Final

from ..common.errors import NotFound
from .version import KEEPING_PROTOCOL

INCARNATION: Final = "incarnation"  # The key in replies.
# The argument of any request, and the stored property of a job with parents. It has (name, incarnation) pairs.
INCARNATIONS: Final = "incarnations"


def make_incarnation(queue_id: int, created_ms: int, protocol: int) -> str:
    """Return the incarnation of a new queue. It has the time, because a queue of another broker may have this id."""
    separator = "-" if protocol >= KEEPING_PROTOCOL else "."
    return f"{queue_id}{separator}{created_ms:x}"


def is_part_of_keys(incarnation: str) -> bool:
    """Return whether the idempotency keys of a queue include its incarnation."""
    return "-" in incarnation


def read_creation_ms(incarnation: str) -> int:
    """Return the log time at which a queue was first created, or 0 if its incarnation does not tell."""
    match = re.fullmatch(r"\d+[.-]([0-9a-f]+)", incarnation)
    return int(match[1], 16) if match else 0


def make_deleted_error(name: str, is_replaced: bool = False, kind: str = "queue") -> NotFound:
    """Return the error for a reference to a queue or topic that has been deleted."""
    if not is_replaced:
        return NotFound(f"the {kind} {name} was deleted", "its messages and results are gone")
    return NotFound(
        f"the {kind} {name} was deleted and created again",
        "its earlier messages and results are gone, and their ids now belong to others",
    )
