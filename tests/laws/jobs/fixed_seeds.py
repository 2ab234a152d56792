"""The seeds that the tests play, and what they have to cover. `test_plan.py` says what a new draw has lost."""

from .plan import CHOICES, Plan

SEEDS = (1, 5, 15, 29, 39, 79, 115, 180, 191, 294, 388, 393, 447, 609, 660, 1047, 861104186)
EVERYDAY_SEEDS = (51, 73, 90, 119)  # A long download, a slow second queue, bad inputs and an outage.

WANTED = [
    *({part: choice} for part, choices in CHOICES.items() for choice in choices),
    {"kind": "async", "hang_in": "child"},
    {"kind": "async", "trouble": "break"},
    {"trouble": "fail_list", "spread": "few", "max_failures": 3, "cost": "fixed"},
    {"trouble": "memory", "max_failures": 1, "cost": "fixed"},
    {"trouble": "passing", "hosts": 2},
    {"trouble": "raise", "retry_delay": 0.3, "max_failures": 3},
    {"spread": "all", "sharing": "queue"},
    {"kind": "collective", "trouble": "none", "sharing": "queue"},
    {"pools": 2, "hosts": 1},
    {"kind": "batch", "returns": "array"},
    {"kind": "mpi_batch", "returns": "array", "sharing": "keys"},  # Without the second queue, all tasks have `ranks`.
]


def covers(plan: Plan, wanted: dict[str, object]) -> bool:
    return all(getattr(plan, part) == choice for part, choice in wanted.items())
