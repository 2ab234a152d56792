"""Passwords on the command line: from a prompt or from stdin, never from an argument, which others could read."""

from __future__ import annotations

import sys

import click

from ...peers.errors import InvalidArgument
from .options import Options
from .stdin import next_line

stdin_option = click.option(
    "--password-stdin", "from_stdin", is_flag=True, help="Read passwords from stdin, not from a prompt."
)


def ask_password(question: str, from_stdin: bool, new: bool = False) -> str:
    """A password: the next line of stdin, or what is typed. `new`: it is typed twice. Raises InvalidArgument."""
    if from_stdin:
        password = next_line()
        if not password:
            raise InvalidArgument(f"stdin has no line for: {question}", "write each password into a line of its own")
        return password
    if not sys.stdin.isatty():
        raise InvalidArgument(f"{question} is missing", "run this at a terminal, or add --password-stdin")
    typed: str = click.prompt(question, hide_input=True, confirmation_prompt=new, err=True)
    return typed


def needs_present(options: Options, name: str) -> bool:
    """Whether this is one's own name, and one is no admin: then a login is not enough to change the password."""
    with options.connect() as client:
        me = client.whoami()
        return me.user == name and not ("admin" in me.grants and "admin" in (me.scope or me.grants))


def change_own(options: Options, from_stdin: bool) -> tuple[str, tuple[str, ...]]:
    from ...client.login.keys import change_password, resolve  # a slow import

    credentials = resolve(list(options.endpoint) or None, options.user, None, None, 0)[1]
    if credentials is None or not credentials.token.user:
        raise InvalidArgument("you are not logged in as a user", "say whose password it is, or log in first")
    name = credentials.token.user
    present = ask_password(f"Present password of {name}", from_stdin)
    new = ask_password("New password", from_stdin, new=True)
    patience_ms = round(options.patience * 1000)
    return name, change_password(credentials.token.address, name, present, new, patience_ms)
