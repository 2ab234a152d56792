"""make bench-peers: one run prints the machine, the version, and the sections that the manual publishes."""

import os
import re
import subprocess
import sys

import pytest
from cells import format_cell
from kit.project import ROOT
from performance import SECTIONS

import penstock


def list_measured_sections(page):
    """Return the headings of the sections that have a cell with a median and a range."""
    _, *sections = (ROOT / "docs" / page).read_text().split("\n## ")
    cell = re.compile(r"\| [^|]+ \([\d.,]+\N{EN DASH}[\d.,]+\)")
    return [section.partition("\n")[0] for section in sections if cell.search(section)]


def test_a_cell_has_the_median_and_the_range():
    assert format_cell([717_449, 90.04, 1_234_567], "/s") == "717,000/s (90.0\N{EN DASH}1,230,000)"
    assert format_cell([0.456, 99.99], " ms") == "50.2 ms (0.46\N{EN DASH}100)"


def test_the_manual_has_the_sections_of_the_run():
    headings = [*SECTIONS]
    assert list_measured_sections("reference/performance.md") == headings[:4]
    assert sorted(list_measured_sections("internals/benchmarks.md")) == sorted(headings[4:])


@pytest.mark.long
def test_a_run_names_the_machine_and_the_version():
    command = [sys.executable, "-P", "-m", "performance", "--rounds=1", "failover"]
    environment = os.environ | {"PYTHONPATH": str(ROOT / "benchmarks")}
    printed = subprocess.check_output(command, env=environment, text=True, timeout=200)
    assert f"- Machine: {os.cpu_count()} cores of " in printed
    assert f"Penstock {penstock.__version__}, Python " in printed
    assert re.search(r"## Failover\n.*\| 3 kills of the primary's process \| [\d.,]+ ms \(", printed, re.DOTALL)
