"""Full-screen terminal handling: key presses, signals, and restoring the terminal afterwards.

Keys are read one at a time without echo. The terminal is restored after Ctrl-C, SIGTERM and Ctrl-Z.
"""

from __future__ import annotations

import os
import re
import select
import signal
import sys
import termios
import threading
import tty
from collections.abc import Sequence
from contextlib import suppress
from types import FrameType, TracebackType
from typing import Final, Self

from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from .view import BACKSPACE, ENTER, ESCAPE

ENDS: Final = (signal.SIGINT, signal.SIGTERM)
WATCHED: Final = (*ENDS, signal.SIGTSTP, signal.SIGCONT, signal.SIGWINCH)
# A terminal may draw a character wider than we expect. Turning wrapping off keeps that from shifting the lines below.
NO_WRAP = "\x1b[?7l"
WRAP = "\x1b[?7h"
NAMED: Final = {
    "\x1b": ESCAPE, "\r": ENTER, "\n": ENTER, "\x7f": BACKSPACE, "\b": BACKSPACE,
    "\x1b[A": "up", "\x1b[B": "down", "\x1b[5~": "page up", "\x1b[6~": "page down",
    "\x1b[H": "home", "\x1b[F": "end", "\x1b[1~": "home", "\x1b[4~": "end",
}  # fmt: skip
_KEY: Final = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|\x1bO.|.", re.DOTALL)


def keys_of(data: bytes) -> list[str]:
    """Decode terminal input into characters and key names. Unknown escape sequences are dropped."""
    keys = []
    for key in _KEY.findall(data.decode(errors="ignore").replace("\x1bO", "\x1b[")):
        if key in NAMED or len(key) == 1:
            keys.append(NAMED.get(key, key))
    return keys


class Terminal:
    """A context manager that draws lines on the full screen. Use it only in the main thread.

    `ended_by` is set to the signal that asked the command to exit.
    """

    def __init__(self) -> None:
        self.ended_by: int | None = None
        self._console = Console()
        self._live: Live | None = None
        self._keys = sys.stdin.fileno() if sys.stdin.isatty() else None
        self._modes = None if self._keys is None else termios.tcgetattr(self._keys)
        self._received: list[int] = []
        self._wakeup_in, self._wakeup_out = os.pipe()
        os.set_blocking(self._wakeup_in, False)
        os.set_blocking(self._wakeup_out, False)

    @property
    def size(self) -> tuple[int, int]:
        """The terminal's width and height."""
        return self._console.size

    def __enter__(self) -> Self:
        self._handlers = {number: signal.signal(number, self._receive) for number in WATCHED}
        # Python runs signal handlers only between bytecodes, so use a wakeup descriptor to interrupt a `wait` that has
        # just started.
        self._wakeup_before = signal.set_wakeup_fd(self._wakeup_out, warn_on_full_buffer=False)
        self._take()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._give_back()
        signal.set_wakeup_fd(self._wakeup_before)
        for number, handler in self._handlers.items():
            signal.signal(number, handler)

    def wake(self) -> None:
        """Interrupt the current `wait`. This method is thread-safe."""
        with suppress(BlockingIOError):
            os.write(self._wakeup_out, b"\0")

    def wait(self, seconds: float) -> list[str]:
        """Wait for key presses and return them.

        Return [] after `seconds`, after `wake`, or when the window is resized.
        """
        sources = [self._wakeup_in, *([] if self._keys is None else [self._keys])]
        readable, _, _ = select.select(sources, [], [], seconds)
        if self._wakeup_in in readable:
            os.read(self._wakeup_in, 4096)

        while self._received:
            number = self._received.pop(0)
            if number in ENDS:
                self.ended_by = number
            elif number == signal.SIGTSTP:
                self._stop()
            # We were resumed after SIGSTOP, which cannot be caught, so set up the terminal again.
            elif number == signal.SIGCONT:
                self._give_back()
                self._take()

        if self._keys not in readable or self._keys is None:
            return []
        try:
            data = os.read(self._keys, 1024)
        except OSError:
            data = b""
        if not data:  # The terminal was closed.
            self.ended_by = signal.SIGHUP
        return keys_of(data)

    def show(self, lines: Sequence[Text]) -> None:
        if self._live is not None:
            self._live.update(Group(*lines), refresh=True)

    def _receive(self, number: int, frame: FrameType | None) -> None:
        self._received.append(number)

    def _take(self) -> None:
        if self._keys is not None:
            tty.setcbreak(self._keys, termios.TCSADRAIN)
        self._live = Live(console=self._console, screen=True, auto_refresh=False)
        self._live.start()
        self._write(NO_WRAP)

    def _give_back(self) -> None:
        try:
            self._write(WRAP)
            if self._live is not None:
                self._live.stop()
                self._live = None
        finally:
            if self._keys is not None and self._modes is not None:
                termios.tcsetattr(self._keys, termios.TCSADRAIN, self._modes)

    def _write(self, text: str) -> None:
        self._console.file.write(text)
        self._console.file.flush()

    def _stop(self) -> None:
        """Restore the terminal and suspend this process, as Ctrl-Z normally would.

        Return when the process is resumed.
        """
        self._give_back()
        signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        signal.pthread_kill(threading.get_ident(), signal.SIGTSTP)
        signal.signal(signal.SIGTSTP, self._receive)
        self._take()
