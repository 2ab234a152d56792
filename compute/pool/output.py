"""Copies the output of a pool's processes to the supervisor's stderr, and keeps the last lines for error messages."""

import os
import re
import sys
from collections import deque
from contextlib import suppress

TAIL_LINES = 50  # The number of lines to keep, which is enough for a traceback.
LINE_MAX = 65536  # A line with more bytes than this is printed in parts.
READS_MAX = 16  # The maximum number of reads per call, so that a job that prints endlessly cannot stall the pool.


class Output:
    """A pipe that collects the output of child processes.

    The processes write to `write_end`, and `read_end` becomes readable when they have printed something. Between `hold`
    and `show`, output is not printed and only the last lines are kept. `show` prints these lines, or an error message
    quotes them.

    `output_fds` has the descriptors of a program's stdout and stderr, if the output should go there instead of to the
    pool's log. `stdout` is the descriptor to which the processes write their standard output.
    """

    def __init__(self, output_fds: tuple[int, int] | None = None) -> None:
        self.read_end, self.write_end = os.pipe()
        self.stdout = output_fds[0] if output_fds else self.write_end
        self._stderr = output_fds[1] if output_fds else None
        os.set_blocking(self.read_end, False)
        self._tail: deque[str] = deque(maxlen=TAIL_LINES)
        self._unfinished_line = b""
        self._is_held = False

    @property
    def tail(self) -> str:
        """Return the last lines of output."""
        return "\n".join(self._tail) or "(nothing)"

    @property
    def error_line(self) -> str:
        """Return the line of recent output that best explains a failure, or "" if there is none.

        This is the first line with text in it, skipping separator lines and all but the final line of a traceback.
        """
        lines = (line for line in self._tail if re.search("[A-Za-z]", line) and not line[0].isspace())
        return next((line for line in lines if not line.startswith("Traceback ")), "")

    def hold(self) -> None:
        self._tail.clear()
        self._is_held = True

    def show(self) -> None:
        if self._is_held:
            self._is_held = False
            self._write([*self._tail])

    def copy(self) -> None:
        """Read the available output and print it."""
        try:
            for _ in range(READS_MAX):
                data = os.read(self.read_end, 65536)
                *lines, self._unfinished_line = (self._unfinished_line + data).split(b"\n")
                if len(self._unfinished_line) > LINE_MAX:
                    lines = [*lines, self._unfinished_line]
                    self._unfinished_line = b""
                self._print([line.decode(errors="replace") for line in lines])
        except BlockingIOError:
            pass

    def close(self) -> None:
        self.copy()
        if self._unfinished_line:
            self._print([self._unfinished_line.decode(errors="replace")])
        os.close(self.read_end)
        os.close(self.write_end)

    def _print(self, lines: list[str]) -> None:
        self._tail.extend(lines)
        if not self._is_held:
            self._write(lines)

    def _write(self, lines: list[str]) -> None:
        with suppress(OSError):  # Jobs must keep running even if the terminal is closed or the disk is full.
            if self._stderr is not None:
                with open(self._stderr, "w", errors="replace", closefd=False) as stream:
                    stream.writelines(f"{line}\n" for line in lines)
                return
            sys.stderr.writelines(f"{line}\n" for line in lines)
            sys.stderr.flush()
