"""Estimates how much data clients have sent that the node has not processed yet.

libzmq reads ahead of the broker's loop on every connection, without a limit on the number of requests or on the parts
of an unfinished message. Only the kernel knows how many bytes have arrived. The kernel also reports which connections
have received data, so an idle broker does not need to query any connection.
"""

import time
from collections.abc import Mapping

from ...common.sockets.kernel_socket import NO_SOCKET, KernelSocket
from ...common.system import system

REQUEST_BYTES = 300  # The memory that libzmq needs for each request, in addition to its content.
BACKLOG_MS = 100  # The minimum time between two checks of how much unprocessed data clients have sent.
# A client that has stopped reading replies is found only by the periodic check of all connections.
ALL_MS = 1_000  # The minimum time between two backlog checks that cover every connection.
# The backlog of every connection is checked only if the process has used this much CPU time since the last full check.
# That is enough time to receive about 20 MB.
BUSY_S = 0.02


class Arrival:
    """A client connection that libzmq has accepted.

    `number` comes from the counter that also numbers the connections' messages, and is lower than the number on this
    connection's messages. The broker's loop sets these attributes:

    - `name` identifies the connection to the node. It is None until the first message arrives.
    - `greeted` says whether the client's hello was accepted.
    - `read_bytes` and `read_count` measure the requests that the loop has read.
    - `held_bytes` is the size of the requests that the loop has read but is holding back.
    """

    __slots__ = (
        "greeted",
        "held_bytes",
        "last_counts",
        "name",
        "number",
        "read_bytes",
        "read_count",
        "since_s",
        "socket",
        "weight",
    )

    def __init__(self, number: int = 0, socket: KernelSocket = NO_SOCKET) -> None:
        self.number = number
        self.socket = socket
        self.since_s = time.monotonic()
        self.name: bytes | None = None
        self.greeted = False
        self.read_bytes = self.read_count = self.held_bytes = 0
        self.last_counts = 0, 0  # The values of `read_bytes` and `read_count` at the last backlog check.
        self.weight = 1.0  # The estimated bytes of memory used per byte of unread requests.

    def backlog_bytes(self) -> float:
        """Estimate the memory used by this connection's unprocessed requests.

        libzmq needs extra memory for each request, so small requests use more memory per byte. This factor (`weight`)
        is updated from the requests that the loop has read since the last check.
        """
        previous = self.last_counts
        self.last_counts = (self.read_bytes, self.read_count)
        size = self.last_counts[0] - previous[0]  # The bytes that were read since the last check.
        count = self.last_counts[1] - previous[1]  # The requests that were read since the last check.
        if count:
            self.weight = 1 + REQUEST_BYTES * count / max(size, 1)
        # The bytes that the kernel has received but the loop has not read are waiting in libzmq.
        return self.held_bytes + self.weight * max(0, self.socket.count_received_bytes() - self.read_bytes)


class Backlog:
    """Tracks the memory used by the unprocessed requests of all connections.

    `arrivals` maps file descriptors to connections. Call `check` when `fileno` is readable, but not before the time
    `next_check_s`. Always call it at the time `next_full_check_s`.
    """

    def __init__(self, arrivals: Mapping[int, Arrival]) -> None:
        self.next_check_s = self.next_full_check_s = 0.0
        self._cpu_time_s = time.process_time()
        self._arrivals = arrivals
        # The bytes of unprocessed requests at the last check, keyed by the connection's file descriptor.
        self._bytes: dict[int, float] = {}
        self._traffic = system.Traffic()
        self.fileno = self._traffic.fileno
        self.close = self._traffic.close

    def watch(self, connection: KernelSocket) -> None:
        """Start watching a connection. The kernel stops watching it automatically when it is closed."""
        try:
            self._traffic.watch(connection.fd)
        except OSError:  # The connection has closed, or the kernel has no memory to watch it.
            connection.shut_down()

    def forget(self, descriptor: int) -> None:
        self._bytes.pop(descriptor, None)

    def check(self, bytes_max: int, number_limit: int) -> Arrival | None:
        """Return the connection with the most unprocessed data if the total exceeds `bytes_max`, or else None.

        Only connections whose `number` is lower than `number_limit` can be returned.
        """
        # Update the estimates of the connections that have received data. Now and then, a busy process updates all.
        active_fds = self._traffic.poll_changed(len(self._arrivals) + 1)
        now_s = time.monotonic()
        if now_s >= self.next_full_check_s:
            # Allow one millisecond per connection between two full checks, but at least ALL_MS.
            self.next_full_check_s = now_s + max(ALL_MS, len(self._arrivals)) / 1000
            if (cpu_time_s := time.process_time()) - self._cpu_time_s >= BUSY_S:
                self._cpu_time_s = cpu_time_s
                active_fds = [*self._arrivals]

        # A check takes about 15 us per connection, so it runs less often when there are many connections.
        self.next_check_s = now_s + max(BACKLOG_MS, len(active_fds)) / 1000 if active_fds else now_s
        self._bytes |= {fd: self._arrivals[fd].backlog_bytes() for fd in active_fds if fd in self._arrivals}
        if sum(self._bytes.values()) <= bytes_max:
            return None

        # Some estimates may be outdated, so update all of them before choosing a connection.
        self._bytes = {fd: arrival.backlog_bytes() for fd, arrival in self._arrivals.items()}
        # Consider only the connections below `number_limit`. If they alone exceed the limit, choose the largest.
        sizes = {
            self._arrivals[fd]: size for fd, size in self._bytes.items() if self._arrivals[fd].number < number_limit
        }
        return max(sizes, key=lambda arrival: sizes[arrival]) if sum(sizes.values()) > bytes_max else None
