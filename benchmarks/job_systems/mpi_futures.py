"""`mpi4py.futures`, with one rank that submits and two ranks that work."""

from mpi4py.futures import MPIPoolExecutor

from .measure import Metrics, Sizes, executor_metrics

# The longest sleep between polls. With the default of 1 ms, a round trip takes more than ten times as long.
BACKOFF_S = 0.0001


def measure(sizes: Sizes) -> Metrics:
    with MPIPoolExecutor(backoff=BACKOFF_S) as executor:
        return executor_metrics(executor, sizes)
