"""Helpers for the headers that the broker adds to messages.

The added headers are stored once for a whole batch of messages (an extent). Any offsets in them refer to the batch's
first message.
"""

from typing import Any

from ...protocol.headers import DUE, FIRST_INCARNATION, FIRST_JOB, JOB, ORIGIN_OFFSET, ORIGIN_QUEUE, SCHEDULE, ZONE
from ...protocol.incarnations import is_part_of_keys
from ...protocol.version import KEEPING_PROTOCOL

LASTING_HEADERS = (SCHEDULE, DUE, ZONE, FIRST_JOB, FIRST_INCARNATION)


def lasting_headers(headers: dict[str, Any] | None, index: int) -> dict[str, Any]:
    """Return the headers that a job keeps as a dead letter: its schedule, its due time and its original job id.

    `headers` are the broker's headers for a batch of messages, and `index` is the job's index in that batch.
    """
    if headers is None:
        return {}
    return {name: value for name, value in headers_at(headers, index).items() if name in LASTING_HEADERS}


def name_first_incarnation(headers: dict[str, Any], incarnation: str, protocol: int) -> None:
    """Record in `headers` that the original job is in the queue with this incarnation."""
    headers.pop(FIRST_INCARNATION, None)
    if protocol >= KEEPING_PROTOCOL and is_part_of_keys(incarnation):
        headers[FIRST_INCARNATION] = incarnation


def headers_of_retried(headers: dict[str, Any], index: int, is_fresh: bool) -> dict[str, Any]:
    """Return the headers for a dead letter that returns to its queue as an ordinary job.

    If `is_fresh` is true, the link to the original job is removed. `headers` are the broker's headers for a batch of
    dead letters, and `index` is the message's index in that batch.
    """
    retry_headers = lasting_headers(headers, index)
    if is_fresh:
        retry_headers.pop(FIRST_JOB, None)
        retry_headers.pop(FIRST_INCARNATION, None)
    else:
        retry_headers.setdefault(FIRST_JOB, f"{headers[ORIGIN_QUEUE]}/{headers[ORIGIN_OFFSET] + index}")
    return retry_headers


def headers_at(headers: dict[str, Any], index: int) -> dict[str, Any]:
    """Return the broker's headers for the message at index `index` in a batch, given the first message's `headers`."""
    if not index:
        return headers

    shifted = dict(headers)
    if ORIGIN_OFFSET in headers:
        shifted[ORIGIN_OFFSET] += index
    # These headers hold job ids, which have the form "queue/offset".
    for name in (JOB, FIRST_JOB):
        if name in headers:
            queue, _, offset = headers[name].rpartition("/")
            shifted[name] = f"{queue}/{int(offset) + index}"
    return shifted
