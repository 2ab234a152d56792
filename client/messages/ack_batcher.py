"""The batching of acks and other settlements. This module uses no sockets and no clock.

An application acks messages one by one, but a request for each would be slow. `AckBatcher` collects them, and they are
sent when this consumer has no other request in flight, when many have collected, or when a caller waits for a receipt.
Messages of one lease that are settled in the same way share one `Settlement`, which is one request with ranges of
offsets. `AckSender` sends the settlements and handles the replies.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ...common.errors import PenstockError
from ...protocol.large_values import inline_size
from ...protocol.limits import RANGES_MAX
from ...protocol.runs import RunFields, slice_runs

if TYPE_CHECKING:
    from ..tracing import SettleSpans

GATHER_MAX = 1_000  # send the collected acks once they cover this many messages
GATHER_BYTES = 4 * 2**20  # start a new request once the job results in the current request have this many bytes

Range = tuple[int, int]  # (first offset, count)


class Settlement:
    """One operation, such as ack or nack, on messages of one lease.

    `done` is true once the broker has replied, and `error` is set if it refused. One bad message makes the broker
    refuse the whole request. The settlement is then split in halves, and is done when both halves are done.
    """

    __slots__ = (
        "args",
        "bodies",
        "count",
        "done",
        "error",
        "error_seen",
        "lease",
        "op",
        "open_halves",
        "parent",
        "ranges",
        "runs",
        "size",
        "spans",
    )

    def __init__(self, op: str, lease: int, args: Mapping[str, Any], bodies: list[bytes] | None = None) -> None:
        self.op = op
        self.lease = lease
        self.args = args  # further arguments of the request
        self.bodies = bodies  # the jobs' results, or None if the operation has no results
        self.ranges: list[Range] = []
        self.runs: list[RunFields] = []  # the run records of the jobs, if a pool has run them
        self.count = 0  # the number of messages
        self.size = 0  # the bytes of the results
        self.done = False
        self.error: PenstockError | None = None
        self.error_seen = False  # a receipt has raised the error, so `flush` does not raise it again
        self.parent: Settlement | None = None  # the settlement of which this settlement is a half
        self.open_halves = 0  # after a split, the number of halves that have not ended
        self.spans: SettleSpans | None = None  # the tracing spans, or None if tracing is off

    def add(self, ranges: Sequence[Range], bodies: Sequence[bytes] | None) -> None:
        """Add ranges of messages, with their results if the operation has results."""
        self.ranges += ranges
        for _, count in ranges:
            self.count += count
        if bodies is not None and self.bodies is not None:
            self.bodies += bodies
            self.size += sum(map(len, bodies))
            # A pool completes a job with a large result in a call of its own. The body is then a short reference to the
            # result, so count the full size of the result (`inline_size`) in place of the reference's size.
            if len(bodies) == 1:
                self.size += inline_size(bodies[0]) - len(bodies[0])

    def request_args(self) -> dict[str, Any]:
        """Return the arguments of the request for this settlement."""
        # Results are listed in the order of the ranges, so ranges with results must not be sorted.
        ranges = self.ranges if self.bodies is not None else sorted(self.ranges)
        args = {"lease": self.lease, "ranges": merge_adjacent(ranges), **self.args}
        if self.runs:
            args["runs"] = self.runs
        return args

    def add_runs(self, runs: Sequence[RunFields], ranges: Sequence[Range]) -> None:
        """Add the run records of the jobs in `ranges`. `runs` must be sorted by offset."""
        for first, count in ranges:
            self.runs += slice_runs(runs, first, first + count)

    def split_in_halves(self) -> tuple[Settlement, Settlement]:
        """Split this settlement into two, each with half of the messages."""
        middle = self.count // 2
        first_half, second_half = (Settlement(self.op, self.lease, self.args, None) for _ in range(2))
        if self.bodies is not None:
            first_half.bodies = self.bodies[:middle]
            second_half.bodies = self.bodies[middle:]

        # Fill the first half up to `middle` messages, and put the rest into the second half.
        for start, count in self.ranges:
            # This many messages of the range still fit into the first half.
            fitting_count = min(count, middle - first_half.count)
            if fitting_count > 0:
                first_half.add([(start, fitting_count)], None)
            if count > fitting_count:
                second_half.add([(start + max(fitting_count, 0), count - max(fitting_count, 0))], None)

        runs = sorted(self.runs, key=lambda run: run[0])  # `add_runs` needs the run records sorted by offset.
        if runs:
            for half in (first_half, second_half):
                half.add_runs(runs, half.ranges)

        # From now on, this settlement only waits for its halves, which have taken over the results.
        first_half.parent = second_half.parent = self
        self.open_halves = 2
        self.bodies = None
        return first_half, second_half

    @property
    def root(self) -> Settlement:
        """The original settlement from which this settlement was split, or this settlement itself."""
        return self if self.parent is None else self.parent.root

    def end(self, error: PenstockError | None) -> None:
        """Record the broker's reply. A split settlement ends once both of its halves have ended."""
        self.error = self.error or error
        self.done = True
        self.bodies = None
        self.ranges = []
        self.runs = []
        if self.spans is not None:
            self.spans.end(self.error)

        parent = self.parent
        if parent is not None:
            parent.error = parent.error or self.error
            parent.open_halves -= 1
            if parent.open_halves == 0:
                parent.end(None)


def merge_adjacent(ranges: Sequence[Range]) -> list[Range]:
    """Return the ranges in the same order, with adjacent ranges merged."""
    merged: list[Range] = []
    for first, count in ranges:
        if merged and merged[-1][0] + merged[-1][1] == first:
            merged[-1] = (merged[-1][0], merged[-1][1] + count)
        else:
            merged.append((first, count))
    return merged


class AckBatcher:
    """Collects one consumer's unsent acks and other settlements, and counts the consumer's requests in flight."""

    def __init__(self) -> None:
        self.gathered: list[Settlement] = []
        self.requests_open = 0  # requests that are sent but not answered
        self._message_count = 0
        self._latest: dict[tuple[str, int], Settlement] = {}

    def add(
        self,
        op: str,
        lease: int,
        args: Mapping[str, Any],
        ranges: Sequence[Range],
        bodies: Sequence[bytes] | None = None,
        runs: Sequence[RunFields] = (),
    ) -> Settlement:
        """Queue an operation on messages of a lease, and return the settlement that will carry it.

        The messages join the latest settlement for this operation and lease if they fit. `bodies` has one result for
        each message, in range order, and `runs` has a pool's records of how the jobs ran.
        """
        key = (op, lease)
        settlement = self._latest.get(key)
        if (
            settlement is None
            or settlement.args != args
            or settlement.size >= GATHER_BYTES
            or len(settlement.ranges) + len(ranges) > RANGES_MAX  # the broker's limit for ranges in one request
        ):
            settlement = Settlement(op, lease, args, None if bodies is None else [])
            self._latest[key] = settlement
            self.gathered.append(settlement)

        count_before = settlement.count
        settlement.add(ranges, bodies)
        if runs:
            settlement.add_runs(runs, ranges)
        self._message_count += settlement.count - count_before
        return settlement

    def is_due(self) -> bool:
        """Return whether the collected acks and other settlements should be sent now."""
        return bool(self.gathered) and (not self.requests_open or self._message_count >= GATHER_MAX)

    def take(self) -> list[Settlement]:
        """Remove and return the collected acks and other settlements. The caller must send each as one request."""
        gathered = self.gathered
        self.gathered = []
        self._latest.clear()
        self._message_count = 0
        self.requests_open += len(gathered)
        return gathered
