"""The documents are true: commands, options, make targets, links, files and functions that they name exist."""

import ast
import re
import shlex
import subprocess
from pathlib import Path

import click
import pytest
from kit.project import DIRECTORIES, PYPROJECT, ROOT

import penstock
from penstock.cli.main import cli

pytestmark = pytest.mark.slow


DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md")])
NAMES = [str(path.relative_to(ROOT)) for path in DOCUMENTS]
PAGE = re.compile(r"\bdocs/\w|\w\.md\b")
# Users see the docstrings of these parts, too.
OPEN = {"adapters", "cli", "client", "executor", "testing", "api", "errors.py", "__init__.py"}
MACHINE = re.compile(r"/work/|/tmp/\w|/root/|/home/\w|\.\./shared|https?://(?:localhost|127\.)")


def commands(text: str) -> list[str]:
    """Return the `penstock` commands in console blocks, in indented lines and in inline code."""
    text = re.sub(r"\\\n\s*", "", text)
    lines = re.findall(r"^\w*\$ (.*)", text, re.MULTILINE)
    lines += re.findall(r"^    (.*)", re.sub(r"```.*?```", "", text, flags=re.DOTALL), re.MULTILINE)
    lines += "".join(re.findall(r"```sh\n(.*?)```", text, re.DOTALL)).splitlines()
    lines += re.findall(r"`([^`\n]+)`", text)
    found = [re.split(r"\s{2,}#|\s#\s", line)[0] for line in lines]
    return [
        part.strip() for line in found for part in re.split(r"[|;]|&&", line) if part.strip().startswith("penstock ")
    ]


def resolve(command: str) -> None:
    """Raise KeyError if a verb, AssertionError if an option of `command` does not exist."""
    words = shlex.split(command.replace("...", ""))[1:]
    node: click.Command = cli
    while isinstance(node, click.Group) and words and not words[0].startswith("-"):
        node = node.commands[words.pop(0)]
    known = {name for option in node.params for name in (*option.opts, *option.secondary_opts)} | {
        "--help",
        "--version",
    }
    own = words[: words.index("--")] if "--" in words else words  # the rest belongs to the program of `job run`
    for word in own:
        if word.startswith("-") and word != "-":
            assert word.split("=")[0] in known, f"{command}: no option {word}"


@pytest.mark.parametrize("name", NAMES)
def test_commands_in_documents_exist_with_their_options(name: str) -> None:
    for command in commands((ROOT / name).read_text()):
        resolve(command)


def test_commands_that_the_console_advises_exist() -> None:
    texts = [re.sub(r"{{.*?}}", "x", path.read_text()) for path in (ROOT / "web" / "templates").glob("*.html")]
    advised = [command for text in texts for command in re.findall(r"<code>(penstock [^<]*)</code>", text)]
    assert advised
    for command in advised:
        resolve(command)


def strings(path: Path) -> list[str]:
    """What users can see of a source file: all strings but the docstrings of the inside."""
    if path.suffix != ".py":
        return [path.read_text()]
    nodes = [*ast.walk(ast.parse(path.read_text()))]
    inside = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    if OPEN & {*path.relative_to(ROOT).parts[:-1], path.name if path.parent in (ROOT, ROOT / "common") else ""}:
        inside = set()
    return [
        node.value
        for node in nodes
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in inside
    ]


def test_no_text_that_users_see_names_a_page() -> None:
    """An installed package has no docs/: say it in place, or name a command."""
    files = [
        path for name in DIRECTORIES for path in (ROOT / name).rglob("*") if path.suffix in (".py", ".html", ".js")
    ]
    files += [ROOT / "__init__.py", ROOT / "daemon.toml"]
    naming = [path for path in files if PAGE.search(path.read_text())]
    assert naming, "the comments of the source name pages"
    assert [(str(path), text) for path in naming for text in strings(path) if PAGE.search(text)] == []


def test_the_readme_shows_commands_at_all() -> None:
    assert len(commands((ROOT / "README.md").read_text())) > 8
    with pytest.raises(KeyError):
        resolve("penstock queue frobnicate")
    with pytest.raises(AssertionError):
        resolve("penstock status --frob")


def test_every_introduction_describes_penstock_in_the_same_words() -> None:
    description = PYPROJECT["project"]["description"].removeprefix("A ")
    pages = [(ROOT / name).read_text() for name in ("README.md", "docs/README.md", "docs/site/mkdocs.yml")]
    for text in (*pages, penstock.__doc__, cli.help):
        assert description in " ".join(text.split()[:50])


def test_each_row_of_the_readme_has_medians_of_one_section_of_the_performance_page() -> None:
    figure = r"\d[\d,.]*(?:/s| ms)"
    sections = (ROOT / "docs/reference/performance.md").read_text().split("\n## ")
    medians = [{*re.findall(rf"\| ({figure}) \(", section)} for section in sections]
    table = (ROOT / "README.md").read_text().split("## Speed")[1].split("##")[0]
    rows = re.findall(r"^\| \w.*", table, re.MULTILINE)
    assert 0 < len(rows) <= 8
    for row in rows:
        shown = {*re.findall(figure, row)}
        assert len(shown) > 1, row
        assert any(shown <= section for section in medians), row


@pytest.mark.parametrize("name", NAMES)
def test_documents_name_no_paths_of_a_machine(name: str) -> None:
    assert MACHINE.findall((ROOT / name).read_text()) == []


@pytest.mark.parametrize("name", NAMES)
def test_links_lead_to_files_that_exist(name: str) -> None:
    for target in re.findall(r"\]\(([^)#]+)\)", (ROOT / name).read_text()):
        if "://" not in target:
            assert (ROOT / name).parent.joinpath(target).exists(), target


@pytest.mark.parametrize("name", NAMES)
def test_source_files_and_functions_that_a_document_names_exist(name: str) -> None:
    text = (ROOT / name).read_text()
    for path in re.findall(rf"`((?:{'|'.join(DIRECTORIES)}|benchmarks|docs|examples|tests)/[^`]*)`", text):
        assert (ROOT / path).exists(), path
    for symbol, path in re.findall(r"`([\w.]+)`\s+\(`([\w/]+\.py)`\)", text):  # `Node.turn` (`broker/node/node.py`)
        for part in symbol.split("."):
            assert re.search(rf"^ *(?:class|def) {part}\b", (ROOT / path).read_text(), re.MULTILINE), (
                f"{symbol}: {path}"
            )


def test_every_folder_with_code_is_on_the_architecture_page() -> None:
    text = (ROOT / "docs" / "internals/architecture.md").read_text()
    names = {path.parent.name for name in DIRECTORIES for path in (ROOT / name).rglob("__init__.py")}
    assert [name for name in sorted(names) if f"{name}/`" not in text] == []


def make_targets() -> set[str]:
    rules = re.findall(r"^([a-z][\w -]*):(?!=)", (ROOT / "Makefile").read_text(), re.MULTILINE)
    return {name for names in rules for name in names.split()}


def test_make_targets_in_documents_exist() -> None:
    for path in DOCUMENTS:
        for target in re.findall(r"(?:^    |`)make ([\w-]+)", path.read_text(), re.MULTILINE):
            assert target in make_targets(), f"{path.name}: make {target}"


def test_make_help_explains_every_target() -> None:
    printed = subprocess.run(["make", "-s", "help"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    explained = set(re.findall(r"^  ([\w-]+) +\S", printed, re.MULTILINE))
    assert explained == make_targets()
