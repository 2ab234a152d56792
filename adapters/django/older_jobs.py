"""Finds the job of a Django result after the broker has forgotten its deduplication id.

The token in a result id has the time of `enqueue`, and the job's body has the result id. So the job is found by a
search of the jobs that were submitted around that time, and nothing has to be stored for it.

A *shift* is how much later than its `enqueue` the broker dates a job. It is not zero if their clocks differ, or if the
broker has since been stopped for more than a day.
"""

import re
import secrets
import time
from base64 import b32encode
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from ...client import Client, Job
from ...client.connection.operations import search_jobs
from ...client.connection.queue_ref import QueueRef
from ...client.process_client import defaults
from ...client.types.job_ids import parse_id
from ...client.types.job_search import JobFilter, JobPage, JobRow
from ...common.errors import NotFound, PermissionDenied
from ...protocol.access import OUTBOX_TABLE

# A token is "t", the time in seconds, and 75 random bits. The tokens of 0.10.0 are hexadecimal, and have no time.
DATED_TOKEN: Final = re.compile(r"t([0-9a-f]{8})[a-z2-7]{15}")
MARGINS_S: Final = (2, 30, 600)  # How far the successive searches reach to both sides of the expected time.
LATE_S: Final = MARGINS_S[-1] // 2  # The outbox records that it has submitted a job later than this.
SAMPLE_JOBS: Final = 16  # The number of jobs that one step of the bisection reads.


class _Sample(NamedTuple):
    """A job that comes from `enqueue`, with the time of that call and the broker's time of its submission."""

    offset: int
    enqueued_s: float
    submitted_s: float


def new_dated_token(now_s: float) -> str:
    """Return the token for a job that is enqueued at this time."""
    return f"t{int(now_s):08x}{b32encode(secrets.token_bytes(10)).decode().lower()[:15]}"


def _read_time_s(token: str) -> int | None:
    match = DATED_TOKEN.fullmatch(token)
    return None if match is None else int(match[1], 16)


def _make_late_key(queue: str, enqueued_s: int) -> str:
    return f"late/{queue}/{enqueued_s // 3600}"


def record_if_late(client: Client, queue: str, token: str) -> None:
    """Make searches reach up to now, if the outbox has only just submitted a job that was enqueued long ago.

    All jobs of a queue that were enqueued in the same hour share one row.
    """
    enqueued_s = _read_time_s(token)
    now_s = time.time()
    if enqueued_s is not None and now_s - enqueued_s > LATE_S:
        client.table(OUTBOX_TABLE).put(_make_late_key(queue, enqueued_s), now_s)


def find_older_job(client: Client, queue: str, token: str) -> Job | None:
    """Return the job with this token, whose deduplication id the broker does not know, or None if there is none."""
    if (enqueued_s := _read_time_s(token)) is not None:
        with suppress(NotFound):  # The queue does not exist.
            if not _is_id_remembered(client, queue, enqueued_s):
                return _Search(client, queue, token, enqueued_s).run()
    return None


def _is_id_remembered(client: Client, queue: str, enqueued_s: int) -> bool:
    """Return whether the broker would still know the deduplication id of a job that was enqueued at this time."""
    if defaults.test_clocks:  # A test broker's clock moves independently of the clock that has dated the token.
        return False
    try:
        unique_ms: int = client.describe(queue).options["unique_ms"]
    except PermissionDenied:  # The user may only read their own jobs.
        return False
    return time.time() - enqueued_s + MARGINS_S[-1] < unique_ms / 1000


def _to_moment(seconds: float) -> datetime:
    """Return a time that a search accepts, even if it comes from a mistyped id."""
    return datetime.fromtimestamp(max(0.0, seconds), UTC)


def _read_about(row: JobRow) -> dict[str, Any]:
    """Return the details that `enqueue` has added to a job's body. They are small, so a large body keeps them too."""
    about = row.arguments.get("about") if isinstance(row.arguments, dict) else None
    return about if isinstance(about, dict) else {}


