"""Tasks that show in which MPI world they run."""

import contextlib
import functools
import os

from mpi4py import MPI

from penstock import around_job, task

KEPT = MPI.COMM_WORLD
RANK = KEPT.rank if "READ_RANK_AT_IMPORT" in os.environ else None


@functools.cache
def remembered_size():
    return MPI.COMM_WORLD.size


def work(comm, how="comm"):
    size = comm.allreduce(1)
    if how == "kept":
        size = KEPT.allreduce(1)
    elif how == "remembered":
        size = remembered_size()
    elif how == "caught":
        with contextlib.suppress(Exception):
            size = MPI.COMM_WORLD.Get_size()
    elif how == "window":
        MPI.Win.Allocate(8, comm=KEPT).Free()
    elif how == "leak":
        for _ in range(300):
            MPI.COMM_SELF.Dup()
    elif how == "unread":
        size = comm.sendrecv(size, comm.rank)
        work.request = comm.isend(-1, comm.rank)
    return {"size": size, "pid": os.getpid()}


one, two, three = (task(queue="work", name=str(ranks), ranks=ranks)(work) for ranks in (1, 2, 3))

if "HOOK_USES_WORLD" in os.environ:

    @around_job
    def wait_for_all(job):
        yield
        MPI.COMM_WORLD.Barrier()
