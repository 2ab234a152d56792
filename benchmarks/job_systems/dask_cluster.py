"""Dask's distributed scheduler with two single-threaded worker processes, and without its dashboard."""

from __future__ import annotations

import logging

from distributed import Client, LocalCluster

from .measure import WAIT_S, WORKERS, Metrics, Sizes, add, job_rate, round_trip_ms


def measure(sizes: Sizes) -> Metrics:
    # Even without a dashboard, the scheduler serves HTTP, by default on all interfaces.
    scheduler = {"dashboard": False, "dashboard_address": "127.0.0.1:0"}
    with (
        LocalCluster(
            n_workers=WORKERS,
            threads_per_worker=1,
            host="127.0.0.1",
            dashboard_address=None,
            scheduler_kwargs=scheduler,
            silence_logs=logging.ERROR,
        ) as cluster,
        Client(cluster) as client,
    ):
        # With `pure=True`, Dask would reuse the results of the warm-up.
        def one_by_one(numbers: range) -> list[int]:
            return client.gather([client.submit(add, n, pure=False) for n in numbers])

        return {
            "round_trip_ms": round_trip_ms(lambda n: client.submit(add, n, pure=False).result(WAIT_S), sizes),
            "one_by_one": job_rate(one_by_one, sizes),
            "batch": job_rate(lambda numbers: client.gather(client.map(add, numbers, pure=False)), sizes),
        }
