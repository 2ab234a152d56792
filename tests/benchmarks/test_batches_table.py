"""make bench-peers: the table of MPI batches."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from batches.works import WORKS


@pytest.mark.long
def test_a_row_has_penstock_and_both_controls():
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2] / "benchmarks")}
    command = [sys.executable, "-P", "-m", "batches", "--rounds=1", "fixed"]
    assert subprocess.check_output(command, env=environment, text=True, timeout=120).count("/s (") == 3


def test_results_in_the_wrong_order_are_not_timed():
    with pytest.raises(RuntimeError, match="wrong or missing"):
        WORKS["fixed"].measure(lambda jobs: [job["n"] + 1 for job in reversed(jobs)])
