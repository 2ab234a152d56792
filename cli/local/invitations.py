"""Reads the invitation for `--join`, as it arrives through mail programs, chats and terminals."""

import re
import sys
from collections.abc import Generator, Iterable
from contextlib import closing
from itertools import islice
from typing import Final

from ...common.errors import InvalidArgument
from ...common.text.decoding import read_text
from ...protocol.users.addresses import TOKEN_PREFIX, Token

LINES_MAX: Final = 1_000


def read_invitation(file: str, prompt: str = "Invitation: ") -> Token:
    """Return the token in a file, or on stdin if `file` is "-". Raises InvalidArgument."""
    try:
        if file != "-":
            return _find_token(read_text(file).splitlines())
        if not sys.stdin.isatty():
            return _find_token(sys.stdin)
        with closing(_read_hidden(prompt)) as lines:
            return _find_token(lines)
    except OSError as error:
        hint = (
            "name a file with the invitation that `penstock up --host NAME` has printed, or give `--join -` to paste it"
        )
        raise InvalidArgument(f"cannot read the invitation {file}: {error.strerror}", hint) from error
    except InvalidArgument as error:
        raise InvalidArgument(f"the invitation is not valid: {error.message}", error.hint) from error


def _find_token(lines: Iterable[str]) -> Token:
    """Return the token in `lines`, which a mail program may have wrapped or quoted. Raises InvalidArgument.

    Starting at the token's prefix, join the words until the checksum is right. Quotes and other marks are skipped.
    """
    text = ""
    for line in islice(lines, LINES_MAX):
        # Until the prefix is found, `text` is empty and lines are skipped. After that, every line is used whole.
        start = 0 if text else line.find(TOKEN_PREFIX)
        if start >= 0:
            for word in re.findall(r"[\w-]+", line[start:], re.ASCII):
                try:
                    return Token.parse(text := text + word)
                except InvalidArgument:
                    continue
    return Token.parse(text)  # No token was found, so this raises the error that says what is wrong.


def _read_hidden(prompt: str) -> Generator[str]:
    """Yield typed lines until an empty one. `getpass` would discard all but the first of several pasted lines."""
    import termios

    old_modes = termios.tcgetattr(sys.stdin)
    silent_modes = termios.tcgetattr(sys.stdin)
    silent_modes[3] &= ~termios.ECHO  # Item 3 holds the local modes, `lflag`.
    termios.tcsetattr(sys.stdin, termios.TCSADRAIN, silent_modes)

    try:
        sys.stderr.write(prompt)
        sys.stderr.flush()
        yield sys.stdin.readline()  # This line may be empty, because an invitation is printed between empty lines.
        yield from iter(lambda: sys.stdin.readline().strip(), "")
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSAFLUSH, old_modes)
        sys.stderr.write("\n")
