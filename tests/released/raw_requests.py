"""Sends requests as docs/reference/protocol.md describes them, without code of the package: so each release is asked
alike."""

import itertools
from typing import Any, Self

import msgpack
import zmq

PATIENCE_MS = 20_000


class Requests:
    """One session, in which one request after the other is answered."""

    def __init__(self, endpoint: str) -> None:
        self._context = zmq.Context()
        self._socket = self._context.socket(zmq.DEALER)
        self._socket.setsockopt(zmq.LINGER, 0)
        self._socket.connect(endpoint)
        self._reads, self._counted = itertools.count(-1, -1), itertools.count(1)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._socket.close()
        self._context.term()

    def ask(self, op: str, args: dict[str, Any], bodies: list[Any] | None, counted: bool) -> tuple[str, dict[str, Any]]:
        """The status and the body of the reply."""
        sequence = 0 if op == "hello" else next(self._counted if counted else self._reads)
        frames = [b"PS1", msgpack.packb([op, sequence, args])]
        if bodies is not None:
            frames.append(msgpack.packb([[msgpack.packb(body) for body in bodies], None]))
        self._socket.send_multipart(frames)
        assert self._socket.poll(PATIENCE_MS), f"no reply to {op}"
        _, header, *_ = self._socket.recv_multipart()
        _, status, body = msgpack.unpackb(header, strict_map_key=False)
        return status, body
