"""A module with only an MPI task. Rank 1 imports it once the file MODEL_GATE exists, or fails with MODEL_ERROR."""

import os
import time

import numpy as np

from penstock import task

if os.environ.keys() & {"MODEL_GATE", "MODEL_ERROR"}:
    from mpi4py import MPI

    if MPI.COMM_WORLD.rank == 1:
        if "MODEL_ERROR" in os.environ:
            raise RuntimeError(os.environ["MODEL_ERROR"])
        deadline = time.monotonic() + 60
        while not os.path.exists(os.environ["MODEL_GATE"]) and time.monotonic() < deadline:
            time.sleep(0.01)


@task(queue="model", batch=True, ranks="all")
def double(comm, jobs):
    return 2 * np.array([job["n"] for job in jobs])
