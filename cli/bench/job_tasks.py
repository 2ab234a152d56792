"""The tasks that the pools run in the job benchmarks."""

import signal
import time
from typing import Any, Final

import numpy as np

from ...compute.tasks.task import task

QUEUE: Final = "bench-jobs"
# This random generator is created on import, so that `crashes` can check that worker processes draw different numbers.
GENERATOR: Final = np.random.default_rng()


@task(queue=QUEUE, name="plain")
def plain(n: int) -> int:
    return n + 1


@task(queue=QUEUE, name="batch", batch=True)
def batch(jobs: list[dict[str, Any]]) -> list[int]:
    return [job["n"] + 1 for job in jobs]


@task(queue=QUEUE, name="sleep")
def sleep(seconds: float) -> None:
    time.sleep(seconds)


@task(queue=QUEUE, name="sample")
def sample(crash: bool) -> float:
    if crash:
        signal.raise_signal(signal.SIGKILL)
    return float(GENERATOR.random())
