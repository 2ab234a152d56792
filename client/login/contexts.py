"""The file contexts.toml, which stores this user's named logins on this machine.

Anyone who reads the file can act as the user, so it is refused if other users can read it.
"""

import contextlib
import json
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from ...common.durable_file import alone_in, make_folder, write_durably
from ...common.errors import InvalidArgument, NotFound
from ...common.text.decoding import text_of
from ...common.text.secret_files import mode_if_open
from ...common.text.settings_files import parse_toml
from ...protocol.users.addresses import Token

NAME = re.compile(r"[\w.-]{1,100}")


@dataclass
class Contexts:
    """The contents of contexts.toml. A context is a stored login with a name.

    `current` is the name of the default context, or "". `published` maps a context's name to the URL at which its
    broker's address is published, if there is such a URL.
    """

    current: str = ""
    tokens: dict[str, Token] = field(default_factory=dict)
    published: dict[str, str] = field(default_factory=dict)

    def token(self, name: str) -> Token:
        """Return the token of a context. Raises NotFound if there is no such context."""
        if name not in self.tokens:
            raise NotFound(f"there is no context {name!r}", f"contexts are {', '.join(self.tokens) or 'none: log in'}")
        return self.tokens[name]


def path() -> Path:
    """Return the path of contexts.toml. Raises InvalidArgument if this user has no home directory."""
    try:
        directory = os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config"
    except RuntimeError:
        raise InvalidArgument("this user has no home directory for logins", "set HOME, or use a token") from None
    return Path(directory) / "penstock" / "contexts.toml"


def load() -> Contexts:
    """Read contexts.toml. Raises InvalidArgument if it is damaged, unreadable, or readable by other users."""
    return _read(must_be_private=True)


def read_endpoints() -> list[str]:
    """Return the endpoints of the current login, or an empty list if there is no current login.

    Endpoints are not secret, so other users may be able to read the file. Raises InvalidArgument or NotFound.
    """
    contexts = _read(must_be_private=False)
    name = os.environ.get("PENSTOCK_CONTEXT") or contexts.current
    return [*contexts.token(name).address.nodes] if name else []


def _read(must_be_private: bool) -> Contexts:
    """Return the contents of contexts.toml, or empty contexts if the file does not exist.

    Raises InvalidArgument if the file is unreadable or damaged, or with `must_be_private`, if others can access it.
    """
    try:
        file = path()
    except InvalidArgument:  # The user has no home directory.
        return Contexts()

    try:
        with file.open("rb") as stream:
            if must_be_private and (mode := mode_if_open(os.fstat(stream.fileno()))):
                raise InvalidArgument(
                    f"{file} can be read by others (mode {mode})",
                    f"chmod 600 {file}; log in again if somebody may have read it",
                )
            content = parse_toml(text_of(stream.read(), str(file)))

        rows = content.get("contexts", {})
        tokens = {name: Token.parse(row["token"]) for name, row in rows.items()}
        published = {name: str(row["published"]) for name, row in rows.items() if "published" in row}
        return Contexts(str(content.get("current", "")), tokens, published)
    except FileNotFoundError, NotADirectoryError:
        return Contexts()
    except InvalidArgument:
        raise
    except OSError as error:
        raise InvalidArgument(
            f"cannot read {file}: {error.strerror}", "the file must be readable by this user"
        ) from error
    except (ValueError, AttributeError, KeyError, TypeError) as error:
        raise InvalidArgument(f"{file} is damaged: {error}", "delete it, and log in again") from error


@contextlib.contextmanager
def changing() -> Iterator[Contexts]:
    """Provide the contexts for editing, and write them at the end of the block. Other writers wait until then."""
    file = path()
    make_folder(file.parent)
    with alone_in(file.parent):
        contexts = load()
        yield contexts
        write_durably(file, _format_toml(contexts).encode())


def save(name: str, token: Token, use: bool = True, published: str = "") -> None:
    """Add or replace a stored login (a context). With `use`, it becomes the default.

    `published` is the URL at which the broker's address is published.
    """
    if not NAME.fullmatch(name):
        raise InvalidArgument(f"the name of a context is {name!r}", "use letters, digits, '.', '_' and '-'")
    with changing() as contexts:
        contexts.tokens[name] = token
        contexts.published.pop(name, None)
        if published:
            contexts.published[name] = published
        if use:
            contexts.current = name


def _format_toml(contexts: Contexts) -> str:
    lines = [f"current = {json.dumps(contexts.current)}"]
    for name, token in contexts.tokens.items():
        lines += ["", f"[contexts.{json.dumps(name)}]", f"user = {json.dumps(token.user)}", f'token = "{token}"']
        lines += [f"published = {json.dumps(contexts.published[name])}"] if name in contexts.published else []
    return "\n".join([*lines, ""])
