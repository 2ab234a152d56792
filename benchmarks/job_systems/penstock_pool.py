"""Penstock with its default settings: one broker, and a pool with two ranks."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.compute.pool.config import PoolConfig
from penstock.compute.pool.pool import spawn_pool

from .measure import WAIT_S, WORKERS, Metrics, Sizes, client_cpu, command_rate, job_rate, round_trip_ms
from .penstock_tasks import add


@contextmanager
def pool_of(
    daemon: PrivateDaemon, tasks: str = "", allow: tuple[str, ...] = (), commands: bool = False
) -> Iterator[None]:
    """Run a pool for the duration of the block."""
    config = PoolConfig(
        daemon.endpoint, (), tasks, WORKERS, allow=allow, allow_commands=commands, mpi=False, state_dir=daemon.folder
    )
    pool = spawn_pool(config, log=Path(daemon.folder, "pool.log"))
    try:
        pool.wait_ready()
        yield
    finally:
        pool.stop()


def measure(sizes: Sizes) -> Metrics:
    with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint) as client:

        def one_by_one(numbers: range) -> list[int]:
            return [job.result(timeout=WAIT_S) for job in [add.submit(client, n=n) for n in numbers]]

        def batch(numbers: range) -> list[int]:
            return add.submit_many(client, [{"n": n} for n in numbers]).results(timeout=WAIT_S)

        def commands(count: int) -> int:
            results = client.submit_commands([["true"]] * count).results(timeout=WAIT_S)
            return sum(result["exit_code"] == 0 for result in results)

        with pool_of(daemon, f"{__package__}.penstock_tasks", commands=True):
            metrics = {
                "round_trip_ms": round_trip_ms(lambda n: add.submit(client, n=n).result(timeout=WAIT_S), sizes),
                "one_by_one": job_rate(one_by_one, sizes),
                "batch": job_rate(batch, sizes),
                "commands": command_rate(commands, sizes),
            }
        # The pool has stopped, because nothing consumes the entries of XADD either.
        return metrics | client_cpu(lambda n: add.submit(client, n=n), sizes)
