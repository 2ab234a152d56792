"""The resources that a job needs, and the test of whether a job fits a consumer.

A job can state its number of MPI ranks, the cores, GPUs and memory for each rank, and a time limit. Jobs of one task
with the same needs form one **kind**. A queue has few kinds, and stores each message's kind as a string
(`broker/queues/kind_index.py`).

A consumer's request states how much **room** it has for one job. So a pool gets only jobs that it can run, and the
broker need not know about its ranks.
"""

from collections.abc import Mapping
from functools import lru_cache
from math import ceil
from typing import Any, Final, NamedTuple

from ..common.moved import keep_stored_names
from .kinds import Integer, Memory, Nullable, Row
from .limits import INTEGER_MAX

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS
DAY_MS: Final = 24 * HOUR_MS
# Pairs of (upper bound, step): a time limit up to the bound is rounded up to a multiple of the step. Otherwise every
# distinct limit would be a separate kind of job for the queue to track.
STEPS_MS: Final = (
    (10 * MINUTE_MS, MINUTE_MS), (HOUR_MS, 5 * MINUTE_MS), (4 * HOUR_MS, 15 * MINUTE_MS), (DAY_MS, HOUR_MS),
    (INTEGER_MAX, DAY_MS),
)  # fmt: skip
SEPARATOR: Final = "\x1f"  # separates the task name from the resource needs in `JobKind.text`
LARGE: Final = "+"  # ends the stored kind of a job whose body has no inline form (see `large_values.py`)


class Needs(NamedTuple):
    """The resources that a job asks for. A value of 0 means that the job does not state that need.

    Attributes:
        ranks: The number of MPI ranks of a collective job.
        cores: The cores for each rank.
        gpus: The GPUs for each rank.
        memory_bytes: The memory for each rank.
    """

    ranks: int = 0
    cores: int = 0
    gpus: int = 0
    memory_bytes: int = 0

    def named(self) -> dict[str, int]:
        """Return the stated needs as a dictionary, omitting zeros."""
        return {name: need for name, need in self._asdict().items() if need}


NOTHING: Final = Needs()
NEEDS: Final = Row(
    ranks=Integer(0, 1_000_000), cores=Integer(0, 1_000_000), gpus=Integer(0, 10_000), memory_bytes=Memory(0)
)
# The validator for each job option that states a resource need, in the order of the fields of `Needs`.
NEED_OPTIONS: Final = dict(zip(("ranks", "cores", "gpus", "memory"), NEEDS.places.values(), strict=True))


def pack_needs(options: Mapping[str, Any]) -> list[int] | None:
    """Pack the resource needs in these job options as [ranks, cores, gpus, memory in bytes], with 0 for no need.

    Returns None if the options state no needs. Raises InvalidArgument for an invalid value.
    """
    if NEED_OPTIONS.keys().isdisjoint(options):
        return None
    user_values = [options.get(name) for name in NEED_OPTIONS]
    packed = [
        0 if value is None else validator.pack(value, name)
        for value, (name, validator) in zip(user_values, NEED_OPTIONS.items(), strict=True)
    ]
    return packed if any(packed) else None


class Room(NamedTuple):
    """The resources that a consumer offers to one job. Pass it as `Client.consumer(room=...)`.

    The consumer receives only jobs that need no more than this. `None` means no limit.

    Attributes:
        ranks: The number of MPI ranks.
        cores: The cores for each rank.
        gpus: The GPUs for each rank.
        memory_bytes: The memory for each rank.
        time_ms: The longest time limit that a job may have, in milliseconds.
    """

    ranks: int | None = None
    cores: int | None = None
    gpus: int | None = None
    memory_bytes: int | None = None
    time_ms: int | None = None


