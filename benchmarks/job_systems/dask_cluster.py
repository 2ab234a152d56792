"""Dask's distributed scheduler with two single-threaded worker processes, and without its dashboard."""

import logging
import pickle
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import dask
from distributed import Client, LocalCluster

from .measure import WAIT_S, WORKERS, Metrics, Sizes, add, chunk_size, job_rate, round_trip_ms

SETTINGS = {
    # By default, the scheduler holds tasks back to save memory, which delays short tasks.
    "distributed.scheduler.worker-saturation": "inf",
    # The documentation of `scatter` asks for this setting if a value is broadcast.
    "distributed.scheduler.active-memory-manager.start": False,
}


@contextmanager
def dask_client() -> Iterator[Client]:
    """Run a cluster for the duration of the block, and yield its client."""
    # Even without a dashboard, the scheduler serves HTTP, by default on all interfaces.
    scheduler = {"dashboard": False, "dashboard_address": "127.0.0.1:0"}
    with (
        dask.config.set(SETTINGS),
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
        yield client


def map_in_chunks(client: Client, function: Callable[[Any], Any], items: Sequence[Any], size: int) -> list[Any]:
    """Run `size` calls in each task, as Dask's documentation advises for short calls."""
    chunks = [items[start : start + size] for start in range(0, len(items), size)]
    # Dask would serialize each item of a list separately, which takes far longer than the calls.
    futures = client.map(lambda chunk: pickle.dumps([function(item) for item in chunk]), chunks, pure=False)
    return [result for chunk in client.gather(futures) for result in pickle.loads(chunk)]


def measure(sizes: Sizes) -> Metrics:
    with dask_client() as client:
        # With `pure=True`, Dask would reuse the results of the warm-up.
        def one_by_one(numbers: range) -> list[int]:
            return client.gather([client.submit(add, n, pure=False) for n in numbers])

        return {
            "round_trip_ms": round_trip_ms(lambda n: client.submit(add, n, pure=False).result(WAIT_S), sizes),
            "one_by_one": job_rate(one_by_one, sizes),
            "batch": job_rate(lambda numbers: map_in_chunks(client, add, numbers, chunk_size(numbers)), sizes),
        }
