"""Tasks that run the functions of `programs.py`."""

import os
import runpy
import socket
import subprocess
import time
from pathlib import Path

import programs

from penstock import current_job, task


@task(queue="programs", name="run", ranks=2, max_failures=1, time_limit=120)
def run(comm, name, x):
    return [getattr(programs, name)(x), os.getpid()]


@task(queue="programs", name="run_batch", batch=True, ranks=3, max_failures=1, time_limit=120)
def run_batch(comm, jobs):
    shares = [[comm.bcast(getattr(programs, job["name"])(job["x"])) for job in each] for each in comm.allgather(jobs)]
    return shares[comm.rank]


@task(queue="programs", name="plain", max_failures=1)
def plain(name, x):
    return getattr(programs, name)(x)


@task(queue="programs", name="finish_late", max_failures=1, time_limit=120)
def finish_late():
    Path("began").touch()
    while not current_job().ending:
        time.sleep(0.01)
    time.sleep(3)  # Open MPI ends a process within two seconds after its helper daemon has got SIGTERM.


@task(queue="programs", name="launch", max_failures=1)
def launch(line):
    return subprocess.check_output(line, shell=True, text=True)


@task(queue="programs", name="announce", ranks=2, max_failures=1)
def announce(comm, x):
    if x < 0 and comm.rank == 1:
        raise ValueError("before the broadcast")
    heard = programs.solver().announce(x)
    return x < 0 or comm.gather(heard)


@task(queue="programs", name="meet", ranks=2, max_failures=1, time_limit=120)
def meet(comm, directory, processes):
    """Wait until this many processes run the task at once, and return the host and the GPUs of each rank."""
    Path(directory, f"{socket.gethostname()}-{os.getpid()}").touch()
    while len(os.listdir(directory)) < processes:
        time.sleep(0.01)
    return comm.gather([socket.gethostname(), os.environ.get("CUDA_VISIBLE_DEVICES")])


@task(queue="programs", name="script", ranks=2, max_failures=1, time_limit=120)
def script(comm, directory):
    os.chdir(directory)
    runpy.run_path("script.py", run_name="__main__")
    return os.getpid()
