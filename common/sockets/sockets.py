"""Creates the ZeroMQ sockets between nodes, with common limits and timeouts, and with encryption if there are keys."""

from dataclasses import dataclass

import zmq

from .curve import DOMAIN, KeyPair
from .kernel_socket import has_counters

Socket = zmq.Socket[bytes]
Context = zmq.Context[Socket]

LINGER_MS = 200
SILENT_TIMEOUTS_MAX = 2  # A connection is dropped if it accepts no data for this many election timeouts.
# The delays before libzmq reconnects. They are short, so that a returning node can take part in the next election.
RECONNECT_MS = 50
RECONNECT_MAX_MS = 200


@dataclass(frozen=True)
class Sockets:
    """A socket factory. A frame over `frame_max` bytes closes its connection. `keys` is None for no encryption."""

    context: Context
    election_ms: int
    frame_max: int
    keys: KeyPair | None

    def open(self, kind: int, hwm: int, endpoint: str = "", key: str = "", thread: int = 0) -> Socket:
        """Return a new socket of the ZeroMQ type `kind`, with all options set.

        `hwm` is the high-water mark: the most messages that libzmq queues. `endpoint` and `key` belong to the node that
        the socket will connect to. `thread` selects the libzmq I/O thread that serves it.
        """
        socket = self.context.socket(kind)
        for option, value in (
            (zmq.AFFINITY, 1 << thread),
            (zmq.LINGER, LINGER_MS), (zmq.SNDHWM, hwm), (zmq.MAXMSGSIZE, self.frame_max),
            (zmq.RCVHWM, hwm if kind == zmq.SUB else 0),  # 0 means no limit. `_heartbeat_options` gives the reason.
            (zmq.HANDSHAKE_IVL, self.election_ms), (zmq.IPV6, int("[" in endpoint)),
            (zmq.RECONNECT_IVL, RECONNECT_MS), (zmq.RECONNECT_IVL_MAX, RECONNECT_MAX_MS),
            # Without a timeout, the kernel repeats an unanswered SYN with exponential backoff. After a network
            # partition, nodes would stay disconnected for minutes.
            (zmq.CONNECT_TIMEOUT, self.election_ms),
            # While data is unacknowledged, Linux sends no keepalives and retransmits for 15 minutes. Everything sent to
            # a dead or frozen node in that time would pile up in this process.
            (zmq.TCP_MAXRT, SILENT_TIMEOUTS_MAX * self.election_ms),
            *self._heartbeat_options(kind, endpoint),
        ):  # fmt: skip
            socket.setsockopt(option, value)

        if self.keys is not None and kind != zmq.REP:  # The REP socket is for ZAP, which stays within this process.
            self._encrypt(socket, self.keys, is_server=kind in (zmq.ROUTER, zmq.XPUB), key=key)
        return socket

    @staticmethod
    def _encrypt(socket: Socket, keys: KeyPair, is_server: bool, key: str) -> None:
        socket.setsockopt(zmq.CURVE_SECRETKEY, keys.secret.encode())
        if is_server:
            socket.setsockopt(zmq.CURVE_SERVER, 1)
            socket.setsockopt(zmq.ZAP_DOMAIN, DOMAIN)  # The authenticator refuses other domains.
        else:
            socket.setsockopt(zmq.CURVE_PUBLICKEY, keys.public.encode())
            socket.setsockopt(zmq.CURVE_SERVERKEY, key.encode())

    def _heartbeat_options(self, kind: int, endpoint: str) -> list[tuple[int, int]]:
        """Return the (option, value) pairs with which a socket of the type `kind` detects a dead connection."""
        # libzmq aborts the process if a heartbeat is due or arrives on a connection that closed while libzmq was not
        # reading it (libzmq issue 3937). It stops reading when a queue is full, and when another connection takes over
        # a ROUTER's routing id. So only DEALER sockets use ZeroMQ heartbeats, and only SUB sockets have a receive
        # limit. The other sockets use TCP keepalive instead.
        if kind != zmq.DEALER:
            return [(zmq.TCP_KEEPALIVE, 1), (zmq.TCP_KEEPALIVE_IDLE, 1), (zmq.TCP_KEEPALIVE_INTVL, 1),
                    (zmq.TCP_KEEPALIVE_CNT, 2)]  # fmt: skip

        # libzmq's timeout would cut a frame that is still arriving. Where possible, `Transfers` counts bytes instead.
        timeout_ms = 0 if has_counters(endpoint) else self.election_ms
        return [(zmq.HEARTBEAT_IVL, max(self.election_ms // 4, 1)), (zmq.HEARTBEAT_TIMEOUT, timeout_ms),
                (zmq.HEARTBEAT_TTL, timeout_ms)]  # fmt: skip
