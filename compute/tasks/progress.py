"""A bounded buffer for the progress and log lines that a running job has not sent yet."""

from collections import deque
from collections.abc import Iterable
from typing import Any

from ...protocol.limits import LINES_BYTES_MAX, LINES_MAX
from ...protocol.log_lines import CUT_ENDING, NOTE

LINE_MAX = 2_000  # the maximum number of characters in a log line
BUFFER_LINES_MAX = LINES_MAX - 1  # reserve one of the broker's LINES_MAX lines for the count of dropped lines
BUFFER_BYTES_MAX = LINES_BYTES_MAX - 1024
SPARED_WARNINGS_MAX = 5  # This many warnings survive any amount of later output.


class JobReport:
    """One job's unsent report: its latest `progress` as (fraction, text), and its latest log lines.

    `dropped_count` is the number of older lines that were dropped.
    """

    __slots__ = ("_lines", "_size", "dropped_count", "progress")

    def __init__(self) -> None:
        self.progress: tuple[float, str] | None = None
        self.dropped_count = 0
        self._lines: deque[str] = deque()
        self._size = 0

    def add(self, progress: tuple[float, str] | None, lines: Iterable[str] = (), dropped_count: int = 0) -> None:
        """Merge a later report: its progress replaces the old progress, and its lines are appended.

        If the buffer is then too large, the oldest lines are dropped and counted.
        """
        if progress is not None:
            self.progress = progress
        self.dropped_count += dropped_count
        for line in lines:
            self._lines.append(line)
            self._size += len(line.encode())

        spared_count = 0
        while len(self._lines) > BUFFER_LINES_MAX or self._size > BUFFER_BYTES_MAX:
            # The first few warnings from the pool, which start with NOTE, are moved to the end instead of being
            # dropped.
            if self._lines[0].startswith(NOTE) and spared_count < SPARED_WARNINGS_MAX:
                spared_count += 1
                self._lines.rotate(-1)
            else:
                self._size -= len(self._lines.popleft().encode())
                self.dropped_count += 1

    def add_report(self, later: JobReport) -> None:
        self.add(later.progress, later._lines, later.dropped_count)

    @property
    def lines(self) -> list[str]:
        """The lines for the job's log, preceded by a note if lines were dropped."""
        if self.dropped_count:
            return [f"... {self.dropped_count} lines were left out", *self._lines]
        return [*self._lines]

    def pack(self) -> list[Any]:
        return [self.progress, list(self._lines), self.dropped_count]

    @classmethod
    def unpack(cls, packed: Any) -> JobReport:
        report = cls()
        progress, lines, dropped_count = packed
        report.add(None if progress is None else (progress[0], progress[1]), lines, dropped_count)
        return report


def clean(text: str, size_max: int) -> str:
    """Return `text` cut to `size_max` characters, replacing characters that UTF-8 cannot encode."""
    return text[:size_max].encode(errors="replace").decode()


def shorten_line(line: str) -> str:
    """Return a printed line as it fits into a job's log."""
    return line if len(line) <= LINE_MAX else line[: LINE_MAX - len(CUT_ENDING)] + CUT_ENDING
