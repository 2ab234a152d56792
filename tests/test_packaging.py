"""pyproject.toml lists every folder that is a package: a folder that is not listed is missing in the wheel only."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from penstock.cli.common.exit_codes import USAGE

ROOT = Path(__file__).parents[1]
FOLDERS = ("adapters", "alloc", "broker", "cli", "client", "compute", "peers", "testing", "web")


def test_the_listed_packages_are_the_folders_with_code() -> None:
    packages = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["packages"]
    folders = {path.parent.relative_to(ROOT) for name in FOLDERS for path in (ROOT / name).rglob("__init__.py")}
    assert sorted(packages) == sorted(["penstock", *(".".join(("penstock", *folder.parts)) for folder in folders)])


def test_type_checkers_find_an_editable_installation() -> None:
    """They look for a folder that is called `penstock`, in the only one that is added to the Python path."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    assert settings["package-dir"] == {"": "src"}
    assert (ROOT / "src" / "penstock").samefile(ROOT)


def test_a_link_that_git_has_written_as_a_text_is_made_anew(tmp_path: Path) -> None:
    """git on Windows does so. The build backend needs the link, and runs before everything else."""
    for file, text in (("src/penstock", ".."), ("setuptools/__init__.py", ""), ("setuptools/build_meta.py", "")):
        (tmp_path / file).parent.mkdir(exist_ok=True)
        (tmp_path / file).write_text(text)
    (tmp_path / "src" / "linked_build.py").write_text((ROOT / "src" / "linked_build.py").read_text())
    environment = {"PYTHONPATH": f"{tmp_path / 'src'}:{tmp_path}"}
    subprocess.run([sys.executable, "-c", "import linked_build"], env=environment, cwd=tmp_path, check=True)
    assert (tmp_path / "src" / "penstock").samefile(tmp_path)


def test_no_folder_with_code_lacks_an_init() -> None:
    for name in FOLDERS:
        for path in (ROOT / name).rglob("*.py"):
            assert (path.parent / "__init__.py").exists(), path


def test_the_root_has_no_module_but_those_of_the_package_itself() -> None:
    assert sorted(path.name for path in ROOT.glob("*.py")) == ["__init__.py", "__main__.py"]


@pytest.mark.slow
@pytest.mark.parametrize("module", ["penstock", "penstock.cli"])
def test_python_runs_the_package_as_the_command(module: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", module]
    shown = subprocess.run([*command, "queue", "--help"], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert shown.stdout.startswith("Usage: penstock queue [OPTIONS]")
    wrong = subprocess.run([*command, "queue", "nope"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (wrong.returncode, wrong.stderr) == (
        USAGE,
        "error: No such command 'nope'.\nhint: see penstock queue --help\n",
    )


def names_without_a_place(text: str) -> list[str]:
    """What `pip install` would look for in the public index, where `penstock` is another project."""
    commands = re.findall(r"pip install ([^`#&|;\n]*)", text)
    # A name counts unless it is a part of a path, or a URL follows it.
    name = re.compile(r"(?<![\w/.-])penstock(?:[-_.]broker)?(?:\[[^\]]*\])?(?! @ |[\[\w/.-])")
    return [found[0] for command in commands for found in name.finditer(command)]


def test_nobody_is_advised_to_install_what_no_index_has() -> None:
    folders = (*FOLDERS, "benchmarks", "deploy", "docs", "examples", "tests")
    texts = [path for name in folders for path in (ROOT / name).rglob("*") if "__pycache__" not in path.parts]
    for path in [*texts, *ROOT.glob("*")]:
        if path.is_file() and path != Path(__file__):
            assert names_without_a_place(path.read_text(errors="replace")) == [], path


def test_which_names_need_a_place() -> None:
    assert names_without_a_place("pip install 'penstock-broker[web]' x") == ["penstock-broker[web]"]
    assert names_without_a_place("pip install -U penstock\npip install penstock_broker") == [
        "penstock",
        "penstock_broker",
    ]
    assert names_without_a_place("pip install 'penstock-broker[web] @ git+https://HOST/penstock.git'") == []
    assert names_without_a_place("`pip install '/path/to/penstock[mpi]'`, then penstock") == []
    assert names_without_a_place("pip install 'penstock_broker-VERSION-py3-none-any.whl[mpi]'") == []


def test_the_page_about_the_installation_lists_all_extras() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    listed = re.findall(r"^\| `(\w+)` \|", (ROOT / "docs" / "installation.md").read_text(), re.M)
    assert sorted(listed) == sorted(set(extras) - {"dev", "release", "check"})  # these are for developers
