"""The jobs of each row of the table, and the timing that all systems share."""

import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np

Job = dict[str, Any]
PROJECTION = np.random.default_rng(0).random((5, 300))


def increment(job: Job) -> Any:
    return job["n"] + 1


def project(job: Job) -> Any:
    return PROJECTION @ job["row"]


def fit(job: Job) -> Any:
    """Clip the outliers of each row five times and project the rows, as a vectorised model would."""
    block = job["block"]
    for _ in range(5):
        middle = np.median(block, axis=1, keepdims=True)
        margin = 1.5 * np.median(abs(block - middle), axis=1, keepdims=True)
        block = np.clip(block, middle - margin, middle + margin)
    return block @ PROJECTION.T


def compute(job: Job) -> Any:
    until_s = time.thread_time() + 0.001
    while time.thread_time() < until_s:
        pass
    return increment(job)


def sleep(job: Job) -> Any:
    time.sleep(job["seconds"])
    return increment(job)


class Work(NamedTuple):
    """`count` jobs for `ranks` ranks. `chunks` has the chunk sizes that `mpi4py.futures` tries."""

    title: str
    function: Callable[[Job], Any]
    count: int  # type: ignore[assignment]
    chunks: tuple[int, ...]
    ranks: int = 2
    call_s: float = 0.0  # The fixed cost of each call.
    sleep_s: float = 0.0  # The mean length of sleeping jobs.
    sigma: float = 0.0  # The spread of their log-normal lengths.

    def make_jobs(self) -> list[Job]:
        random = np.random.default_rng(1)
        if self.function is project:
            return [{"row": row} for row in random.random((self.count, 300))]
        if self.function is fit:
            return [{"block": block} for block in random.random((self.count, 400, 300))]
        if self.function is sleep:
            lengths = random.lognormal(0, self.sigma, self.count)
            lengths *= self.sleep_s / lengths.mean()
            return [{"n": n, "seconds": seconds} for n, seconds in enumerate(lengths.tolist())]
        return [{"n": n} for n in range(self.count)]

    def call(self, jobs: Sequence[Job]) -> list[Any]:
        if self.call_s:
            time.sleep(self.call_s)
        return [*map(self.function, jobs)]

    def measure(self, run: Callable[[list[Job]], Sequence[Any]]) -> float:
        """Return the jobs per second of `run` after a small warm-up. Raises RuntimeError if a result is wrong."""
        jobs = self.make_jobs()
        run(jobs[: 4 * self.ranks])
        began_s = time.perf_counter()
        results = run(jobs)
        rate = len(jobs) / (time.perf_counter() - began_s)
        expected = [*map(self.function if self.function in (project, fit) else increment, jobs)]
        if len(results) != len(jobs) or not np.allclose(results, expected, rtol=1e-12):
            raise RuntimeError(f"{self.title}: a result is wrong or missing")
        return rate


WORKS = {
    "fixed": Work("400 jobs, 60 ms for each call", increment, 400, (200,), call_s=0.06),
    "model": Work("20,000 sleeps of 2 ms, 60 ms for each call", sleep, 20_000, (10_000,), call_s=0.06, sleep_s=0.002),
    "1ms": Work("2,000 jobs of 1 ms", compute, 2_000, (100,)),
    "rows": Work("10,000 rows of 300 numbers", project, 10_000, (100, 500, 2_500)),
    "blocks-fit": Work("100 blocks of 1 MB, a robust fit of each", fit, 100, (1,)),
    "tiny": Work("100,000 tiny jobs", increment, 100_000, (1_000, 5_000, 25_000)),
    "even": Work("32 ranks, 6,400 sleeps of 10 ms", sleep, 6_400, (20,), 32, sleep_s=0.01),
    "uneven": Work("16 ranks, 2,400 uneven sleeps of 20 ms", sleep, 2_400, (2,), 16, sleep_s=0.02, sigma=1),
}
