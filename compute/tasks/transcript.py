"""Keeps the whole output of an executor's call, and saves it with the job if the job's log cannot hold it.

The *transcript* has the lines of all attempts, packed one after the other. The program prints the job's log for as
long as that is complete, and takes the rest from the transcript. The transcript is saved when the call ends. After a
burst that the program may have missed in the log, it is also saved at intervals.
"""

import io
import re
import threading
import time
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgpack

from ...client.connection.operations import save_value
from ...client.connection.steps import Steps
from ...client.large.stubs import read_saved_inline
from ...client.session.request import Request
from ...common.errors import PenstockError
from ...common.warnings import warn
from ...protocol import values
from ...protocol.large_values import pack_stub
from ...protocol.limits import SAVED_BYTES
from ...protocol.log_lines import NOTE, STDERR
from .job_metadata import JobMetadata
from .progress import BUFFER_BYTES_MAX, BUFFER_LINES_MAX, LINE_MAX
from .saved_values import JobOrigin

SAVED_NAME: Final = "penstock.printed"
BYTES_MAX: Final = 64 << 20
SPARE_LINES: Final = 20  # The pool may add this many warnings to a log.
SPARE_BYTES: Final = 4096
BURST_S: Final = 2.0  # A call that fills half of its log within this time may be faster than the program.
COPIED_BYTES_PER_S: Final = 64 << 10  # A running call's transcript is copied whole, so at no more than this rate.
GAP: Final = "... some lines were left out"
_GAP: Final = re.compile(r"\.\.\. (\d+|some) lines were left out")


class Transcript:
    """The output of one job. The caller holds `lock`, so that the log and the transcript have the same order."""

    def __init__(self, origin: JobOrigin, job: JobMetadata) -> None:
        self.lock = threading.RLock()
        self._origin = origin
        self._job = job
        self._packed = bytearray()
        self._count = 0
        self._has_long_line = False
        self._is_full = False
        self._partial_lines = {False: io.StringIO(), True: io.StringIO()}  # for stdout and for stderr
        self._window = 0.0, 0, 0  # The time, the line count and the size from which a burst is measured.
        self._has_had_burst = False
        self._timer: threading.Timer | None = None
        self._save_lock = threading.Lock()
        self._is_closed = False

    def add_earlier_attempts(self) -> None:
        """Start with the output of the job's earlier attempts, which this attempt may push out of the log."""
        job = self._job
        request = Request("job_info", {"queue": job.queue, "offset": job.offset})

        def read() -> Steps[list[str]]:
            yield request
            return (yield from read_whole_output(job.queue, job.offset, request.body))

        try:
            lines = self._origin.client._run(read())
        except PenstockError:  # The program reports the gap if it needs this transcript.
            lines = [GAP]
        with self.lock:
            self.add(lines)

    def write(self, text: str, is_stderr: bool) -> None:
        """Add printed text. For a progress bar, only the last state of each line is kept."""
        if self._is_full:
            return
        partial_line = self._partial_lines[is_stderr]
        *lines, rest = text.split("\n")
        if lines:
            lines[0] = partial_line.getvalue() + lines[0]
            prefix = STDERR if is_stderr else ""
            self.add(prefix + line.rstrip("\r").rpartition("\r")[2] for line in lines)
        if lines or "\r" in rest.rstrip("\r"):
            partial_line = self._partial_lines[is_stderr] = io.StringIO()

        if partial_line.tell() + len(rest) > BYTES_MAX:
            self._stop()
        else:
            partial_line.write(rest)

    def add(self, lines: Iterable[str]) -> None:
        """Add whole lines, and schedule a save if the program may not find them in the log."""
        if self._is_full:
            return
        window_start_s, _, _ = self._window
        if (now_s := time.monotonic()) > window_start_s + BURST_S:
            self._window = now_s, self._count, len(self._packed)

        for line in lines:
            packed_line = msgpack.packb(line, unicode_errors="replace")
            if len(self._packed) + len(packed_line) > BYTES_MAX:
                self._stop()
                break
            self._packed += packed_line
            self._count += 1
            self._has_long_line |= len(line) >= LINE_MAX

        # A burst fills half of the log, so twice its lines and bytes would exceed the log.
        _, old_count, old_size = self._window
        self._has_had_burst |= self._exceeds_log(2 * (self._count - old_count), 2 * (len(self._packed) - old_size))
        if self._has_had_burst and self._timer is None and not self._is_closed:
            self._timer = threading.Timer(copy_interval_s(len(self._packed)), self._save_while_running)
            self._timer.name = "penstock transcript"
            self._timer.daemon = True
            self._timer.start()

    def _exceeds_log(self, count: int, size: int) -> bool:
        """Return whether a job's log would lose something of `count` lines with `size` bytes of this transcript."""
        is_small = count < BUFFER_LINES_MAX - SPARE_LINES and size < BUFFER_BYTES_MAX - SPARE_BYTES
        return not is_small or self._has_long_line or self._is_full

    def _stop(self) -> None:
        """End a transcript that is full with a line that stands for the rest."""
        if not self._is_full:
            self._is_full = True
            self._packed += msgpack.packb(GAP)

    def close(self, is_killed: bool) -> None:
        """Stop saving at intervals, because the call has ended. Unless it was killed, save a last time."""
        self._is_closed = True
        if (timer := self._timer) is not None:
            timer.cancel()
        if not is_killed:
            with self._save_lock:
                self._save()

    def _save_while_running(self) -> None:
        with self._save_lock:
            self._timer = None
            if not self._is_closed:
                self._save()

    def _save(self) -> None:
        """Save the transcript if the log cannot hold it. A refusal does not fail the job."""
        if not self._exceeds_log(self._count, len(self._packed)):
            return

        job = self._job
        data = values.pack([job.offset, bytes(self._packed)])
        try:
            if len(data) > SAVED_BYTES and (ref := self._origin.store(job, [data], fits_inline=False)):
                data = pack_stub([ref])
            self._origin.client._run(save_value(job.queue, job.offset, job.lease, SAVED_NAME, data))
        except PenstockError as error:  # The program finds the gap in the log, and reports it.
            warn(f"the whole output of job {job.queue}/{job.offset} cannot be saved: {error.message}")


