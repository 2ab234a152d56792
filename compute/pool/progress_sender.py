"""Sends the progress and log lines of running jobs to the broker, with at most one report per job in flight.

Reports that arrive while the previous report is unanswered are merged (`JobReport`) and sent afterwards. So even an
hour-long broker outage costs only a few kilobytes per job, and never delays the job.
"""

from collections.abc import Sequence
from typing import NamedTuple

from ...client import AckReceipt, Message
from ...protocol.log_lines import NOTE
from ..tasks.progress import BUFFER_BYTES_MAX, BUFFER_LINES_MAX, SPARED_WARNINGS_MAX, JobReport

WARNED_MAX = 1_000  # A job whose lease is lost is never flushed.


class _Warned(NamedTuple):
    """The warnings of a job, and the number and size of the lines in its log since the first warning."""

    message: Message
    warnings: Sequence[str] = ()
    lines: int = 0
    size: int = 0


class _Sent(NamedTuple):
    message: Message  # Keeps the message alive, because Python could reuse the `id` of a deleted object.
    receipts: list[AckReceipt]

    @property
    def is_answered(self) -> bool:
        # A report that failed also counts as answered, because losing a progress report is acceptable.
        return all(receipt.done() for receipt in self.receipts)


class ProgressSender:
    """Sends the progress and log lines of jobs to the broker. Each job is tracked by the `id` of its message object."""

    def __init__(self) -> None:
        self._sent: dict[int, _Sent] = {}  # The latest report that was sent for each job.
        self._waiting: dict[int, tuple[Message, JobReport]] = {}  # The reports that wait for the previous answer.
        self._warned: dict[int, _Warned] = {}  # The jobs whose logs have warnings from the pool.

    @property
    def waiting(self) -> bool:
        """Return whether any progress or log lines are waiting to be sent."""
        return bool(self._waiting)

    def send(self, message: Message, report: JobReport) -> None:
        sent = self._sent.get(id(message))
        # If an earlier report of this job is waiting, the new one waits too, so that log lines stay in order.
        if id(message) not in self._waiting and (sent is None or sent.is_answered):
            self._send(message, report)
            return
        _, merged = self._waiting.setdefault(id(message), (message, JobReport()))
        merged.add_report(report)

    def send_waiting(self) -> None:
        """Send each job's pending progress and log lines, if the broker has answered the job's previous report."""
        for key in [key for key, sent in self._sent.items() if sent.is_answered]:
            del self._sent[key]
            if key in self._waiting:
                self._send(*self._waiting.pop(key))

    def flush(self, messages: Sequence[Message]) -> None:
        """Send the pending progress and log lines of these jobs immediately, because the jobs are about to finish.

        Also repeat the pool's warnings about a job if later lines have pushed them out of its log.
        """
        if self._waiting:
            for message in messages:
                if id(message) in self._waiting:
                    self._send(*self._waiting.pop(id(message)))
        if self._warned:
            for message in messages:
                _, warnings, lines, size = self._warned.pop(id(message), _Warned(message))
                if lines > BUFFER_LINES_MAX or size > BUFFER_BYTES_MAX:  # The broker has dropped the oldest lines.
                    message.log(*warnings)

    def _send(self, message: Message, report: JobReport) -> None:
        receipts = []
        if report.progress is not None:
            receipts.append(message.progress(*report.progress))
        if lines := report.lines:
            receipts.append(message.log(*lines))
            self._remember_warnings(message, lines)
        self._sent[id(message)] = _Sent(message, receipts)

    def _remember_warnings(self, message: Message, lines: Sequence[str]) -> None:
        _, old_warnings, count, size = self._warned.pop(id(message), _Warned(message))
        if warnings := [*dict.fromkeys([*old_warnings, *(line for line in lines if line.startswith(NOTE))])][
            :SPARED_WARNINGS_MAX
        ]:
            size += len("".join(lines).encode())
            self._warned[id(message)] = _Warned(message, warnings, count + len(lines), size)
            if len(self._warned) > WARNED_MAX:
                del self._warned[next(iter(self._warned))]
