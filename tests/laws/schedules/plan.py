"""Draws a schedule and a few days of its life from a seed. Most runs start just before a change of the clocks."""

from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import pairwise
from random import Random
from zoneinfo import ZoneInfo

ZONES = (
    "UTC", "Europe/Berlin", "Europe/London", "Europe/Dublin", "America/New_York", "America/Santiago", "America/Havana",
    "Africa/Cairo", "Australia/Sydney", "Asia/Kolkata", "America/St_Johns",
)  # fmt: skip
# The spellings of each field of a cron line, with the numbers that they stand for. Sunday is 0.
MINUTES = {"0": [0], "30": [30], "15,45": [15, 45], "*/20": [0, 20, 40], "59": [59]}
HOURS = {
    "*": range(24), "0": [0], "1": [1], "2": [2], "3": [3], "23": [23], "1-3": [1, 2, 3], "2,14": [2, 14],
    "*/2": range(0, 24, 2), "*/6": range(0, 24, 6), "9-17": range(9, 18),
}  # fmt: skip
DAYS = {"*": range(1, 32), "1-15": range(1, 16), "25-31": range(25, 32)}
WEEKDAYS = {"*": range(7), "SUN": [0], "MON-FRI": range(1, 6), "6,0": [6, 0]}
EVENTS = ("none", "none", "down", "pause", "deploy", "edit", "edit_in_pause", "restart")
ENDINGS = ("succeed", "dead", "dead", "cancelled")  # Unless all jobs of a step succeed, half of them end in this way.
REPAIRS = ("none", "retry", "resize", "rerun", "rerun", "backfill", "backfill", "backfill", "repeat")


@dataclass(frozen=True)
class Plan:
    """Each step has an event, and the minutes that follow it. If `every_hours` is 0, the schedule uses `cron`.

    Each step also has a treatment, which says how its jobs end and how the user then repairs the table. The steps in
    `losses` forget all results before the repair. With three `nodes`, a restart is a failover.
    """

    seed: int
    cron: str
    tz: str
    every_hours: int
    missed: str
    overlap: bool
    start: datetime
    steps: tuple[tuple[str, int], ...]
    treatments: tuple[tuple[str, str], ...]
    nodes: int
    losses: tuple[int, ...]

    def __str__(self) -> str:
        return " ".join(f"{part}={value}" for part, value in [*vars(self).items()][1:])

    @property
    def options(self) -> dict:
        timing = {"every": f"{self.every_hours}h"} if self.every_hours else {"cron": self.cron, "tz": self.tz}
        return timing | {"missed": self.missed, "overlap": self.overlap}


def draw(seed: int, **changes: object) -> Plan:
    random = Random(seed)
    minute, hour = random.choice([*MINUTES]), random.choice([*HOURS])
    day, weekday = (random.choice(["*"] * 4 + [*field]) for field in (DAYS, WEEKDAYS))
    tz, before = random.choice(ZONES), timedelta(minutes=random.choice((-20, 10, 45, 100, 600, 1500)), seconds=-7)
    plan = Plan(
        seed,
        f"{minute} {hour} {day} * {weekday}",
        tz,
        every_hours=random.choice((0,) * 12 + (1, 6, 24)),
        missed=random.choice(("once", "once", "all", "skip")),
        overlap=random.random() < 0.7,
        start=random.choice(_list_clock_changes(tz)) - before,
        steps=tuple((random.choice(EVENTS), random.choice((25, 50, 130, 700, 1400))) for _ in range(5)),
        treatments=tuple((random.choice(ENDINGS), random.choice(REPAIRS)) for _ in range(5)),
        nodes=random.choice((1, 1, 1, 3)),
        losses=tuple(step for step in range(5) if random.random() < 0.25),
    )
    if unknown := changes.keys() - vars(plan).keys():
        raise ValueError(f"a plan has no part {min(unknown)}")
    return replace(plan, **changes)


@cache
def _list_clock_changes(tz: str) -> list[datetime]:
    """Return the hours of 2030 in which a zone changes its clocks, or all hours if it never does."""
    hours, zone = [datetime(2030, 1, 1, tzinfo=UTC) + timedelta(hours=at) for at in range(8760)], ZoneInfo(tz)
    return [b for a, b in pairwise(hours) if a.astimezone(zone).utcoffset() != b.astimezone(zone).utcoffset()] or hours
