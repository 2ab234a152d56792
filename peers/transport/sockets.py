"""Makes the ZeroMQ sockets between nodes: all with the same limits and time-outs, and encrypted if there are keys."""

from __future__ import annotations

from dataclasses import dataclass

import zmq

from .curve import DOMAIN, KeyPair

Socket = zmq.Socket[bytes]
Context = zmq.Context[Socket]

LINGER_MS = 200
SILENT_MAX = 2  # election time-outs for which a connection may take nothing
RECONNECT_MS, RECONNECT_MAX_MS = 50, 200  # short, so that a node that returns can take part in the next election


@dataclass(frozen=True)
class Sockets:
    """Opens sockets. `frame_max`: bytes; a connection with a larger frame is closed. `keys`: None for no encryption."""

    context: Context
    election_ms: int
    frame_max: int
    keys: KeyPair | None

    def open(self, kind: int, hwm: int, endpoint: str = "", key: str = "", thread: int = 0) -> Socket:
        """A new socket. `endpoint`, `key`: those of the node to which it will be connected. `thread`: the number of the
        thread of libzmq that serves it."""
        socket = self.context.socket(kind)
        for option, value in (
            (zmq.AFFINITY, 1 << thread),
            (zmq.LINGER, LINGER_MS), (zmq.SNDHWM, hwm), (zmq.MAXMSGSIZE, self.frame_max),
            (zmq.RCVHWM, hwm if kind == zmq.SUB else 0),
            (zmq.HANDSHAKE_IVL, self.election_ms), (zmq.IPV6, int("[" in endpoint)),
            (zmq.RECONNECT_IVL, RECONNECT_MS), (zmq.RECONNECT_IVL_MAX, RECONNECT_MAX_MS),
            # Without a time-out the kernel repeats an unanswered SYN after longer and longer pauses. After a network
            # partition, nodes would stay disconnected for minutes.
            (zmq.CONNECT_TIMEOUT, self.election_ms),
            # While data are unacknowledged, Linux sends no keep-alives, and repeats the data for a quarter of an hour.
            # All that is sent meanwhile would wait in this process, for a node that is dead or frozen.
            (zmq.TCP_MAXRT, SILENT_MAX * self.election_ms),
            *self._heartbeats(kind),
        ):  # fmt: skip
            socket.setsockopt(option, value)
        if self.keys is not None and kind != zmq.REP:  # the REP socket of ZAP works within this process
            self._encrypt(socket, self.keys, is_server=kind in (zmq.ROUTER, zmq.XPUB), key=key)
        return socket

    @staticmethod
    def _encrypt(socket: Socket, keys: KeyPair, is_server: bool, key: str) -> None:
        socket.setsockopt(zmq.CURVE_SECRETKEY, keys.secret.encode())
        if is_server:
            socket.setsockopt(zmq.CURVE_SERVER, 1)
            socket.setsockopt(zmq.ZAP_DOMAIN, DOMAIN)  # the authenticator refuses other domains
        else:
            socket.setsockopt(zmq.CURVE_PUBLICKEY, keys.public.encode())
            socket.setsockopt(zmq.CURVE_SERVERKEY, key.encode())

    def _heartbeats(self, kind: int) -> list[tuple[int, int]]:
        # libzmq aborts the process when a heartbeat is due, or arrives, on a connection that has ended while libzmq was
        # not reading it (its issue 3937). It stops reading when a queue is full, and when another connection takes over
        # a routing id of a ROUTER. So only a DEALER uses heartbeats of ZeroMQ, and only the queue of a SUB has a limit.
        # TCP keep-alive replaces them.
        if kind != zmq.DEALER:
            return [(zmq.TCP_KEEPALIVE, 1), (zmq.TCP_KEEPALIVE_IDLE, 1), (zmq.TCP_KEEPALIVE_INTVL, 1),
                    (zmq.TCP_KEEPALIVE_CNT, 2)]  # fmt: skip
        return [(zmq.HEARTBEAT_IVL, max(self.election_ms // 4, 1)), (zmq.HEARTBEAT_TIMEOUT, self.election_ms),
                (zmq.HEARTBEAT_TTL, self.election_ms)]  # fmt: skip
