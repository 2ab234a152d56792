"""Full-screen terminal handling: key presses, signals, and restoring the terminal afterwards.

Keys are read one at a time without echo. The terminal is restored after Ctrl-C, SIGTERM and Ctrl-Z.
"""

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

from rich.console import Group
from rich.live import Live
from rich.text import Text

from ...client.display.console import make_console
from .view import BACKSPACE, ENTER, ESCAPE

EXIT_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
HANDLED_SIGNALS: Final = (*EXIT_SIGNALS, signal.SIGTSTP, signal.SIGCONT, signal.SIGWINCH)
# A terminal may draw a character wider than we expect. Turning wrapping off keeps that from shifting the lines below.
NO_WRAP = "\x1b[?7l"
WRAP = "\x1b[?7h"
KEY_NAMES: Final = {
    "\x1b": ESCAPE, "\r": ENTER, "\n": ENTER, "\x7f": BACKSPACE, "\b": BACKSPACE,
    "\x1b[A": "up", "\x1b[B": "down", "\x1b[5~": "page up", "\x1b[6~": "page down",
    "\x1b[H": "home", "\x1b[F": "end", "\x1b[1~": "home", "\x1b[4~": "end",
}  # fmt: skip
_KEY: Final = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|\x1bO.|.", re.DOTALL)


def decode_keys(data: bytes) -> list[str]:
    """Decode terminal input into characters and key names. Unknown escape sequences are dropped."""
    keys = []
    for key in _KEY.findall(data.decode(errors="ignore").replace("\x1bO", "\x1b[")):
        if key in KEY_NAMES or len(key) == 1:
            keys.append(KEY_NAMES.get(key, key))
    return keys


class Terminal:
    """A context manager that draws lines on the full screen. Use it only in the main thread.

    `exit_signal` is set to the signal that asked the command to exit.
    """

    def __init__(self) -> None:
        self.exit_signal: int | None = None
        self._console = make_console()
        self._live: Live | None = None
        self._input_fd = sys.stdin.fileno() if sys.stdin.isatty() else None
        # The terminal's original settings, which are restored when the screen is left.
        self._saved_modes = None if self._input_fd is None else termios.tcgetattr(self._input_fd)
        self._pending_signals: list[int] = []
        # Writing to this pipe interrupts `wait`.
        self._wakeup_in, self._wakeup_out = os.pipe()
        os.set_blocking(self._wakeup_in, False)
        os.set_blocking(self._wakeup_out, False)

    @property
    def size(self) -> tuple[int, int]:
        """The terminal's width and height."""
        return self._console.size

    def __enter__(self) -> Self:
        self._old_handlers = {number: signal.signal(number, self._on_signal) for number in HANDLED_SIGNALS}
        # Python runs signal handlers only between bytecodes, so use a wakeup descriptor to interrupt a `wait` that has
        # just started.
        self._old_wakeup_fd = signal.set_wakeup_fd(self._wakeup_out, warn_on_full_buffer=False)
        self._enter_screen()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._leave_screen()
        signal.set_wakeup_fd(self._old_wakeup_fd)
        for number, handler in self._old_handlers.items():
            signal.signal(number, handler)

    def wake(self) -> None:
        """Interrupt the current `wait`. This method is thread-safe."""
        with suppress(BlockingIOError):
            os.write(self._wakeup_out, b"\0")

    def wait(self, seconds: float) -> list[str]:
        """Wait for key presses and return them.

        Return [] after `seconds`, after `wake`, or when the window is resized. Also handle the signals that have
        arrived, and set `exit_signal` if the command should exit.
        """
        sources = [self._wakeup_in, *([] if self._input_fd is None else [self._input_fd])]
        readable, _, _ = select.select(sources, [], [], seconds)
        if self._wakeup_in in readable:
            os.read(self._wakeup_in, 4096)

        while self._pending_signals:
            number = self._pending_signals.pop(0)
            if number in EXIT_SIGNALS:
                self.exit_signal = number
            elif number == signal.SIGTSTP:
                self._suspend()
            # We were resumed after SIGSTOP, which cannot be caught, so set up the terminal again.
            elif number == signal.SIGCONT:
                self._leave_screen()
                self._enter_screen()

        if self._input_fd not in readable or self._input_fd is None:
            return []
        try:
            data = os.read(self._input_fd, 1024)
        except OSError:
            data = b""
        if not data:  # The terminal was closed.
            self.exit_signal = signal.SIGHUP
        return decode_keys(data)

    def show(self, lines: Sequence[Text]) -> None:
        if self._live is not None:
            self._live.update(Group(*lines), refresh=True)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        self._pending_signals.append(number)

    def _enter_screen(self) -> None:
        if self._input_fd is not None:
            tty.setcbreak(self._input_fd, termios.TCSADRAIN)
        self._live = Live(console=self._console, screen=True, auto_refresh=False)
        self._live.start()
        self._write(NO_WRAP)

    def _leave_screen(self) -> None:
        try:
            self._write(WRAP)
            if self._live is not None:
                self._live.stop()
                self._live = None
        finally:
            if self._input_fd is not None and self._saved_modes is not None:
                termios.tcsetattr(self._input_fd, termios.TCSADRAIN, self._saved_modes)

    def _write(self, text: str) -> None:
        self._console.file.write(text)
        self._console.file.flush()

    def _suspend(self) -> None:
        """Restore the terminal and suspend this process, as Ctrl-Z normally would.

        Return when the process is resumed.
        """
        self._leave_screen()
        signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        # The process stops in this call until it receives SIGCONT.
        signal.pthread_kill(threading.get_ident(), signal.SIGTSTP)
        signal.signal(signal.SIGTSTP, self._on_signal)
        self._enter_screen()
