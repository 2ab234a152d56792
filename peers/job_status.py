"""The statuses of jobs, as they travel and as users see them."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final


class JobStatus(StrEnum):
    QUEUED = "queued"
    DELAYED = "delayed"
    WAITING = "waiting"  # for its parents
    LEASED = "leased"  # a consumer has it
    RUNNING = "running"  # and has reported that it began
    FAILED = "failed"  # waits for its next try
    DONE = "done"
    DEAD = "dead"
    CANCELLED = "cancelled"
    EXPIRED = "expired"  # its ttl is over, or it ended and its outcome is no longer kept
    UNKNOWN = "unknown"  # there never was such a job


RETRIED = "retried"  # in searches and counts: dead jobs that were submitted again; there, DEAD means the others
IN_HAND = frozenset({JobStatus.LEASED, JobStatus.RUNNING})
ENDED = (JobStatus.DONE, JobStatus.DEAD, JobStatus.CANCELLED, JobStatus.EXPIRED)
UNFINISHED = IN_HAND | {JobStatus.QUEUED, JobStatus.DELAYED, JobStatus.WAITING, JobStatus.FAILED}
SEARCHED: Mapping[str, frozenset[str]] = {  # what a search may ask for, and which counts belong to it
    **{str(status): frozenset([status]) for status in JobStatus if status != JobStatus.UNKNOWN},
    RETRIED: frozenset([RETRIED]),
    "unfinished": UNFINISHED,
    "ended": frozenset([*ENDED, RETRIED]),
}


REPORT_MS: Final = 500  # pools say that a job has begun when it has run for a moment: this much later at most


def began_ms(leased_ms: float, started_ms: float) -> float:
    """When the work on a job began, as far as anybody knows. `leased_ms`: when its consumer got it; `started_ms`: when
    that has reported that it has begun; 0: never, as for short jobs."""
    return started_ms if started_ms - leased_ms > REPORT_MS else leased_ms


def status_in(answer: Mapping[str, Any]) -> str:
    """The status of a job in an answer of a node. One that was acked is done, without an outcome. Clients up to 0.2.0
    would wait for that outcome, so the answer says "expired" to them."""
    return JobStatus.DONE if answer.get("acked") else str(answer["status"])
