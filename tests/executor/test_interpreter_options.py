"""The workers of a private executor run with the options of the program's interpreter."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import sys, penstock

def options(_=None):
    return sys.flags.optimize, sys.warnoptions, sys._xoptions

with penstock.Executor.local(max_workers=1, max_tasks_per_child=1) as executor:
    found = [*executor.map(options, range(2)), executor.options(ranks=2).submit(options).result()]
print([each == options() for each in found])
"""


@pytest.mark.long
def test_the_first_worker_its_replacement_and_mpi_ranks_get_the_options(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-O", "-Wignore::FutureWarning", "-Xutf8", "program.py"]
    assert subprocess.check_output(command, cwd=tmp_path, text=True, timeout=200) == "[True, True, True]\n"
