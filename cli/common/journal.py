"""Marks the errors that end a broker or a pool as errors in the journal of systemd.

The journal treats a line without a prefix as information, which `journalctl -p warning` hides.
"""

import io
import logging
import sys
from collections.abc import Sequence
from typing import Final, TextIO, cast

from ...common.stderr_log import PRIORITIES, is_journal
from .other_words import NOUN_ALIASES, SEPARATOR, VERB_ALIASES

POOL_WORDS: Final = ("pool", "pools", *NOUN_ALIASES["pool"])
START_WORDS: Final = ("start", *VERB_ALIASES["start"])
OPTIONS_WITH_VALUES: Final = ("--endpoint", "--user", "--timeout")  # These options may come before the command.


class _ErrorStream(io.TextIOBase):
    """A stream that starts each line with the journal's prefix for errors.

    It writes only whole lines, because Python prints a traceback in small pieces, and other processes share the stream.
    """

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        self._unfinished_line = ""

    def write(self, text: str) -> int:
        *lines, self._unfinished_line = (self._unfinished_line + text).split("\n")
        self._stream.write("".join(f"{PRIORITIES[logging.ERROR]}{line}\n" for line in lines))
        return len(text)

    def flush(self) -> None:
        if self._unfinished_line:
            self.write("\n")
        self._stream.flush()

    def fileno(self) -> int:
        return self._stream.fileno()


def choose_error_stream(arguments: Sequence[str]) -> TextIO:
    """Return the stream for an error that ends the command with these arguments."""
    if _runs_service(arguments) and is_journal(sys.stderr):
        return cast(TextIO, _ErrorStream(sys.stderr))
    return sys.stderr


def _runs_service(arguments: Sequence[str]) -> bool:
    """Return whether the command runs a broker or a pool. It may have failed before click has parsed `arguments`."""
    argv = [*arguments]
    # Skip the options before the command, with their values.
    while argv and argv[0].startswith("-"):
        option = argv.pop(0)
        if option in OPTIONS_WITH_VALUES:
            del argv[:1]
    # Split the first two words at separators too, because `pool-start` is an alias of `pool start`.
    match SEPARATOR.split("-".join(argv[:2])):
        case ["serve" | "up", *_]:
            return True
        case [group, command, *_]:
            return group in POOL_WORDS and command in START_WORDS
    return False
