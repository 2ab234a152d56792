"""Readers for the types of daemon.toml values that `protocol/kinds.py` does not cover: strings, endpoints and keys.

Each reader takes a value and its key. If the value is invalid, it raises InvalidArgument with the key and a hint.
"""

import re
import shlex
from collections.abc import Callable
from typing import Any

from ..common.errors import InvalidArgument
from ..common.system import system
from ..common.text.endpoints import EXAMPLE, parse, read_all, to_listen

# Matches wildcard addresses, which can be listened on but not connected to.
ANY_HOST = re.compile(r"tcp://(0\.0\.0\.0|\*|\[::\]):")
PUBLIC_KEY = re.compile(r"[0-9A-Za-z.:+=^!/*?&<>()\[\]{}@%$#-]{40}")  # A CURVE public key in Z85 encoding.
Reader = Callable[[Any, str], Any]


def refuse(key: str, value: object, hint: str) -> InvalidArgument:
    return InvalidArgument(f"{key} is {value!r}", hint)


def text(value: Any, key: str) -> str:
    if not isinstance(value, str) or not value.strip():
        raise refuse(key, value, "give a non-empty string")
    return value


def texts(value: Any, key: str) -> tuple[str, ...]:
    items = [value] if isinstance(value, str) else value
    if not isinstance(items, list) or not all(isinstance(item, str) and item.strip() for item in items):
        raise refuse(key, value, "give a string or a list of strings")
    return tuple(items)


def system_users(value: Any, key: str) -> tuple[str | int, ...]:
    """Read the names or ids of system users. They are looked up only on the broker's host, when it starts."""
    users = value if isinstance(value, list) else [value]
    if not all((type(user) is int and user >= 0) or (isinstance(user, str) and user.strip()) for user in users):
        raise refuse(key, value, 'give the names or ids of system users, such as ["www-data", 1001]')
    if users:
        system.require_linux(key)
    return tuple(users)


def mail_address(value: Any, key: str) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"[\w.!#$%&'*+/=?^`{|}~-]+@[\w.-]+", value, re.ASCII):
        raise refuse(key, value, 'give an e-mail address such as "you@example.org"')
    return value


def mail_addresses(value: Any, key: str) -> tuple[str, ...]:
    return tuple(mail_address(address, key) for address in texts(value, key))


def mail_server(value: Any, key: str) -> tuple[str, int]:
    match = re.fullmatch(r"(?:\[([0-9a-fA-F:]+)\]|([\w.-]+))(?::(\d{1,5}))?", text(value, key), re.ASCII)
    if match is None or not 0 < int(match[3] or 25) < 65_536:
        raise refuse(key, value, 'give a host and a port, such as "smtp.example.org:587"')
    return match[1] or match[2], int(match[3] or 25)


def url(value: Any, key: str) -> str:
    if not isinstance(value, str) or not re.fullmatch(r"https?://[^/?#@\s]+([/?][!-~]*)?", value, re.ASCII):
        raise InvalidArgument(
            f"{key} is not an HTTP address", 'give one such as "https://ntfy.sh/my-topic", without a user name'
        )
    return value


def command(value: Any, key: str) -> tuple[str, ...]:
    try:
        argv = shlex.split(value) if isinstance(value, str) else value
    except ValueError:  # A quotation mark is not closed.
        argv = None
    if not isinstance(argv, list) or not argv or not all(isinstance(word, str) for word in argv):
        raise refuse(key, value, 'give a command and its arguments, such as ["./tell.sh", "--loud"]')
    return tuple(argv)


def endpoints(value: Any, key: str) -> tuple[str, ...]:
    addresses = texts(value, key)
    if not addresses:
        raise refuse(key, value, f'give at least one endpoint, such as "{EXAMPLE}"')
    return tuple(read_all(addresses, key, to_listen))


def public_key(value: Any, key: str) -> str:
    if not isinstance(value, str) or not PUBLIC_KEY.fullmatch(value):
        raise refuse(key, value, "give the 40 characters that `penstock init` shows on that node")
    return value


def endpoint(value: Any, key: str) -> str:
    return to_listen(value, key)


def flag_or_auto(value: Any, key: str) -> bool | str:
    if value == "auto" or isinstance(value, bool):
        return value  # type: ignore[no-any-return]
    raise refuse(key, value, 'give true, false or "auto"')


def is_reachable(endpoint: str) -> bool:
    """Return whether other machines can reach this endpoint."""
    return parse(endpoint).is_reachable
