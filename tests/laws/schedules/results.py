"""The model of a schedule's table: each job reads its own due time, and each time's row has its latest job.

A backfill runs a time that has ever succeeded only if it is told to repeat it, and only if its result is gone.
"""

from datetime import UTC, datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo

from kit.scheduled import QUEUE, backfill, failing, read_table, tell_time

from penstock.testing import Broker

from .plan import Plan


class Results:
    """Ends the jobs of each step and repairs some of them, on the broker and in the model."""

    def __init__(self, plan: Plan, broker: Broker, client, times: list[datetime]) -> None:
        self._plan = plan
        self._broker = broker
        self._client = client
        self._times = times
        self._random = Random(f"results of {plan.seed}")
        self._zone = UTC if plan.every_hours else ZoneInfo(plan.tz)
        # These have the status and the offset of the latest job of each due time. The times are in UTC.
        self._statuses: dict[datetime, str] = {}
        self._offsets: dict[datetime, int] = {}
        self._finished: set[datetime] = set()
        self._has_lost_jobs = False

    def play_step(self, number: int, waiting: dict[datetime, int]) -> list[str]:
        """End the `waiting` jobs, which are given by their due times, and return the violations of the law."""
        ending, repair = self._plan.treatments[number]
        self._end(waiting, ending)
        if number in self._plan.losses:
            self._forget_jobs()
        if repair in ("backfill", "repeat"):
            right, seen = self._backfill(may_repeat=repair == "repeat")
            if [*seen] != right:
                return [f"step {number} fills {[*map(str, seen)]}, not {[*map(str, right)]}"]
            self._end(seen, ending)
        elif repair != "none":
            self._end(self._retry(repair), "succeed")

        rows, warnings = read_table(self._client)
        right_rows = [self._make_row(due) for due in sorted(self._statuses)]
        if rows != right_rows:
            return [f"step {number} has the rows {rows}, not {right_rows}"]
        expected = ("there is no result in", *["rows may be missing"] * self._has_lost_jobs)
        return [f"step {number} warns: {text}" for text in warnings if not text.startswith(expected)]

    def _forget_jobs(self) -> None:
        if end := self._client.describe(QUEUE).next:
            self._client.job_array(f"{QUEUE}/0-{end - 1}").forget()
            self._statuses.clear()
            self._has_lost_jobs = True

    def _format(self, due: datetime) -> str:
        return due.astimezone(self._zone).isoformat()

    def _make_row(self, due: datetime) -> tuple[str, str, str | None]:
        status = self._statuses[due]
        return self._format(due), status, self._format(due) if status == "done" else None

    def _end(self, jobs: dict[datetime, int], ending: str) -> None:
        self._offsets |= jobs
        for due, offset in jobs.items():
            is_hit = ending != "succeed" and self._random.random() < 0.5
            self._statuses[due] = ending if is_hit else "done"
            if self._statuses[due] == "cancelled":
                self._client.job(f"{QUEUE}/{offset}").cancel()
            elif self._statuses[due] == "dead":
                failing.add(self._format(due))
            else:
                self._finished.add(due)
        try:
            self._broker.run_tasks(QUEUE, tell_time)
        finally:
            failing.clear()

    def _retry(self, way: str) -> dict[datetime, int]:
        """Retry jobs in one of the ways that a user has, and return the new jobs."""
        statuses = ("dead", "done", "cancelled") if way == "rerun" else ("dead",)
        candidates = [due for due, status in self._statuses.items() if status in statuses]
        options = {"retry": {}, "resize": {"time_limit": "1h"}, "rerun": {"status": statuses}}[way]
        new_jobs = {}
        for due in self._random.sample(candidates, min(len(candidates), 6)):
            (job,) = self._client.job_array(f"{QUEUE}/{self._offsets[due]}").retry(**options)
            new_jobs[due] = job.offset
        return new_jobs

    def _backfill(self, may_repeat: bool) -> tuple[list[datetime], dict[datetime, int]]:
        """Fill the gaps of a range, and return the right due times and the new jobs.

        Both ends are at or near due times, because that is where a mistake would show.
        """
        now = self._broker.now
        past = [due for due in self._times if due <= now]
        margins = [timedelta(minutes=minutes) for minutes in (0, 0, -10, -50, 1)]
        since, until = sorted(self._random.choice(past or [now]) + self._random.choice(margins) for _ in range(2))
        since = min(max(since, self._plan.start + timedelta(seconds=1)), now)
        has_until = since < until and self._random.random() < 0.5

        in_range = [due for due in past if since <= due and not (has_until and due >= until)]
        missing = [due for due in in_range if self._statuses.get(due) != "done"]
        right = [due for due in missing if may_repeat or due not in self._finished]
        until_text = until.isoformat() if has_until else None
        filled = backfill(self._broker.endpoints, since.isoformat(), until_text, may_repeat=may_repeat)
        dues = [datetime.fromtimestamp(due_ms / 1000, UTC) for due_ms in filled.due_times_ms]
        offsets = [job.offset for job in self._client.job_array(filled.id)] if filled.id else []
        return right, dict(zip(dues, offsets, strict=True))
