"""ZMTP 3 (RFC 37) and its CURVE handshake (RFC 26), as bytes on a connection: what libzmq would not let a client send.

The cryptography is that of libsodium, which libzmq brings along and has loaded.
"""

import contextlib
import ctypes
import os
import select
import socket
import struct
import threading
import time
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from urllib.parse import urlsplit

from penstock.common.sockets.curve import KeyPair, new_keys, raw

GREETING_BYTES = 64
MORE, LONG, COMMAND = 1, 2, 4  # flags of a frame
MAC_BYTES = 16
LIMIT_S = 20.0


def dial(endpoint: str, limit_s: float = LIMIT_S) -> socket.socket:
    """A connection over which nothing was sent yet."""
    where = urlsplit(endpoint)
    if where.scheme == "tcp":
        connection = socket.create_connection((where.hostname, where.port), limit_s)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(limit_s)
    connection.connect(where.path)
    return connection


def greeting(mechanism: bytes = b"CURVE") -> bytes:
    return b"\xff" + bytes(8) + b"\x7f\x03\x01" + mechanism.ljust(20, b"\0") + bytes(32)


def frame(body: bytes, flags: int = 0) -> bytes:
    if len(body) < 256:
        return bytes([flags, len(body)]) + body
    return bytes([flags | LONG]) + struct.pack(">Q", len(body)) + body


def metadata(properties: Mapping[str, bytes]) -> bytes:
    return b"".join(
        bytes([len(name)]) + name.encode() + struct.pack(">I", len(value)) + value for name, value in properties.items()
    )


def names(data: bytes) -> Iterator[str]:
    """What the other side has said after its greeting: the name of each command, and of each encrypted message."""
    at = GREETING_BYTES
    while at + 1 < len(data):
        is_long = data[at] & LONG
        body = at + (9 if is_long else 2)
        size = int.from_bytes(data[at + 1 : body])
        yield data[body + 1 : body + 1 + data[body]].decode("latin-1")
        at = body + size


def exchange(connection: socket.socket, data: bytes, limit_s: float = LIMIT_S, enough: int = 1 << 30) -> bytes:
    """Send and receive at the same time, until the other side ends the connection, has said `enough` bytes, or the time
    is over. Returns what it has said; what was not read yet is lost when it resets the connection."""
    return exchange_all({connection: data}, limit_s, enough)[connection]


def exchange_all(
    talks: Mapping[socket.socket, bytes], limit_s: float = LIMIT_S, enough: int = 1 << 30
) -> dict[socket.socket, bytes]:
    """The same over several connections at once."""
    poll, end_s = select.poll(), time.monotonic() + limit_s
    left = {connection.fileno(): memoryview(data) for connection, data in talks.items()}
    sockets = {connection.fileno(): connection for connection in talks}
    said = dict.fromkeys(sockets, b"")
    for descriptor, connection in sockets.items():
        connection.setblocking(False)
        poll.register(descriptor, select.POLLIN | select.POLLOUT)
    going = {*sockets}
    while going and (left_s := end_s - time.monotonic()) > 0:
        for descriptor, ready in poll.poll(round(1000 * left_s)):
            part = b""
            with contextlib.suppress(ConnectionError):
                if ready & select.POLLOUT and left[descriptor]:
                    left[descriptor] = left[descriptor][sockets[descriptor].send(left[descriptor][: 1 << 20]) :]
                if not ready & ~select.POLLOUT or (part := sockets[descriptor].recv(1 << 16)):
                    said[descriptor] += part
                    poll.modify(descriptor, select.POLLIN | (select.POLLOUT if left[descriptor] else 0))
                    if len(said[descriptor]) < enough:
                        continue
            poll.unregister(descriptor)
            going.remove(descriptor)
    return {connection: said[descriptor] for descriptor, connection in sockets.items()}


class Tap:
    """A context manager: listens at `endpoint`, hands everything on to a broker and back, and keeps it: `sent` by the
    client, and `said` by the broker. For one connection."""

    def __init__(self, target: str) -> None:
        self.sent, self.said = bytearray(), bytearray()
        self._target = target
        self._server = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"tcp://127.0.0.1:{self._server.getsockname()[1]}"
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """After the client has disconnected."""
        self._thread.join(LIMIT_S)
        self._server.close()

    def _run(self) -> None:
        client, _ = self._server.accept()
        with client, dial(self._target) as daemon:
            others = {client: (daemon, self.sent), daemon: (client, self.said)}
            while True:
                for source in select.select([*others], [], [])[0]:
                    target, kept = others[source]
                    if not (part := source.recv(1 << 16)):
                        return
                    kept += part
                    target.sendall(part)


