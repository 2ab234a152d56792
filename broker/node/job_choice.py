"""Chooses the jobs for a pool from which `BadHosts` may withhold some, unless the queue is fair.

The choice is the field `only` of a `Pull` command. See docs/internals/decisions/0065-hosts.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Final

from ...peers.commands import Ranges
from ..queues.key_order import BLOCKED_MAX, KeyOrder
from ..queues.kind_index import Numbers
from ..queues.message_ranges import BLOCKED, Span
from ..queues.queue import Queue
from .bad_hosts import JUDGED_MAX, SKIMMED_MAX, BadHosts, Verdict
from .turn_context import TurnContext

AHEAD_MAX: Final = 256  # The most jobs that a pull examines one by one.
SEARCHES_MAX: Final = 10_000  # The most unfinished searches for retries that are remembered.

Judge = Callable[[int, int], Verdict]


class JobChoice:
    """Finds the next jobs that a pool may lease, with a limited amount of work for each pull."""

    def __init__(self, context: TurnContext, bad_hosts: BadHosts) -> None:
        self._context, self._bad_hosts = context, bad_hosts
        self._searched: dict[tuple[int, int], int] = {}  # Where `_search_retries` continues, by session and queue id.

    def choose(self, session: int, queue: Queue, count: int, numbers: Numbers | None) -> Ranges:
        """Return `only` for a pull of up to `count` jobs. It is empty if the pool has to wait."""
        group, judge = queue.groups[""], partial(self._bad_hosts.judge, session, queue)
        has_many = group.pending.failed > JUDGED_MAX
        if group.keys is None:
            spans = group.next_ranges(queue.next, self._context.now_ms, JUDGED_MAX, numbers)
            only = _take_allowed(_judge_spans(spans, judge), count)
        else:
            spans = group.next_ranges(queue.next, self._context.now_ms, AHEAD_MAX, numbers, all_fresh=True)
            if has_many and not _check_claims(queue, group.keys):  # No failed job may be skipped unseen.
                head = islice((it._replace(first=at, end=at + 1) for it in spans for at in range(*it[:2])), JUDGED_MAX)
                return _choose_by_key(queue, group.keys, list(head), judge, count, numbers)
            only = _choose_by_key(queue, group.keys, spans, judge, count, numbers)
            only = only or _make_way(queue, spans, judge, numbers)
        if only or not has_many:
            return only
        return _take_allowed(self._search_retries(session, queue, numbers), count)

    def _search_retries(self, session: int, queue: Queue, numbers: Numbers | None) -> Iterator[tuple[int, Verdict]]:
        """Judge further retries at each call, so that jobs with a long wait cannot hide a job whose wait is over."""
        group, search, left = queue.groups[""], (session, queue.id), AHEAD_MAX
        if len(self._searched) > SEARCHES_MAX:
            self._searched.clear()
        waiting = group.waiting_between(self._searched.get(search, 0), queue.next)
        for first, end, item in islice(waiting, SKIMMED_MAX):
            self._searched[search] = first
            if item is None or not item.failures or not group.pending.is_ready(item, self._context.now_ms):
                continue
            if _accepts(queue, numbers, first):
                yield first, self._bad_hosts.judge(session, queue, first, end)
                if not (left := left - 1):
                    break
        if next(waiting, None) is None:
            self._searched.pop(search, None)


def _accepts(queue: Queue, numbers: Numbers | None, offset: int) -> bool:
    return numbers is None or queue.groups[""].kinds.number_at(offset) in numbers


def _judge_spans(spans: list[Span], judge: Judge) -> Iterator[tuple[int, Verdict]]:
    """Yield verdicts on the first jobs. Failed jobs cannot use up all verdicts, so new jobs are reached."""
    left = {True: JUDGED_MAX, False: JUDGED_MAX}
    for first, end, _, failures in spans:
        while first < end and left[not failures]:
            left[not failures] -= 1
            yield first, (verdict := judge(first, end))
            first = verdict.end


def _take_allowed(verdicts: Iterator[tuple[int, Verdict]], count: int) -> Ranges:
    only = []
    for first, verdict in verdicts:
        if verdict.is_allowed:
            some = min(count, verdict.end - first)
            only.append((first, some))
            if not (count := count - some):
                break
    return tuple(only)


def _check_claims(queue: Queue, keys: KeyOrder) -> bool:
    """Return whether all failed jobs are known to have claimed their keys. An imported job may not have done so."""
    group = queue.groups[""]
    waiting = group.waiting_between(keys.checked, queue.next)
    for first, end, item in islice(waiting, SKIMMED_MAX):
        if item is not None and item.failures and item.due_ms != BLOCKED:
            for offset in range(first, end):
                if (key := queue.extents.at(offset).key_of(offset)) is not None and keys.owner_of(key) != offset:
                    return False
        keys.checked = end
    return next(waiting, None) is None


def _first_jobs(spans: list[Span]) -> Iterator[int]:
    """Yield the offsets of the first jobs. Only failed jobs are skipped, which is safe because they own their keys."""
    left = {True: AHEAD_MAX, False: JUDGED_MAX}
    for first, end, _, failures in spans:
        some = min(end - first, left[not failures])
        left[not failures] -= some
        yield from range(first, first + some)


def _choose_by_key(
    queue: Queue, keys: KeyOrder, spans: list[Span], judge: Judge, count: int, numbers: Numbers | None
) -> Ranges:
    """List the jobs that a pull leases or sets aside in a queue that is ordered by key.

    `Group.grant` moves the cursor past a new job that it sets aside, which would lose any new job before it. So once a
    new job has been left out, only jobs that will be leased are listed.
    """
    group, only = queue.groups[""], list[tuple[int, int]]()
    seen, left_out = set[str | None](), set[str | None]()
    may_set_aside = not group.is_jammed(joins_blocked=True) and (numbers is None or group.pending.ready < BLOCKED_MAX)
    for offset in _first_jobs(spans):
        key = queue.extents.at(offset).key_of(offset)
        owner = offset if key is None else keys.owner_of(key)
        is_next = owner == offset or (owner is None and key not in seen)
        seen.add(key)
        if is_next and _accepts(queue, numbers, offset):
            if is_listed := judge(offset, offset + 1).is_allowed:
                count -= 1
        else:
            is_listed = key not in left_out and (may_set_aside or not group.is_fresh(offset))
        if is_listed:
            only.append((offset, 1))
            if not count:
                break
            continue
        if owner != offset:  # Nothing else keeps the later jobs with this key from overtaking.
            left_out.add(key)
        if group.is_fresh(offset):
            may_set_aside = False
    return tuple(only)


def _make_way(queue: Queue, spans: list[Span], judge: Judge, numbers: Numbers | None) -> Ranges:
    """Return the first job of a paused task if another user's job waits behind it, too far away to overtake."""
    unfailed = [it for it in spans if not it.failures]
    if sum(it.end - it.first for it in unfailed) <= AHEAD_MAX or queue.groups[""].is_jammed(joins_blocked=True):
        return ()
    paused = set[int]()
    for first, verdict in _judge_spans(unfailed, judge):
        if not verdict.is_allowed:
            paused.add(verdict.user)
        elif paused - {verdict.user} and _accepts(queue, numbers, first):
            return ((unfailed[0].first, 1),)
    return ()
