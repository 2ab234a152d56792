"""The standard library's `ProcessPoolExecutor`."""

from concurrent.futures import ProcessPoolExecutor

from .measure import WORKERS, Metrics, Sizes, executor_metrics


def measure(sizes: Sizes) -> Metrics:
    with ProcessPoolExecutor(WORKERS) as executor:
        return executor_metrics(executor, sizes)
