"""Parses endpoints, which are strings such as "tcp://10.0.0.1:7470" that say where to listen or connect.

Users write endpoints on the command line, in files, in environment variables and in Python. All of them are parsed
here, so the same string means the same everywhere, and a typo is not mistaken for a host name.
"""

import ipaddress
import re
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from ..errors import InvalidArgument

EXAMPLE: Final = "tcp://127.0.0.1:7470"
PORT: Final = 7470  # The default client port of the first node.
IPC_PATH_MAX: Final = 107  # In bytes. The kernel truncates longer paths, and clients then cannot find the socket.
ANY_HOSTS: Final = ("0.0.0.0", "*", "::")  # The wildcards for all addresses of this machine.
ANY_PORT: Final = "*"  # Lets the system choose a free port.
NAME: Final = re.compile(r"(?!-)[0-9A-Za-z_-]{1,63}(?<!-)(\.(?!-)[0-9A-Za-z_-]{1,63}(?<!-))*\.?")
NAME_MAX: Final = 253
# The system treats a name whose last label is a number as an IP address.
NUMBER: Final = re.compile(r"[0-9]+|0[xX][0-9A-Fa-f]*")
SEPARATORS: Final = re.compile(r"[\s,]+")
# Split only before a scheme, because an ipc path may contain commas or spaces.
BEFORE_SCHEME: Final = re.compile(r"(?<![\s,])[\s,]++(?=[A-Za-z]++://)")


class Endpoint(NamedTuple):
    """A parsed endpoint.

    `host` is a host name or an IP address without brackets, or "" for the Unix socket at `path`. `port` is a string of
    digits, or ANY_PORT.
    """

    host: str
    port: str = ""
    path: str = ""

    def __str__(self) -> str:
        if self.path:
            return f"ipc://{self.path}"
        return f"tcp://[{self.host}]:{self.port}" if ":" in self.host else f"tcp://{self.host}:{self.port}"

    @property
    def is_name(self) -> bool:
        """Return whether the host is a name that must be resolved."""
        return bool(self.host) and self.host not in ANY_HOSTS and parse_ip_address(self.host) is None

    @property
    def is_reachable(self) -> bool:
        """Return whether other machines can reach this endpoint. Any host name except localhost counts as reachable."""
        address = parse_ip_address(self.host)
        return bool(self.host) and self.host != "localhost" and not (address is not None and address.is_loopback)


def parse_ip_address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse `host` as an IP address, or return None if it is not one."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def read_all(texts: Iterable[object], name: str, read: Callable[[object, str], str]) -> list[str]:
    """Return all endpoints in these strings, each of which may hold several, separated by spaces or commas.

    `read` is `to_connect` or `to_listen`. Raises InvalidArgument for an invalid endpoint.
    """
    return [endpoint for text in texts for endpoint in _read_several(text, name, read)]


def _read_several(text: object, name: str, read: Callable[[object, str], str]) -> list[str]:
    """Split `text` into endpoints, and validate each with `read`. Raises InvalidArgument for an invalid endpoint."""
    parts = _split(text) if isinstance(text, str) else []
    if len(parts) < 2:
        return [read(text, name)]

    try:
        return [read(part, name) for part in parts]
    except InvalidArgument:
        # The commas may be typos for dots, as in "10,0,0,1:7470". If dots do not help, keep the original error.
        with_dots = str(text).strip().removeprefix("tcp://").replace(",", ".")
        if explain_bad_host_port(with_dots):
            raise
        raise _make_refusal(text, name, "there is a comma where a dot belongs", f"tcp://{with_dots}") from None


def _split(text: str) -> list[str]:
    parts = BEFORE_SCHEME.split(text.strip(" \t\r\n,"))
    return [
        endpoint
        for part in parts
        for endpoint in ([part] if part.startswith("ipc://") else SEPARATORS.split(part))
        if endpoint
    ]


def to_connect(text: object, name: str = "endpoint") -> str:
    """Validate and normalize an endpoint to connect to.

    Raises InvalidArgument if it is invalid. `name` is the argument's name for the error message.
    """
    endpoint = _parse_checked(text, name)
    if endpoint.host == "*" or endpoint.port in (ANY_PORT, "0"):
        raise _make_refusal(text, name, "a client needs the host and its port", EXAMPLE)
    return str(endpoint)


def to_listen(text: object, name: str) -> str:
    """Validate and normalize an endpoint to listen on. Port 0 or * means any free port. Raises InvalidArgument."""
    return str(_parse_checked(text, name))


def parse(endpoint: str) -> Endpoint:
    """Split an already validated endpoint into its parts."""
    scheme, _, location = endpoint.partition("://")
    if scheme == "ipc":
        return Endpoint("", path=location)
    host, _, port = location.rpartition(":")
    return Endpoint(host.strip("[]"), port)


