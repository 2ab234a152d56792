"""`penstock job run --local`, which starts a private broker and a pool for each batch of commands."""

from penstock.cli.local.processes import PENSTOCK

from .measure import WORKERS, Metrics, Sizes
from .xargs import measure_program


def measure(sizes: Sizes) -> Metrics:
    return measure_program([*PENSTOCK, "job", "run", "--local", "-j", str(WORKERS)], sizes)
