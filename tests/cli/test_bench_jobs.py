"""The cases of `penstock bench` with pools, with few and short jobs."""

import json
from dataclasses import replace
from typing import Any

import pytest

from penstock.cli.bench.job_cases import COLUMNS, JOB_CASES, compute_ideal_s

pytestmark = pytest.mark.slow


@pytest.mark.long
def test_the_cases_with_jobs_measure_pools_and_leave_nothing_behind(shell: Any) -> None:
    shell = replace(shell, limit_s=shell.limit_s * len(JOB_CASES))  # Each case gets the time of one command.
    done = shell("bench", "--cases", "jobs", "--messages", "200", "--seconds", "100ms", "--json")
    assert done.returncode == 0, done.stderr
    rows = {row["case"]: row for row in map(json.loads, done.stdout.splitlines())}
    assert [*rows] == [*JOB_CASES]
    assert all(set(columns) <= set(rows[case]) for case, columns in COLUMNS.items())
    assert min(rows[case]["rate"] for case in ("plain_jobs", "batch_jobs", "millisecond_jobs", "calls", "crashes")) > 0
    assert min(rows[case]["over_ideal"] for case in ("long_jobs", "wide_jobs", "mixed_jobs", "late_pool")) >= 1
    assert (rows["crashes"]["done"], rows["crashes"]["distinct"]) == (196, 196)
    assert not [each for each in shell.json("queue", "list") if each["name"].startswith("bench-")]


@pytest.mark.long
def test_mpi_batches_are_measured_beside_plain_batches_and_mpi4py_futures(shell: Any) -> None:
    (row,) = shell.json("bench", "--cases", "mpi_batches", "--messages", "100")
    assert row["jobs"] == 300
    assert all(row[column] > 0 for column in ("rate", *COLUMNS["mpi_batches"]))


@pytest.mark.long
def test_collective_jobs_are_measured_beside_one_mpiexec_each(shell: Any) -> None:
    (row,) = shell.json("bench", "--cases", "collective_jobs", "--messages", "20")
    assert (row["jobs"], row["over_mpiexec"] > 0) == (60, True)


def test_the_ideal_makespan_counts_the_ranks_that_come_later() -> None:
    assert compute_ideal_s(8, 2.0, [0.0] * 4) == 4.0
    assert compute_ideal_s(5, 2.0, [0.0] * 4) == 4.0
    assert compute_ideal_s(4, 2.0, [0.0, 3.0]) == 6.0
