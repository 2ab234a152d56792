"""Tasks that run until the test creates a file: so nothing depends on how fast this machine is."""

import socket
import time
from pathlib import Path
from typing import Any

import penstock
from penstock import task


def wait_for(gate: str) -> str:
    """Returns the host."""
    while not Path(gate).exists():
        time.sleep(0.01)
    return socket.gethostname()


@task(queue="waves", name="plain")
def plain(gate: str) -> str:
    return wait_for(gate)


@task(queue="waves", name="collective", ranks=2)
def collective(comm: Any, gate: str) -> list[str]:
    return list(comm.allgather(wait_for(gate)))


@task(queue="waves", name="saving")
def saving(gate: str) -> Any:
    """Saves something at the end of its pool, and returns what an earlier attempt has saved."""
    job = penstock.current_job()
    while not Path(gate).exists():
        if job.ending:
            job.save("half of it")
            raise penstock.Interrupted
        time.sleep(0.05)
    return job.saved
