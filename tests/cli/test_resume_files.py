"""Which commands of `job run --resume` run again after a change of files. The commands run without a broker here."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from penstock.capture.inputs import command_directories
from penstock.capture.inputs.command_files import CommandFiles, RunSettings, list_terms
from penstock.cli.jobs.resume_checks import DeclaredFiles, find_changes

pytestmark = pytest.mark.slow

ITEMS = ("jan", "feb", "mar")
FILES = {
    **{f"{item}.txt": f"{item}\n" for item in ITEMS},
    **{f"cases/{item}/input": f"{item}\n" for item in ITEMS},
    "data/a.csv": "1\n",
    "reference.fa": "ACGT\n",
    "out/.keep": "",
    "steps.sh": 'LOG=errors.log\n# cat reference.fa\ncase $1 in *.txt) ;; esac\nsort "$1.txt" >"out/$1" 2>>"$LOG"\n',
    "model.py": 'import sys\nopen("run.log", "a").write(open("reference.fa").read() + sys.argv[1])\n',
    "sim.py": "import sys, constants as c, physics.heat\nfrom physics import flow\n",
    "constants.py": "import os, units\n",
    "units.py": "",
    "physics/__init__.py": "",
    "physics/heat.py": "",
    "physics/flow.py": "from . import (\n    mesh,\n)\nfrom .solvers.direct import *\n",
    "physics/mesh.py": "",
    "physics/limits.py": "",
    "physics/plots.py": 'open("reference.fa")\n',
    "physics/solvers/direct.py": "from .. import limits\n",
    "write.py": 'import sys\nopen(f"out/{sys.argv[1]}.csv", "w").close()\nopen(sys.argv[1] + ".log", "w").close()\n',
    "grid.py": 'import sys\nopen("out/{1}_{0}.csv".format(*sys.argv[1:]), "w").close()\n',
}
PYTHON = f"{sys.executable} -S"


@pytest.fixture(autouse=True)
def in_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def start(template, item, items=ITEMS):
    """Run the command for one item of a list, and return the object that makes its record."""
    commands = {item: shlex.split(template.replace("{}", item)) for item in items}
    common_terms = set.intersection(*(list_terms([*argv, os.getcwd()]) for argv in commands.values()))
    argv = commands[item]
    program = os.path.abspath(shutil.which(argv[0]))
    files = CommandFiles(RunSettings(os.getcwd(), [*common_terms], []), argv, program, os.getcwd(), os.environ)
    subprocess.run(argv, check=True, stdout=subprocess.DEVNULL)
    return files


def list_outdated(records, items=ITEMS):
    changes = find_changes(range(len(records)), dict(enumerate(records)), DeclaredFiles(Path.cwd(), []))
    return {items[index]: name for index, name in changes.items()}


def everything(name):
    return dict.fromkeys(ITEMS, name)


@pytest.mark.parametrize(
    ("template", "change", "expected"),
    [
        ("cat {}.txt", "touch feb.txt", {}),
        ("cat {}.txt reference.fa", "echo T >>reference.fa", everything("reference.fa")),
        ("sed -i.old s/$/!/ {}.txt", "echo more >>feb.txt", {"feb": "feb.txt"}),
        ("gzip {}.txt", "echo new >feb.txt", {"feb": "feb.txt"}),
        ("mv {}.txt {}.done", "rm feb.done", {"feb": "feb.done"}),
        ("sh -c 'sort {}.txt | uniq >{}.out'", "rm jan.out; echo >>mar.out", {"jan": "jan.out", "mar": "mar.out"}),
        ("""sh -c 'cat "$1.txt" >"$1.out"' sh {}""", "echo >jan.txt; rm mar.out", {"jan": "jan.txt", "mar": "mar.out"}),
        ("sh -c 'echo {} >>all'", "echo failed >>all", {}),
        ("""sh -c 'n="$(wc <"$1.txt")"' sh {}""", "echo >jan.txt", {"jan": "jan.txt"}),
        ("sh -c 'echo {} >>all'", "rm all", everything("all")),
        ("sh -c 'echo {} | tee -a all'", "echo failed >>all", {}),
        ("sh -c 'echo {} $((2 * 3))'", "echo >jan.txt", {}),
        ("sh -c 'echo {}; cat data/*.csv'", "echo >data/b.csv", everything("data/*.csv")),
        ("sh steps.sh {}", "echo failed >>errors.log; echo >reference.fa; echo >new.txt", {}),
        ("sh steps.sh {}", "echo >jan.txt; rm out/feb", {"jan": "jan.txt", "feb": "out/feb"}),
        ("sh steps.sh {}", "echo >>steps.sh", everything("steps.sh")),
        (f"{PYTHON} model.py {{}}", "echo failed >>run.log", {}),
        (f"{PYTHON} model.py {{}}", "echo >reference.fa", everything("reference.fa")),
        ("""sh -c 'cp "$1" "${1%.txt}.out"' sh {}.txt""", "rm feb.out", {"feb": "feb.out"}),
        ("""sh -c 'cp "$1" "${1%.txt}"' sh {}.txt""", "rm feb", {"feb": "feb"}),
        ("""sh -c 'cp $1 "out/$(basename "$1" .txt).csv"' sh ./{}.txt""", "rm out/feb.csv", {"feb": "out/feb.csv"}),
        ("""sh -c 'to=$(echo out); cat "$1" reference.fa >$to/x' sh {}.txt""", "echo >jan.txt", {"jan": "jan.txt"}),
        (f"{PYTHON} write.py {{}}", "rm out/jan.csv mar.log", {"jan": "out/jan.csv", "mar": "mar.log"}),
        ("ls . data {}.txt", "echo >other", {}),
        ("ls . data {}.txt", "echo 22 >data/a.csv", everything("data")),
        ("cp {}.txt out", "echo >out/other", {}),
        ("cp -p {}.txt out", "rm out/feb.txt", {"feb": "out/feb.txt"}),
        ("sh -c 'mkdir -p new; cp {}.txt new'", "rm -r new", everything("new")),
        ("sh -c 'cd cases/{} && cp inpu? output'", "echo >cases/feb/plot.png", {}),
        ("sh -c 'cd cases/{} && cp inpu? output'", "echo >cases/feb/input", {"feb": "cases/feb/input"}),
    ],
)
def test_only_the_commands_concerned_run_again(template, change, expected):
    records = [start(template, item).make_record() for item in ITEMS]
    assert list_outdated(records) == {}
    subprocess.run(change, shell=True, check=True)
    assert list_outdated(records) == expected


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("sim.py", "sim constants units heat"),
        ("-m sim", "sim constants units heat"),
        ("-m physics.flow", ""),
        ("-c 'import sys, physics.flow'", ""),
    ],
)
def test_a_command_runs_again_if_a_module_that_it_imports_has_changed(arguments, expected):
    records = [start(f"{PYTHON} {arguments} {{}}", "jan").make_record()]
    noticed = set()
    for name, text in FILES.items():
        Path(name).write_text(f"{text}\n")
        if list_outdated(records):
            noticed.add(Path(name).stem)
        Path(name).write_text(text)
    assert noticed == {"__init__", "flow", "mesh", "direct", "limits", *expected.split()}


def test_a_module_is_found_through_pythonpath(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", "physics")
    records = [start(f"{PYTHON} -c 'import heat' {{}}", "jan").make_record()]
    Path("physics/heat.py").write_text("KELVIN = 1")
    assert list_outdated(records) == {"jan": "physics/heat.py"}


def test_a_module_that_is_edited_during_its_command_is_no_output():
    files = start(f"{PYTHON} sim.py {{}}", "jan")
    Path("units.py").write_text("METRE = 1")
    assert list_outdated([files.make_record()]) == {"jan": "units.py"}


def test_the_computed_outputs_of_a_grid_are_not_confused():
    items = "a a", "a b", "b a", "b b"
    records = [start(f"{PYTHON} grid.py {{}}", item, items).make_record() for item in items]
    assert list_outdated(records, items) == {}
    Path("out/b_a.csv").unlink()
    assert list_outdated(records, items) == {"a b": "out/b_a.csv"}


def test_the_half_written_file_of_another_command_is_no_output():
    files = start("cp {}.txt out", "jan")
    Path("out/feb.part").write_text("half")
    record = files.make_record()
    Path("out/feb.part").unlink()
    assert list_outdated([record]) == {}


def test_a_script_that_is_edited_during_its_command_is_no_output():
    files = start("sh steps.sh {}", "jan")
    Path("steps.sh").write_text("echo corrected")
    assert list_outdated([files.make_record()]) == {"jan": "steps.sh"}


def test_a_shared_input_that_is_edited_during_a_command_is_no_output():
    first = start("cat {}.txt reference.fa", "jan").make_record()
    files = start("cat {}.txt reference.fa", "feb")
    Path("reference.fa").write_text("TT")
    second = files.make_record()
    third = start("cat {}.txt reference.fa", "mar").make_record()
    assert list_outdated([first, second, third]) == {"jan": "reference.fa", "feb": "reference.fa"}


def test_another_program_of_the_same_name_runs_again(monkeypatch):
    for directory in "old", "new":
        Path(directory).mkdir()
        shutil.copy(shutil.which("true"), f"{directory}/simulate")
    monkeypatch.setenv("PATH", os.path.abspath("old"))
    records = [start("simulate {}", "jan").make_record()]
    assert list_outdated(records) == {}
    monkeypatch.setenv("PATH", os.path.abspath("new"))
    assert [*list_outdated(records)] == ["jan"]


def test_a_shared_input_directory_is_not_read_for_every_command(monkeypatch):
    monkeypatch.setattr(command_directories, "PAUSE_FACTOR", 10**9)
    records = [start("ls data {}.txt", "jan").make_record()]
    monkeypatch.setattr(command_directories, "read_tree", None)
    records += [start("ls data {}.txt", item).make_record() for item in ITEMS[1:]]
    Path("data/b.csv").touch()
    assert list_outdated(records) == everything("data")


def test_a_large_pattern_is_not_expanded_for_every_command(monkeypatch):
    monkeypatch.setattr(command_directories, "PAUSE_FACTOR", 10**9)
    monkeypatch.setattr(command_directories, "MATCHES_MAX", 0)
    template = "sh -c 'cat data/*.csv {}.txt'"
    records = [start(template, "jan").make_record()]
    monkeypatch.setattr(command_directories, "glob", None)
    records += [start(template, item).make_record() for item in ITEMS[1:]]
    assert list_outdated(records) == {}
    Path("data/a.csv").write_text("22\n")
    assert list_outdated(records) == everything("data/a.csv")
    Path("data/a.csv").write_text(FILES["data/a.csv"])
    Path("data/b.csv").touch()
    assert list_outdated(records) == everything("data/*.csv")