class _Search:
    """The search for the job of one result."""

    def __init__(self, client: Client, queue: str, token: str, enqueued_s: int) -> None:
        self._client = client
        self._ref = QueueRef(queue)
        self._result_id = f"{queue}-{token}"
        self._enqueued_s = enqueued_s

    def run(self) -> Job | None:
        """Return the job, or None if the queue does not have it."""
        for since_s, until_s in self._iter_periods():
            if (offset := self._search_period(since_s, until_s)) is not None:
                return self._client._one_job(self._ref, offset)
        return None

    def _iter_periods(self) -> Iterator[tuple[float, float]]:
        """Yield the periods in which the broker may date the job, starting with the short and likely ones."""
        yield self._enqueued_s - MARGINS_S[0], self._enqueued_s + MARGINS_S[0]

        expected_times = {self._enqueued_s}
        for shift_s in self._estimate_shifts():
            if abs(shift_s) > MARGINS_S[0]:
                expected_times.add(self._enqueued_s + round(shift_s))
        for margin_s in MARGINS_S:
            for expected_s in expected_times:
                yield expected_s - margin_s, expected_s + margin_s

        late_row = self._client.table(OUTBOX_TABLE).get(_make_late_key(self._ref.name, self._enqueued_s))
        if late_row is not None:
            for expected_s in expected_times:
                yield expected_s, expected_s + late_row.value - self._enqueued_s + MARGINS_S[-1]

    def _search_period(self, since_s: float, until_s: float) -> int | None:
        """Return the job's offset if it was submitted in this period."""
        # Jobs that were completed together all have the time of the first, which may be before the period.
        previous = self._fetch_page({"until": _to_moment(since_s)}, newest=True, limit=1).jobs
        if previous and previous[0].submitted_at is not None:
            since_s = previous[0].submitted_at - 0.001

        job_filter: JobFilter = {"since": _to_moment(since_s), "until": _to_moment(until_s), "text": self._result_id}
        after = None
        while True:
            page = self._fetch_page(job_filter, after=after)
            for row in page.jobs:
                if _read_about(row).get("id") == self._result_id:  # Other jobs may have the id as an argument.
                    return parse_id(row.id)[1]
            if (after := page.next) is None:
                return None

    def _estimate_shifts(self) -> list[float]:
        """Return the shifts of the jobs that were enqueued just before and after this job, by bisecting the queue."""
        newest = self._fetch_page({}, newest=True, limit=1).jobs
        low = 0
        high = parse_id(newest[0].id)[1] + 1 if newest else 0
        samples: list[_Sample] = []
        while low < high:
            middle = (low + high) // 2
            batch = self._fetch_samples(middle)
            samples += batch
            # Retries and late jobs were enqueued before their neighbours, so the latest time is the reliable one.
            if batch and max(sample.enqueued_s for sample in batch) < self._enqueued_s:
                low = batch[-1].offset + 1
            else:
                high = middle

        samples.sort(key=lambda sample: sample.enqueued_s)
        earlier = [sample for sample in samples if sample.enqueued_s < self._enqueued_s]
        neighbours = samples[max(0, len(earlier) - 1) : len(earlier) + 1]
        return [sample.submitted_s - sample.enqueued_s for sample in neighbours]

    def _fetch_samples(self, first: int) -> list[_Sample]:
        """Return the first few jobs from this offset on that come from `enqueue`."""
        page = self._fetch_page({"text": "enqueued_at"}, after=first - 1 if first else None)
        return [
            _Sample(parse_id(row.id)[1], enqueued_s, row.submitted_at)
            for row in page.jobs
            if isinstance(enqueued_s := _read_about(row).get("enqueued_at"), float) and row.submitted_at is not None
        ]

    def _fetch_page(
        self, job_filter: JobFilter, *, newest: bool = False, limit: int = SAMPLE_JOBS, after: int | None = None
    ) -> JobPage:
        steps = search_jobs(self._ref.name, newest, limit, after, arguments=True, wanted=job_filter)
        return self._client._run(self._ref.tie(steps))
