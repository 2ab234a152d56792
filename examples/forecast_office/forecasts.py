"""The MPI task, which fits a straight line to each time series and extrapolates it by one step."""

from typing import Any

import penstock
from penstock.compute.forecast.store import STEPS, made_up
from penstock.compute.forecast.tasks import forecast_all

from .names import FORECASTS

SERIES = made_up(assets=101)  # Each asset has a series of 300 random values between 0 and 1.


@penstock.task(queue=FORECASTS, ranks="all")
def forecast(comm: Any, job: str, assets: list[int]) -> dict[str, Any] | None:
    """Forecast the assets of a job. Each rank computes its share, and rank 0 combines the results."""
    mine = assets[comm.rank :: comm.size]
    values = forecast_all([{"assets": mine, "window": STEPS}], SERIES)[0]
    shares = comm.gather(dict(zip(mine, values, strict=True)))
    if comm.rank > 0:
        return None
    found = {asset: value for share in shares for asset, value in share.items()}
    return {"job": job, "forecasts": {asset: found[asset] for asset in assets}}
