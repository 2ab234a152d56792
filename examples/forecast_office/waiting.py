"""Waits for the MPI ranks on behalf of the shell and the HTTP API."""

import time

import penstock

from .names import JOBS, RESULTS


def wait_for_forecast(client: penstock.Client, id: str, deadline: float | None = None) -> dict[int, float] | None:
    """Return the forecast for each asset of a job.

    Return None if the job is deleted or cancelled, or if `time.monotonic()` reaches `deadline` first.
    """
    jobs = client.table(JOBS)
    with jobs.watch(key=id) as changes:
        while (result := client.table(RESULTS).get(id)) is None:
            row = jobs.get(id)
            timeout = None if deadline is None else max(0.0, deadline - time.monotonic())
            if row is None or row.value["status"] == "cancelled" or timeout == 0:
                return None
            changes.receive(timeout)

    forecasts: dict[int, float] = result.value
    return forecasts
