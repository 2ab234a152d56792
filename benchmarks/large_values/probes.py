"""Measures what one large result costs: the memory of all processes, and the time that another client has to wait."""

import multiprocessing
from multiprocessing.connection import Connection
from pathlib import Path
from time import monotonic

import psutil
from job_systems.measure import WAIT_S
from job_systems.systems import TRIAL_S

import penstock
from penstock.cli.bench.scale_cases import read_cpu_s

from .cases import Runner, results

PAUSE_S = 0.002


def peak_memory(runner: Runner, mb: int) -> float:
    """Return the sum of how far the resident memory of each process grew at its peak, in sizes of the result."""
    processes = [psutil.Process(), *psutil.Process().children(recursive=True)]

    def total_kb(field: str) -> int:
        lines = (line for process in processes for line in Path(f"/proc/{process.pid}/status").read_text().splitlines())
        return sum(int(line.split()[1]) for line in lines if line.startswith(field))

    before_kb = total_kb("VmRSS:")
    results(runner, range(1, 2), mb)
    return (total_kb("VmHWM:") - before_kb) / (1024 * mb)


def longest_wait_ms(runner: Runner, mb: int) -> float:
    """Return the most CPU time that the broker used during one request of another client."""
    context = multiprocessing.get_context("spawn")
    here, there = context.Pipe()
    # The other client has its own process, so that it never waits for this interpreter's lock.
    context.Process(target=_other_client, args=(*runner.broker, there), daemon=True).start()
    there.close()
    here.recv()
    try:
        results(runner, range(2, 3), mb)
    finally:
        here.send("stop")
    return 1000 * float(here.recv())


def _other_client(endpoint: str, broker_pid: int, parent: Connection) -> None:
    longest_s, end_s = 0.0, monotonic() + TRIAL_S
    with penstock.connect(endpoint, retry_for=WAIT_S) as client:
        parent.send("ready")
        while not parent.poll(PAUSE_S) and monotonic() < end_s:
            before_s = read_cpu_s(broker_pid)
            client.describe("ramps")
            longest_s = max(longest_s, read_cpu_s(broker_pid) - before_s)
    parent.send(longest_s)


PROBES = {"memory": peak_memory, "wait": longest_wait_ms}
