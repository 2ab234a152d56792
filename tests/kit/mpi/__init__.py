"""Compares the answers of MPI programs in a pool with their answers under mpiexec."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).parent
BIN = Path(sys.executable).parent
# The numbers of ranks for each program. After the programs in CLEAN, a world can run the next job.
CLEAN = {
    "constants": (1, 2, 3, 4), "compiled": (2, 3), "ring": (1, 3), "halves": (3, 4), "grid": (2, 3),
    "cancelled_receive": (2,), "own_start_and_end": (2, 2), "worker_pool": (2, 3),
}  # fmt: skip
UNTIDY = {
    "first_answer": 3, "compiled_first_answer": 3, "first_answer_on_a_copy": 3, "open_receive": 2,
    "compiled_open_receive": 2, "unheard_collective": 2, "attached_buffer": 2, "compiled_end": 2,
    "unequal_roots": 2, "unequal_collectives": 2, "other_serializer": 2, "fatal_errors": 2,
}  # fmt: skip
SIZES = CLEAN | {"first_answer": (3, 3), "compiled_first_answer": (3, 3)}
RUNS = [(name, ranks, 5 + 10 * index) for name, sizes in SIZES.items() for index, ranks in enumerate(sizes)]
# These runs need UltraNest, which takes a minute to compile. Only the long tier installs it.
SAMPLER_RUNS = [("nested_sampling", 2, 5), ("nested_sampling", 2, 15)]


def install(directory, compiler=BIN / "mpicc"):
    """Copy the programs and their tasks into a directory, and compile the library and the program `solver`."""
    for name in ("programs.py", "program_tasks.py"):
        shutil.copy(HERE / name, directory)
    for options in (["-shared", "-fPIC", "-o", "solver.so"], ["-o", "solver"]):
        subprocess.run([compiler, HERE / "solver.c", *options], cwd=directory, check=True)


def under_mpiexec(shell, mpiexec, runs=RUNS):
    """Return the answer of each run. `shell` runs a command and returns its output."""
    # The exit code is ignored, because MPICH sometimes fails to finalize if a program has left a message unread.
    line = "{} -n {} {} programs.py {} {} >&2; cat answer.json && rm answer.json"
    return {
        (name, ranks, x): json.loads(shell(line.format(mpiexec, ranks, sys.executable, name, x)))
        for name, ranks, x in runs
    }


def in_pool(client, runs=RUNS):
    """Submit all runs at once, and return the answer of each run."""
    jobs = [client.submit("programs", {"name": name, "x": x}, task="run", ranks=ranks) for name, ranks, x in runs]
    return {run: job.result(200)[0] for run, job in zip(runs, jobs, strict=True)}
