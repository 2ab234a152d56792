"""Leases, which say which messages a session may work on, and until when.

A *shared* lease belongs to all sessions of the user who pulled it. It outlives the session and lasts until it expires.
So a stateless client, such as an HTTP client, can pull in one process and ack in another.
"""

from bisect import bisect_right
from collections.abc import Iterator
from operator import itemgetter

from .consumer_group import Group
from .message_ranges import Span
from .submitters import Submitter


class Lease:
    """Messages of one group that are granted to a session until `ends_ms`.

    `id` is the index of the log entry that granted the lease. `pull` is the sequence number of the request; if the
    client repeats that request, it gets this lease again. `shared_by` is the client and user that pulled a shared
    lease, or None if only `session` holds the lease.
    """

    __slots__ = ("ends_ms", "group", "id", "pull", "queue_id", "running", "session", "shared_by", "since_ms", "spans")

    def __init__(
        self,
        id: int,
        queue_id: int,
        group: Group,
        session: int,
        pull: int,
        spans: list[Span],
        ends_ms: int,
        since_ms: int,
        shared_by: Submitter | None = None,
    ) -> None:
        self.id = id
        self.queue_id = queue_id
        self.group = group
        self.session = session
        self.pull = pull
        self.spans = spans  # The ranges of leased messages, sorted by offset.
        self.ends_ms = ends_ms
        self.since_ms = since_ms
        self.shared_by = shared_by
        self.running: frozenset[int] = frozenset()  # The offsets of the jobs that the consumer has reported as started.

    def take(self, ranges: tuple[tuple[int, int], ...]) -> list[Span] | None:
        """Remove the messages in `ranges`, given as (first, count), from the lease and return them.

        If any are not in it, change nothing and return None.
        """
        parts = self.split(ranges)
        if parts is None:
            return None
        removed, self.spans = parts
        if self.running:
            self.running = self.running.difference(*[range(first, first + count) for first, count in ranges])
        return removed

    def split(self, ranges: tuple[tuple[int, int], ...]) -> tuple[list[Span], list[Span]] | None:
        """Divide the leased messages into two lists: those in `ranges` and the rest. The lease itself is not changed.

        Each range is (first, count). Returns None if the lease lacks any message in `ranges`.
        """
        spans = self.spans
        # Take a shortcut if the ranges are exactly the whole lease.
        if len(ranges) == 1 and len(spans) == 1 and ranges[0] == (spans[0].first, spans[0].end - spans[0].first):
            return spans, []

        remaining = list(spans)
        selected: list[Span] = []
        for first, count in ranges:
            end = first + count
            while first < end:
                # Find the span that contains `first`. Spans are sorted by their first field, which is their first
                # offset.
                index = bisect_right(remaining, first, key=itemgetter(0)) - 1
                if index < 0 or remaining[index].end <= first:
                    return None

                # Cut [first, stop) out of the span, and keep what is before and after it.
                span = remaining[index]
                stop = min(end, span.end)
                remainders = [span._replace(end=first)] if span.first < first else []
                if stop < span.end:
                    remainders.append(span._replace(first=stop))
                remaining[index : index + 1] = remainders
                selected.append(span._replace(first=first, end=stop))
                first = stop
        return selected, remaining

    def missing(self, ranges: tuple[tuple[int, int], ...]) -> Iterator[tuple[int, int]]:
        """Yield the parts of `ranges` that the lease does not hold, as (first, count)."""
        spans = self.spans
        for first, count in ranges:
            end = first + count
            # Start at the last span that begins at or before `first`.
            index = max(0, bisect_right(spans, first, key=itemgetter(0)) - 1)
            while first < end:
                # Skip the messages that this span holds.
                if index < len(spans) and spans[index].first <= first:
                    first = max(first, spans[index].end)
                    index += 1
                    continue
                # The messages up to the next span are missing.
                stop = end if index == len(spans) else min(end, spans[index].first)
                yield first, stop - first
                first = stop


class SharedLeases:
    """The leases that all sessions of one user share.

    `leases` maps the (session id, sequence number) of each pull to its lease id, and `leased` counts the leased
    messages.
    """

    __slots__ = ("leased", "leases")

    def __init__(self) -> None:
        self.leases: dict[tuple[int, int], int] = {}
        self.leased = 0
