"""What a job needs of the pool that runs it, and which pulls it fits.

A job may say how many MPI ranks it takes, and how many cores and GPUs and how much memory each of them needs. It says
how long it takes at most by its time limit. Jobs of one task that need the same are one **kind**. A queue has few
kinds, and the text of a kind is what it remembers for each message (`broker/queues/kind_index.py`).

A pull says how much **room** there is for one job. So a pool gets only jobs that it can run, and the broker need not
know its ranks.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from math import ceil
from typing import Any, Final, NamedTuple

from .kinds import Integer, Memory, Nullable, Row
from .limits import INTEGER_MAX

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
DAY_MS: Final = 24 * HOUR_MS
# Time limits are rounded up to multiples of the step: otherwise each of them would be a kind. (up to, step)
STEPS_MS: Final = (
    (10 * MINUTE_MS, MINUTE_MS), (HOUR_MS, 5 * MINUTE_MS), (4 * HOUR_MS, 15 * MINUTE_MS), (DAY_MS, HOUR_MS),
    (INTEGER_MAX, DAY_MS),
)  # fmt: skip
SEPARATOR: Final = "\x1f"  # between the task and the needs, in the text of a kind


class Needs(NamedTuple):
    """`ranks`: of a collective job. The others are for each rank. 0: the job does not say."""

    ranks: int = 0
    cores: int = 0
    gpus: int = 0
    memory_bytes: int = 0

    def named(self) -> dict[str, int]:
        """What the job says."""
        return {name: need for name, need in self._asdict().items() if need}


NOTHING: Final = Needs()
NEEDS: Final = Row(
    ranks=Integer(0, 1_000_000), cores=Integer(0, 1_000_000), gpus=Integer(0, 10_000), memory_bytes=Memory(0)
)
# The options of jobs that say it, as users name them, in the order of `Needs`.
NEED_OPTIONS: Final = dict(zip(("ranks", "cores", "gpus", "memory"), NEEDS.places.values(), strict=True))


def pack_needs(options: Mapping[str, Any]) -> list[int] | None:
    """The needs of jobs with these options, as they travel. None: they name none. Raises InvalidArgument."""
    given = [options.get(name) for name in NEED_OPTIONS]
    packed = [
        0 if value is None else kind.pack(value, name)
        for value, (name, kind) in zip(given, NEED_OPTIONS.items(), strict=True)
    ]
    return packed if any(packed) else None


class Room(NamedTuple):
    """What a pool has for one job: `ranks` in all, and for each rank the others. None: any."""

    ranks: int | None = None
    cores: int | None = None
    gpus: int | None = None
    memory_bytes: int | None = None
    time_ms: int | None = None


def ranks_for(needs: Needs, ranks: int, room: Room) -> int:
    """How many ranks each process of such a job takes, if `ranks` of them share all of this room equally: as many as it
    needs shares of the resource of which it needs most. What there is nothing of, or any amount, does not count."""
    amounts = zip(needs[1:], (room.cores, room.gpus, room.memory_bytes), strict=True)
    return max([1, *(ceil(need * ranks / amount) for need, amount in amounts if amount)])


ROOM: Final = Row(**{name: Nullable(Integer(0)) for name in Room._fields})


class JobKind(NamedTuple):
    """`time_ms`: the time limit, rounded up by `rounded_ms`; 0: the job has none."""

    task: str | None
    needs: Needs = NOTHING
    time_ms: int = 0

    @property
    def text(self) -> str | None:
        """What queues remember. For a job that says nothing about its needs, it is the name of the task."""
        if self.needs == NOTHING and not self.time_ms and SEPARATOR not in (self.task or ""):
            return self.task
        name = "" if self.task is None else f"={self.task}"
        return SEPARATOR.join([name, ",".join(map(str, (*self.needs, self.time_ms)))])

    def fits(self, room: Room) -> bool:
        return all(most is None or need <= most for need, most in zip((*self.needs, self.time_ms), room, strict=True))


@lru_cache(maxsize=5_000)
def kind_of(text: str | None) -> JobKind:
    """The kind that has this text."""
    name, separator, numbers = (text or "").rpartition(SEPARATOR)
    if not separator:
        return JobKind(text)
    try:
        *needs, time_ms = map(int, numbers.split(","))
        return JobKind(name[1:] if name else None, Needs(*needs), time_ms)
    except (TypeError, ValueError):  # of an earlier version: the name of a task that has a separator
        return JobKind(text)


@lru_cache(maxsize=5_000)
def text_of(task: str | None, needs: tuple[int, ...], limit_ms: int | None) -> str | None:
    """The text of the kind of a job with this task, these needs and this time limit."""
    return JobKind(task, Needs(*needs), 0 if limit_ms is None else rounded_ms(limit_ms)).text


def rounded_ms(limit_ms: int) -> int:
    """The time limit of a job as kinds have it: at least as long."""
    step_ms = _step_ms(limit_ms)
    return -(-limit_ms // step_ms) * step_ms


def with_round_memory(text: str | None, steps: int) -> str | None:
    """The kind with this text, with its memory rounded up to one of so many steps between two powers of 2."""
    kind = kind_of(text)
    size = kind.needs.memory_bytes
    step = max(1, (1 << max(0, size.bit_length() - 1)) // steps)
    return kind._replace(needs=kind.needs._replace(memory_bytes=-(-size // step) * step)).text


def rounded_down(room: Room) -> Room:
    """The same for all kinds, and equal for pulls that come soon after one another."""
    if room.time_ms is None:
        return room
    step_ms = _step_ms(room.time_ms)
    return room._replace(time_ms=room.time_ms // step_ms * step_ms)


def _step_ms(time_ms: int) -> int:
    return next(step_ms for most_ms, step_ms in STEPS_MS if time_ms <= most_ms)
