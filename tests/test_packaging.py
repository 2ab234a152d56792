"""The package can be built and installed, and has all its files."""

import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from kit.project import DIRECTORIES, PYPROJECT, ROOT, SHIPPED

import penstock
import penstock.client
from penstock.cli.common.exit_codes import USAGE

IN_A_CLONE = pytest.mark.skipif(not (ROOT / ".git").exists(), reason="this is no clone of the repository")


def tracked(*options: str) -> list[str]:
    return subprocess.check_output(["git", "ls-files", "-z", *options], cwd=ROOT, text=True).split("\0")[:-1]


def is_in_image_context(name: str) -> bool:
    """Apply .dockerignore, whose patterns match from the root, and also match all below a directory."""
    wild = {"**/": "(.*/)?", "*": "[^/]*"}
    for line in (ROOT / ".dockerignore").read_text().splitlines():
        assert not line.startswith("!"), "this test knows no exceptions"
        pattern = "".join(wild.get(part) or re.escape(part) for part in re.split(r"(\*\*/|\*)", line))
        if re.fullmatch(f"{pattern}(/.*)?", name):
            return False
    return True


@pytest.mark.slow
@IN_A_CLONE
def test_a_wheel_with_every_file_is_built_from_what_dockerignore_lets_through(tmp_path: Path) -> None:
    files = [name for name in tracked("--cached", "--others", "--exclude-standard") if (ROOT / name).exists()]
    for name in filter(is_in_image_context, files):
        (tmp_path / "context" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / "context" / name)
    assert not (tmp_path / "context" / "tests").exists()
    pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--no-build-isolation"]
    subprocess.run([*pip, "--wheel-dir", tmp_path, tmp_path / "context"], check=True)
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        found = {name for name in archive.namelist() if ".dist-info/" not in name}
    assert found == {f"penstock/{name}" for name in files if name.split("/")[0] in SHIPPED}


@IN_A_CLONE
def test_the_checkout_has_no_link_so_that_any_tool_can_copy_it() -> None:
    assert [name for name in tracked() if (ROOT / name).is_symlink()] == []


def test_every_package_in_the_root_is_shipped() -> None:
    assert sorted(path.parent.name for path in ROOT.glob("*/__init__.py")) == DIRECTORIES
    assert {*PYPROJECT["tool"]["ruff"]["lint"]["flake8-tidy-imports"]["banned-api"]} > {*DIRECTORIES}


def test_every_name_of_the_client_is_in_the_public_api() -> None:
    assert {*penstock.client.__all__} | {"task", "NotFound", "login", "__version__"} < {*penstock.__all__}
    assert not {"client", "compute", "VERSION"} & {*penstock.__all__}


@pytest.mark.parametrize("package", [penstock, penstock.client])
def test_type_checkers_see_the_names_that_are_imported_on_first_use(package) -> None:
    source = Path(package.__file__).read_text().replace("_typing.TYPE_CHECKING", "True")
    eager = {"__name__": package.__name__, "__package__": package.__name__}
    exec(source, eager)
    public = {name: value for name, value in eager.items() if name[0] != "_" and name != "VERSION"}
    assert public == {name: getattr(package, name) for name in package.__all__ if name != "__version__"}


@pytest.mark.parametrize(
    ("code", "unwanted"),
    [
        ("from penstock import connect, task", {"asyncio", "zmq", "penstock.client.client"}),
        ("import penstock.compute.rank.worker_process", {"asyncio", "zmq", "penstock.client.client"}),
        ("import penstock.cli.commands.daemon, penstock.compute.pool.config", {"zmq", "penstock.peers.commands"}),
        ("import penstock.broker.daemon.loop", {"asyncio", "penstock.client.client"}),
    ],
)
@pytest.mark.slow
def test_a_process_imports_only_what_it_needs(code, unwanted) -> None:
    script = f"{code}; import sys; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-P", "-c", script], capture_output=True, text=True, check=True).stdout
    assert not unwanted & {*modules.split()}


@pytest.mark.slow
def test_no_folder_with_code_lacks_an_init() -> None:
    for name in DIRECTORIES:
        for path in (ROOT / name).rglob("*.py"):
            assert (path.parent / "__init__.py").exists(), path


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


@pytest.mark.slow
def test_nobody_is_advised_to_install_what_no_index_has() -> None:
    folders = (*DIRECTORIES, "benchmarks", "deploy", "docs", "examples", "tests")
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
    extras = PYPROJECT["project"]["optional-dependencies"]
    listed = re.findall(r"^\| `(\w+)` \|", (ROOT / "docs" / "start/install.md").read_text(), re.M)
    assert sorted(listed) == sorted(extras)
