"""Collects the runs of a study as the bars of a timeline, which has one row for each rank.

There are never many more than BARS_MAX bars. Beyond that, time is divided into slots, and the runs that are shorter
than a slot become one bar for each slot, row and status.
"""

from collections.abc import Container
from dataclasses import dataclass
from typing import Any, Final

from ...protocol.job_status import JobStatus
from ...protocol.runs import SHARED
from ..types.job_details import pool_of
from .reading import Part, Period
from .summary import Summary

BARS_MAX: Final = 20_000
ROWS_MAX: Final = 2_000  # The runs on further ranks are left out.
NO_RANK: Final = -1  # The rank of a run by a consumer that is not a pool.
# The styles of bars. `web/static/timeline.js` has a colour and a label for each.
STYLES: Final = ("done", "retry", "running", "failed", "lost", "interrupted", "returned", "cancelled")


@dataclass(slots=True)
class _Bar:
    row: tuple[str, int]  # The client name of the pool, and the rank.
    style: str
    began_us: int
    end_us: int
    busy_us: int  # The time within the bar for which its jobs ran.
    first: int
    last: int
    count: int
    memory_bytes: int


class Timeline:
    """The bars of a study. Pass each part of the study to `add`."""

    def __init__(self) -> None:
        self._long: list[_Bar] = []  # The bars that are at least as long as a slot.
        self._slots: dict[tuple[tuple[str, int], str, int], _Bar] = {}  # The merged bars, by row, style and slot.
        self._slot_us = 0  # The length of a slot, or 0 as long as no bars need to be merged.
        self._rows: dict[tuple[str, int], str] = {}  # The host of each row, if its pool has several hosts.
        self._is_cut = False  # Whether runs were left out because of ROWS_MAX.

    def add(self, part: Part) -> None:
        """Add a bar for each attempt of these jobs on each of its ranks, and merge bars if there are too many."""
        # A success is drawn as "retry" if the job is a retry of another job, or if an earlier attempt did not succeed.
        has_failed = part.generation > 0
        for _, owner, status, run, _ in part.attempts:
            is_retry = status == JobStatus.DONE and has_failed
            has_failed |= status != JobStatus.DONE
            if is_retry:
                style = "retry"
            elif status in STYLES:
                style = status
            else:
                style = "cancelled"

            for rank in run.ranks or (NO_RANK,):
                if (owner, rank) not in self._rows and len(self._rows) == ROWS_MAX:
                    self._is_cut = True
                    continue
                # Create the row, and fill in its host if that is still unknown. A run names only its first rank's host.
                self._rows[owner, rank] = self._rows.get((owner, rank)) or (
                    run.host if run.ranks[:1] == (rank,) else ""
                )
                # A bar's fields are its row, its style, three times, three numbers about its jobs, and its memory.
                busy_us = run.took_us if run.sharing == SHARED else run.charged_us
                times = run.began_us, run.began_us + run.took_us, busy_us
                jobs = run.first, run.first + run.count - 1, run.count
                self._put(_Bar((owner, rank), style, *times, *jobs, run.memory_bytes or 0))

        while len(self._long) + len(self._slots) > BARS_MAX:
            self._coarsen()

    def _put(self, bar: _Bar) -> None:
        if bar.end_us - bar.began_us >= self._slot_us:
            self._long.append(bar)
        else:
            self._merge(bar)

    def _merge(self, bar: _Bar) -> None:
        slot_bar = self._slots.setdefault((bar.row, bar.style, bar.began_us // self._slot_us), bar)
        if slot_bar is not bar:
            slot_bar.began_us, slot_bar.end_us = min(slot_bar.began_us, bar.began_us), max(slot_bar.end_us, bar.end_us)
            slot_bar.first, slot_bar.last = min(slot_bar.first, bar.first), max(slot_bar.last, bar.last)
            slot_bar.busy_us, slot_bar.count = slot_bar.busy_us + bar.busy_us, slot_bar.count + bar.count
            slot_bar.memory_bytes = max(slot_bar.memory_bytes, bar.memory_bytes)

    def _coarsen(self) -> None:
        """Double the length of the slots, which starts at 1 ms, and merge the existing bars into the new slots."""
        long_bars = self._long
        merged = self._slots.values()
        self._long = []
        self._slots = {}
        self._slot_us = 2 * self._slot_us or 1_000
        for bar in merged:
            self._merge(bar)
        for bar in long_bars:
            self._put(bar)

    def data(self, study: Summary) -> dict[str, Any] | None:
        """Return what `web/static/timeline.js` draws, or None if no job has run. Times are relative to `start_ms`.

        `bars` is a flat list with these values for each bar: row, style, start, length, busy percentage, first offset,
        last offset, number of jobs, and peak memory in KiB.
        """
        bars = [*self._long, *self._slots.values()]
        if not bars:
            return None

        start_ms = int(study.window_ms[0])
        end_ms = study.window_ms[1]
        # Number the pools in the order of their first jobs, and the rows by pool and rank. A row is (pool, rank).
        owners = self._sort_pools(bars, end_ms)
        pool_numbers = {owner: number for number, owner in enumerate(owners)}
        rows = self._collect_rows(study.periods, pool_numbers)
        row_numbers = {
            row: number for number, row in enumerate(sorted(rows, key=lambda row: (pool_numbers[row[0]], row[1])))
        }

        # Encode the bars, row by row. `lost_ms` says when each pool was lost, if its last period has ended that way.
        lost_ms = {period.owner: period.ended_ms if period.how == "lost" else None for period in study.periods}
        flat: list[float] = []
        for bar in sorted(bars, key=lambda bar: (row_numbers[bar.row], bar.began_us)):
            flat += _encode_bar(bar, row_numbers[bar.row], start_ms, lost_ms.get(bar.row[0]))

        periods = [
            [
                pool_numbers[period.owner], period.ranks, period.began_ms - start_ms,
                (period.ended_ms or end_ms) - start_ms, period.how,
            ]
            for period in study.periods
            if period.owner in pool_numbers
        ]  # fmt: skip
        return {
            "queue": study.queue, "start_ms": start_ms, "length_ms": max(1.0, _round_ms(end_ms - start_ms)),
            "pools": [" on ".join(filter(None, pool_of(owner))) or "a consumer" for owner in owners],
            "rows": [[pool_numbers[owner], rank, rows[owner, rank]] for owner, rank in row_numbers],
            "periods": periods, "styles": STYLES, "bars": flat, "is_cut": self._is_cut,
            "calls": {bar.first: study.calls[bar.first] for bar in bars if bar.first in study.calls},
        }  # fmt: skip

    def _sort_pools(self, bars: list[_Bar], end_ms: float) -> list[str]:
        """Return the client names of the pools that have rows, in the order in which their first jobs started."""
        pool_start_ms = {owner: end_ms for owner, _ in self._rows}
        for bar in bars:
            owner, _ = bar.row
            pool_start_ms[owner] = min(pool_start_ms[owner], bar.began_us / 1000)
        return sorted(pool_start_ms, key=pool_start_ms.__getitem__)

    def _collect_rows(self, periods: list[Period], owners: Container[str]) -> dict[tuple[str, int], str]:
        """Return the host of each row, with further rows for the ranks of the pools `owners` that never got a job."""
        rows = dict(self._rows)
        for period in periods:
            for rank in range(min(period.ranks, ROWS_MAX)):
                if period.owner in owners and len(rows) < ROWS_MAX:
                    rows.setdefault((period.owner, rank), "")
        return rows


def _encode_bar(bar: _Bar, row_number: int, start_ms: int, pool_lost_ms: int | None) -> list[float]:
    """Return the values of one bar in the order that `Timeline.data` describes."""
    from_ms = bar.began_us / 1000
    length_us = bar.end_us - bar.began_us
    length_ms = length_us / 1000
    if bar.style == "lost" and pool_lost_ms and pool_lost_ms > from_ms:
        length_ms = min(length_ms, pool_lost_ms - from_ms)  # The broker noticed the loss only later.

    busy_percent = min(100, round(100 * bar.busy_us / max(1, length_us))) if bar.count > 1 else 100
    memory_kib = bar.memory_bytes >> 10
    return [
        row_number, STYLES.index(bar.style), _round_ms(from_ms - start_ms), _round_ms(length_ms), busy_percent,
        bar.first, bar.last, bar.count, memory_kib,
    ]  # fmt: skip


def _round_ms(ms: float) -> float:
    """Round a time so that it takes few characters in JSON."""
    return round(ms, 2) if ms < 100 else round(ms, 1)
