"""Tokens, keys and addresses that are nearly right: of a member who wants those of others, and of a stranger."""

from collections.abc import Sequence
from random import Random

from kit.raw_client import RawClient

from penstock.common.errors import InvalidArgument
from penstock.common.sockets.curve import new_keys, pair_of, raw
from penstock.protocol import wire
from penstock.protocol.users.addresses import TOKEN_PREFIX, Address, Token, _pack

from .actors import BURST, REPLY_S, Actor

GUESSES = 10  # connections of one attack, each with another key
Z85 = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#"
ODD = (None, "", 0, -1, 2**64 - 1, 1.5, True, b"x", "x" * 40, "\0", [], [[]], {}, [["tcp://127.0.0.1:1", 5]])


class KeyTaker(Actor):
    """A member without a right who registers the keys of others as his own, and makes and revokes keys all the time.
    `others`: the public halves that he knows."""

    def __init__(self, endpoint: str, random: Random, number: int, token: Token, others: Sequence[bytes]) -> None:
        super().__init__(endpoint, random, number)
        self._client = RawClient(endpoint, token=token)
        self._client.hello()
        self._others = others
        self._asked: dict[int, bytes] = {}  # public half by sequence number

    def attack(self) -> int:
        random, client = self.random, self._client
        self.sent, self._asked = [], {}
        for _ in range(BURST):
            client.sequence += 1
            public = random.choice([*self._others, *map(self._nearly, self._others), raw(new_keys().public)])
            op, args = "key_remove", {"public": public}
            if random.random() < 0.8:
                op, args = "key_add", args | {"kind": random.choice(("token", "login", "password"))}
                args |= {"name": f"{self.prefix}{client.sequence}"} if args["kind"] == "token" else {}
                args |= {"expires_ms": random.choice((0, 1, 2**40))} if random.random() < 0.5 else {}
            self._asked[client.sequence] = public
            client.say_later(op, client.sequence, args)
            self.sent.append(f"{op} {args}")
        return BURST

    def _nearly(self, public: bytes) -> bytes:
        at = self.random.randrange(len(public))
        changed = bytes([public[at] ^ 1 << self.random.randrange(8)])
        return self.random.choice([public[:at] + changed + public[at + 1 :], public[:-1], public + b"\0", b""])

    def settle(self) -> None:
        for _ in self.sent:
            reply = self._client.receive(REPLY_S)
            is_taken = reply.status == "ok" and self._asked[reply.sequence] in self._others
            assert not is_taken, f"a key of somebody else was taken: {reply}"

    def close(self) -> None:
        self._client.__exit__(None, None, None)


class Guesser(Actor):
    """Somebody who has seen a token, and connects with others that look like it."""

    def __init__(self, endpoint: str, random: Random, number: int, token: Token) -> None:
        super().__init__(endpoint, random, number)
        self._token, self._own = token, pair_of(token.secret)
        self._clients: list[tuple[bool, RawClient]] = []  # whether the keys are right, and the connection

    def attack(self) -> int:
        self.close()
        self.sent = []
        for _ in range(GUESSES):
            text = self._text()
            self.sent.append(text)
            try:
                token = Token.parse(text)
                assert Address.parse(str(token.address)) == token.address
            except InvalidArgument:
                continue
            node_key = token.address.nodes.get(self.endpoint)
            if node_key is None:
                continue
            client = RawClient(self.endpoint, token=token)
            client.send(wire.request("hello", 0, {"version": 1}))
            is_right = pair_of(token.secret).public == self._own.public
            self._clients.append((is_right and node_key == self._token.address.nodes[self.endpoint], client))
        return GUESSES

    def _text(self) -> str:
        """A token with another character; or with another key or a field that is none, and a right checksum."""
        random, text = self.random, str(self._token)
        realm, nodes, index = self._token.address
        fields = [realm, [*nodes.items()], index, *self._token[1:]]
        match random.randrange(4):
            case 0:
                at = random.randrange(len(text))
                return text[:at] + random.choice("aA0-_=\n") + text[at + 1 :]
            case 1:
                fields[3] = self._other_key(fields[3])
            case 2:
                fields[1] = [[endpoint, self._other_key(node_key)] for endpoint, node_key in nodes.items()]
            case _:
                fields[random.randrange(len(fields))] = random.choice(ODD)
        return TOKEN_PREFIX + _pack(fields)

    def _other_key(self, key: str) -> str:
        at = self.random.randrange(len(key) - 5)  # the last bit counts for nothing
        return key[:at] + self.random.choice(Z85.replace(key[at], "")) + key[at + 1 :]

    def settle(self) -> None:
        for is_right, client in self._clients:
            assert is_right or client.silent(0), "a client with a key that nobody has got an answer"

    def close(self) -> None:
        for _, client in self._clients:
            client.__exit__(None, None, None)
        self._clients = []
