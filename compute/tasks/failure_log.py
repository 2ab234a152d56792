"""Logs each failed attempt of a job as an error, so that handlers and services such as Sentry report it."""

import logging
import math
import sys
import threading
import time
from types import TracebackType
from typing import Any, Final

from .current_job import outside_job_logs
from .job_metadata import JobMetadata

log = logging.getLogger("penstock.jobs")

MESSAGE: Final = "job %s of the task %s has failed in attempt %d: %s"
FLOOD_MAX: Final = 250  # The most job failures that one process logs within FLOOD_S seconds.
FLOOD_S: Final = 10.0
KINDS_MAX: Final = 50  # After FLOOD_MAX failures, this many more are still logged if their task and error type are new.


class FailureLog:
    """A thread-safe, rate-limited log of failed attempts. It reports how many records it has suppressed."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._window_end_s = -math.inf
        self._logged_count = self._suppressed_count = 0
        self._kinds: set[tuple[str, str]] = set()

    def add(
        self,
        job: JobMetadata,
        task: str,
        reason: str,
        raised: tuple[type[BaseException], BaseException, TracebackType] | None = None,
    ) -> None:
        """Log a failed attempt of a job unless the rate limit is reached, and report it to Sentry if that is in use.

        `reason` has the form "ErrorType: message", and `raised` is the exception as `sys.exc_info()` returns it.
        """
        if not log.isEnabledFor(logging.ERROR) or not self._try_admit((task, reason.partition(":")[0])):
            return

        id = f"{job.queue}/{job.offset}"
        extra = {"job_id": id, "task": task, "attempt": job.attempt}
        # Keep this record out of the job's own log, because the broker stores the error with the job anyway.
        with outside_job_logs():
            log.error(MESSAGE, id, task, job.attempt, reason, exc_info=raised, extra=extra)
            if "sentry_sdk" in sys.modules:
                _report_to_sentry(MESSAGE % (id, task, job.attempt, reason), raised, extra)

    def flush(self) -> None:
        """Log how many failures were suppressed since the last call."""
        with self._lock:
            count = self._suppressed_count
            self._suppressed_count = 0
        if count:
            with outside_job_logs():
                log.error("%d more failed attempts were left out of this log: `penstock job list` shows them", count)

    def _try_admit(self, kind: tuple[str, str]) -> bool:
        """Count a failure, and return whether the rate limit allows it to be logged.

        `kind` is the pair of the task's name and the error's type. The first suppressed failure starts a timer, which
        logs the number of suppressed failures at the end of the time window.
        """
        with self._lock:
            now_s = time.monotonic()
            if now_s >= self._window_end_s:  # Start a new time window.
                self._window_end_s = now_s + FLOOD_S
                self._logged_count = 0
                self._kinds = set()

            limit = FLOOD_MAX if kind in self._kinds else FLOOD_MAX + KINDS_MAX
            if self._logged_count < limit:
                self._logged_count += 1
                self._kinds.add(kind)
                return True

            self._suppressed_count += 1
            if self._suppressed_count == 1:
                timer = threading.Timer(self._window_end_s - now_s, self.flush)
                timer.name = "penstock failures"
                timer.daemon = True
                timer.start()
            return False


def _report_to_sentry(message: str, exc_info: object, extra: dict[str, Any]) -> None:
    """Report a job failure to Sentry, unless the Sentry SDK already reports error log records.

    Before version 3, the SDK did that by default.
    """
    sentry = sys.modules["sentry_sdk"]
    if not hasattr(sentry, "get_client"):  # sentry_sdk is older than version 2
        return

    logging_integration = sentry.get_client().get_integration("logging")
    # The logging integration has such a handler if it reports error records.
    if getattr(logging_integration, "_event_handler", None) or getattr(logging_integration, "_handler", None):
        return

    if exc_info is not None:
        sentry.capture_exception(exc_info, extras=extra)
    else:  # group all crashes of one task into one Sentry issue
        kind = message.split(": ")[1]  # the error's type, with which the reason in MESSAGE starts
        sentry.capture_message(message, "error", extras=extra, fingerprint=["penstock", extra["task"], kind])
