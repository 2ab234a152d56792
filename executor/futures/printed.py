"""Prints what an executor's calls print in the pool, by reading the logs of their jobs.

The broker keeps only the latest lines of a job's *log*. A call that prints more also saves a *transcript* with its
whole output. A line that starts with NOTE is a warning of the pool, and a *gap* is a line that stands for missing ones.
"""

import logging
import sys
import time
import zlib
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from ...client.connection.operations import search_jobs
from ...client.connection.steps import AllOf, Steps
from ...client.session.request import Request
from ...client.types.job_ids import parse_id
from ...common.warnings import warn
from ...protocol.headers import is_plain_call
from ...protocol.job_status import JobStatus
from ...protocol.log_lines import CUT_ENDING, NOTE, STDERR

log = logging.getLogger("penstock")

CONCURRENT_REQUESTS: Final = 100  # the number of job logs that are requested concurrently


class _Printed:
    """What has been printed of one job's output. `log_count` is the position in its log."""

    def __init__(self) -> None:
        self.log_count = 0
        self.has_gap = False
        self.next_read_s = 0.0  # when the transcript of the running job may be read again
        # The number and the checksum of the lines, without the pool's warnings, which a transcript may lack.
        self.count = 0
        self._checksum = 0

    def add(self, lines: Iterable[str]) -> None:
        for line in lines:
            if not line.startswith(NOTE):
                self.count += 1
                self._checksum = zlib.crc32(f"{line}\n".encode(errors="replace"), self._checksum)

    def skip(self, lines: list[str]) -> list[str]:
        """Return a job's whole output without the printed lines. If it does not start with them, start again."""
        output = [line for line in lines if not line.startswith(NOTE)]
        start = _Printed()
        start.add(islice(output, self.count))
        if start._checksum != self._checksum:
            self.count = self._checksum = 0
        return [*(line for line in lines if line.startswith(NOTE)), *output[self.count :]]


class LogPrinter:
    """Prints the log lines of jobs, each line only once. If `prints` is false, it only logs the pools' warnings."""

    def __init__(self, queue: str, prints: bool) -> None:
        self._queue = queue
        self._prints = prints
        self._printed: dict[int, _Printed] = {}  # by the offset of a running job
        self._notes: set[str] = set()

    def show_running(self, offsets: Collection[int]) -> Steps[None]:
        """Print the new log lines of the jobs in `offsets` that are currently running."""
        if self._prints and offsets:
            filters = {"status": JobStatus.RUNNING}
            page = yield from search_jobs(
                self._queue, newest=False, limit=CONCURRENT_REQUESTS, after=min(offsets) - 1, arguments=False,
                wanted=filters,  # type: ignore[arg-type]
            )  # fmt: skip
            running = (parse_id(job.id)[1] for job in page.jobs)
            yield from self.show([offset for offset in running if offset in offsets], has_ended=False)

    def show(self, offsets: Sequence[int], has_ended: bool = True) -> Steps[None]:
        """Print the log lines of these jobs that have not been printed yet.

        Unless `has_ended` is true, remember how far each log was printed, so that the next call continues there.
        """
        for start in range(0, len(offsets), CONCURRENT_REQUESTS):
            chunk = offsets[start : start + CONCURRENT_REQUESTS]
            requests = [Request("job_info", {"queue": self._queue, "offset": offset}) for offset in chunk]
            yield AllOf(requests)

            for offset, request in zip(chunk, requests, strict=True):
                if request.body["lines"]:
                    yield from self._show_job(offset, request.body, has_ended)

    def _show_job(self, offset: int, details: dict[str, Any], has_ended: bool) -> Steps[None]:
        """Print the new lines of one job. `details` is its `job_info`."""
        from ...compute.tasks import transcript  # Most calls print nothing.

        printed = self._printed.setdefault(offset, _Printed())
        dropped = details["dropped"]  # the number of earlier lines that the broker has not kept
        first_new = max(0, printed.log_count - dropped)
        lines = [*map(str, details["lines"][first_new:])]
        if dropped > printed.log_count:
            lines.insert(0, transcript.GAP)

        # The rest of an incomplete log is in the call's transcript.
        if self._prints and is_plain_call(details["task"]) and not transcript.is_complete(lines):
            if not has_ended:
                yield from self._show_transcript(offset, details, printed)
                return
            if transcript.SAVED_NAME in details["saved"]:
                whole_output = yield from transcript.read_whole_output(self._queue, offset, details)
                lines = printed.skip(whole_output)

        self._print_lines(offset, lines, printed)
        if has_ended:
            del self._printed[offset]
        else:
            printed.log_count = dropped + len(details["lines"])

    def _show_transcript(self, offset: int, details: dict[str, Any], printed: _Printed) -> Steps[None]:
        """Print the new lines in the transcript of a running job, unless it has been read recently."""
        from ...compute.tasks import transcript

        if time.monotonic() >= printed.next_read_s:
            lines = yield from transcript.read_transcript(self._queue, offset, details)
            printed.next_read_s = time.monotonic() + transcript.copy_interval_s(sum(map(len, lines)))
            if sum(not line.startswith(NOTE) for line in lines) > printed.count:
                self._print_lines(offset, printed.skip(lines), printed)

    def _print_lines(self, offset: int, lines: Sequence[str], printed: _Printed) -> None:
        from ...compute.tasks.transcript import is_gap

        printed.add(lines)
        for line in lines:
            if is_gap(line):
                self._report_gap(offset, printed)
            else:
                self._print_line(line)
                if line.endswith(CUT_ENDING):
                    self._report_gap(offset, printed)

    def _report_gap(self, offset: int, printed: _Printed) -> None:
        if self._prints and not printed.has_gap:
            printed.has_gap = True
            log.error(
                "some of the lines that job %s/%d has printed are missing or cut here, and are whole only in the "
                "pool's log. A function's output arrives whole up to 64 MiB. A task, an MPI call, a study's call or a "
                "call that is killed keeps only its latest 1,000 lines of 2,000 characters, up to 64 KiB. Return more "
                "text as the result, or write it to a file.",
                self._queue, offset,
            )  # fmt: skip

    def _print_line(self, line: str) -> None:
        """Issue a pool's warning (a line with the prefix NOTE) once, or print any other line if `prints` is true."""
        if line.startswith(NOTE):
            if line not in self._notes:
                self._notes.add(line)
                warn(line.removeprefix(NOTE))
        elif self._prints:
            stream = sys.stderr if line.startswith(STDERR) else sys.stdout
            with suppress(AttributeError, OSError, ValueError):  # a closed stream must not fail the calls
                stream.write(line.removeprefix(STDERR) + "\n")
                stream.flush()
