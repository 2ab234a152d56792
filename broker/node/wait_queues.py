"""Requests that have no answer yet, grouped by what they wait for.

Requests with the same key form a queue and are answered in the order in which they came. A request may have several
keys, and stands in the queue of each. An answered request is only
marked as `gone` and is skipped later: taking it out of the middle of a queue, or of the heap of deadlines, would cost
time in proportion to their length. Nothing here is replicated: after a fail-over clients repeat their requests.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from heapq import heapify, heappop, heappush
from typing import Any

Key = tuple[Any, ...]  # (queue or topic, group, ...) for messages of a group; (queue or topic,) for everything else
STALE_MAX = 1_000  # answered requests that may still stand in a queue, on top of as many as still wait


class Waiter:
    """One waiting request. `gone`: it was answered, or its session ended."""

    __slots__ = ("args", "deadline_ms", "gone", "keys", "number", "op", "route", "sequence", "session", "user")

    def __init__(
        self,
        keys: Sequence[Any],
        op: str,
        route: bytes,
        session: int,
        sequence: int,
        args: dict[str, Any],
        deadline_ms: int,
        user: int = 0,
    ) -> None:
        self.keys = keys
        self.op = op
        self.route = route
        self.session = session
        self.sequence = sequence
        self.args = args
        self.deadline_ms = deadline_ms
        self.user = user  # whose session it is; 0: there are no users, or it is a node
        self.gone = False
        self.number = 0  # rises with each request that begins to wait


class WaitQueues:
    """All waiting requests of a node."""

    def __init__(self) -> None:
        self._queues: dict[Key, deque[Waiter]] = {}
        self._lines: dict[str, dict[str, dict[Key, None]]] = {}  # by queue or topic and group: the keys of pulls
        self._by_request: dict[tuple[int, int], Waiter] = {}
        self._by_session: dict[int, set[int]] = {}
        self._by_route: dict[bytes, set[tuple[int, int]]] = {}
        self.of_users: Counter[int] = Counter()  # how many requests of each user wait
        self._deadlines: list[tuple[int, int, int]] = []  # a heap of (deadline_ms, session, sequence)
        # By session: requests that are not in the queue of this key until `resume`.
        self.held: dict[int, list[tuple[Waiter, Any]]] = {}
        self._added = 0
        self._stale = 0  # an upper bound for the answered requests that still stand in a queue

    def __len__(self) -> int:
        return len(self._by_request)

    def count(self, session: int) -> int:
        """How many requests of this session wait."""
        return len(self._by_session.get(session, ()))

    def add(self, waiter: Waiter) -> None:
        """Put a request at the end of its queue. A repeated request replaces the first one."""
        self.remove(waiter.session, waiter.sequence)
        if self._stale > STALE_MAX + len(self._by_request):
            self._drop_stale()
        self._added = waiter.number = self._added + 1
        for key in waiter.keys:
            self._queue_of(key).append(waiter)
        self._by_request[waiter.session, waiter.sequence] = waiter
        self._by_session.setdefault(waiter.session, set()).add(waiter.sequence)
        self._by_route.setdefault(waiter.route, set()).add((waiter.session, waiter.sequence))
        self.of_users[waiter.user] += 1
        heappush(self._deadlines, (waiter.deadline_ms, waiter.session, waiter.sequence))

    def _queue_of(self, key: Key) -> deque[Waiter]:
        queue = self._queues.get(key)
        if queue is None:
            queue = self._queues[key] = deque()
            if len(key) > 1:
                self._lines.setdefault(key[0], {}).setdefault(key[1], {})[key] = None
        return queue

    def _drop_stale(self) -> None:
        """Otherwise an answered request stays until its deadline, or behind one that waits for very long."""
        self._stale = 0
        queues, self._queues, self._lines = self._queues, {}, {}
        for key, queue in queues.items():
            if left := [waiter for waiter in queue if not waiter.gone]:
                self._queue_of(key).extend(left)
        self._deadlines = [(it.deadline_ms, it.session, it.sequence) for it in self._by_request.values()]
        heapify(self._deadlines)

    def remove(self, session: int, sequence: int) -> Waiter | None:
        """Take a request out. None: it does not wait here."""
        waiter = self._by_request.pop((session, sequence), None)
        if waiter is None:
            return None
        waiter.gone = True
        self._stale += len(waiter.keys)
        self.of_users[waiter.user] -= 1
        if not self.of_users[waiter.user]:
            del self.of_users[waiter.user]
        sequences = self._by_session[session]
        sequences.discard(sequence)
        if not sequences:
            del self._by_session[session]
        requests = self._by_route[waiter.route]
        requests.discard((session, sequence))
        if not requests:
            del self._by_route[waiter.route]
        return waiter

    def first(self, key: Key) -> Waiter | None:
        """The request that waits longest for this key; it stays in its queue."""
        queue = self._queues.get(key)
        if queue is None:
            return None
        while queue:
            if not queue[0].gone:
                return queue[0]
            queue.popleft()
        del self._queues[key]
        if len(key) > 1:
            groups = self._lines[key[0]]
            del groups[key[1]][key]
            if not groups[key[1]]:
                del groups[key[1]]
            if not groups:
                del self._lines[key[0]]
        return None

    def hold(self, key: Key) -> None:
        """Take the first request of a queue out of it, so that others are served. It still waits."""
        waiter = self._queues[key].popleft()
        self.held.setdefault(waiter.session, []).append((waiter, key))

    def still_held(self) -> list[tuple[int, list[tuple[Waiter, Any]]]]:
        """The requests that were held back, by session. Those that have their answer by now are forgotten."""
        left = ((session, [each for each in held if not each[0].gone]) for session, held in self.held.items())
        self.held = {session: held for session, held in left if held}
        return [*self.held.items()]

    def resume(self, session: int) -> list[Any]:
        """Put the requests of a session that were held back at the end of their queues. Returns the keys of these."""
        held = [(waiter, key) for waiter, key in self.held.pop(session) if not waiter.gone]
        for waiter, key in held:
            self._queue_of(key).append(waiter)
        return [key for _, key in held]

    def groups(self, name: str) -> list[str]:
        """The groups of a queue or topic for which pulls may wait."""
        return list(self._lines.get(name, ()))

    def lines(self, name: str, group: str) -> list[Any]:
        """The keys of pulls that may wait for this group."""
        groups = self._lines.get(name)
        return [] if groups is None else list(groups.get(group, ()))

    def all(self, key: Key) -> list[Waiter]:
        """All requests that wait for this key; they stay in their queue."""
        queue = self._queues.get(key)
        return [waiter for waiter in queue if not waiter.gone] if queue else []

    def take_session(self, session: int, staying: bytes) -> list[Waiter]:
        """Take out all requests of a session, but for those that came over the connection `staying`."""
        waiters = [self._by_request[session, sequence] for sequence in sorted(self._by_session.get(session, ()))]
        taken = [waiter for waiter in waiters if waiter.route != staying]
        for waiter in taken:
            self.remove(session, waiter.sequence)
        return taken

    def remove_routes(self, routes: Iterable[bytes]) -> None:
        """Take out all requests that came over one of these connections, since the connections are gone."""
        for route in routes:
            for session, sequence in [*self._by_route.get(route, ())]:
                self.remove(session, sequence)

    def next_deadline_ms(self) -> int | None:
        """When the next wait is over."""
        while self._deadlines:
            deadline_ms, session, sequence = self._deadlines[0]
            waiter = self._by_request.get((session, sequence))
            if waiter is not None and waiter.deadline_ms == deadline_ms:
                return deadline_ms
            heappop(self._deadlines)
        return None

    def take_due(self, now_ms: int) -> list[Waiter]:
        """Take out the requests whose wait is over."""
        due: list[Waiter] = []
        while self._deadlines and self._deadlines[0][0] <= now_ms:
            deadline_ms, session, sequence = heappop(self._deadlines)
            waiter = self._by_request.get((session, sequence))
            if waiter is None or waiter.deadline_ms != deadline_ms:
                continue  # it was answered, or repeated with another deadline
            self.remove(session, sequence)
            for key in waiter.keys:
                self.first(key)  # drops answered requests at the head, so that queues do not grow with ended waits
            due.append(waiter)
        return due

    def drain(self) -> list[Waiter]:
        """Take out all requests."""
        waiters = list(self._by_request.values())
        for waiter in waiters:
            self.remove(waiter.session, waiter.sequence)
        return waiters
