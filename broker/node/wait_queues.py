"""Waiting requests, grouped by what they wait for.

Requests with the same key form a FIFO queue. A request with several keys is in the queue of each key. An answered
request is only marked with `is_removed` and skipped later, because removing it from the middle of a queue, or from the
heap of deadlines, would take linear time. Nothing here is replicated: after a failover, clients repeat their requests.
"""

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from heapq import heapify, heappop, heappush
from typing import Any

# What a request waits for. A pull has the key (queue or topic, group, ...). Other requests have the key (queue or
# topic,).
Key = tuple[Any, ...]
# Answered requests are only marked at first. They are really removed once they outnumber the waiting requests by this
# many.
STALE_MAX = 1_000


class Waiter:
    """A waiting request. `is_removed` is set when it has been answered or its session has ended."""

    __slots__ = (
        "args",
        "deadline_ms",
        "is_passed_over",
        "is_removed",
        "keys",
        "number",
        "op",
        "route",
        "sequence",
        "session",
        "user",
    )  # fmt: skip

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
        self.keys = keys  # What the request waits for, each as a `Key`.
        self.op = op
        self.route = route  # The name of the client's connection.
        self.session = session
        self.sequence = sequence
        self.args = args
        self.deadline_ms = deadline_ms
        self.user = user  # The id of the session's user, or 0 for a node or if there are no users.
        self.is_removed = False
        self.is_passed_over = False  # Whether this pull was denied jobs that other pools may get.
        self.number = 0  # The arrival order: later requests have higher numbers.


