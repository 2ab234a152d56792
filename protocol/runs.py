"""Run records, in which a pool reports where and when jobs ran, and how much CPU time and memory they used.

A record covers several adjacent jobs if they ran together, or if each was too short to measure. Records are sent with
the request that finishes an attempt, and are stored by position. Add new fields at the end.
"""

from bisect import bisect_right
from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final, NamedTuple

from .kinds import Kind
from .limits import DELIVERED_MAX, OFFSET_MAX, WORKERS_MAX

ALONE: Final = 0  # One job had its processes to itself.
IN_TURN: Final = 1  # Short jobs ran one after another, and only their total time was measured.
SHARED: Final = 2  # The jobs shared their process with each other or with other jobs.
ESTIMATED: Final = 3  # No pool measured the jobs, so the broker derived their times from the lease. Never stored.

HOST_MAX: Final = 64  # The most characters of a host name.
RANKS_MAX: Final = 1 << 16  # The most ranks of one job. A record of several jobs has at most WORKERS_MAX ranks.

type RunFields = tuple[Any, ...]  # The fields of a `Run`, as they arrive in a request or are read from disk.
_FIRST: Final = itemgetter(0)


class Run(NamedTuple):
    """One attempt of the `count` jobs from `first` on.

    `first` is an offset, except inside a pool, where it is an index into a batch. Times are in microseconds, on the
    clock of the host that ran the jobs.
    """

    first: int
    count: int  # type: ignore[assignment]
    began_us: int
    took_us: int
    sharing: int = IN_TURN
    # The part of `took_us` for which these jobs are charged, if other jobs ran on the same rank. Otherwise None.
    busy_us: int | None = None
    cpu_us: int | None = None
    memory_bytes: int | None = None  # The peak resident memory. For a job on several ranks, this is the largest peak.
    ranks: tuple[int, ...] = ()  # The ranks that the jobs occupied.
    cores: int = 0  # The cores that a job asked for, in total, or 0.
    asked_bytes: int = 0  # The memory that a job asked for, for each process, or 0.
    host: str = ""  # The host of the first rank, if the pool has ranks on several hosts.

    @property
    def charged_us(self) -> int:
        """The time for which these jobs together kept each of their ranks busy."""
        return self.took_us if self.busy_us is None else self.busy_us

    @property
    def per_job_us(self) -> float:
        """The duration of one job."""
        return self.took_us / self.count if self.sharing == IN_TURN else self.took_us

    def part(self, first: int, end: int) -> Run:
        """Return the record of the jobs [first, end), which must be among the jobs of this record."""
        count = end - first
        if count == self.count:
            return self

        if self.sharing != IN_TURN:
            # The jobs ran at the same time, so the part keeps `began_us`, `took_us` and `sharing` (fields 2 to 4), and
            # all fields after `busy_us`. Only `busy_us` is divided among the jobs.
            return Run._make((first, count, *self[2:5], self.charged_us * count // self.count, *self[6:]))

        # The jobs ran one after another, so assume that each took an equal share of the time.
        start_us, stop_us = (self.took_us * (offset - self.first) // self.count for offset in (first, end))
        return self._replace(first=first, count=count, began_us=self.began_us + start_us, took_us=stop_us - start_us)


def slice_runs(runs: Sequence[RunFields], first: int, end: int) -> tuple[RunFields, ...]:
    """Return the records of the jobs [first, end), cutting down any record that reaches beyond that range.

    `runs` must be sorted, and must not overlap.
    """
    records: list[RunFields] = []
    # Start at the last record that begins at or before `first`, because it may reach into the range.
    first_index = max(0, bisect_right(runs, first, key=_FIRST) - 1)
    for index in range(first_index, len(runs)):
        run = runs[index]
        start = run[0]  # Run.first
        stop = run[0] + run[1]  # Run.first + Run.count
        if start >= end:
            break
        if first <= start and stop <= end:
            records.append(run)
        elif first < stop:  # Only some of the record's jobs are in the range.
            records.append(Run._make(run).part(max(first, start), min(end, stop)))
    return tuple(records)


class Runs(Kind):
    """A validator for a list of run records. It is written by hand, because it runs for every result."""

    words = f"a list of up to {DELIVERED_MAX} run records, each [{', '.join(Run._fields).replace('_', ' ')}]"

    def fits(self, value: Any) -> bool:
        return type(value) is tuple and len(value) <= DELIVERED_MAX and all(map(_is_run, value))


def _is_run(value: Any) -> bool:
    """Return whether `value` is a tuple with the fields of a `Run`, each of the right type and within its limits."""
    if type(value) is not tuple or len(value) != len(Run._fields):
        return False

    first, count, began_us, took_us, sharing, busy_us, cpu_us, memory_bytes, ranks, cores, asked_bytes, host = value
    if type(ranks) is not tuple or type(host) is not str or len(host) > HOST_MAX:
        return False

    for number in (first, count, began_us, took_us, sharing, cores, asked_bytes, *ranks):
        if type(number) is not int or not 0 <= number < OFFSET_MAX:
            return False
    for number in (busy_us, cpu_us, memory_bytes):
        if number is not None and (type(number) is not int or not 0 <= number < OFFSET_MAX):
            return False

    # The last sharing mode, ESTIMATED, is only for the broker's own use. The end must be a plausible time: 2**57
    # microseconds after 1970 is in the year 6536.
    is_possible = 0 < count <= DELIVERED_MAX and sharing <= SHARED and began_us + took_us < 1 << 57
    return bool(is_possible and len(ranks) <= (RANKS_MAX if count == 1 else WORKERS_MAX))
