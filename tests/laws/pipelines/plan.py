"""Draws a pipeline, its troubles and its repair from a seed."""

from dataclasses import dataclass
from random import Random

RANKS = 2
EVENTS = ("none",) * 3 + ("redo", "redo", "cancel", "purge", "expire", "forget", "twice", "twice", "broker")
CHOICES = {
    "stages": (2, 3, 4, 5, 6, 8),
    "event": EVENTS,
    "broken": (0, 0, 1, 1, 2, 3),
    "repair": ("last", "last", "dead_first", "stages", "queues", "too_early"),
    "unique": ("", "", "", "once", "id"),
    "weekend": (False, True),  # Three days pass before the repair.
    "keeping": ("", "ttl", "size"),  # Results stay by default. Otherwise they go after a day, for their age or size.
    "inner": ("",),  # The second stage submits further jobs, and usually waits for them.
    "via": ("tasks",),
    "saves": (False, True),  # Jobs that take arguments save their result as a step, before they may fail.
}
REAL_CHOICES = CHOICES | {
    "event": (*EVENTS, "kill", "stop"),
    "weekend": (False,),
    "inner": ("",) * 30 + ("leave", "one", "array", "pipeline", "two_queues"),
    "via": ("tasks",) * 5 + ("futures",),
}
KINDS = ("plain", "plain", "other", "keyed", "coroutine", "threads", "batch", "mpi", "mpi_batch")
# How a job gets its parents as one argument.
SHAPES = {
    "one": lambda parts: parts[0] if len(parts) == 1 else parts,
    "tuple": tuple,
    "twice": lambda parts: [*parts, *parts],
    "dict": lambda parts: {f"k{at}": part for at, part in enumerate(parts)},
    "deep": lambda parts: {"first": parts[:1], "rest": [(7, {"x": part}) for part in parts[1:]]},
}
# What the job with a number takes of an earlier stage, which is a job array or a list.
PARTS = {
    "whole": lambda jobs, number: jobs,
    "list": lambda jobs, number: [*jobs],
    "reversed": lambda jobs, number: jobs[::-1],
    "half": lambda jobs, number: jobs[::2],
    "own": lambda jobs, number: jobs[number % len(jobs)] if len(jobs) else jobs,
}


@dataclass(frozen=True)
class Step:
    """One stage of a pipeline. `width` is the length of its job array, or None for a single job."""

    name: str
    kind: str
    width: int | None
    link: str  # The parents are "arguments", or are in "after", or are in `after` and the task "reads" their results.
    option: str
    shape: str
    result_bytes: int
    argument_bytes: int
    takes: tuple[tuple[int, str], ...]  # Each pair has the number of an earlier stage and a key of PARTS.

    @property
    def names(self) -> list[str]:
        return [f"{self.name}.{at}" for at in range(1 if self.width is None else self.width)]


@dataclass(frozen=True)
class Plan:
    seed: int
    stages: int
    event: str
    broken: int
    repair: str
    unique: str
    weekend: bool
    keeping: str
    inner: str
    via: str
    saves: bool
    graph: tuple[Step, ...]

    def __str__(self) -> str:
        return " ".join(f"{part}={value}" for part in CHOICES if (value := getattr(self, part)))

    def take(self, step: Step, number: int, stages: list) -> list:
        """Return what a job takes from the earlier `stages`, which hold handles, names or plain values."""
        return [
            stages[at][0] if self.graph[at].width is None else PARTS[part](stages[at], number)
            for at, part in step.takes
        ]

    def choose_broken(self) -> set[str]:
        """Return the names of the jobs that fail until the repair."""
        names = [name for step in self.graph for name in step.names]
        return {*Random(f"{self.seed} names").sample(names, min(self.broken, len(names)))}


def flatten(parts: list) -> list:
    """Return the jobs, names or values in the result of `Plan.take`."""
    return [each for part in parts for each in (part if _is_many(part) else [part])]


def _is_many(part: object) -> bool:
    return hasattr(part, "__len__") and not isinstance(part, str)


def draw(seed: int, **changes: object) -> Plan:
    """Return a plan for the test broker."""
    return _draw(seed, CHOICES, changes)


def draw_real(seed: int, **changes: object) -> Plan:
    """Return a plan for a real broker and a real pool."""
    return _draw(seed, REAL_CHOICES, changes)


def _draw(seed: int, choices: dict, changes: dict) -> Plan:
    if unknown := changes.keys() - choices.keys():
        raise ValueError(f"a plan has no part {min(unknown)}; its parts are {', '.join(choices)}")
    parts = {part: Random(f"{seed} {part}").choice(values) for part, values in choices.items()} | changes
    if parts["event"] == "twice" and "unique" not in changes:
        parts["unique"] = Random(f"{seed} twice").choice(("once", "id", "reuse"))
    return Plan(seed, **parts, graph=tuple(_draw_step(seed, number, parts) for number in range(parts["stages"])))


def _draw_step(seed: int, number: int, parts: dict) -> Step:
    random = Random(f"{seed} step {number}")
    kind = (
        "outer" if parts["inner"] and number == 1 else "reused" if parts["unique"] == "reuse" else random.choice(KINDS)
    )
    width = RANKS if kind == "outer" else random.choice([None] * 8 + [0, 1, 2, 3, 3, 5, 20])
    links = ["arguments"] * 4 + ["after"] * (kind != "reused") + ["reads"] * (kind != "reused" and "batch" not in kind)
    sizes = [0] * 12 + [3_000] + [200_000, 1_500_000] * ((width or 0) < 4)
    count = min(number, random.choice((1, 1, 2, 3)))
    return Step(
        f"s{number}",
        kind,
        width,
        link=random.choice(links),
        # Reuse compares a due time with the client's clock, which drifts away from the test broker's clock.
        option=random.choice(("",) * 4 + ("priority", "tenant", "" if kind == "reused" else "due", "ttl", "release")),
        shape=random.choice([*SHAPES]),
        result_bytes=random.choice(sizes),
        argument_bytes=random.choice(sizes),
        takes=tuple((random.randrange(number), random.choice([*PARTS])) for _ in range(count)),
    )
