"""Prevents a deadlock when a job waits for other jobs of the same pool, by lending its rank to them.

If the jobs on all ranks are waiting, no rank is left for the jobs that they wait for. So when a worker process learns
that those jobs only lack a free rank, it starts an extra pool with one rank and the same tasks. Jobs in the extra pool
may also wait and lend their rank. The extra pool stops taking jobs when the waiting job has finished.
"""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import threading
from queue import SimpleQueue

from ..loading.pool_code import VARIABLE as CODE_VARIABLE
from ..protocol.pool_settings import PoolSettings, pool_command

IDLE_S = 5.0  # The extra pool exits after being idle for this long.
GRACE_S = 7 * 86_400.0  # A very long grace period, so that a job that has started in the extra pool can finish.

log = logging.getLogger("penstock")


class Lender:
    """Starts an extra one-rank pool while this worker's job waits for other jobs. Any thread may call `lend`."""

    def __init__(self, settings: PoolSettings) -> None:
        self._settings = settings
        # Remember the environment and the working directory now, before loading a code bundle changes them.
        self._environment, self._directory = dict(os.environ), os.getcwd()
        self._wanted: SimpleQueue[str] = SimpleQueue()
        self._pool: subprocess.Popen[bytes] | None = None
        # The kernel kills the extra pool when the thread that started it exits, so use a permanent thread.
        threading.Thread(target=self._run, name="penstock lender", daemon=True).start()

    def lend(self, queue: str) -> bool:
        """Start an extra pool for `queue`, whose jobs the current job is waiting for.

        Return False, and do nothing, if this pool does not serve that queue.
        """
        is_own = queue in self._settings.queues
        if is_own:
            self._wanted.put(queue)
        return is_own

    def take_back(self) -> None:
        """Stop the extra pool, because the waiting job has finished."""
        if self._pool is not None:
            self._pool.terminate()
            self._pool = None

    def stop_now(self) -> None:
        """Make the extra pool interrupt its job, and wait for that, because it would die with this process."""
        if self._pool is not None:
            for number in (signal.SIGTERM, signal.SIGINT):  # Two equal signals could merge into one.
                self._pool.send_signal(number)
            self._pool.wait()

    def _run(self) -> None:
        while queue := self._wanted.get():
            if self._pool is None or self._pool.poll() is not None:
                log.warning(
                    "a job is waiting for jobs of %s that have no free rank: starting an extra rank for them", queue
                )
                self._pool = subprocess.Popen(
                    self._command(queue),
                    cwd=self._directory,
                    env={
                        **self._environment,
                        "PYTHONPATH": os.pathsep.join(self._settings.sys_path),
                        CODE_VARIABLE: str(self._settings.code_file),
                    },
                    stdin=subprocess.DEVNULL,
                    start_new_session=True,
                )

    def _command(self, queue: str) -> list[str]:
        settings = self._settings
        same = {"endpoint": settings.daemon_endpoints, "tasks": settings.module, "allow": settings.allow}
        own = {"queue": queue, "name": f"{queue}, lent", "ranks": 1, "mpi": False, "idle_s": IDLE_S, "grace_s": GRACE_S}
        return pool_command({**same, **own, "allow_commands": settings.allow_commands})
