"""Parses addresses such as "ssh://ana@login.example.org/~/study", which reach a broker through an SSH login.

Only clients use SSH addresses. `to_reach` parses any address that a client may use, and endpoints.py parses the
endpoints on which brokers listen.
"""

__lazy_modules__ = ["urllib.parse"]

import re
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from ..errors import InvalidArgument
from .endpoints import ANY_HOSTS, explain_bad_host, to_connect

SSH: Final = "ssh://"
SSH_EXAMPLE: Final = "ssh://ana@login.example.org"
FORM_HINT: Final = 'give "ssh://[USER@]HOST[:PORT][/FOLDER]"'
USER: Final = re.compile(r"[\w.][\w.@+\\-]*")
OPTIONS: Final = ("penstock", "context")  # The allowed query parameters.
HOME: Final = "~"


class SshAddress(NamedTuple):
    """A parsed SSH address.

    `host` may be an alias from the SSH configuration. If `user` or `port` is "", ssh uses its default. `folder` is the
    directory in which the broker was started, either absolute or relative to the home directory. If it is "", the
    remote machine's default broker is used. `penstock` is the remote executable, and `context` is the name of the
    remote login.
    """

    host: str
    user: str = ""
    port: str = ""
    folder: str = ""
    penstock: str = ""
    context: str = ""

    def __str__(self) -> str:
        user = f"{self.user}@" if self.user else ""
        port = f":{self.port}" if self.port else ""
        path = f"/{HOME}/{self.folder}" if self.folder and not self.folder.startswith("/") else self.folder
        query_parts = [f"{name}={quote(value, '/~')}" for name in OPTIONS if (value := getattr(self, name))]
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{SSH}{user}{host}{port}{quote(path, '/~')}{'?' if query_parts else ''}{'&'.join(query_parts)}"


def is_ssh(text: object) -> bool:
    return isinstance(text, str) and text.strip()[: len(SSH)].lower() == SSH


def to_reach(text: object, name: str = "endpoint") -> str:
    """Validate and normalize any address that a client connects to.

    Raises InvalidArgument if it is invalid. `name` is the argument's name for the error message.
    """
    return str(read_ssh(text, name)) if isinstance(text, str) and is_ssh(text) else to_connect(text, name)


def read_ssh(text: str, name: str = "endpoint") -> SshAddress:
    """Parse an ssh:// address. Raises InvalidArgument if it is invalid."""
    # Split ssh://[USER@]HOST[:PORT][/FOLDER][?OPTIONS] into its parts.
    location, _, query = text.strip()[len(SSH) :].partition("?")
    authority, slash, path = location.partition("/")
    user, _, machine = authority.rpartition("@")
    if ":" in user:  # The address contains a password, so do not quote it in the error.
        raise InvalidArgument(f"{name}: it has a password in it", f'ssh asks for it: give "{SSH_EXAMPLE}"')

    host, port = _split_host_port(machine)
    directory = unquote(path).rstrip("/")
    pairs = (pair.partition("=") for pair in query.split("&") if pair)
    query_options = {key: unquote(value) for key, _, value in pairs}

    if reason := _explain_bad_parts(host, port, user, directory, query_options):
        raise InvalidArgument(f"{name} is {text!r:.80}: {reason}", f'{FORM_HINT}, such as "{SSH_EXAMPLE}"')

    # A directory below "~" becomes relative to the home directory. Any other directory is absolute.
    if directory == HOME or directory.startswith(f"{HOME}/"):
        directory = directory[2:] or "."  # Remove "~/". The home directory itself becomes ".".
    elif directory:
        directory = slash + directory
    return SshAddress(host, user, port, directory, **query_options)


def _explain_bad_parts(host: str, port: str, user: str, directory: str, options: dict[str, str]) -> str:
    """Return the first reason why these parts do not form a valid SSH address, or "" if they do."""
    if not host:
        return "it has no host"
    if reason := explain_bad_host(host):
        return reason
    if host in ANY_HOSTS:
        return f"{host!r} is not a host that you can log in to"
    if port and not (port.isascii() and port.isdecimal() and int(port) < 65536):
        return f"{port!r} is not a valid port"
    if user and not USER.fullmatch(user):
        return f"{user!r} is not a valid user name"

    for option in options:
        if option not in OPTIONS:
            return f"it has the unknown option {option!r}"
    for value in (directory, *options.values()):
        if _has_unprintable(value):
            return f"{value!r} has a control character"
    return ""


def _split_host_port(machine: str) -> tuple[str, str]:
    if machine.startswith("["):
        host, _, port = machine[1:].partition("]")
        return host, port.removeprefix(":")
    host, _, port = machine.partition(":")
    return host, port


def _has_unprintable(text: str) -> bool:
    """Return whether `text` has unprintable characters, at which a remote shell might split it."""
    return not text.isprintable()
