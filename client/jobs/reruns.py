"""Submits finished jobs again, optionally with other needs. The broker copies the jobs' arguments and options."""

import logging
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from ...common.errors import InvalidArgument, NotFound, PenstockError, shown
from ...protocol.headers import SET_BY_CLIENTS, TIME_LIMIT
from ...protocol.job_needs import NEED_OPTIONS
from ...protocol.job_status import JobStatus
from ...protocol.limits import RETRY_MAX
from ..connection.steps import Steps
from ..session.request import Request
from ..types.job_ids import Span, array_id, spans_of

RETRIABLE: Final = (JobStatus.DEAD, JobStatus.DONE, JobStatus.CANCELLED)

log = logging.getLogger("penstock")


def parse_statuses(status: str | Iterable[str]) -> set[str]:
    """Return the statuses in a list, or in a string with commas. Raises InvalidArgument."""
    names = [name.strip() for name in status.split(",")] if isinstance(status, str) else status
    if (
        not isinstance(names, list | tuple | set | frozenset)
        or not names
        or any(name not in RETRIABLE for name in names)
    ):
        raise InvalidArgument(f"status is {shown(status)}", "give dead, done, cancelled, or several: done,cancelled")
    return {*names}


def pack_changes(cores: Any, memory: Any, time_limit: Any) -> dict[str, int]:
    """Return the arguments of `job_rerun` for these options. Raises InvalidArgument."""
    options = (
        ("cores", "cores", cores, NEED_OPTIONS["cores"]),
        ("memory_bytes", "memory", memory, NEED_OPTIONS["memory"]),
        ("time_limit_ms", "time_limit", time_limit, SET_BY_CLIENTS[TIME_LIMIT]),
    )
    return {key: kind.pack(value, name) for key, name, value, kind in options if value is not None}


def rerun_batch(args: dict[str, Any]) -> Steps[Mapping[str, Any]]:
    """Send one `job_rerun` request, log the warnings that the reply calls for, and return the reply's body."""
    body: Mapping[str, Any] = (yield Request("job_rerun", args)).body
    if "older" in body:
        log.warning(
            "the latest retry of job %s was cancelled, so job %s/%d takes its last successful result",
            body["older"], args["queue"], body["offset"],
        )  # fmt: skip
    if "undated" in body:
        log.warning(
            "the broker has not kept the due times of some of the jobs that run again as %s, so they cannot read them: "
            "if they need to, use `penstock schedule run %s --since TIME` instead",
            array_id(args["queue"], [(body["offset"], body["count"])]), body["undated"],
        )  # fmt: skip
    return body


def rerun(queue: str, offsets: Sequence[int], args: Mapping[str, Any]) -> Steps[list[Span]]:
    """Submit these jobs again in order, and return the new jobs.

    Jobs that the broker refuses are skipped. The first refusal is raised at the end, and names the new jobs.
    """
    new_spans: list[Span] = []
    refusal: PenstockError | None = None
    skipped = 0
    for first, count in spans_of(offsets):
        end = first + count
        while first < end:
            request_args = {"queue": queue, "offset": first, "count": min(end - first, RETRY_MAX), **args}
            try:
                body = yield from rerun_batch(request_args)
            except (InvalidArgument, NotFound) as error:
                # The broker has refused the first job of this request, so go on with the next job.
                refusal = refusal or error
                skipped += 1
                first += 1
                continue

            _append_span(new_spans, body["offset"], body["count"])
            first += body["count"]

    if refusal is None:
        return new_spans
    if len(offsets) > 1:
        others_text = f"the others run again as {array_id(queue, new_spans)}" if new_spans else "none was retried"
        refusal.hint = f"{skipped:,} of {len(offsets):,} jobs were refused, and {others_text}; {refusal.hint}"
    raise refusal


def _append_span(spans: list[Span], first: int, count: int) -> None:
    """Append a span of jobs, or extend the last span if these jobs follow it directly."""
    if spans:
        last_first, last_count = spans[-1]
        if last_first + last_count == first:
            spans[-1] = (last_first, last_count + count)
            return
    spans.append((first, count))
