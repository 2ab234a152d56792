"""`mpi4py.futures`, with one rank that submits and two ranks that work."""

from __future__ import annotations

from mpi4py.futures import MPIPoolExecutor

from .measure import Metrics, Sizes, executor_metrics


def measure(sizes: Sizes) -> Metrics:
    with MPIPoolExecutor() as executor:
        return executor_metrics(executor, sizes)
