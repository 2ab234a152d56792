"""Finds the examples on a page of the manual. `reader.py` runs them, and CONTRIBUTING.md says how to write them."""

import re
import textwrap
from pathlib import Path
from typing import NamedTuple

DOCS = Path(__file__).parents[2] / "docs"
PAGES = sorted(str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md"))
# The protocol has no examples to type. tests/protocol/test_protocol_page.py compares it with the code.
MANUAL = [page for page in PAGES if not page.startswith(("internals", "reference/protocol"))]
RECIPES = str(DOCS.parent / "examples/recipes.md")  # Absolute, so that it stays if a test replaces DOCS.
PART = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$|^ *<!--\s(.*?)\s-->$", re.MULTILINE | re.DOTALL)
FILE = re.compile(r"(?:#!.*\n)?# ([\w./-]+\.\w+)( \(continued\))?\n")
NOTES = ("not run: ", "tested by ", "exit ", "background")  # these comments describe the block that follows them


class Block(NamedTuple):
    """A block of code, or a comment for the test. The language of a comment is "comment"."""

    language: str
    text: str
    notes: tuple[str, ...]
    line: int

    def note(self, start):
        return next((note.removeprefix(start) for note in self.notes if note.startswith(start)), None)

    @property
    def is_run(self):
        return self.note("not run: ") is None


def blocks(page):
    text, found, notes = (DOCS / page).read_text(), [], []
    for part in PART.finditer(text):
        line = text.count("\n", 0, part.start()) + 1
        if part[4] is None:
            found.append(Block(part[2], textwrap.dedent(part[3]), tuple(notes), line))
            notes = []
        elif part[4].startswith(NOTES):
            notes.append(part[4])
        else:
            found.append(Block("comment", part[4], (), line))
    return found


def page_test(page):
    """Return the path of the test that runs all examples of a page in its own way, if there is one."""
    found = re.search(r"<!-- page tested by (\S+) -->", (DOCS / page).read_text())
    return found and found[1]


def transcript(block):
    """Return the commands of a console block, each with the output that the page shows."""
    return re.findall(r"^\$ ((?:.*\\\n)*.*)\n((?:(?!\$ ).*\n)*)", block.text, re.MULTILINE)


def all_code(page):
    """Return the Python blocks of a page, except those that are marked as not run."""
    return [block.text for block in blocks(page) if block.language == "python" and block.is_run]


def commands(page):
    """Return the commands of a page, each on one line, except those that are marked as not run."""
    consoles = [block for block in blocks(page) if block.language == "console" and block.is_run]
    return [re.sub(r"\s*\\\n\s*", " ", command) for block in consoles for command, _ in transcript(block)]


def write_file(block, directory):
    """Write a block whose first line names a file, and return its path. Return None for other blocks."""
    if (named := FILE.match(block.text)) is None:
        return None
    path = directory / named[1]
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a" if named[2] else "w") as file:
        file.write(block.text)
    return path


def write_files(page, directory):
    """Write all files of a page into a directory."""
    return [path for block in blocks(page) if block.is_run and (path := write_file(block, directory))]


def write_recipe(name, directory):
    """Write one file of the recipes into a directory, and return its path."""
    (block,) = [block for block in blocks(RECIPES) if block.text.startswith(f"# {name}\n")]
    return write_file(block, directory)
