"""A plugin of pytest: `demo/futures/test_futures.py` of mpi4py gets executors of Penstock for its `MPIPoolExecutor`."""

import os
import sys
from typing import Self

import cloudpickle
import pytest
from chosen import leave_out
from mpi4py import futures

import penstock

EXCLUDED = {
    "tests other classes of mpi4py, such as MPICommExecutor": [
        "MPICommExecutorTest", "ThreadPoolTest", "ThenTest", "CollectTest", "ComposeTest",
    ],
    "starts processes with options of their own; the processes of a pool are there before the program": [
        "ProcessPoolInitTest", "ProcessPoolBootupTest", "test_mpi_serialized_support",
    ],
    "looks at attributes that are not public": [
        "ProcessPoolShutdownTest.test_shutdown", "test_shutdown_cancel", "test_init_bootup_shutdown",
        "test_context_manager_shutdown", "test_del_shutdown",
    ],
    "cancels a short call behind many others, which a pool may have leased already": [
        "test_submit_cancel", "test_submit_shutdown_cancel", "test_submit_shutdown_cancel_wait",
    ],
    "expects the future, and not submit(), to say that an argument cannot be pickled": [
        "test_bad_pickle", "test_exc_pickle",
    ],
    "expects the traceback of the worker as an exception of mpi4py": ["test_exc_unpickle"],
}  # fmt: skip


class Executor(penstock.Executor):
    """As programs for mpi4py call it: they begin by starting processes, which a pool of Penstock has already."""

    def __init__(self, max_workers: int | None = None) -> None:
        super().__init__(os.environ["PENSTOCK_ENDPOINT"], pickled_results=True)

    def bootup(self, wait: bool = True) -> Self:
        return self


futures.MPIPoolExecutor = Executor


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    cloudpickle.register_pickle_by_value(sys.modules["test_futures"])  # the pool cannot import it
    leave_out(items, EXCLUDED)
