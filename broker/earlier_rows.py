"""Upgrades rows that earlier releases wrote, by filling in the fields that they lack.

Stored data must open in every later release, so nothing is ever deleted from this module. No other code knows what
earlier releases left out: a reader passes a row's fields to one of these functions and gets the current layout back.

Rows that become a NamedTuple, and log commands (`commands.py`), need no function here, because their new fields come
last and have defaults. `tests/upgrade` opens data directories of all releases.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from ..protocol.headers import ATTEMPT, FAILURES

Fields = Sequence[Any]


def full_meta(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Add defaults to the checkpoint's `meta` row.

    Until 0.1.0 it had no protocol version, clock offset or skipped entries.
    """
    return {"protocol": 1, "clock_offset_ms": 0, "skipped": (), **fields}


def full_session(fields: Fields) -> Fields:
    """Add defaults for the fields that a stored session may lack.

    The preview release stored neither `is_silent` nor request checksums; an unknown checksum becomes 0. Every release
    omits the user if there is none, and the rights unless they are recorded.
    """
    id, secret, client, last, answers, calls, cancelled, *optional = fields
    return (
        id, secret, client, last,
        # `crc` is a list with the checksum, or an empty list in an old row.
        [(sequence, answer, *(crc or (0,))) for sequence, answer, *crc in answers],
        [(sequence, (answer, queue, *(crc or (0,)))) for sequence, (answer, queue, *crc) in calls],
        # The optional fields are `is_silent`, the user id and the rights.
        cancelled, *_fill_defaults(optional, False, 0, ""),
    )  # fmt: skip


def full_lease(fields: Fields) -> Fields:
    """Add defaults for the fields that a stored lease may lack.

    The preview release did not store running jobs, and `shared_by` is omitted if the lease is not shared.
    """
    return *fields[:6], *_fill_defaults(fields[6:], (), None)


def full_answer(fields: Fields) -> Fields:
    """Return the stored reply to an idempotent (`once`) request as (command code, body, request checksum).

    The checksum is None if an earlier release stored the reply without it.
    """
    return *fields[:2], *_fill_defaults(fields[2:], None)


def has_counts(outcomes: Fields) -> bool:
    """Return whether a queue's row has job counts by outcome. The preview release did not store them."""
    return len(outcomes) > 2


def has_retried(job_records: Fields) -> bool:
    """Return whether a queue's row has the count of resubmitted dead jobs. The preview release did not store it."""
    return len(job_records) > 2


def read_acked_ranges(outcomes: Fields) -> tuple[bytes, bytes]:
    """Return the packed ranges of acked jobs from a queue's row. Until 0.2.0 they were not stored."""
    packed: tuple[bytes, bytes] = outcomes[3] if len(outcomes) > 3 else (b"", b"")
    return packed


def read_attempt(headers: Mapping[str, Any]) -> int:
    """Return a dead letter's attempt. Early releases did not store it, and counted every attempt as a failure."""
    attempt: int = headers.get(ATTEMPT, headers[FAILURES])
    return attempt


def _fill_defaults(fields: Fields, *defaults: Any) -> Fields:
    return *fields, *defaults[len(fields) :]
