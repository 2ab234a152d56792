"""The example tasks `forecast` and `backtest`.

`forecast` fits a least-squares line to the last steps of some assets and extrapolates it. It is an MPI batch task: each
rank gets a share of the jobs, and `forecast_all` computes that share in one numpy expression. For such small jobs, that
is about six times as fast as one call per job.

`backtest` computes how accurate these forecasts would have been in the past. It is a collective task: the MPI ranks
divide the assets among themselves and add up their errors.
"""

from itertools import chain
from typing import Any

import numpy as np

from ...common.errors import InvalidArgument
from ..tasks.task import task
from .line import Floats, Ints, past_errors
from .store import Series, series

WINDOW = 10
HORIZON = 1
ARGUMENT_NAMES = {"assets", "window", "horizon"}
HORIZON_MAX = 1_000_000  # The most time steps to forecast ahead. More would make the floating-point arithmetic inexact.

Arguments = dict[str, Any]

computed = 0  # The number of jobs that this process has computed as an MPI rank. The demo prints it.


def validate(assets: list[int | str], window: int = WINDOW, horizon: int = HORIZON) -> None:
    """Raise InvalidArgument if these forecast arguments are invalid for the loaded series."""
    dataset = series()
    if not assets:
        raise InvalidArgument("forecast: assets is empty", "give at least one index or column name")
    if not all(isinstance(asset, int) and 0 <= asset < len(dataset.names) for asset in assets):
        for asset in assets:
            dataset.asset(asset)  # This raises InvalidArgument for an unknown name or index.
    if not 2 <= window <= dataset.steps:
        raise InvalidArgument(f"forecast: window is {window}", f"give 2 to {dataset.steps} steps")
    if not 1 <= horizon <= HORIZON_MAX:
        raise InvalidArgument(f"forecast: horizon is {horizon}", f"give 1 to {HORIZON_MAX} steps")


@task(queue="forecast", batch=True, ranks="all", validate=validate)
def forecast(comm: Any = None, jobs: list[Arguments] | None = None) -> list[Any]:
    """For each job {"assets", "window", "horizon"}, return one value per asset, or an error.

    `assets` are indexes or column names. The line is fitted to the last `window` steps (default 10), and is evaluated
    `horizon` steps (default 1) after the last step.

    You can omit the communicator, as in `forecast([{"assets": [1]}])`. A pool without MPI calls the task that way.
    """
    global computed
    if jobs is None:  # The communicator was omitted, so the first argument has the jobs.
        comm, jobs = None, comm
    if comm is not None:
        computed += len(jobs)

    dataset = series()
    faults = [_find_error(job) for job in jobs] if _needs_validation(jobs, dataset) else [None] * len(jobs)
    valid_jobs = [job for job, fault in zip(jobs, faults, strict=True) if fault is None]
    # Compute the valid jobs together, and then merge their values with the errors in the original order.
    values = iter(forecast_all(valid_jobs, dataset))
    return [next(values) if fault is None else fault for fault in faults]


forecast._is_mpi_optional = True


@task(queue="forecast", name="backtest", ranks="all")
def backtest(comm: Any, window: int = WINDOW, horizon: int = HORIZON) -> float:
    """Return the mean absolute error of all past forecasts with this window and horizon, over all assets."""
    dataset = series()
    validate([0], window, horizon)  # Asset 0 always exists, so this checks only the window and the horizon.
    if window + horizon > dataset.steps:
        raise InvalidArgument(
            f"backtest: window + horizon is {window + horizon}", f"give at most {dataset.steps} steps"
        )
    # Each rank takes every n-th asset, where n is the number of ranks.
    errors = past_errors(dataset.values[comm.Get_rank() :: comm.Get_size()], window, horizon)
    return float(comm.allreduce(errors.sum()) / comm.allreduce(errors.size))


def forecast_all(jobs: list[Arguments], dataset: Series) -> list[list[float]]:
    """Compute the forecasts for jobs whose arguments have been validated."""
    if not jobs:
        return []
    sizes = [len(job["assets"]) for job in jobs]
    windows = np.repeat(np.array([job.get("window", WINDOW) for job in jobs], dtype=np.int64), sizes)
    horizons = np.repeat(np.array([job.get("horizon", HORIZON) for job in jobs], dtype=np.int64), sizes)
    values = dataset.lines.read(_collect_asset_indexes(jobs, dataset), windows, horizons)
    return _split_values(values, sizes)


def _needs_validation(jobs: list[Arguments], dataset: Series) -> bool:
    """Return whether the jobs must be validated individually, because a fast check of the whole batch failed."""
    try:
        assets = list(chain.from_iterable(job["assets"] for job in jobs))
        windows = [job.get("window", WINDOW) for job in jobs]
        horizons = [job.get("horizon", HORIZON) for job in jobs]
        is_valid = (
            set(map(type, assets)) == set(map(type, windows)) == set(map(type, horizons)) == {int}
            and min(assets) >= 0
            and max(assets) < len(dataset.names)
            and min(windows) >= 2
            and max(windows) <= dataset.steps
            and min(horizons) >= 1
            and max(horizons) <= HORIZON_MAX
        )
    except KeyError, TypeError:
        return True
    return not is_valid or not all(job["assets"] and job.keys() <= ARGUMENT_NAMES for job in jobs)


def _find_error(job: Arguments) -> InvalidArgument | None:
    try:
        forecast.check(job)
    except InvalidArgument as error:
        return error
    return None


def _collect_asset_indexes(jobs: list[Arguments], dataset: Series) -> Ints:
    assets = list(chain.from_iterable(job["assets"] for job in jobs))
    if set(map(type, assets)) != {int}:
        assets = [dataset.asset(asset) for asset in assets]
    return np.array(assets, dtype=np.int64)


def _split_values(values: Floats, sizes: list[int]) -> list[list[float]]:
    flat = values.tolist()
    parts = []
    first = 0
    for size in sizes:
        parts.append(flat[first : first + size])
        first += size
    return parts


series()  # Load the series on import, so that an unreadable file stops the pool instead of failing every job.