class WaitQueues:
    """All waiting requests of a node."""

    def __init__(self) -> None:
        self._queues: dict[Key, deque[Waiter]] = {}  # The requests that wait for each key, oldest first.
        # The keys under which pulls are waiting, indexed by queue or topic and then by group.
        self._lines: dict[str, dict[str, dict[Key, None]]] = {}
        # Indexes of the waiting requests. A request is identified by (session id, sequence number), and a route is the
        # name of a connection.
        self._by_request: dict[tuple[int, int], Waiter] = {}
        self._by_session: dict[int, set[int]] = {}
        self._by_route: dict[bytes, set[tuple[int, int]]] = {}
        self.count_by_user: Counter[int] = Counter()  # The number of waiting requests of each user.
        # When each waiting request times out, as a heap of (deadline_ms, session, sequence).
        self._deadlines: list[tuple[int, int, int]] = []
        # For each session, the waiting requests that cannot be served now and were set aside by `hold`, as (request,
        # key).
        self.set_aside: dict[int, list[tuple[Waiter, Any]]] = {}
        self._added = 0  # The number of requests that have ever been added.
        # An upper bound on the number of answered requests that have not been removed from `_queues` yet.
        self._stale = 0

    def __len__(self) -> int:
        return len(self._by_request)

    def count(self, session: int) -> int:
        """Return the number of waiting requests of a session."""
        return len(self._by_session.get(session, ()))

    def add(self, waiter: Waiter) -> None:
        """Add a waiting request under each of its keys, behind older requests.

        A repeated request replaces the original.
        """
        self.remove(waiter.session, waiter.sequence)
        if self._stale > STALE_MAX + len(self._by_request):
            self._drop_stale()

        self._added = waiter.number = self._added + 1
        for key in waiter.keys:
            self._queue_of(key).append(waiter)
        self._by_request[waiter.session, waiter.sequence] = waiter
        self._by_session.setdefault(waiter.session, set()).add(waiter.sequence)
        self._by_route.setdefault(waiter.route, set()).add((waiter.session, waiter.sequence))
        self.count_by_user[waiter.user] += 1
        heappush(self._deadlines, (waiter.deadline_ms, waiter.session, waiter.sequence))

    def _queue_of(self, key: Key) -> deque[Waiter]:
        """Return the queue of requests that wait for `key`, creating it if needed."""
        queue = self._queues.get(key)
        if queue is None:
            queue = self._queues[key] = deque()
            if len(key) > 1:
                self._lines.setdefault(key[0], {}).setdefault(key[1], {})[key] = None
        return queue

    def _drop_stale(self) -> None:
        """Purge answered requests, which would otherwise stay until their deadline or behind a long-waiting request."""
        self._stale = 0
        queues = self._queues
        self._queues = {}
        self._lines = {}
        for key, queue in queues.items():
            if waiters := [waiter for waiter in queue if not waiter.is_removed]:
                self._queue_of(key).extend(waiters)

        # Rebuild the heap of deadlines from the requests that are still waiting.
        self._deadlines = [
            (waiter.deadline_ms, waiter.session, waiter.sequence) for waiter in self._by_request.values()
        ]
        heapify(self._deadlines)

    def remove(self, session: int, sequence: int) -> Waiter | None:
        """Remove and return a request, or return None if it is not waiting."""
        waiter = self._by_request.pop((session, sequence), None)
        if waiter is None:
            return None

        waiter.is_removed = True
        self._stale += len(waiter.keys)
        self.count_by_user[waiter.user] -= 1
        if not self.count_by_user[waiter.user]:
            del self.count_by_user[waiter.user]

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
        """Return the oldest request that waits for this key, without removing it, or None if there is none.

        Answered requests at the front of the key's queue are dropped.
        """
        queue = self._queues.get(key)
        if queue is None:
            return None
        while queue:
            if not queue[0].is_removed:
                return queue[0]
            queue.popleft()

        # No request waits for the key any more, so remove it from the indexes.
        del self._queues[key]
        if len(key) > 1:  # The key of a pull is (queue or topic, group, ...).
            groups = self._lines[key[0]]
            del groups[key[1]][key]
            if not groups[key[1]]:
                del groups[key[1]]
            if not groups:
                del self._lines[key[0]]
        return None

    def hold(self, key: Key) -> None:
        """Set aside the oldest request that waits for `key`, so that the later ones can be served.

        It is still waiting.
        """
        waiter = self._queues[key].popleft()
        self.set_aside.setdefault(waiter.session, []).append((waiter, key))

    def list_set_aside(self) -> list[tuple[int, list[tuple[Waiter, Any]]]]:
        """Return the requests that `hold` has set aside, grouped by session, and forget any answered ones."""
        remaining = (
            (session, [request for request in requests if not request[0].is_removed])
            for session, requests in self.set_aside.items()
        )
        self.set_aside = {session: requests for session, requests in remaining if requests}
        return [*self.set_aside.items()]

    def resume(self, session: int) -> list[Any]:
        """Put a session's requests that `hold` set aside behind the other waiting requests. Return their keys."""
        requests = [(waiter, key) for waiter, key in self.set_aside.pop(session) if not waiter.is_removed]
        for waiter, key in requests:
            self._queue_of(key).append(waiter)
        return [key for _, key in requests]

    def groups(self, name: str) -> list[str]:
        """Return the groups of a queue or topic that may have waiting pulls."""
        return list(self._lines.get(name, ()))

    def lines(self, name: str, group: str) -> list[Any]:
        """Return the keys under which pulls may be waiting for this group of a queue or topic."""
        groups = self._lines.get(name)
        return [] if groups is None else list(groups.get(group, ()))

    def all(self, key: Key) -> list[Waiter]:
        """Return all requests that wait for this key, without removing them."""
        queue = self._queues.get(key)
        return [waiter for waiter in queue if not waiter.is_removed] if queue else []

    def take_session(self, session: int, staying: bytes) -> list[Waiter]:
        """Remove and return a session's requests, except requests from the connection `staying`."""
        waiters = [self._by_request[session, sequence] for sequence in sorted(self._by_session.get(session, ()))]
        removed = [waiter for waiter in waiters if waiter.route != staying]
        for waiter in removed:
            self.remove(session, waiter.sequence)
        return removed

    def remove_routes(self, routes: Iterable[bytes]) -> None:
        """Remove all requests that came from these closed connections."""
        for route in routes:
            for session, sequence in [*self._by_route.get(route, ())]:
                self.remove(session, sequence)

    def next_deadline_ms(self) -> int | None:
        """Return the earliest deadline of a waiting request, or None if there is none."""
        while self._deadlines:
            deadline_ms, session, sequence = self._deadlines[0]
            waiter = self._by_request.get((session, sequence))
            if waiter is not None and waiter.deadline_ms == deadline_ms:
                return deadline_ms
            heappop(self._deadlines)
        return None

    def take_due(self, now_ms: int) -> list[Waiter]:
        """Remove and return the requests whose deadline has passed."""
        expired: list[Waiter] = []
        while self._deadlines and self._deadlines[0][0] <= now_ms:
            deadline_ms, session, sequence = heappop(self._deadlines)
            waiter = self._by_request.get((session, sequence))
            if waiter is None or waiter.deadline_ms != deadline_ms:
                continue  # The request was answered, or was repeated with a new deadline.
            self.remove(session, sequence)
            for key in waiter.keys:
                # `first` drops the answered requests at the front of this key's queue, which would otherwise keep
                # growing.
                self.first(key)
            expired.append(waiter)
        return expired

    def drain(self) -> list[Waiter]:
        """Remove and return all requests."""
        waiters = list(self._by_request.values())
        for waiter in waiters:
            self.remove(waiter.session, waiter.sequence)
        return waiters
