"""Measures the CPU time of starting: `import` for a client's imports, and `first_result` for `penstock up`."""

import ctypes
import json
import resource
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

import psutil

IMPORTS = 5
PR_SET_CHILD_SUBREAPER = 36
PENSTOCK = [sys.executable, "-m", "penstock.cli"]
IMPORT = """
from time import process_time
began_s = process_time()
from penstock import connect, task
print(process_time() - began_s)
"""
MODULE = """
from penstock import task

@task(queue="squares")
def square(x: int) -> int:
    return x * x
"""


def import_s() -> float:
    return median(float(subprocess.check_output([sys.executable, "-P", "-c", IMPORT])) for _ in range(IMPORTS))


def descendants_s() -> float:
    """Return the CPU time of all processes that descend from this process, including those that have exited."""
    while True:
        try:
            running_s = sum(sum(each.cpu_times()[:4]) for each in psutil.Process().children(recursive=True))
        except psutil.NoSuchProcess:  # Its time has moved to its parent, so the sum has to start again.
            continue
        return running_s + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def first_result_s() -> float:
    """Return the CPU time of `penstock up` and `penstock job submit --wait` until the result is printed."""
    before_s = descendants_s()
    # The console is left out, because it needs a fixed port and the first result does not wait for it.
    command = [*PENSTOCK, "--json", "up", "--tasks", "squares", "--listen", "tcp://127.0.0.1:*", "--no-web"]
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "squares.py").write_text(MODULE)
        with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, text=True) as up:
            try:
                endpoint = next(json.loads(line)["endpoint"] for line in up.stdout or () if line.startswith("{"))
                submit = [*PENSTOCK, "--endpoint", endpoint, "job", "submit", "squares", '{"x": 3}', "--wait"]
                result = subprocess.check_output(submit, cwd=directory, timeout=60)
                assert json.loads(result) == 9, result
                return descendants_s() - before_s
            finally:
                up.terminate()


# Adopt orphans, so that the time of a process still counts after its parent has exited.
if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
    sys.exit("cannot become a subreaper")
measure = {"import": import_s, "first_result": first_result_s}[sys.argv[1]]
compiled = Path(f"{sys.argv[1]}.compiled")  # Each revision has its own working directory.
if not compiled.exists():
    measure()  # The first run of a revision compiles its modules.
    compiled.touch()
json.dump({"cpu_ms": measure() * 1000}, sys.stdout)