class CurveClient:
    """A client whose handshake is made by hand. `own`: its keys; `properties`: what it says about itself."""

    def __init__(self, endpoint: str, server_key: str, own: KeyPair, properties: Mapping[str, bytes]) -> None:
        """Raises ConnectionError if the broker does not accept the key."""
        self._connection = dial(endpoint)
        self._server, self._own = raw(server_key), own
        self._short = new_keys()  # the keys of this connection
        self._count = 0
        self._received = b""
        self.greeting = b""
        try:
            self._connection.sendall(greeting())
            self.greeting = self._take(GREETING_BYTES)
            self._shake_hands(properties)
        except BaseException:
            self._connection.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._connection.close()

    def _shake_hands(self, properties: Mapping[str, bytes]) -> None:
        secret, public = raw(self._short.secret), raw(self._short.public)
        proof = seal(bytes(64), self._nonce(b"CurveZMQHELLO---"), self._server, secret)
        self._command(b"\x05HELLO\x01\0" + bytes(72) + public + self._last + proof)
        welcome = self._answer("WELCOME")
        opened = unseal(welcome[16:], b"WELCOME-" + welcome[:16], self._server, secret)
        self._server_short, cookie = opened[:32], opened[32:]
        nonce = os.urandom(16)
        vouch = seal(public + self._server, b"VOUCH---" + nonce, self._server_short, raw(self._own.secret))
        content = raw(self._own.public) + nonce + vouch + metadata(properties)
        sealed = seal(content, self._nonce(b"CurveZMQINITIATE"), self._server_short, secret)
        self._command(b"\x08INITIATE" + cookie + self._last + sealed)
        self._answer("READY")

    def send(self, frames: list[bytes]) -> None:
        """One message."""
        for number, body in enumerate(frames, 1):
            flags = bytes([MORE if number < len(frames) else 0])
            sealed = seal(flags + body, self._nonce(b"CurveZMQMESSAGEC"), self._server_short, raw(self._short.secret))
            self._connection.sendall(frame(b"\x07MESSAGE" + self._last + sealed))

    def receive(self) -> list[bytes]:
        frames: list[bytes] = []
        while True:
            body = self._answer("MESSAGE")
            nonce = b"CurveZMQMESSAGES" + body[:8]
            opened = unseal(body[8:], nonce, self._server_short, raw(self._short.secret))
            if opened[0] & COMMAND >> 1:
                continue  # a heartbeat
            frames.append(opened[1:])
            if not opened[0] & MORE:
                return frames

    def _nonce(self, prefix: bytes) -> bytes:
        self._count += 1
        self._last = struct.pack(">Q", self._count)
        return prefix + self._last

    def _command(self, body: bytes) -> None:
        self._connection.sendall(frame(body, COMMAND))

    def _answer(self, name: str) -> bytes:
        """The rest of the next frame, which has to have this name."""
        flags, size = self._take(2)
        if flags & LONG:
            (size,) = struct.unpack(">Q", bytes([size]) + self._take(7))
        body = self._take(size)
        said, content = body[1 : 1 + body[0]].decode("latin-1"), body[1 + body[0] :]
        if said != name:
            raise ConnectionError(f"{said} {content!r}")
        return content

    def _take(self, size: int) -> bytes:
        while len(self._received) < size:
            part = self._connection.recv(1 << 16)
            if not part:
                raise ConnectionError("the broker has ended the connection")
            self._received += part
        taken, self._received = self._received[:size], self._received[size:]
        return taken


@cache
def _sodium() -> Any:
    files = {line.split()[-1] for line in Path("/proc/self/maps").read_text().splitlines() if "libsodium" in line}
    return ctypes.CDLL(files.pop())


def seal(text: bytes, nonce: bytes, to: bytes, secret: bytes) -> bytes:
    """Encrypt for the holder of a public key."""
    sealed = ctypes.create_string_buffer(len(text) + MAC_BYTES)
    assert not _sodium().crypto_box_easy(sealed, text, ctypes.c_ulonglong(len(text)), nonce, to, secret)
    return sealed.raw


def unseal(sealed: bytes, nonce: bytes, sender: bytes, secret: bytes) -> bytes:
    text = ctypes.create_string_buffer(len(sealed) - MAC_BYTES)
    size = ctypes.c_ulonglong(len(sealed))
    assert not _sodium().crypto_box_open_easy(text, sealed, size, nonce, sender, secret)
    return text.raw
