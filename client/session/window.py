"""The unanswered requests of a session, and their sequence numbers.

A request is *waiting* until it gets a sequence number and is sent, and then *outstanding* until its reply arrives. The
broker sets two independent limits: one for counted requests (which change something), because it must remember their
replies, and one for parked requests (which wait at the broker).

A *merged* request submits several jobs to one queue at once. It may come back refused, and its jobs must then keep
their places. So later writes wait for its reply, except for appends to other queues.
"""

from collections import deque
from itertools import chain

from ...common.errors import TooLarge
from ...protocol import wire
from ...protocol.buffers import Chain
from ...protocol.limits import HEADER_BYTES
from ...protocol.operations import LEASE_OPS
from .merging import Merged
from .request import Request

LARGE_BYTES = 64 << 20  # limits the total size of large requests in flight; more would only fill the broker's memory
# The broker answers a frame that exceeds its size limit by at most this much with an error. For a larger frame, it
# disconnects.
FRAME_SLACK_BYTES = 2**20


class Window:
    """Flow control for a session's unanswered requests."""

    def __init__(self) -> None:
        self.size = 1  # how many write (counted) requests may be in flight
        self.parked_max = 1  # how many long-polling (parked) requests may be in flight
        self.frame_max = 2**26  # the broker's limit for a frame, in bytes, without FRAME_SLACK_BYTES
        self.takes_chains = False  # whether the broker accepts a payload that is spread over several frames
        self.outstanding: dict[int, Request] = {}  # by sequence number, in the order in which they were sent
        self.timed: set[Request] = set()  # the requests with a deadline
        self.waiting: deque[Request] = deque()  # write requests that wait until fewer write requests are in flight
        # other requests that wait, such as long polls beyond their limit
        self.waiting_to_park: deque[Request] = deque()
        self.writes = self._parked = 0  # the numbers of write requests and of long-polling requests in flight
        self.merged: set[str] = set()  # the queues with an outstanding merged request
        self._large: dict[int, int] = {}  # the size of each large outstanding request, by sequence number
        self._large_bytes = 0  # the sum of the sizes in `_large`
        self._next_counted = 1  # the next sequence number for a write request, which counts up
        self._next_free = -1  # the next sequence number for any other request, which counts down

    @property
    def next_counted(self) -> int:
        """The sequence number of the next request that changes something."""
        return self._next_counted

    def count_from(self, sequence: int) -> None:
        """Set the first sequence number of a new session."""
        self._next_counted = sequence

    def can_send(self, request: Request) -> bool:
        """Return whether the request may be sent at once."""
        if self.merged and request.counted and (self.waiting or self._must_follow(request)):
            return False
        if request.counted and not request.wait_ms:
            return not self.waiting and self.writes < self.size and self._large_bytes < LARGE_BYTES
        return not request.wait_ms or self._parked < self.parked_max

    def _must_follow(self, request: Request) -> bool:
        """Return whether a write has to wait for the outstanding merged requests."""
        return request.op != "append" or request.args["queue"] in self.merged

    def wait(self, request: Request) -> None:
        """Hold back a request that cannot be sent yet. The method `next` returns it when it can be sent."""
        self._queue_of(request).append(request)

    def _queue_of(self, request: Request) -> deque[Request]:
        # A `call` is both a write and a long poll. It counts only against the limit for long polls, because the broker
        # keeps its reply separately. But it does not overtake a merged request.
        return self.waiting if request.counted and (self.merged or not request.wait_ms) else self.waiting_to_park

    def next(self) -> Request | None:
        """Remove and return the next waiting request that may be sent now, or None."""
        # Writes go first, in order. A request with `wait_ms` is a long poll, and also needs room among the parked
        # requests.
        while self.waiting and self.writes < self.size and self._large_bytes < LARGE_BYTES:
            if self.merged and self._must_follow(self.waiting[0]):
                break
            request = self.waiting.popleft()
            if not request.wait_ms or self._parked < self.parked_max:
                return request
            self.waiting_to_park.append(request)  # This long poll has no room, and must not hold up the writes.

        # No write can be sent, so try the other waiting requests.
        if self.waiting_to_park and (not self.waiting_to_park[0].wait_ms or self._parked < self.parked_max):
            return self.waiting_to_park.popleft()
        return None

    def send(self, request: Request, link: int, now_ms: int) -> list[bytes]:
        """Give the request a sequence number, record it as outstanding, and return its frames for the caller to send.

        `link` is the number of the connection. Raises InvalidArgument or TooLarge, in which case no sequence number is
        used.
        """
        sequence = self._next_counted if request.counted else self.free_sequence()
        if type(request.payload) is Chain and not self.takes_chains:
            request.payload = bytes(request.payload)
        frames = wire.request(request.op, sequence, request.args, request.payload)
        size = sum(map(len, frames))
        # A smaller request cannot exceed a size limit, and does not count as large.
        if size > HEADER_BYTES:
            self._check_size(request, frames)
            self._large[sequence] = size
            self._large_bytes += size

        request.frames = frames
        request.sequence = sequence

        # Count the request against the limit for long polls or the limit for writes.
        if request.counted:
            self._next_counted += 1
        if request.wait_ms:
            self._parked += 1
        elif request.counted:
            self.writes += 1
            if type(request) is Merged:
                self.merged.add(request.args["queue"])

        request.link = link
        request.sent_ms = now_ms
        self.outstanding[sequence] = request
        return frames

    def _check_size(self, request: Request, frames: list[bytes]) -> None:
        """Raise TooLarge for frames that the broker would drop without a reply, causing endless retries."""
        # `frames[1]` is the header, which holds the request's arguments. Only a large header can exceed its limit.
        payload = request.payload or b""
        if len(frames[1]) > HEADER_BYTES and len(frames[1]) > (header_max := wire.header_max(bytes(payload))):
            raise TooLarge(
                f"{request.op!r} has arguments of {len(frames[1])} bytes, the broker takes {header_max}",
                "send less at once",
            )
        if (size := max(len(frames[1]), len(payload))) > self.frame_max + FRAME_SLACK_BYTES:
            raise TooLarge(f"{request.op!r} has {size} bytes, the broker takes {self.frame_max}", "send less at once")

    def free_sequence(self) -> int:
        """Return a new negative sequence number, for a request that changes nothing at the broker."""
        self._next_free -= 1
        return self._next_free + 1

    def settle(self, request: Request) -> None:
        """Remove an answered request, so that it no longer counts against the limits on requests in flight."""
        del self.outstanding[request.sequence]
        # A request counts either as a long poll or as a write (`counted`), as in `send`.
        if self._large:
            self._large_bytes -= self._large.pop(request.sequence, 0)
        if request.wait_ms:
            self._parked -= 1
        elif request.counted:
            self.writes -= 1
            if type(request) is Merged:
                self.merged.remove(request.args["queue"])
        if request.deadline_ms is not None:
            self.timed.discard(request)

    def abandon(self, request: Request) -> None:
        """Give up on a request.

        If it is a write request and was already sent, it is replaced by a ping, because its sequence number must be
        used.
        """
        if request.sequence == 0:  # The request has not been sent yet.
            (self.waiting if request in self.waiting else self.waiting_to_park).remove(request)
        elif request.counted:
            request.payload = None
            request.frames = wire.request("ping", request.sequence, {})
        else:
            self.settle(request)

    def expire(self, refused: Request | None, link: int) -> list[Request]:
        """Handle an expired session, and return the requests whose outcome is unknown.

        Requests that were certainly not carried out are queued for the next session. `refused` is the request that got
        SessionExpired on the connection `link`, or None if `hello` got it.
        """
        to_repeat: list[Request] = []
        unknown: list[Request] = []
        was_refused = False
        for request in self.outstanding.values():
            # The broker handles a connection's requests in order, so all requests after the refused one were refused
            # too.
            was_refused = was_refused or request is refused
            if request.done:
                continue
            # It is safe to repeat a read. It is also safe to repeat a refused write, unless it was first sent on an
            # earlier connection, where it may have been carried out, or refers to a lease of the expired session.
            if not request.counted or (was_refused and request.link == link and request.op not in LEASE_OPS):
                request.sequence = 0  # This marks the request as not sent.
                to_repeat.append(request)
            else:
                unknown.append(request)

        self.outstanding.clear()
        self.writes = self._parked = self._large_bytes = 0
        self._large.clear()
        self.merged.clear()
        # The repeated requests go before the waiting ones, in their original order.
        for request in reversed(to_repeat):
            self._queue_of(request).appendleft(request)
        return unknown

    def find_oldest_due_ms(self, now_ms: int, *, parked: bool) -> int:
        """Return when the oldest outstanding reply became due, or `now_ms` if there is none.

        With `parked`, the reply to a long-polling request is due only when its wait is over.
        """
        requests = self.outstanding.values()
        return min(
            (max(request.sent_ms, request.asked_ms + request.wait_ms if parked else 0) for request in requests),
            default=now_ms,
        )

    def list_unanswered(self) -> list[Request]:
        """Return all unanswered requests: first those that were sent, then those that are waiting to be sent."""
        return list(chain(self.outstanding.values(), self.waiting, self.waiting_to_park))

    def clear(self) -> None:
        """Forget all requests."""
        self.outstanding.clear()
        self.waiting.clear()
        self.waiting_to_park.clear()
        self.timed.clear()
