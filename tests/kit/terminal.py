"""A pseudo terminal, in which a test runs a command as a user does."""

import fcntl
import os
import pty
import select
import struct
import subprocess
import termios
from collections.abc import Mapping, Sequence
from types import TracebackType
from typing import Any, Self

from .waiting import wait_until


class Window:
    """A context manager: a command in a terminal of its own. `seen`: what it has written after the awaited text."""

    def __init__(
        self, command: Sequence[str], variables: Mapping[str, str], width: int = 100, height: int = 30
    ) -> None:
        self._fd, self._terminal = pty.openpty()
        self.resize(width, height)
        self.modes_before = self.modes
        self.seen = ""
        self.process = subprocess.Popen(
            command, stdin=self._terminal, stdout=self._terminal, stderr=self._terminal, start_new_session=True,
            env={**os.environ, "TERM": "xterm-256color", **variables},
            preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
        )  # fmt: skip

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.process.kill()
        self.process.wait()
        os.close(self._fd)
        os.close(self._terminal)

    @property
    def modes(self) -> list[Any]:
        """The settings of the terminal: whether it shows what is typed, and so on."""
        return termios.tcgetattr(self._terminal)

    def resize(self, width: int, height: int) -> None:
        fcntl.ioctl(self._fd, termios.TIOCSWINSZ, struct.pack("HHHH", height, width, 0, 0))

    def press(self, keys: str) -> None:
        os.write(self._fd, keys.encode())

    def await_text(self, text: str) -> None:
        """Wait until the command has written this, and forget all before it."""

        def came() -> bool:
            self._read()
            return text in self.seen

        wait_until(came, f"{text!r} on the terminal")
        self.seen = self.seen.partition(text)[2]

    def await_end(self) -> int:
        """The exit code of the command."""

        def ended() -> bool:
            self._read()  # a process that writes into a full terminal never ends
            return self.process.poll() is not None

        wait_until(ended, "the command to end")
        self._read()
        return int(self.process.returncode)

    def _read(self) -> None:
        while select.select([self._fd], [], [], 0)[0]:
            self.seen += os.read(self._fd, 1 << 16).decode(errors="replace")
