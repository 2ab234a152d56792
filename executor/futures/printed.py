"""Forwarding of what an executor's calls print in the pool, by reading the logs of their jobs."""

import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final

from ...client.connection.operations import search_jobs
from ...client.connection.steps import AllOf, Steps
from ...client.session.request import Request
from ...client.types.job_ids import parse_id
from ...common.warnings import warn
from ...protocol.job_status import JobStatus
from ...protocol.log_lines import NOTE, STDERR

CONCURRENT_REQUESTS: Final = 100  # the number of job logs that are requested concurrently


class LogPrinter:
    """Prints the log lines of jobs, each line only once. If `prints` is false, it only logs the pools' warnings."""

    def __init__(self, queue: str, prints: bool) -> None:
        self._queue = queue
        self._prints = prints
        self._printed: dict[int, int] = {}  # job offset -> number of lines printed so far
        self._notes: set[str] = set()

    def show_running(self, offsets: Collection[int]) -> Steps[None]:
        """Print the new log lines of the jobs in `offsets` that are currently running."""
        if self._prints and offsets:
            filters = {"status": JobStatus.RUNNING}
            page = yield from search_jobs(self._queue, False, CONCURRENT_REQUESTS, min(offsets) - 1, False, filters)  # type: ignore[arg-type]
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
                lines = request.body["lines"]
                dropped = request.body["dropped"]  # the number of earlier lines that the broker has not kept
                printed_count = self._printed.pop(offset, 0)
                if dropped > printed_count:
                    self._print_line(
                        f"{STDERR}... {dropped - printed_count} lines of {self._queue}/{offset} were left out"
                    )
                for line in lines[max(0, printed_count - dropped) :]:
                    self._print_line(str(line))
                if not has_ended and lines:
                    self._printed[offset] = dropped + len(lines)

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
