"""The measurements that all job systems share. Each one checks the results of its jobs."""

from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass
from statistics import median
from time import perf_counter, process_time, sleep

WORKERS = 2
WAIT_S = 120.0
PAUSE_S = 0.03  # The time between two requests of a web application.
TRIAL_JOBS = 100

Metrics = dict[str, float]
RunJobs = Callable[[range], Iterable[object]]  # Runs `add` for each number, and returns the results in order.


@dataclass(frozen=True, slots=True)
class Sizes:
    """The number of jobs for a rate, and the approximate time limit of each measurement."""

    jobs: int
    seconds: float


def add(n: int) -> int:
    return n + 1


def round_trip_ms(call: Callable[[int], object], sizes: Sizes) -> float:
    """Return the median time from submitting a job to having its result."""
    _check([call(n) for n in range(10)], range(10))
    times_s: list[float] = []
    end_s = perf_counter() + sizes.seconds / 3
    while (began_s := perf_counter()) < end_s or not times_s:
        n = len(times_s)
        result = call(n)
        times_s.append(perf_counter() - began_s)
        _check([result], [n])
    return median(times_s) * 1000


def job_rate(run: RunJobs, sizes: Sizes) -> float:
    """Return the number of jobs per second, from the first submission to the last result."""

    def seconds(count: int) -> float:
        began_s = perf_counter()
        results = list(run(range(count)))
        took_s = perf_counter() - began_s
        _check(results, range(count))
        return took_s

    return _rate(seconds, sizes)


def command_rate(run: Callable[[int], int], sizes: Sizes) -> float:
    """Return the number of commands per second. `run(count)` runs `true` that often, and counts the successes."""

    def seconds(count: int) -> float:
        began_s = perf_counter()
        if (succeeded := run(count)) != count:
            raise RuntimeError(f"only {succeeded} of {count} commands succeeded")
        return perf_counter() - began_s

    # The batch is never shortened, because the fixed delays of HyperQueue's scheduler would dominate a small batch.
    seconds(2 * WORKERS)
    return sizes.jobs / seconds(sizes.jobs)


def chunk_size(numbers: range) -> int:
    """Return the size that splits a batch into four chunks for each worker."""
    return max(1, len(numbers) // (4 * WORKERS))


def executor_metrics(executor: Executor, sizes: Sizes) -> Metrics:
    """Measure an executor. A batch is a call of `map` with chunks."""

    def one_by_one(numbers: range) -> list[int]:
        return [future.result(WAIT_S) for future in [executor.submit(add, n) for n in numbers]]

    def chunked(numbers: range) -> Iterable[int]:
        return executor.map(add, numbers, timeout=WAIT_S, chunksize=chunk_size(numbers))

    return {
        "round_trip_ms": round_trip_ms(lambda n: executor.submit(add, n).result(WAIT_S), sizes),
        "one_by_one": job_rate(one_by_one, sizes),
        "batch": job_rate(chunked, sizes),
    }


def client_cpu(send: Callable[[int], object], sizes: Sizes) -> Metrics:
    """Return the CPU time that all threads of this process use per call, in a loop and with pauses."""

    def each_us(pause_s: float, seconds: float) -> float:
        count, end_s, began_s = 0, perf_counter() + seconds, process_time()
        while not count or perf_counter() < end_s:
            send(count)
            count += 1
            if pause_s:
                sleep(pause_s)
        return (process_time() - began_s) / count * 1e6

    each_us(0, sizes.seconds / 20)
    return {"loop_cpu_us": each_us(0, sizes.seconds / 3), "paced_cpu_us": each_us(PAUSE_S, sizes.seconds)}


def _rate(seconds: Callable[[int], float], sizes: Sizes) -> float:
    """Warm up, and then measure `sizes.jobs` jobs. A slow system gets as many jobs as fit into the time limit."""
    seconds(2 * WORKERS)
    trial = min(TRIAL_JOBS, sizes.jobs)
    count = max(trial, min(sizes.jobs, int(sizes.seconds * trial / seconds(trial))))
    return count / seconds(count)


def _check(results: Sequence[object], numbers: Sequence[int]) -> None:
    if list(results) != [add(n) for n in numbers]:
        raise RuntimeError(f"{len(numbers)} jobs returned wrong results, starting with {results[:5]}")
