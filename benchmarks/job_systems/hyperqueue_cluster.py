"""HyperQueue with a worker that runs two commands at a time. Its Python package cannot turn on the journal."""

import os
import select
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import hyperqueue
from hyperqueue import Client, Job

from .measure import WAIT_S, WORKERS, Metrics, Sizes, command_rate

# The worker forks its process for every command, so each megabyte of that process slows it down. This program therefore
# imports only the package's compiled extension. It runs the server and the worker until its stdin is closed.
CLUSTER = """
import sys
sys.path[0] = sys.argv[1]
import hyperqueue
cluster = hyperqueue.cluster_start(sys.argv[2])
cluster.add_worker(int(sys.argv[3]))
open(sys.argv[2] + "/signals", "w").write("\\n")
sys.stdin.read()
cluster.stop()
"""


def measure(sizes: Sizes) -> Metrics:
    with TemporaryDirectory() as directory:
        os.mkfifo(Path(directory, "signals"))
        command = [sys.executable, "-S", "-c", CLUSTER, *hyperqueue.__path__, directory, str(WORKERS)]
        with open(Path(directory, "signals"), "r+b", 0) as signals, subprocess.Popen(command, stdin=subprocess.PIPE):

            def wait(failure: str) -> None:
                if not select.select([signals], [], [], WAIT_S)[0]:
                    raise TimeoutError(f"{failure} within {WAIT_S:g} seconds")
                signals.read(1)

            def commands(count: int) -> int:
                job = Job(default_workdir=directory)
                # By default, each command would create two files for its output.
                tasks = [job.program(["true"], stdout=None, stderr=None) for _ in range(count)]
                # HyperQueue's Python client can wait only by polling. So a last task reports the end of the job
                # through the named pipe. It runs only if all the other tasks have succeeded.
                job.program(["sh", "-c", "echo >signals"], deps=tasks, stdout=None, stderr=None)
                client.submit(job)
                wait("HyperQueue's commands did not all succeed")
                return count

            wait("HyperQueue did not start")
            client = Client(directory)
            return {"commands": command_rate(commands, sizes)}
