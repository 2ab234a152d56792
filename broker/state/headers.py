"""Helpers for the headers that the broker adds to messages.

The added headers are stored once for a whole batch of messages (an extent). Any offsets in them refer to the batch's
first message.
"""

from __future__ import annotations

from typing import Any

from ...protocol.headers import DUE, FIRST_JOB, JOB, ORIGIN_OFFSET, ORIGIN_QUEUE, SCHEDULE

LASTING = (SCHEDULE, DUE, FIRST_JOB)


def lasting_headers(headers: dict[str, Any] | None, by: int) -> dict[str, Any]:
    """Return the headers that a job keeps as a dead letter: its schedule, its due time and its original job id.

    `headers` are the broker's headers for a batch of messages, and `by` is the job's index in that batch.
    """
    return {} if headers is None else {name: it for name, it in headers_at(headers, by).items() if name in LASTING}


def headers_of_retried(headers: dict[str, Any], by: int, is_fresh: bool) -> dict[str, Any]:
    """Return the headers for a dead letter that returns to its queue as an ordinary job.

    If `is_fresh` is true, the link to the original job is removed. `headers` are the broker's headers for a batch of
    dead letters, and `by` is the message's index in that batch.
    """
    found = lasting_headers(headers, by)
    if is_fresh:
        found.pop(FIRST_JOB, None)
    else:
        found.setdefault(FIRST_JOB, f"{headers[ORIGIN_QUEUE]}/{headers[ORIGIN_OFFSET] + by}")
    return found


def headers_at(headers: dict[str, Any], by: int) -> dict[str, Any]:
    """Return the broker's headers for the message at index `by` in a batch, given the first message's `headers`."""
    if not by:
        return headers
    found = dict(headers)
    if ORIGIN_OFFSET in headers:
        found[ORIGIN_OFFSET] += by
    for name in (JOB, FIRST_JOB):
        if name in headers:
            queue, _, offset = headers[name].rpartition("/")
            found[name] = f"{queue}/{int(offset) + by}"
    return found
