"""make bench-peers: the table of MPI batches."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from batches.works import WORKS

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_a_row_has_both_kinds_of_task_and_both_controls():
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2] / "benchmarks")}
    command = [sys.executable, "-P", "-m", "batches", "--rounds=1", "fixed"]
    assert subprocess.check_output(command, env=environment, text=True, timeout=120).count("/s (") == 4


@pytest.mark.parametrize("name", WORKS)
def test_results_in_the_wrong_order_are_not_timed(name):
    work = WORKS[name]._replace(count=2, call_s=0)
    assert work.measure(work.call) > 0
    with pytest.raises(RuntimeError, match="wrong or missing"):
        work.measure(lambda jobs: work.call(jobs[::-1]))
