"""A thread that leases jobs in advance. Leasing blocks on the broker, and the supervisor's loop must never block."""

import logging
import socket
import threading
import time
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ...common.errors import Closed, PenstockError
from ..dispatch.job_source import JobSource
from ..dispatch.leasing import FEW_JOBS, TAKE_MAX

log = logging.getLogger("penstock")

# The minimum and maximum time that one request waits for jobs. The first wait is short, because a busy pool asks for
# many jobs at once and may become idle in the meantime. A longer wait is interrupted if the pool's needs change.
WAIT_S = (0.1, 10.0)
RETRY_S = 1.0  # The delay before retrying after a temporary error.


class JobPrefetcher:
    """Implements `Prefetcher` with a background thread.

    `wakeup_socket` becomes readable when `take_batches` has new jobs, or when the thread has failed (see `error`).
    """

    def __init__(self, source: JobSource) -> None:
        self._source = source
        self._changed = threading.Condition()  # Wakes the thread when it may lease more jobs or should stop.
        self._limit = 0  # The thread leases jobs until `_leased_count` reaches this number.
        self._leased_count = 0  # The number of jobs that have been leased since the start.
        self._step = 1  # The thread waits until it may lease at least this many jobs.
        # `_waits_long` is true while a request may wait for longer than the minimum of WAIT_S.
        self._stopping = self._waits_long = False
        self._batches: deque[Sequence[Any]] = deque()  # The leased jobs that `take_batches` has not returned yet.
        self.wakeup_socket, self._wakeup_out = socket.socketpair()
        self.wakeup_socket.setblocking(False)
        self.error: PenstockError | None = None
        self.first_ms: int | None = None  # The time at which the first job was leased.
        self._thread = threading.Thread(target=self._run, name="penstock-prefetch", daemon=True)
        self._thread.start()

    @property
    def taken(self) -> int:
        return self._leased_count

    def allow(self, limit: int, step: int = 1) -> None:
        """Let the thread lease jobs until `taken` reaches `limit`, at least `step` jobs at a time."""
        with self._changed:
            # A long request that was made for another limit is interrupted, so that it is repeated with the new one.
            is_outdated = self._waits_long and limit != self._limit
            self._limit = limit
            self._step = step
            if limit - self._leased_count >= step:
                self._changed.notify()
        if is_outdated:
            self._waits_long = False
            self._source.interrupt()

    def take_batches(self) -> list[Sequence[Any]]:
        with suppress(BlockingIOError):
            self.wakeup_socket.recv(4096)
        batches = []
        while self._batches:
            batches.append(self._batches.popleft())
        return batches

    def stop(self) -> None:
        """Stop leasing jobs. `take_batches` still returns the jobs that were already leased."""
        with self._changed:
            self._stopping = True
            self._changed.notify()
        self._source.interrupt()

    def join(self) -> None:
        self._thread.join()
        self._wakeup_out.close()

    def close(self) -> None:
        self.wakeup_socket.close()

    def _run(self) -> None:
        """Lease jobs whenever `allow` permits it, and wake the supervisor after each reply or fatal error.

        The time that a request waits doubles while the queues are empty.
        """
        wait_s = WAIT_S[0]
        try:
            while (allowance := self._wait_for_allowance(wait_s)) > 0:
                try:
                    batch = self._source.take(min(allowance, TAKE_MAX), wait_s)
                except PenstockError as error:
                    if not error.retryable or isinstance(error, Closed):
                        raise
                    self._wait_after(error)
                    continue

                if batch:
                    self.first_ms = self.first_ms or time.time_ns() // 1_000_000
                    self._leased_count += len(batch)
                    wait_s = WAIT_S[0]
                else:
                    wait_s = min(2 * wait_s, WAIT_S[1])
                with self._changed:
                    self._waits_long = False
                    self._batches.append(batch)
                    # After only a few jobs, pause until the next `allow`, because an early request would delay their
                    # results.
                    if len(batch) <= FEW_JOBS:
                        self._limit = 0
                self._wakeup_out.send(b"!")
        except PenstockError as error:
            self.error = error
            self._wakeup_out.send(b"!")
        except Exception as error:  # Otherwise the pool would look healthy, and never take another job.
            log.exception("leasing jobs has failed")
            self.error = PenstockError(f"leasing jobs has failed: {error!r}", "this is a bug in Penstock")
            self._wakeup_out.send(b"!")

    def _wait_for_allowance(self, wait_s: float) -> int:
        """Wait until more jobs may be leased, and return how many. Return 0 if the thread should stop."""
        with self._changed:
            self._changed.wait_for(lambda: self._stopping or self._limit - self._leased_count >= self._step)
            self._waits_long = wait_s > WAIT_S[0]
            return 0 if self._stopping else self._limit - self._leased_count

    def _wait_after(self, error: PenstockError) -> None:
        log.warning("no new jobs can be leased (%s: %s); trying again every %g s", error.code, error, RETRY_S)
        with self._changed:
            self._changed.wait_for(lambda: self._stopping, timeout=RETRY_S)
