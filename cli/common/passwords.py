"""Reads passwords from a prompt or from stdin, but never from arguments, which other users could see."""

import sys

import click

from ...common.errors import InvalidArgument
from .options import Options
from .stdin import next_line

stdin_option = click.option(
    "--password-stdin", "from_stdin", is_flag=True, help="Read passwords from stdin instead of prompting."
)


def ask_password(question: str, from_stdin: bool, is_new: bool = False) -> str:
    """Read a password from stdin or a prompt, which asks twice if `is_new`. Raise InvalidArgument without input."""
    if from_stdin:
        password = next_line()
        if not password:
            raise InvalidArgument(f"stdin has no line for: {question}", "pass each password on its own line")
        return password
    if not sys.stdin.isatty():
        raise InvalidArgument(f"{question} is missing", "run this at a terminal, or add --password-stdin")
    typed: str = click.prompt(question, hide_input=True, confirmation_prompt=is_new, err=True)
    return typed


def needs_current_password(options: Options, name: str) -> bool:
    """Return whether the current password is required, which is when a non-admin changes their own password."""
    with options.connect() as client:
        identity = client.whoami()
        return identity.user == name and not (
            "admin" in identity.grants and "admin" in (identity.scope or identity.grants)
        )


def change_own_password(options: Options, from_stdin: bool) -> tuple[str, tuple[str, ...]]:
    """Ask for the current and a new password, and change the password of the user who is logged in.

    Return the user's name, and the names of the user's tokens, which remain valid.
    """
    from ...client.login.keys import change_password, resolve  # Imported late to keep startup fast.

    # `resolve` returns the endpoints and the credentials.
    credentials = resolve(list(options.endpoint) or None, options.user, None, None, 0)[1]
    if credentials is None or not credentials.token.user:
        raise InvalidArgument("you are not logged in as a user", "pass the user's name, or log in first")
    name = credentials.token.user
    current_password = ask_password(f"Current password of {name}", from_stdin)
    new_password = ask_password("New password", from_stdin, is_new=True)
    timeout_ms = round(options.connect_timeout_s * 1000)
    return name, change_password(credentials.token.address, name, current_password, new_password, timeout_ms)
