"""`penstock alloc` without a batch manager: settings, reasons and scripts."""

from pathlib import Path
from typing import Any

import pytest

from penstock.alloc import agent

from .conftest import Here

pytestmark = pytest.mark.slow


SETTINGS = """
manager = "slurm"
queue = ["sim=3", "post"]
tasks = "my_tasks"
time = "1h"
max-nodes = 20
setup = "module load python"
options = ["--partition=main", "--account=x"]
"""


@pytest.fixture
def table(name: str) -> str:
    """A table for one test, as an option."""
    return f"--table=allocators.{name}"


def test_an_allocator_from_a_file_to_its_end(
    here: Here, table: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agent, "check_program", lambda name: None)  # it has no allocations, so no program is called
    file = tmp_path / "sim.toml"
    file.write_text(SETTINGS)
    assert here.ok("alloc", "list", table) == ""
    assert "there is no allocator sim" in here("alloc", "explain", "sim", table).stderr
    (added,) = here.json("alloc", "add", "sim", "--from", str(file), "--max-nodes", "30", table)
    assert added == {
        "name": "sim",
        "state": "active",
        "queues": ["sim=3", "post"],
        "working": 0,
        "waiting": 0,
        "max_nodes": 30,
    }
    script = here.ok("alloc", "script", "sim", table).splitlines()
    assert {"#SBATCH --partition=main --account=x", "module load python", "export PENSTOCK_TOKEN=..."} <= {*script}
    here.ok("job", "submit", "post", "{}", "--time-limit", "4h")
    assert [each["code"] for each in here.json("alloc", "explain", "sim", table)] == ["no_agent", "no_fit"]
    assert here.json("alloc", "list", table)[0]["jobs"] == 1
    here.ok("alloc", "pause", "sim", table)
    assert here.json("alloc", "explain", "sim", table)[1]["code"] == "paused"
    here.ok("alloc", "resume", "sim", table)
    assert here.json("alloc", "show", "sim", table)[0]["allocations"] == []
    here.ok("alloc", "delete", "sim", "--yes", table)
    here.ok("alloc", "agent", "--once", table)
    assert here.ok("alloc", "list", table) == ""


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (["add", "a b", "--time", "1h"], 2, "the name of an allocator is 'a b'"),
        (["add", "a", "--time", "90s"], 2, "--time is only 1m30s"),
        (["add", "a", "--time", "1h", "--partition=main"], 2, "after --, such as: -- --partition=main"),
        (["add", "a", "--time", "1h", "--nodes", "11"], 2, "--max-nodes is 10"),
        (["add", "a", "--time", "1h", "--manager", "pbs"], 2, "cpus is missing"),
        (["add", "a", "--time", "1h", "--", "--nodes=3"], 2, "options has --nodes=3"),
        (["add", "a", "--time", "1h", "--pool", "'"], 2, "a quotation mark is missing"),
        (["add", "a", "--time", "1h", "--scope", "psh:x"], 2, "'psh:x' has no right"),
        (["show", "nobody"], 3, "there is no allocator nobody"),
        (["log", "nobody"], 2, "give NAME/TAG"),
        (["log", "nobody/1"], 3, "there is no allocator nobody"),
    ],
)
def test_what_is_wrong_is_named(here: Here, table: str, words: list[str], code: int, text: str) -> None:
    here.ok("table", "create", table.removeprefix("--table="))
    defaults: list[Any] = ["--queue", "q", "--manager", "slurm"] if words[0] == "add" else []
    done = here("alloc", words[0], *defaults, *words[1:2], table, *words[2:])
    assert (done.returncode, text in done.stderr) == (code, True), done.stderr
