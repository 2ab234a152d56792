"""Measures how the CPU time of commands that take a job array or a filter grows with the number of jobs."""

import resource
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import penstock
from penstock.cli.bench.scale_cases import read_cpu_s
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.cli.local.processes import PENSTOCK

from .loads import end_jobs, expect

JOBS: Final = 200_000  # The number of jobs in the larger run.
FAILED_EACH: Final = 20
TO_PANDAS: Final = """
import sys, penstock
with penstock.connect(sys.argv[-1]) as client:
    client.job_array(sys.argv[2]).to_pandas(wait=False)
"""
# The commands and their expected exit codes. The order matters, because the later commands change the jobs. Exit code 1
# means that some of the jobs have failed.
COMMANDS: Final = {
    "job submit rows --from {table} --label name": 0,
    "to_pandas rows/0-{last}": 0,
    "job wait done/0-{last}": 1,
    "job result done/0-{last}": 1,
    "job result done/0-{last} --csv -": 0,
    "job list done --limit {jobs}": 0,
    "job list done --status dead --limit {jobs}": 0,
    "job list queued --text nothing": 0,
    "job retry done/0-{half}": 0,
    "job retry done --text disk": 0,
    "job forget done/0-{half}": 0,
    "job forget done --until 0s": 0,
    "job cancel queued/0-{half}": 0,
    "job cancel queued --all": 0,
}


def growth(jobs: int) -> Iterator[tuple[str, float, float]]:
    """Yield each command with its CPU time for `jobs // 10` jobs and for `jobs` jobs, including the broker's time."""
    yield from zip(COMMANDS, times_s(jobs // 10), times_s(jobs), strict=True)


def times_s(jobs: int) -> list[float]:
    took_s = []
    with PrivateDaemon() as daemon:
        with penstock.connect(daemon.endpoint) as client:
            end_jobs(client, "done", jobs, FAILED_EACH)
            client.submit_many("queued", ({"n": number} for number in range(jobs)), create=True)
            client.create_queue("rows")
            client.snapshot_node()  # After a snapshot, both runs read everything from disk.
        table = Path(daemon.folder, "rows.csv")
        table.write_text("name;n;x\n" + "".join(f"row {n};{n};{n},5\n" for n in range(jobs)))
        for line, exit_code in COMMANDS.items():
            words = line.format(jobs=jobs, last=jobs - 1, half=jobs // 2, table=table).split()
            program = [sys.executable, "-P", "-c", TO_PANDAS] if words[0] == "to_pandas" else PENSTOCK
            before_s = read_cpu_s(daemon.pid) + _children_s()
            done = subprocess.run([*program, *words, "--endpoint", daemon.endpoint], capture_output=True, check=False)
            expect(f"{line} says {done.stderr[-300:]!r}, exit code", done.returncode, exit_code)
            took_s.append(read_cpu_s(daemon.pid) + _children_s() - before_s)
    return took_s


def _children_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
