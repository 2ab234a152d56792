"""Draws the plan of a program from a seed. Jobs are numbered from 0, and job n should return 2 * n."""

from dataclasses import dataclass, field, fields
from functools import cached_property
from random import Random

RANKS = 2  # Each real pool has this many.
NEWCOMER = -1  # This job arrives late, and deserves to overtake the others.
EARLIER = -2  # This job has used the second queue before the other jobs arrive.
SLOW_S = 0.45  # The jobs of the slow queue take this long.
OUTAGE_S = 0.3
LONG_LIMIT_S = 600  # No call reaches this time limit.
LATER_S = 0.2  # The delay of `RetryLater`.
BEAT_S = 0.1  # A child process logs this often that it is still working.

KINDS = {  # Each kind of task has these options.
    "plain": set(),
    "async": {"concurrency"},
    "threads": {"concurrency"},
    "collective": {"ranks"},
    "batch": {"batch"},
    "mpi_batch": {"batch", "ranks"},
}
TROUBLES = (
    "none",
    "raise",  # A call with a bad job raises an exception.
    "crash",  # It ends its process.
    "hang",  # It exceeds its time limit.
    "break",  # It raises, and so do all later calls in its process.
    "passing",  # It raises the first time.
    "later",  # It raises `RetryLater` the first time.
)
BATCH_TROUBLES = (
    "return_error",  # A call returns an error for each bad job.
    "fail_list",  # A call with a bad job returns an error for every job.
    "size_raise",  # A call with too many jobs raises an exception.
    "size_list",  # It returns an error for every job.
    "size_page",  # It returns too few results.
    "memory",  # It fills a device, which stays full for as long as the call's variables exist.
)
DEADLY = {"raise", "crash", "hang", "break", "return_error", "fail_list"}  # With these, a bad job also fails alone.
CHOICES = {
    "kind": (*KINDS,),
    "trouble": TROUBLES + BATCH_TROUBLES,
    "spread": ("few", "all", "tail"),  # Which jobs are bad.
    "hang_in": ("sleep", "child", "thread", "executor"),
    "cost": ("fixed", "uneven", "straggler"),  # A straggler runs for as long as other work can go on.
    "sharing": ("keys", "priority", "tenant", "queue"),  # The jobs have keys, or this is the newcomer's advantage.
    "returns": ("list", "array"),  # What a batch task returns.
    "event": ("none", "cancel", "kill", "stop", "drain", "restart"),
}
PERCENTS = {"1%": 1, "5%": 5, "10%": 10}
# Only everyday programs draw these choices. In an outage, all calls fail for a moment after the first bad job.
EVERYDAY_CHOICES = {"trouble": ("outage",), "spread": (*PERCENTS,), "cost": ("quick",)}


@dataclass(frozen=True)
class Plan:
    """A task, its options, its jobs, and what goes wrong."""

    seed: int = field(repr=False)
    kind: str
    trouble: str
    spread: str
    hang_in: str
    cost: str
    sharing: str
    event: str
    returns: str
    max_failures: int
    time_limit: float | None
    retry_delay: float
    pools: int
    hosts: int
    count: int
    ranks: int
    slots: int  # The `concurrency` of a concurrent task.
    slow: int  # The number of jobs in a further queue, whose jobs are slow.
    size_max: int  # A call with more jobs has too many.
    event_at: int = field(repr=False)  # The event follows the start of this job.
    straggler: int | None = field(repr=False)
    bad: list[int] = field(repr=False)

    def __str__(self) -> str:
        return " ".join(f"{part.name}={getattr(self, part.name)}" for part in fields(self) if part.repr)

    def to_fields(self) -> dict[str, object]:
        """Return the parts of the ordinary program, without the parts of a deploy."""
        return {part.name: getattr(self, part.name) for part in fields(Plan)}

    @property
    def is_batch(self) -> bool:
        return "batch" in KINDS[self.kind]

    @property
    def is_mpi(self) -> bool:
        return "ranks" in KINDS[self.kind]

    @property
    def concurrency(self) -> int:
        return self.slots if "concurrency" in KINDS[self.kind] else 1

    @property
    def options(self) -> dict[str, object]:
        """The options of the main task."""
        values = {"batch": True, "ranks": self.ranks, "concurrency": self.slots}
        own = {name: values[name] for name in KINDS[self.kind]}
        return {"max_failures": self.max_failures, "time_limit": self.time_limit, **own}

    @property
    def slow_jobs(self) -> range:
        return range(EARLIER - 1, EARLIER - 1 - self.slow, -1)

    @cached_property
    def bad_set(self) -> frozenset[int]:
        return frozenset(self.bad)

    @property
    def keys(self) -> int:
        """The number of keys. Job n has the key n % keys, so without key order each job counts as having its own."""
        return self.count // 4 if self.sharing == "keys" else self.count

    def must_die(self, job: int) -> bool:
        return self.trouble in DEADLY and job in self.bad_set


