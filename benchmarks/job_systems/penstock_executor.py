"""Penstock's `Executor` with its default settings."""

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon

from .measure import Metrics, Sizes, executor_metrics
from .penstock_pool import pool_of


def measure(sizes: Sizes) -> Metrics:
    with (
        PrivateDaemon() as daemon,
        pool_of(daemon, allow=("*",)),
        penstock.connect(daemon.endpoint) as client,
        penstock.Executor(client) as executor,
    ):
        return executor_metrics(executor, sizes)
