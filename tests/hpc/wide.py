"""Tasks for MPI ranks on two hosts. What goes wrong does so on n2, where the supervisor is not."""

import ctypes
import socket
import sys
import time
from pathlib import Path
from typing import Any

import penstock
from penstock import task


@task(queue="waves", name="hosts", ranks="all")
def hosts(comm: Any) -> list[str]:
    return list(comm.allgather(socket.gethostname()))


@task(queue="waves", name="listens", ranks="all")
def listens(comm: Any) -> None:
    """Ends when it is cancelled."""
    job = penstock.current_job()
    job.log(f"{comm.size} ranks wait")
    while not comm.bcast(job.cancelled, root=1):
        time.sleep(0.01)
    sys.stderr.write("it was told\n")


@task(queue="waves", name="fails", ranks="all", max_failures=1)
def fails(comm: Any, how: str) -> None:
    penstock.current_job().progress(0.5, "it begins")
    if socket.gethostname() == "n2":
        if how == "raise":
            raise ValueError("not on n2")
        if how == "crash":
            ctypes.string_at(0)
        if how == "abort":
            comm.Abort(3)
        if how == "command":  # The result of another job can raise this error, which is sent without a traceback.
            raise penstock.CommandFailed("the mesher has failed", exit_code=3, stderr="no mesh")
        time.sleep(600)
    comm.Barrier()


@task(queue="waves", name="slow", ranks="all", max_failures=1)
def slow(comm: Any, seconds: float) -> int:
    time.sleep(seconds)
    return penstock.current_job().attempt


@task(queue="waves", name="spread", batch=True, ranks="all", max_failures=1)
def spread(comm: Any, jobs: list[dict[str, Any]]) -> list[Any]:
    """Jobs that wait for a file to exist, if they name one."""
    comm.Barrier()
    while not all(Path(job.get("gate", "/")).exists() for job in jobs):
        time.sleep(0.01)
    return [[job["n"] * 2, socket.gethostname(), bytes(job.get("size", 0))] for job in jobs]
