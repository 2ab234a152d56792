"""The structure of the source stays easy to read: functions are short, and there are no circular imports."""

import ast
import importlib
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from graphlib import CycleError, TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import pytest
from kit.project import DIRECTORIES, ROOT

pytestmark = pytest.mark.slow


FUNCTION_LINES_MAX = 80


@cache
def sources() -> dict[str, Path]:
    """Every source file, by the name of its module."""
    files = [ROOT / "__init__.py", *(path for folder in DIRECTORIES for path in sorted((ROOT / folder).rglob("*.py")))]
    return {".".join(("penstock", *path.relative_to(ROOT).with_suffix("").parts)): path for path in files}


@cache
def parsed(module: str) -> ast.Module:
    return ast.parse(sources()[module].read_text())


def imported(module: str) -> Iterator[str]:
    """The modules of Penstock that a module imports anywhere, also inside functions and for type checking only."""
    package = module.split(".")[:-1]
    for node in ast.walk(parsed(module)):
        if isinstance(node, ast.ImportFrom):
            start = package[: len(package) - node.level + 1] if node.level else []
            origin = ".".join([*start, *filter(None, [node.module])])
            for alias in node.names:
                for name in (f"{origin}.{alias.name}", f"{origin}.{alias.name}.__init__", origin, f"{origin}.__init__"):
                    if name in sources():
                        yield name
                        break


def test_no_modules_import_each_other_in_a_circle() -> None:
    graph = defaultdict(set)
    for module in sources():
        graph[module] = set(imported(module)) - {module}
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        raise AssertionError(f"circular imports: {' -> '.join(error.args[1])}") from None


def test_each_lazy_module_is_one_that_its_module_imports() -> None:
    """Python ignores a name in `__lazy_modules__` that is misspelled, or whose module has moved."""
    checked = 0
    for module in sources():
        imported_names, lazy_names = set(), set()
        for node in parsed(module).body:
            match node:
                case ast.Import(aliases):
                    imported_names |= {alias.name for alias in aliases}
                case ast.ImportFrom(name, _, level):
                    imported_names.add(resolve_name("." * level + (name or ""), module.rpartition(".")[0]))
                case ast.Assign([ast.Name("__lazy_modules__")], names):
                    lazy_names = {*ast.literal_eval(names)}
        assert lazy_names <= imported_names, module
        checked += len(lazy_names)
    assert checked


def test_the_signatures_of_functions_are_read_with_forward_references() -> None:
    """`inspect.signature` raises NameError if an annotation of the user's names an import under TYPE_CHECKING."""
    use = re.compile(r"inspect\.signature\(|from inspect import .*\bsignature\b")
    users = {module for module, path in sources().items() if use.search(path.read_text())}
    assert users == {"penstock.common.signatures", "penstock.capture.fingerprint"}


@pytest.mark.quick
def test_every_module_can_be_imported() -> None:
    """The adapters need libraries that only the slow tests have, and importing `__main__` would run it."""
    names = [name for name in sources() if not name.startswith("penstock.adapters.") and "__main__" not in name]
    for name in names:
        importlib.import_module(name.removesuffix(".__init__"))
    assert len(names) > 500


def count_lines_of_code(function, source_lines):
    """Return the length of a function without its docstring, its comments and its blank lines."""
    line_numbers = set(range(function.lineno, function.end_lineno + 1))
    if ast.get_docstring(function):
        docstring = function.body[0]
        line_numbers -= set(range(docstring.lineno, docstring.end_lineno + 1))
    lines = [source_lines[number - 1].strip() for number in line_numbers]
    return sum(1 for line in lines if line and not line.startswith("#"))


def test_functions_are_short() -> None:
    lengths = {}
    for module, path in sources().items():
        source_lines = path.read_text().split("\n")
        for node in ast.walk(parsed(module)):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                lengths[f"{module}.{node.name}:{node.lineno}"] = count_lines_of_code(node, source_lines)
    assert {function: length for function, length in lengths.items() if length > FUNCTION_LINES_MAX} == {}
