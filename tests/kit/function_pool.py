"""A real broker with a real pool that runs any function."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from penstock import connect
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.client.jobs.functions import EVERYTHING
from penstock.compute.pool.config import PoolConfig
from penstock.compute.pool.pool import spawn_pool

from .waiting import wait_until


@contextmanager
def function_pool(
    folder: Path, ranks: int, python_path: str = "", tasks: str = "", programs: bool = False, **settings: Any
) -> Iterator[str]:
    """The endpoint of the broker. `folder`: for the files of the pool; `tasks`: a module with tasks; `programs`: the
    pool runs them, too; `settings`: further fields of `PoolConfig`."""
    with PrivateDaemon() as daemon, connect(daemon.endpoint) as client:
        config = PoolConfig(
            daemon.endpoint,
            (),
            tasks,
            ranks=ranks,
            mpi=False,
            allow=(EVERYTHING,),
            allow_commands=programs,
            env={"PYTHONPATH": python_path},
            state_dir=folder,
            **settings,
        )
        pool = spawn_pool(config, log=folder / "pool.log")
        try:
            wait_until(client.pools, "the pool to begin")
            yield daemon.endpoint
        finally:
            pool.stop()
