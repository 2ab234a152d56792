"""Polls the broker for statistics in a thread, so that the keyboard still works when the broker does not answer."""

import threading
import time
from collections.abc import Callable
from types import TracebackType
from typing import TYPE_CHECKING, Final, Self

from ...common.errors import PenstockError
from .figures import Sample, take_sample

if TYPE_CHECKING:
    from ...client import Client, Overview

STALE_AFTER_S: Final = 2.0  # After this many seconds without an answer, the statistics are shown as stale.


class Sampler:
    """A context manager that polls the broker every `interval_s`. Its thread calls `on_poll` after each poll."""

    def __init__(self, client: Client, interval_s: float, on_poll: Callable[[], None]) -> None:
        self._client = client
        self._interval_s = interval_s
        self._on_poll = on_poll
        self._selection = ("", "")  # The page to fetch data for, and the queue whose jobs are shown.
        self._wakeup = threading.Event()  # Setting this ends the thread's pause between two polls.
        self._is_stopping = False
        # The time at which the current poll of the broker started, or None between polls.
        self._poll_started_s: float | None = None
        self._error = ""  # The message of the last poll's error, or "" if that poll succeeded.
        self._crash: BaseException | None = None  # The unexpected exception that ended the thread.
        self._latest: Sample | None = None

    @property
    def latest(self) -> Sample | None:
        """The latest sample. If the polling thread has crashed, its exception is raised here."""
        if self._crash is not None:
            raise self._crash
        return self._latest

    @property
    def stale_reason(self) -> str:
        """The reason why the statistics are stale, or "" if they are current."""
        started_s = self._poll_started_s
        if not self._error and started_s is not None and time.monotonic() - started_s > STALE_AFTER_S:
            return "the broker does not answer"
        return self._error

    def select_page(self, page: str, opened: str) -> None:
        """Tell the thread which page of `penstock top` to fetch data for. If the page has changed, it polls at once.

        `opened` is the queue whose running jobs are shown, or "".
        """
        if (page, opened) != self._selection:
            self._selection = page, opened
            self._wakeup.set()

    def __enter__(self) -> Self:
        threading.Thread(target=self._run, name="penstock-top", daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Tell the thread to stop, without waiting for it. It exits at the latest when the client is closed."""
        self._is_stopping = True
        self._wakeup.set()

    def _run(self) -> None:
        """Poll the broker until the sampler is stopped, and store each sample or error for the main thread."""
        overview: Overview | None = None
        # The time of the next queue refresh. A key press does not trigger one, since rates need a full interval.
        next_refresh_s = 0.0
        try:
            while not self._is_stopping:
                self._wakeup.clear()
                is_due = overview is None or time.monotonic() >= next_refresh_s
                self._poll_started_s = time.monotonic()
                (page, opened) = self._selection

                try:
                    if overview is None:
                        overview = self._client.overview()
                    elif is_due:
                        overview.refresh()
                    self._latest = take_sample(self._client, overview, {page}, opened)
                    self._error = ""
                except PenstockError as error:
                    self._error = error.message

                self._poll_started_s = None
                self._on_poll()
                if is_due or self._error:
                    next_refresh_s = time.monotonic() + self._interval_s
                self._wakeup.wait(max(0.0, next_refresh_s - time.monotonic()))
        except Exception as exception:  # The main thread re-raises the exception.
            self._crash = exception
            self._on_poll()
