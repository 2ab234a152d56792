"""Builds the idempotency key of a message or job. Unlike its id, it survives retries and differs in a new queue."""

from collections.abc import Mapping
from typing import Any

from .headers import FIRST_INCARNATION, FIRST_JOB
from .incarnations import is_part_of_keys


def make_idempotency_key(queue: str, offset: int, incarnation: str, headers: Mapping[str, Any] | None) -> str:
    """Return `QUEUE/OFFSET@INCARNATION`, or `QUEUE/OFFSET` for a queue that was created before protocol 8.

    A retry has the key of its original job, whose queue may have been deleted since.
    """
    id = f"{queue}/{offset}"
    if headers and headers.get(FIRST_JOB):
        id = headers[FIRST_JOB]
        incarnation = headers.get(FIRST_INCARNATION, "")
    return f"{id}@{incarnation}" if is_part_of_keys(incarnation) else id
