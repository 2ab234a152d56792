"""Decides whether a program does worse than on the earlier release, which is the control."""

from collections import defaultdict
from typing import NamedTuple

ROUNDS = 4  # A difference has to repeat three times.
COST_FACTOR, COST_SLACK = 1.25, 2  # Timing alone changes a cost by this much.

# Timing decides which jobs and messages a trouble hits, so only their totals are compared.
# Of several troubles, the first in this order counts.
TROUBLES = (
    "after NotFound",
    "beside lost messages",
    "in a list of errors without a retry",
    "in a failed batch",
    "beside a failure",
    "in an outage beside a slow queue",
    "in an outage",
    "",
)
MISSING_QUEUE, LOSS, FAILED_LIST, FAILED_BATCH, FAILED_NEIGHBOUR, SHARED_OUTAGE, OUTAGE, _ = TROUBLES


class Fate(NamedTuple):
    """What has become of a job or a message. `runs` counts the calls of the user's function that included it."""

    succeeded: bool
    runs: int
    trouble: str = ""


Fates = dict[int, Fate]
Counts = list[dict[int, int]]  # For each round, a count for each job or message.


class Outcome(NamedTuple):
    """One round of a program. `costs` has totals under names such as "processes" and "calls"."""

    fates: Fates
    costs: dict[str, int]


class Finding(NamedTuple):
    """A difference. `excess` is what the luckiest trial adds to the worst control, for each job or message."""

    text: str
    excess: float


def find_regressions(controls: list[Outcome], trials: list[Outcome]) -> dict[str, Finding]:
    """Describe what was worse in every round so far, under names such as "failures" and "reruns in a failed batch"."""
    rounds, groups, found = [each.fates for each in controls + trials], defaultdict(list), {}
    shared = sorted(set.intersection(*map(set, rounds)))

    def note(name: str, old: list[int], new: list[int], detail: str = "") -> None:
        found[name] = Finding(f"{new} instead of {old}{detail}", (min(new) - max(old)) / max(1, len(shared)))

    for item in shared:
        groups[min((fates[item].trouble for fates in rounds), key=TROUBLES.index)].append(item)
    for trouble, items in groups.items():
        # If the victims of a trouble were left out, only the control's luckiest items would be compared.
        good = [item for item in items if (any if trouble else all)(fates[item].succeeded for fates in rounds)]
        failures = [{item: int(not fates[item].succeeded) for item in items} for fates in rounds]
        reruns = [{item: max(0, fates[item].runs - 1) for item in good} for fates in rounds]
        for name, counts in (("failures", failures), ("reruns", reruns)):
            before, now = counts[: len(controls)], counts[len(controls) :]
            old, new = ([sum(each.values()) for each in side] for side in (before, now))
            if not trouble and (worse := _find_worse_items(before, now)):
                note(name, old, new, f", and always for number {worse[0]}")
            elif _exceeds(old, new):
                note(f"{name} {trouble}".strip(), old, new)
    for name in controls[0].costs:
        old, new = ([each.costs[name] for each in side] for side in (controls, trials))
        if _exceeds(old, new) and min(new) > COST_FACTOR * max(old) + COST_SLACK:
            note(name, old, new)
    return found


def _find_worse_items(before: Counts, now: Counts) -> list[int]:
    return [item for item in now[0] if min(each[item] for each in now) > max(each[item] for each in before)]


def _exceeds(old: list[int], new: list[int]) -> bool:
    """Return whether every new total exceeds the controls by more than they vary."""
    return min(new) - max(old) > max(old) - min(old)