def draw(seed: int, **changes: object) -> Plan:
    """Return the plan of a seed. Each part has its own generator, so a change affects only parts that depend on it."""
    parts = {}

    def pick(part, choices):
        parts[part] = changes.get(part, Random(f"{seed} {part}").choice(choices))
        if part in CHOICES and parts[part] not in (known := CHOICES[part] + EVERYDAY_CHOICES.get(part, ())):
            raise ValueError(f"{part} must be one of {', '.join(known)}")
        return parts[part]

    kind = pick("kind", (*KINDS, "batch", "async"))
    is_batch = "batch" in KINDS[kind]
    pick("returns", CHOICES["returns"] if is_batch else ["list"])
    further = (*BATCH_TROUBLES, "fail_list") if is_batch else ("hang",) if kind == "async" else ()
    trouble = pick("trouble", (*TROUBLES, "hang", *further))
    spread = pick("spread", ["few"] * 4 + ["all", "tail"] if trouble in DEADLY - {"break"} else ["few"])
    places = CHOICES["hang_in"] if kind == "async" else ("sleep", "child")
    hang_in = pick("hang_in", places if trouble == "hang" else ["sleep"])
    cost = pick("cost", ["fixed", "fixed", "uneven"] + (["straggler"] * 2 if spread == "few" else []))
    sharing = pick("sharing", (*CHOICES["sharing"], "queue"))
    event = pick("event", (*CHOICES["event"], "none"))
    enough = 3 if event == "kill" else 2  # A passing error costs one attempt, and a killed pool may cost another.
    attempts = {"hang": (1, 2), "crash": (1, 2), "passing": (enough, 5), "break": (3, 5)}
    pick("max_failures", attempts.get(trouble, (1, 3, 5)))
    pick("time_limit", [1] if trouble == "hang" else [None, None, LONG_LIMIT_S])
    pick("retry_delay", (0, 0, 0.3))
    pools = pick("pools", (1, 1, 1, 2, 2))
    pick("hosts", (1, pools, pools))
    pick("ranks", [RANKS])
    pick("slots", [4])
    pick("slow", [0])
    pick("size_max", (5, 10))
    count = pick("count", [_count_jobs(kind, hang_in, sharing)])
    random, middle = Random(seed), range(count // 3, 2 * count // 3)
    pick("event_at", [job // 2 for job in middle])
    if unknown := changes.keys() - parts.keys():
        raise ValueError(f"a plan has no part {min(unknown)}; its parts are {', '.join(parts)}")
    slow, *few = sorted(random.sample(middle, 2 if trouble in ("crash", "hang", "break") else 4))
    if spread in PERCENTS:
        bad = sorted({*random.sample(range(count), 1 + count * PERCENTS[spread] // 100)} - {slow}) or few
    else:
        bad = {"few": few, "all": range(count), "tail": range(few[0], count)}[spread]
    return Plan(seed, **parts, straggler=slow if cost == "straggler" else None, bad=[*bad])


def draw_everyday(seed: int, scale: int = 1, **changes: object) -> Plan:
    """Return a plan in which a few inputs are bad, a database is away for a moment, or nothing goes wrong.

    It has `scale` times the jobs that real pools can work off in a few seconds.
    """
    parts = {"event": "none", **changes}

    def pick(part, choices):
        return parts.setdefault(part, Random(f"{seed} everyday {part}").choice(choices))

    kind = pick("kind", (*KINDS, "plain", "batch", "async"))
    is_batch = "batch" in KINDS[kind]
    errors = ("return_error", "return_error", "return_error", "fail_list") if is_batch else ("raise",) * 2
    trouble = pick("trouble", ("none", "outage", "outage", "raise", *errors))
    # Each bad job that fails a whole call costs a search, and a real pool would need minutes for many of them.
    is_searched = is_batch and trouble in ("raise", "fail_list")
    pick("spread", ["few"] if trouble in ("none", "outage") else ("few", "1%") if is_searched else (*PERCENTS,))
    cost = pick("cost", ("fixed", "fixed", "quick", "straggler") if is_batch else ("fixed", "quick", "straggler"))
    pick("max_failures", (2, 3, 5, 5) if trouble == "outage" else (1, 2, 3, 5, 5))
    pick("retry_delay", (0.5, 1) if trouble == "outage" else (0, 0, 0.3))
    pick("returns", ["list"])
    pick("slots", (4, 20, 50))
    pick("slow", [0] if cost == "straggler" else (0, 0, 6 * parts.get("ranks", RANKS)))
    pick("sharing", ("priority", "priority", "tenant", "queue", "keys"))
    pick("pools", (1, 1, 1, 2))
    is_fast = is_batch or "concurrency" in KINDS[kind] or (cost == "quick" and kind != "collective")
    pick("count", [scale * count for count in ((300, 800) if is_fast and parts["sharing"] != "keys" else [100])])
    return draw(seed, **parts)


def draw_real(seed: int, **changes: object) -> Plan:
    """Return the plan of a seed for real pools. Half of these plans are everyday programs."""
    return (draw_everyday if _is_everyday(seed, 1 / 2, changes) else draw)(seed, **changes)


def draw_simulated(seed: int, **changes: object) -> Plan:
    """Return the plan of a seed for the simulated pool, which has no child processes, hosts or operator."""
    random = Random(f"{seed} simulated")
    parts = {"ranks": random.choice((1, 1, 2, 2, 3, 4, 8, 16, 32)), "hosts": 1, "hang_in": "sleep"} | changes
    if _is_everyday(seed, 2 / 3, changes):
        plan = draw_everyday(seed, **parts)
        is_costly = plan.kind == "collective" or (plan.is_mpi and plan.ranks > 4)  # Each rank logs each call.
        return draw_everyday(seed, 1 if is_costly else random.choice((1, 2, 5)), **parts)
    return draw(seed, **{"event": random.choice(("none", "none", "cancel")), "returns": "list"} | parts)


def _is_everyday(seed: int, share: float, changes: dict[str, object]) -> bool:
    """Return whether a seed draws an everyday program. A trouble or an event that is asked for decides instead."""
    if "trouble" in changes or "event" in changes:
        return changes.get("trouble") == "outage"
    return Random(f"{seed} everyday").random() < share


def _count_jobs(kind: str, hang_in: str, sharing: str) -> int:
    if hang_in in ("thread", "executor"):
        return 600  # Jobs must still be waiting after the time limit.
    if "batch" in KINDS[kind]:
        return 100 if sharing == "keys" else 240
    return 120 if "concurrency" in KINDS[kind] else 48
