"""Tokens, keys and addresses that are nearly right, and the ways to send them. The same seed makes the same ones."""

import zlib
from base64 import urlsafe_b64encode
from random import Random
from typing import Any, NamedTuple

import httpx2
import msgpack

from penstock.common.sockets.curve import new_keys
from penstock.protocol.users.addresses import TOKEN_PREFIX, Token

ODD = (None, -1, 2**63, 0.5, True, "", "x", "#" * 40, "\u00e9" * 40, b"x", [1], {}, [[]], [["tcp://127.0.0.1:1", "x"]])
ODD_NAMES = ("", " ", "\u0430na", "ANA", "ana\0", "ana:", "x" * 300, "../ana", "ana,bob")  # the third one is Cyrillic


class Sample(NamedTuple):
    """Tokens that were right once, and what belongs to a right one."""

    right: Token
    ended: tuple[str, ...]


def near(random: Random, sample: Sample) -> str:
    """A text that looks like a token, and is valid for nobody."""
    token = sample.right
    text = str(token)
    at = random.randrange(len(text))
    match random.randrange(9):
        case 0:
            return text[:at]
        case 1:
            return text[:at] + random.choice("AZaz09-_.=\u00e9") + text[at:]
        case 2:
            return text.swapcase()
        case 3:
            return str(token.address)
        case 4:
            return random.choice([token.secret, *token.address.nodes.values()])
        case 5:
            return random.choice(sample.ended)
        case 6:
            return str(token._replace(secret=new_keys().secret))
        case 7:
            return str(token._replace(address=token.address._replace(realm=token.address.realm[::-1])))
    # The checksum is right, and a part is wrong.
    fields: list[Any] = [token.address.realm, [*token.address.nodes.items()], token.address.members_index, *token[1:]]
    fields[random.choice((0, 1, 3))] = random.choice(ODD)
    packed = msgpack.packb(fields if random.random() < 0.8 else random.choice(ODD))
    return TOKEN_PREFIX + urlsafe_b64encode(packed + zlib.crc32(packed).to_bytes(4)).rstrip(b"=").decode()


def send(web: httpx2.Client, random: Random, secret: str, host: str) -> httpx2.Response:
    """Show this secret in one of the ways that the server knows, as somebody at `host`."""
    path = random.choice(("/v1/whoami", "/v1/queues", "/openapi.json", "/", "/jobs?queue=a", "/v1/queues/a/messages"))
    headers: dict[str, str | bytes] = {"X-Forwarded-For": host}
    match random.randrange(5):
        case 0:
            return web.get(path, headers=headers, auth=(random.choice((*ODD_NAMES, "ana")), secret))
        case 1:
            port = web.base_url.port
            return web.get(path, headers={**headers, "Cookie": f"penstock-{port}={secret}".encode()})
        case 2:
            return web.post("/login", headers=headers, data={"token": secret, "user": random.choice(ODD_NAMES)})
        case 3:
            login = {"user": random.choice(ODD_NAMES), "password": secret}
            return web.post("/v1/login", headers=headers, json=login)
    return web.get(path, headers={**headers, "Authorization": f"Bearer {secret}".encode()})
