"""GNU parallel, which keeps the order of the outputs as Penstock does."""

from .measure import WORKERS, Metrics, Sizes
from .xargs import measure_program


def measure(sizes: Sizes) -> Metrics:
    return measure_program(["parallel", "--will-cite", "-k", "-j", str(WORKERS)], sizes)