def ranks_for(needs: Needs, ranks: int, room: Room) -> int:
    """Return how many of a pool's ranks one process of a job occupies.

    The pool's `ranks` ranks share the resources in `room` equally, and the scarcest resource decides. Resources that
    are 0 or None in `room` are ignored.
    """
    amounts = zip(needs[1:], (room.cores, room.gpus, room.memory_bytes), strict=True)
    return max([1, *(ceil(need * ranks / amount) for need, amount in amounts if amount)])


ROOM: Final = Row(**{name: Nullable(Integer(0)) for name in Room._fields})


class JobKind(NamedTuple):
    """A kind of job: a task with specific resource needs and a time limit.

    `time_ms` is the time limit, rounded up by `rounded_ms`, or 0 if there is none.
    """

    task: str | None
    needs: Needs = NOTHING
    time_ms: int = 0

    @property
    def text(self) -> str | None:
        """The string that queues store for this kind of job. Without resource needs, it is just the task's name."""
        if self.needs == NOTHING and not self.time_ms and SEPARATOR not in (self.task or ""):
            return self.task
        return self.long_text

    @property
    def long_text(self) -> str:
        name = "" if self.task is None else f"={self.task}"
        return SEPARATOR.join([name, ",".join(map(str, (*self.needs, self.time_ms)))])

    def fits(self, room: Room) -> bool:
        return all(
            limit is None or need <= limit for need, limit in zip((*self.needs, self.time_ms), room, strict=True)
        )


@lru_cache(maxsize=5_000)
def kind_of(text: str | None) -> JobKind:
    """Parse the string that a queue stores for a kind of job (task and resource needs) into a JobKind.

    The string is either just the task's name, or "=TASK", SEPARATOR and the comma-separated needs and time limit.
    "=TASK" is left out if the job names no task.
    """
    name, separator, numbers = (text or "").rpartition(SEPARATOR)
    if not separator:
        return JobKind(text)
    try:
        *needs, time_ms = map(int, numbers.removesuffix(LARGE).split(","))
        return JobKind(name[1:] if name else None, Needs(*needs), time_ms)
    except TypeError, ValueError:  # an earlier release stored a task name that contains the separator
        return JobKind(text)


@lru_cache(maxsize=5_000)
def text_of(task: str | None, needs: tuple[int, ...], limit_ms: int | None) -> str | None:
    """Return the `JobKind.text` for a job with this task, these resource needs and this time limit."""
    return JobKind(task, Needs(*needs), 0 if limit_ms is None else rounded_ms(limit_ms)).text


def marked_large(text: str | None) -> str:
    """Return the string that a queue stores for a job of this kind whose body has no inline form."""
    return kind_of(text).long_text + LARGE


def is_large(text: str | None) -> bool:
    """Return whether `marked_large` has made this string."""
    return text is not None and text.endswith(LARGE) and SEPARATOR in text


def rounded_ms(limit_ms: int) -> int:
    """Round a time limit up to a multiple of the step that STEPS_MS gives for its size."""
    step_ms = _step_ms(limit_ms)
    return -(-limit_ms // step_ms) * step_ms


def with_round_memory(text: str | None, steps: int) -> str | None:
    """Return a `JobKind.text` with its memory need rounded up, to one of `steps` values per doubling of size."""
    kind = kind_of(text)
    size = kind.needs.memory_bytes
    step = max(1, (1 << max(0, size.bit_length() - 1)) // steps)
    return kind._replace(needs=kind.needs._replace(memory_bytes=-(-size // step) * step)).text


def rounded_down(room: Room) -> Room:
    """Return `room` with its time rounded down to a step of STEPS_MS.

    The same jobs still fit, because their time limits are rounded to these steps. Successive pull requests then become
    identical.
    """
    if room.time_ms is None:
        return room
    step_ms = _step_ms(room.time_ms)
    return room._replace(time_ms=room.time_ms // step_ms * step_ms)


def _step_ms(time_ms: int) -> int:
    return next(step_ms for bound_ms, step_ms in STEPS_MS if time_ms <= bound_ms)


keep_stored_names(__name__)
