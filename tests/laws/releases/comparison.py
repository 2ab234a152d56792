"""Decides whether a program does worse than on the earlier release, which is the control."""

from collections import defaultdict
from typing import NamedTuple

ROUNDS = 4  # A difference has to repeat three times.

# Timing decides which jobs and messages a trouble hits, so only their totals are compared.
# Of several troubles, the first in this order counts.
TROUBLES = (
    "after NotFound",
    "beside lost messages",
    "in a list of errors without a retry",
    "in a failed batch",
    "beside a failure",
    "",
)
MISSING_QUEUE, LOSS, FAILED_LIST, FAILED_BATCH, FAILED_NEIGHBOUR, _ = TROUBLES


class Fate(NamedTuple):
    """What has become of a job or a message. `runs` counts the calls of the user's function that included it."""

    succeeded: bool
    runs: int
    trouble: str = ""


Fates = dict[int, Fate]
Counts = list[dict[int, int]]  # For each round, a count for each job or message.


def find_regressions(controls: list[Fates], trials: list[Fates]) -> dict[str, str]:
    """Describe what was worse in every round so far, under names such as "failures" and "reruns in a failed batch"."""
    rounds, groups, found = controls + trials, defaultdict(list), {}
    for item in sorted(set.intersection(*map(set, rounds))):
        groups[min((fates[item].trouble for fates in rounds), key=TROUBLES.index)].append(item)
    for trouble, items in groups.items():
        # If the victims of a trouble were left out, only the control's luckiest items would be compared.
        good = [item for item in items if (any if trouble else all)(fates[item].succeeded for fates in rounds)]
        failures = [{item: int(not fates[item].succeeded) for item in items} for fates in rounds]
        reruns = [{item: max(0, fates[item].runs - 1) for item in good} for fates in rounds]
        for name, counts in (("failures", failures), ("reruns", reruns)):
            if text := _describe_excess(counts[: len(controls)], counts[len(controls) :], by_item=not trouble):
                found[f"{name} {trouble}".strip()] = text
    return found


def _describe_excess(before: Counts, now: Counts, by_item: bool) -> str:
    """Return "" unless one item is always worse, or every total exceeds the controls by more than they vary."""
    old, new = ([sum(counts.values()) for counts in side] for side in (before, now))
    worse = [item for item in now[0] if min(each[item] for each in now) > max(each[item] for each in before)]
    if by_item and worse:
        return f"{new} instead of {old}, and always for number {worse[0]}"
    return f"{new} instead of {old}" if min(new) - max(old) > max(old) - min(old) else ""