def is_gap(line: str) -> bool:
    """Return whether a line stands for lines that are missing."""
    return _GAP.fullmatch(line) is not None


def is_complete(lines: Iterable[str]) -> bool:
    """Return whether none of these lines of a log is cut, or stands for missing lines."""
    return not any(len(line) >= LINE_MAX or is_gap(line) for line in lines)


def copy_interval_s(size: int) -> float:
    """Return how long to wait between two copies of a running call's transcript, which has this size."""
    return max(1.0, size / COPIED_BYTES_PER_S)


def read_transcript(queue: str, offset: int, details: dict[str, Any]) -> Steps[list[str]]:
    """Return the lines of a job's saved transcript, if it has one. `details` is the job's `job_info`."""
    if SAVED_NAME not in details["saved"] or not (data := (yield from read_saved_inline(queue, offset, SAVED_NAME))):
        return []
    # A job that repeats or continues another one inherits its saved values.
    saved_offset, packed_lines = values.unpack(data)
    return [*msgpack.Unpacker(io.BytesIO(packed_lines))] if saved_offset == offset else []


def read_whole_output(queue: str, offset: int, details: dict[str, Any]) -> Steps[list[str]]:
    """Return all lines of a job that are still stored, with a line for each gap. `details` is the job's `job_info`."""
    log_lines: list[str] = [*details["lines"]]
    if details["dropped"]:
        log_lines.insert(0, GAP)
    if not (lines := (yield from read_transcript(queue, offset, details))):
        return log_lines

    # The log goes beyond the transcript if that was full, or if the call was killed. Only the log has all warnings.
    warnings = [line for line in log_lines if line.startswith(NOTE)]
    tail_start = max((index + 1 for index, line in enumerate(log_lines) if is_gap(line)), default=0)
    tail = [line for line in log_lines[tail_start:] if not line.startswith(NOTE)]
    overlap = _count_overlap([line for line in lines if not line.startswith(NOTE)], tail)
    has_gap = tail_start > 0 and len(tail) > 0 and overlap == 0
    if has_gap:
        lines.append(GAP)
    return [*lines, *tail[overlap:], *warnings]


def _count_overlap(lines: Sequence[str], log_lines: Sequence[str]) -> int:
    """Return how many lines at the start of a log are the last ones of a transcript. The log may have cut them."""
    ends = [line[: LINE_MAX // 2] for line in lines[-len(log_lines) :]]
    starts = [line[: LINE_MAX // 2] for line in log_lines]
    for count in range(min(len(ends), len(starts)), 0, -1):
        if ends[-count:] == starts[:count]:
            return count
    return 0
