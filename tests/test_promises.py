"""Every guarantee of docs/reference/guarantees.md has tests, which promises.toml names."""

import ast
import re
import tomllib
from functools import cache
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
PROMISES = tomllib.loads((TESTS / "promises.toml").read_text())


@cache
def all_tests() -> frozenset[str]:
    """Every test function and class."""
    found = set()
    for path in TESTS.rglob("test_*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
                found.add(node.name)
            elif isinstance(node, ast.Assign) and isinstance(target := node.targets[0], ast.Name):
                found.add(target.id)  # a state machine of hypothesis
    return frozenset(name for name in found if name.startswith(("test_", "Test")))


def missing(names: list[str]) -> list[str]:
    return [name for name in names if not ((TESTS.parent / name).exists() if "/" in name else name in all_tests())]


def test_every_guarantee_of_the_page_has_tests() -> None:
    page = (TESTS.parent / "docs" / "reference/guarantees.md").read_text()
    promises = [
        " ".join(text.split()).rstrip(".,:") for text in re.findall(r"^\*\*(.+?)\*\*", page, re.MULTILINE | re.DOTALL)
    ]
    assert promises == list(PROMISES)


@pytest.mark.slow
@pytest.mark.parametrize("promise", PROMISES)
def test_the_tests_of_a_guarantee_exist(promise: str) -> None:
    assert PROMISES[promise]
    assert missing(PROMISES[promise]) == []
