"""Penstock's `Executor.local`, which pickles its calls and results."""

import penstock

from .measure import WORKERS, Metrics, Sizes, executor_metrics


def measure(sizes: Sizes) -> Metrics:
    with penstock.Executor.local(max_workers=WORKERS) as executor:
        return executor_metrics(executor, sizes)
