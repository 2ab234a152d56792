"""What the documents and the examples of a release import from modules below `penstock`."""

import importlib
import re
from collections.abc import Iterator
from pathlib import Path

from .lists import read_lists
from .promises import Promise

IMPORT = re.compile(r"\bfrom (penstock\.[\w.]+) import (\w+(?:, \w+)*)")


def imports() -> Iterator[Promise]:
    """Those of this release, and those in the lists of others, as far as they are there."""
    package = Path(importlib.import_module("penstock").__file__ or "").resolve().parent
    documents = [package / "README.md", *(package / "docs").rglob("*.md"), *(package / "examples").rglob("*.py")]
    found = {
        f"import {module} {name}"
        for path in documents
        for module, names in IMPORT.findall(path.read_text(encoding="utf-8"))
        for name in names.split(", ")
    }
    found |= {line for lines in read_lists().values() for line in lines if line.startswith("import ")}
    yield from (Promise(line) for line in found if _works(*line.split()[1:]))


def _works(module: str, name: str) -> bool:
    if module.startswith("penstock.adapters.django"):  # It needs a Django project, as its own tests have.
        return False
    try:
        return hasattr(importlib.import_module(module), name)
    except ModuleNotFoundError:
        return False
