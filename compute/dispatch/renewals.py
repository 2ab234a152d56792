"""Decides whether a last retry may ask for a new process. The process decides whether one is needed.

One input can break a process, so that all its later calls fail (see `RecentFailures`). But a new process may take
minutes to load a model, and is useless if the jobs themselves are at fault. So the task must have succeeded in this
pool, and each replacement has to be *repaid* by time: a replacement that takes t seconds is repaid t / TIME_SHARE
seconds later. A task with UNPAID_MAX unpaid replacements gets no further ones. This module has no clock.
"""

import logging
import math
from collections import deque
from dataclasses import dataclass, field
from typing import Final

from .in_flight import Group
from .leasing import QueueShares

log = logging.getLogger("penstock")

UNPAID_MAX: Final = 10
TIME_SHARE: Final = 0.1
WARN_S: Final = 60.0
COST_MIN_S: Final = 0.5  # A spare process takes over at once, but the start of the next spare slows the other ranks.


@dataclass(slots=True)
class _Account:
    # The times at which the task's latest replacements are repaid, oldest first.
    repaid_s: deque[float] = field(default_factory=lambda: deque([0.0] * UNPAID_MAX, maxlen=UNPAID_MAX))
    counted_s: float = 0.0  # The end of the latest replacement. Time in which replacements overlap counts once.
    warned_s: float = -math.inf
    excused: set[int] = field(default_factory=set)  # The ranks that have had their free replacement.


@dataclass(slots=True)
class _Replacement:
    queue: str
    account: _Account
    started_s: float
    drained_s: float  # When the last call of the old process ended.


class Renewals:
    """Keeps an account for each task that has succeeded, with the times at which its latest replacements are repaid."""

    def __init__(self, shares: QueueShares) -> None:
        self._shares = shares
        self._accounts: dict[tuple[str, str], _Account] = {}
        self._by_rank: dict[int, _Replacement] = {}

    def record_success(self, group: Group) -> None:
        if (group.queue, group.task) not in self._accounts:
            self._accounts[group.queue, group.task] = _Account()

    def allows(self, group: Group, now_s: float) -> bool:
        """Return whether the jobs of `group` that are on their last retry may have their process replaced.

        Return False if the task has never succeeded in this pool, or has too many unpaid replacements. In the second
        case, log a warning at most once in WARN_S.
        """
        if (account := self._accounts.get((group.queue, group.task))) is None:
            return False

        # If even the oldest of the latest UNPAID_MAX replacements is unpaid, the task has reached its limit.
        remaining_s = account.repaid_s[0] - now_s
        if remaining_s > 0 and now_s >= account.warned_s + WARN_S:
            account.warned_s = now_s
            log.warning(
                "failures of the task %s have cost too many new processes, so last attempts get none for %d s: if an "
                "input breaks a process meanwhile, good jobs can die, and `penstock job retry %s` runs them again",
                group.task,
                math.ceil(remaining_s),
                group.queue,
            )
        return remaining_s <= 0

    def begin(self, group: Group, rank: int, now_s: float, is_after_sharing: bool = False) -> None:
        """Start timing the replacement of a rank's process, and charge the task the minimum cost at once.

        `is_after_sharing` means that several last attempts have shared a call. That can break more processes than
        single attempts do, and must not use up the replacements that save jobs. So the first such replacement of each
        rank is free.
        """
        # A new process may ask to be replaced before it has reported a call. Finish the earlier replacement first, as
        # if a call that took no time had been assigned as soon as the old process was done.
        if earlier := self._by_rank.get(rank):
            self.record_call(rank, earlier.drained_s, 0.0, now_s)

        account = self._accounts[group.queue, group.task]
        if is_after_sharing and rank not in account.excused:
            account.excused.add(rank)
            return
        # Replacements are repaid one after another, so this replacement starts after the previous one is repaid.
        account.repaid_s.append(max(now_s, account.repaid_s[-1]) + COST_MIN_S / TIME_SHARE)
        self._by_rank[rank] = _Replacement(group.queue, account, now_s, now_s)

    def record_call(self, rank: int, assigned_s: float, run_s: float, now_s: float) -> None:
        """Record the end of a call. If it was the first call of a new process, charge the cost of the replacement.

        That call belongs to the cost, since it may load a model. The time for which it has waited is charged to the
        queue that has caused the replacement. The call was assigned at `assigned_s`, and ran for `run_s`.
        """
        if (replacement := self._by_rank.get(rank)) is None:
            return
        if assigned_s < replacement.started_s:  # The call still ran in the old process.
            replacement.drained_s = now_s
            return

        account = self._by_rank.pop(rank).account
        # The cost excludes time in which the rank had no job, and time already charged for another replacement.
        idle_s = max(0.0, assigned_s - replacement.drained_s)
        cost_s = min(now_s - replacement.started_s - idle_s, now_s - account.counted_s)
        account.repaid_s[-1] += max(0.0, cost_s - COST_MIN_S) / TIME_SHARE  # `begin` has charged COST_MIN_S.
        account.counted_s = now_s
        self._shares.add(replacement.queue, 1, max(0.0, now_s - assigned_s - run_s), now_s)
