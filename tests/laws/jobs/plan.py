"""Draws the plan of a program from a seed. Jobs are numbered from 0, and job n should return 2 * n."""

from dataclasses import dataclass, field, fields
from random import Random

RANKS = 2  # Each pool has this many.
NEWCOMER = -1  # This job arrives late, and deserves to overtake the others.
EARLIER = -2  # This job has used the second queue before the other jobs arrive.
LONG_LIMIT_S = 600  # No call reaches this time limit.
LATER_S = 0.2  # The delay of `RetryLater`.
BEAT_S = 0.1  # A child process logs this often that it is still working.

KINDS = {
    "plain": {},
    "async": {"concurrency": 4},
    "threads": {"concurrency": 4},
    "collective": {"ranks": RANKS},
    "batch": {"batch": True},
    "mpi_batch": {"batch": True, "ranks": RANKS},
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
    size_max: int  # A call with more jobs has too many.
    event_at: int = field(repr=False)  # The event follows the start of this job.
    straggler: int | None = field(repr=False)
    bad: list[int] = field(repr=False)

    def __str__(self) -> str:
        return " ".join(f"{part.name}={getattr(self, part.name)}" for part in fields(self) if part.repr)

    @property
    def is_batch(self) -> bool:
        return "batch" in KINDS[self.kind]

    @property
    def is_mpi(self) -> bool:
        return "ranks" in KINDS[self.kind]

    @property
    def concurrency(self) -> int:
        return KINDS[self.kind].get("concurrency", 1)

    @property
    def keys(self) -> int:
        """The number of keys. Job n has the key n % keys, so without key order each job counts as having its own."""
        return self.count // 4 if self.sharing == "keys" else self.count

    def must_die(self, job: int) -> bool:
        return self.trouble in DEADLY and job in self.bad


def draw(seed: int, **changes: object) -> Plan:
    """Return the plan of a seed. Each part has its own generator, so a change affects only parts that depend on it."""
    parts = {}

    def pick(part, choices):
        parts[part] = changes.get(part, Random(f"{seed} {part}").choice(choices))
        if part in CHOICES and parts[part] not in CHOICES[part]:
            raise ValueError(f"{part} must be one of {', '.join(CHOICES[part])}")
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
    pick("size_max", (5, 10))
    count = pick("count", [_count_jobs(kind, hang_in, sharing)])
    random, middle = Random(seed), range(count // 3, 2 * count // 3)
    pick("event_at", [job // 2 for job in middle])
    if unknown := changes.keys() - parts.keys():
        raise ValueError(f"a plan has no part {min(unknown)}; its parts are {', '.join(parts)}")
    slow, *few = sorted(random.sample(middle, 2 if trouble in ("crash", "hang", "break") else 4))
    bad = {"few": few, "all": range(count), "tail": range(few[0], count)}[spread]
    return Plan(seed, **parts, straggler=slow if cost == "straggler" else None, bad=[*bad])


def _count_jobs(kind: str, hang_in: str, sharing: str) -> int:
    if hang_in in ("thread", "executor"):
        return 600  # Jobs must still be waiting after the time limit.
    if "batch" in KINDS[kind]:
        return 100 if sharing == "keys" else 240
    return 120 if "concurrency" in KINDS[kind] else 48
