"""make bench-peers: it measures the brokers that are installed, and reports the others."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from brokers import __main__ as brokers
from brokers.measure import Figures
from brokers.penstock_node import Penstock
from click.testing import CliRunner

import penstock

BENCHMARKS = Path(brokers.__file__).parents[1]


@pytest.mark.long
@pytest.mark.slow
def test_a_broker_that_is_installed_is_measured_and_gets_its_row() -> None:
    command = [
        sys.executable,
        "-P",
        "-m",
        "brokers",
        "--only=penstock,replicated",
        "--rounds=1",
        "--seconds=0.2",
        "--details",
    ]
    environment = {**os.environ, "PYTHONPATH": str(BENCHMARKS)}
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=environment, check=False)
    assert done.returncode == 0, done.stderr
    table, disk, details = done.stdout.split("\n\n")
    for head, line, single, replicated in map(str.splitlines, (table, details)):
        assert single.startswith("| Penstock ")
        assert replicated.startswith("| Penstock, three nodes ")
        assert single.count("|") == replicated.count("|") == head.count("|") == line.count("|")
    assert " 0.00/s " not in table
    assert f"({penstock.__version__}) |" in table
    assert "LMDB commits" in disk


@pytest.mark.long
def test_a_broker_that_is_not_installed_is_left_out_with_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(brokers, "program_path", lambda name: None)
    result = CliRunner().invoke(brokers.main, ["--only", "penstock"])
    assert result.exit_code == 0
    assert "penstock is left out: the program penstock is not installed" in result.output


def test_an_unknown_broker_is_a_usage_error() -> None:
    result = CliRunner().invoke(brokers.main, ["--only", "kafka"])
    assert result.exit_code == 2
    assert "there is no broker 'kafka'; brokers are penstock, " in result.output


def test_ratios_to_redis_are_medians_within_rounds_and_above_one_is_faster() -> None:
    ours = [Figures(10 * slow, 4, 6, 1.0, 50, 2.0, 9, 9) for slow in (1, 2, 100)]
    redis = [Figures(5 * slow, 1, 2, 0.5, 100, 0.5, 1, 1) for slow in (1, 2, 3)]
    assert brokers._ratios(Penstock(), ours, redis) == "| Penstock | 2.00 | 4.00 | 3.00 | 0.50 | 0.50 | 0.25 |"
