"""The tasks of the demo's pool: the forecast tasks, and a collective task that counts each MPI rank's forecasts."""

from typing import Any

from ..tasks.task import task
from . import tasks
from .tasks import backtest, forecast

__all__ = ["backtest", "count_forecasts", "forecast"]


@task(queue="forecast", name="count_forecasts", ranks="all")
def count_forecasts(comm: Any) -> list[int]:
    """Return how many forecast jobs each MPI process has computed."""
    return list(comm.allgather(tasks.computed))
