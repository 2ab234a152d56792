"""Runs the workload of the `mpi_batches` benchmark with `mpi4py.futures`, for comparison.

    mpiexec -n 3 python -m mpi4py.futures -m penstock.cli.bench.mpi_futures TINY_JOBS MILLISECOND_JOBS RESULT_FILE

One process hands out the jobs, and the other two run them.
"""

import json
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from time import monotonic, sleep
from typing import Any, Final

TINY_CHUNKS: Final = (100, 1_000, 10_000, 50_000)
MILLISECOND_CHUNKS: Final = (10, 100, 500)

Job = dict[str, Any]


def tiny(job: Job) -> Any:
    return job["n"] + 1


def millisecond(job: Job) -> None:
    sleep(job["seconds"])


def measure_best_rate(
    executor: Any, function: Callable[[Job], Any], jobs: list[Job], chunks: Sequence[int]
) -> tuple[int, int]:
    """Return the highest number of jobs per second, and the chunk size that reached it."""
    rates = []
    for chunk in chunks:
        started_s = monotonic()
        results = list(executor.map(function, jobs, chunksize=chunk))
        rates.append((round(len(results) / (monotonic() - started_s)), chunk))
    return max(rates)


def main(tiny_jobs: int, millisecond_jobs: int, file: Path) -> None:
    """Measure the job rates of tiny jobs and of 1 ms jobs, and write the best rates to `file` as JSON."""
    from mpi4py.futures import MPIPoolExecutor

    with MPIPoolExecutor() as executor:
        # Warm up, so that the workers import this module before the measurement.
        list(executor.map(tiny, [{"n": 0}] * 10))
        rate, chunk = measure_best_rate(executor, tiny, [{"n": n} for n in range(tiny_jobs)], TINY_CHUNKS)
        ms_rate, _ = measure_best_rate(
            executor, millisecond, [{"seconds": 0.001}] * millisecond_jobs, MILLISECOND_CHUNKS
        )
    file.write_text(json.dumps({"futures_rate": rate, "futures_chunk": chunk, "futures_ms_rate": ms_rate}))


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), Path(sys.argv[3]))
