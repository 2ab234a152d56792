"""Somebody who can reach a broker with users, knows its address, and has no key that it accepts.

The broker may tell him that it speaks CurveZMQ, which it says to everybody, and that his key is refused. It is a fault
if it says anything else.
"""

import contextlib
import socket
import struct
from random import Random

import zmq
from kit.waiting import wait_until
from kit.zmtp import COMMAND, GREETING_BYTES, LONG, Tap, dial, exchange_all, frame, greeting, metadata, names

from penstock.common.sockets.curve import new_keys
from penstock.protocol import wire

from .actors import Actor
from .requests import damaged

CONNECTIONS = 40  # of one attack
FLOODS_MAX = 8  # of these
FLOOD_BYTES = 60 << 20  # in one frame, and as the largest messages of nodes
EXCHANGE_S = 0.3
SLOW_MAX = 500
CLIENTS = 5  # of libzmq, in one attack
HELLO = GREETING_BYTES + 2 + 200  # the bytes up to the end of the client's first command
SAID = {"WELCOME", "ERROR"}
MECHANISMS = (b"NULL", b"PLAIN", b"GSSAPI", b"CURVE2", b"")


class WithoutKey(Actor):
    """Attacks one port of a broker. `kind`: of the sockets that connect there; `server_key`: the one in the address."""

    def __init__(self, endpoint: str, random: Random, number: int, kind: int, server_key: str) -> None:
        super().__init__(endpoint, random, number)
        self._kind, self._server_key = kind, server_key
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._clients: list[zmq.Socket[bytes]] = []
        self._slow: list[socket.socket] = []
        self._said: list[bytes] = []
        self._flood = struct.pack(">BQ", COMMAND | LONG, FLOOD_BYTES) + bytes(FLOOD_BYTES)
        with Tap(endpoint) as tap:
            client = self._connect(tap.endpoint)
            wait_until(lambda: [*names(bytes(tap.said))] == ["WELCOME", "ERROR"], "the broker refuses the key")
            client.close()
        self._handshake = bytes(tap.sent)

    def _connect(self, endpoint: str) -> zmq.Socket[bytes]:
        """A client of libzmq, with a key that nobody knows."""
        client = self._context.socket(self._kind)
        client.setsockopt(zmq.LINGER, 0)
        keys = new_keys()
        for option, key in (
            (zmq.CURVE_PUBLICKEY, keys.public), (zmq.CURVE_SECRETKEY, keys.secret),
            (zmq.CURVE_SERVERKEY, self._server_key),
        ):  # fmt: skip
            client.setsockopt(option, key.encode())
        if self._kind == zmq.SUB:
            client.setsockopt(zmq.SUBSCRIBE, b"")
        client.connect(endpoint)
        return client

    def attack(self) -> int:
        self.close_sockets()
        self.sent, talks = [], {}
        for number in range(CONNECTIONS):
            what, data = self._flood_of() if number < FLOODS_MAX else self._any()
            self.sent.append(what)
            talks[dial(self.endpoint)] = data
        self._clients = [self._connect(self.endpoint) for _ in range(CLIENTS)]
        if self._kind == zmq.DEALER:
            for client in self._clients:
                client.send_multipart(wire.request("hello", 0, {"version": 1}))
        self._said = [*exchange_all(talks, EXCHANGE_S).values()]
        for connection in self._slow:  # some bytes of a handshake now and then, without an end
            with contextlib.suppress(OSError):  # the broker has ended it
                connection.send(b"\0")
        self._slow += talks
        return CONNECTIONS + CLIENTS

    def _flood_of(self) -> tuple[str, bytes]:
        if self.random.random() < 0.5:
            return "a huge frame after the greeting", greeting() + self._flood
        return "a huge frame after the first command", self._handshake[:HELLO] + self._flood

    def _any(self) -> tuple[str, bytes]:
        random = self.random
        match random.randrange(8):
            case 0:
                return "random bytes", random.randbytes(random.randint(0, 5_000))
            case 1:
                ready = frame(b"\x05READY" + metadata({"Socket-Type": b"DEALER", "User-Id": b"admin"}), COMMAND)
                hello, list_users = (b"".join(map(frame, wire.request(op, 0, {}))) for op in ("hello", "users"))
                mechanism = random.choice(MECHANISMS)
                return f"the mechanism {mechanism!r}", greeting(mechanism) + ready + hello + list_users
            case 2:
                revision = random.randrange(3)
                old = b"\xff" + bytes(8) + bytes([0x7F, revision, 5]) + frame(b"")
                return f"ZMTP of revision {revision}", old + frame(b"PS1") * 10
            case 3:
                return "a message of ZMTP 1.0", b"\x01\x00" + b"\x04\x00PS1" * 10
            case 4:
                return "thousands of commands", greeting() + frame(b"\x04PING\0\0", COMMAND) * 10_000
            case 5:
                return "a recorded handshake", self._handshake
            case 6:
                return "a part of a greeting", greeting()[: random.randrange(GREETING_BYTES)]
            case _:
                return "a damaged handshake", damaged(random, self._handshake)

    def settle(self) -> None:
        """Nothing is owed to strangers, and nothing must be told to them."""
        known = greeting()[10:]  # the first bytes are the signature
        for what, said in zip(self.sent, self._said, strict=True):
            start = said[10:GREETING_BYTES]
            assert start == known[: len(start)], f"{what} was answered with {said!r}"
            assert {*names(said)} <= SAID, f"{what} was answered with {said!r}"
        assert not any(client.poll(0) for client in self._clients), "a client without a known key received something"

    def close_sockets(self) -> None:
        for client in self._clients:
            client.close()
        while len(self._slow) > SLOW_MAX:
            self._slow.pop(0).close()

    def close(self) -> None:
        self.close_sockets()
        for connection in self._slow:
            connection.close()
        self._context.destroy(0)
