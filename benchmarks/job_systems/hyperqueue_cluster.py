"""HyperQueue with a worker that runs two commands at a time. Its Python package cannot turn on the journal."""

from __future__ import annotations

from tempfile import TemporaryDirectory
from time import monotonic, sleep

from hyperqueue import Client, Job
from hyperqueue.cluster import LocalCluster, WorkerConfig

from .measure import WAIT_S, WORKERS, Metrics, Sizes, command_rate

POLL_S = 0.005


class Progress(Exception):
    """Carries the counts of a job's tasks out of HyperQueue's waiting loop."""


def succeeded(client: Client, job_id: int) -> int:
    """Wait for a job, and return how many of its tasks succeeded.

    `Client.wait_for_jobs` polls only once a second, which would hide HyperQueue's speed. So the progress callback
    interrupts each wait after its first request.
    """

    def interrupt(jobs: dict[int, dict[str, int]]) -> None:
        raise Progress(jobs[job_id])

    end_s = monotonic() + WAIT_S
    while monotonic() < end_s:
        try:
            client.connection.wait_for_jobs([job_id], interrupt)
        except Progress as progress:
            (counts,) = progress.args
            if counts["completed"]:
                return int(counts["finished"])
        sleep(POLL_S)
    raise TimeoutError(f"HyperQueue's job did not finish within {WAIT_S:g} seconds")


def measure(sizes: Sizes) -> Metrics:
    with TemporaryDirectory() as directory, LocalCluster(directory, WorkerConfig(WORKERS)) as cluster:
        client = cluster.client()

        def commands(count: int) -> int:
            job = Job(default_workdir=directory)
            for _ in range(count):
                job.program(["true"], stdout=None, stderr=None)  # By default, each command would create two files.
            return succeeded(client, client.submit(job).id)

        return {"commands": command_rate(commands, sizes)}