def is_same_host(first: str, second: str) -> bool:
    """Return whether two names may mean the same host. One of them may lack the domain."""
    short, long = sorted((first.strip("[]").lower(), second.strip("[]").lower()), key=len)
    return short == long or (long.startswith(f"{short}.") and not NUMBER.fullmatch(long.rpartition(".")[2]))


def _parse_checked(text: object, name: str) -> Endpoint:
    """Validate and parse one endpoint. Without a scheme, it is a TCP endpoint.

    Raises InvalidArgument with a suggestion if it is invalid. `name` is the argument's name for the error message.
    """
    if not isinstance(text, str) or not text.strip():
        raise InvalidArgument(f"{name} is {text!r:.80}", f'give an endpoint, such as "{EXAMPLE}"')

    scheme, separator, location = text.strip().partition("://")
    if not separator:
        scheme = "tcp"
        location = text.strip()
    if scheme.lower() == "ipc":
        return _parse_ipc_path(text, name, location)

    if scheme.lower() != "tcp":
        # Refuse any other scheme, and suggest a TCP endpoint with the same host if that host is valid.
        host = location.partition("/")[0].partition(":")[0]
        example = EXAMPLE if explain_bad_host(host) else f"tcp://{host}:{PORT}"
        reason = f"{scheme}:// does not lead to a broker"
        if scheme.lower() == "ssh":
            reason = "a broker cannot listen on an ssh address: only clients use them"
        raise _make_refusal(text, name, reason, example)

    if location.startswith("127.1:"):  # Accept this common shorthand for 127.0.0.1.
        location = f"127.0.0.1:{location.removeprefix('127.1:')}"
    if reason := explain_bad_host_port(location):
        raise _make_refusal(text, name, reason, _guess_endpoint(location))
    host, _, port = location.rpartition(":")
    return Endpoint(host.strip("[]"), port)


def explain_bad_host_port(host_and_port: str) -> str:
    """Return the reason why this string is not a valid HOST:PORT, or "" if it is valid."""
    if SEPARATORS.search(host_and_port):
        return "this must be a single one, without spaces and commas"
    if host_and_port.endswith("/"):
        return "there is a slash at its end"

    host, colon, port = host_and_port.rpartition(":")
    if host_and_port.endswith("]") or not colon or not port:
        return "it has no port"
    is_bracketed = host.startswith("[") and host.endswith("]")
    if ":" in host and not is_bracketed:
        return "an IPv6 address needs brackets"
    if port != ANY_PORT and not (port.isascii() and port.isdecimal() and int(port) < 65536):
        return f"{port!r} is not a valid port"

    host = host[1:-1] if is_bracketed else host
    if not host:
        return "it has no host"
    if is_bracketed and ":" not in host:
        return f"{host!r} is not an IPv6 address"
    return explain_bad_host(host)


def explain_bad_host(host: str) -> str:
    """Return the reason why `host` is neither an IP address nor a valid host name, or "" if it is valid."""
    if host in ANY_HOSTS or parse_ip_address(host) is not None:
        return ""
    if ":" in host:
        return f"{host!r} is not an IPv6 address"
    last_label = host.rstrip(".").rpartition(".")[2]
    if NUMBER.fullmatch(last_label):
        return f"{host!r} is not an IPv4 address, which has four numbers up to 255"
    if not NAME.fullmatch(host) or len(host) > NAME_MAX:
        return f"{host!r} is neither an address nor the name of a host"
    return ""


def _guess_endpoint(host_and_port: str) -> str:
    """Guess the endpoint that the user meant, to suggest it in an error message."""
    stripped = host_and_port.strip("/")
    host, _, port = stripped.rpartition(":")
    guesses = (stripped, f"{stripped}:{PORT}", f"[{host}]:{port}", f"[{stripped}]:{PORT}")
    return next((f"tcp://{guess}" for guess in guesses if not explain_bad_host_port(guess)), EXAMPLE)


def _parse_ipc_path(text: str, name: str, path: str) -> Endpoint:
    if len(path.encode()) > IPC_PATH_MAX:
        raise InvalidArgument(f"{name} is {text!r:.80}", f"the path of an ipc socket has at most {IPC_PATH_MAX} bytes")
    if not path or path.endswith("/"):
        raise _make_refusal(text, name, "it names no file", "ipc:///run/penstock/socket")
    return Endpoint("", path=path)


def _make_refusal(text: object, name: str, reason: str, example: str) -> InvalidArgument:
    return InvalidArgument(
        f"{name} is {text!r:.80}: {reason}", f'give "tcp://HOST:PORT" or "ipc://PATH", such as "{example}"'
    )
