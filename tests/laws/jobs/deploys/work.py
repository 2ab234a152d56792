"""What the deployed task does in every release. It logs each call to calls.jsonl in the directory LAWS_DIRECTORY."""

import asyncio
import json
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import NamedTuple

import penstock

LONG_JOB = -1  # This job runs until the file RELEASE_FILE exists.
RELEASE_FILE = "release"
FAILING_EVERY = 7
_call_numbers = count()


class PassingError(Exception):
    """The planned failure of a job's first attempt."""


class Work(NamedTuple):
    """The behaviour of the task in one release."""

    release: str
    seconds: float
    has_retries: bool

    def run(self, jobs: list[int], comm=None) -> list[int]:
        """Work on jobs, and return their results. Only the first rank of a collective job logs the call."""
        is_logged = comm is None or comm.rank == 0
        with self._log_call(jobs if is_logged else []):
            for seconds in self._list_waits(jobs):
                time.sleep(seconds)
            return self._compute_results(jobs)

    async def run_async(self, job: int) -> int:
        with self._log_call([job]):
            for seconds in self._list_waits([job]):
                await asyncio.sleep(seconds)
            return self._compute_results([job])[0]

    def _list_waits(self, jobs: list[int]) -> Iterator[float]:
        yield self.seconds
        while LONG_JOB in jobs and not Path(os.environ["LAWS_DIRECTORY"], RELEASE_FILE).exists():
            yield self.seconds

    def _compute_results(self, jobs: list[int]) -> list[int]:
        is_chosen = self.has_retries and jobs[0] % FAILING_EVERY == 0
        if is_chosen and not penstock.current_job().failures:
            raise PassingError
        return [2 * job for job in jobs]

    @contextmanager
    def _log_call(self, jobs: list[int]) -> Iterator[None]:
        if not jobs:
            yield
            return
        call = f"{os.getpid()}-{next(_call_numbers)}"
        attempts = [job.attempt for job in penstock.current_jobs()]
        pool = os.environ["LAWS_POOL"]
        _write(call, start=time.monotonic(), jobs=jobs, attempts=attempts, release=self.release, pool=pool)
        try:
            yield
        except BaseException as error:
            _write(call, end=time.monotonic(), raised=type(error).__name__)
            raise
        _write(call, end=time.monotonic())


def _write(call: str, **fields: object) -> None:
    with Path(os.environ["LAWS_DIRECTORY"], "calls.jsonl").open("ab", buffering=0) as log:
        log.write(json.dumps({"call": call, **fields}).encode() + b"\n")
