"""`.ci/bare` runs a command as on a machine that has nothing of ours: tests that silently need more fail there."""

import os
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow


ROOT = Path(__file__).parents[1]
PACKAGES = [line.split() for line in (ROOT / ".ci" / "packages").read_text().splitlines() if line[0] != "#"]
IN_A_CLONE = pytest.mark.skipif(not (ROOT / ".git").exists(), reason="this is no clone of the repository")


def bare(command: str, **variables: str) -> str:
    """What a shell prints there."""
    done = subprocess.run(
        [ROOT / ".ci" / "bare", "sh", "-c", command],
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=True,
    )
    return done.stdout


@IN_A_CLONE
def test_a_bare_machine_has_no_program_that_ci_installs() -> None:
    programs = [program for program, *_ in PACKAGES] + ["sbatch"]
    assert bare(f"for each in {' '.join(programs)}; do command -v $each; done; command -v make").count("\n") == 1


@IN_A_CLONE
def test_a_bare_machine_has_an_empty_home_and_no_variable_of_ours() -> None:
    assert bare("ls -A ~; env | grep -c ^PENSTOCK; true", PENSTOCK_ENDPOINT="tcp://127.0.0.1:1") == "0\n"


@IN_A_CLONE
def test_the_folder_of_a_bare_machine_is_gone_afterwards() -> None:
    assert not Path(bare("pwd").strip()).exists()
