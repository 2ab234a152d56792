"""Reads what the top-level statements of the script or notebook have done to the modules that it imports.

Workers do not run these statements. Comparing the state of every library instead would take too long, and would find
many differences that do not matter.
"""

from __future__ import annotations

import ast
import re
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from .constants import ATOMS
from .modules import attributes_of, loaded_modules
from .surroundings import script

Key = tuple[str, ...]  # the name of a module, followed by the names of the attributes that lead to a value
MISSING: Final[Any] = object()
# Objects of these types are pickled by name, or their identity does not matter.
WITHOUT_HOME: Final = (*ATOMS, tuple, frozenset, range, type, ModuleType, FunctionType, BuiltinFunctionType)
_SETTER: Final = re.compile(r"(set|register|enable|disable)(_\w+|[A-Z]\w+)?|use|update|configure|define|\w*seed\w*")
_SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Lambda)


class Call(NamedTuple):
    """A statement that only calls a function. `is_certain` is false if it is in a branch or a loop."""

    names: Key
    node: ast.Call
    is_certain: bool


class _Facts(NamedTuple):
    imported: list[str]
    unused: list[str]  # the modules that are imported only for their side effects
    assigned: list[Key]  # the dotted names that are assigned to, such as `config.K`
    called: list[Key]
    setters: list[Call]


def has_identity(value: object) -> bool:
    """Return whether a copy of the value could behave differently from the value itself."""
    return not issubclass(type(value), WITHOUT_HOME)


def value_at(key: Key) -> Any:
    """Return the value with this key, or MISSING. An attribute that a class inherits counts as missing."""
    value = sys.modules.get(key[0], MISSING)
    for name in key[1:]:
        if issubclass(type(value), type | ModuleType):
            value = (attributes_of(value) or vars(value)).get(name, MISSING)
        elif value is not MISSING:
            try:
                value = getattr(value, name)
            except Exception:  # A property can raise anything.
                return MISSING
    return value


def home_of(value: object) -> Key | None:
    """Return the module and the name from which the script has imported an object, or None if it has not."""
    key = _homes(len(sys.modules), len(_cells())).get(id(value))
    return key if key is not None and value_at(key) is value else None


def assigned_keys() -> list[Key]:
    """Return the attributes of imported things that the script assigns to, or whose items it assigns to."""
    keys = (key_of(names) for facts in _all_facts() for names in facts.assigned)
    return [*dict.fromkeys(key for key in keys if key is not None and len(key) > 1)]


def setter_calls() -> Iterator[tuple[Key, Call]]:
    """Yield the statements so far that look as if they change a setting, each with the key of its function."""
    every, line = _all_facts(), _current_line()
    for facts in every:
        for call in facts.setters:
            if (facts is not every[-1] or call.node.lineno < line) and (key := key_of(call.names)):
                yield key, call


def called_keys() -> list[Key]:
    """Return the imported functions that the script calls anywhere."""
    return [*filter(None, map(key_of, {names for facts in _all_facts() for names in facts.called}))]


def seeds_at_top_level() -> set[str]:
    """Return the packages whose functions the script has called with a seed so far, such as "numpy"."""
    calls = (key for key, call in setter_calls() if "seed" in key[-1] and (call.node.args or call.node.keywords))
    return {key[0].partition(".")[0] for key in calls}


def imported_modules() -> tuple[list[str], set[str]]:
    """Return the modules that the script has imported, and those among them whose names it never uses."""
    every = _all_facts()
    imported = [name for facts in every for name in facts.imported if name in sys.modules]
    # A notebook usually imports in one cell what it uses in another.
    unused = {*every[0].unused} if len(every) == 1 else {*_facts("\n".join(_cells())).unused}
    return [*dict.fromkeys(imported)], unused


def arguments_of(call: Call) -> tuple[list[Any], dict[str, Any]] | None:
    """Return the arguments of a call if they are literals or imported things, and otherwise None."""

    def evaluate(node: ast.expr) -> Any:
        if not (names := dotted(node)):
            return ast.literal_eval(node)
        if (value := value_at(("__main__", *names))) is MISSING:
            raise ValueError(names)
        return value

    with suppress(ValueError, TypeError):
        if call.is_certain and all(each.arg for each in call.node.keywords):
            return [*map(evaluate, call.node.args)], {str(it.arg): evaluate(it.value) for it in call.node.keywords}
    return None


def key_of(names: Key) -> Key | None:
    """Return the key for a dotted name of the script, or None if the name does not start at something imported."""
    root = value_at(("__main__", names[0]))
    key: Key | None = None
    if issubclass(type(root), ModuleType):
        key = (root.__name__,)
    elif isinstance(root, type | FunctionType | BuiltinFunctionType):
        key = (str(root.__module__), *root.__qualname__.split("."))
    if key is None or value_at(key) is not root:
        key = home_of(root)
    if key is None or key[0] == "__main__":
        return None
    for name in names[1:-1]:
        inner = value_at((*key, name))
        key = (inner.__name__,) if type(inner) is ModuleType and inner.__name__ in sys.modules else (*key, name)
    return (*key, *names[1:][-1:])


def dotted(node: ast.AST) -> Key:
    """Return the names in an expression such as `a.b.c`, or nothing for another expression."""
    if isinstance(node, ast.Attribute):
        return (*names, node.attr) if (names := dotted(node.value)) else ()
    return (node.id,) if isinstance(node, ast.Name) else ()


def top_level(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes that are outside functions and classes, in the order of the source."""
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, _SCOPES):
            yield child
            yield from top_level(child)


@lru_cache(maxsize=1)
def _homes(modules: int, cells: int) -> dict[int, Key]:
    homes: dict[int, Key] = {}
    for name in (*loaded_modules(), *imported_modules()[0]):
        for attribute, value in [*attributes_of(sys.modules.get(name)).items()] if name != "builtins" else ():
            if has_identity(value) and not attribute.startswith("__"):
                homes.setdefault(id(value), (name, attribute))
    return homes


def _cells() -> list[str]:
    cells = attributes_of(sys.modules.get("__main__")).get("_ih")  # IPython keeps the cells here, as plain Python.
    return cells if type(cells) is list else []


def _all_facts() -> list[_Facts]:
    return [*map(_facts, _cells())] or [_facts(main.text if (main := script()) else "")]


def _current_line() -> int:
    """Return the line that the script or the notebook's cell is running."""
    frame, line = sys._current_frames().get(threading.main_thread().ident or 0), sys.maxsize
    while frame is not None:
        if frame.f_globals is attributes_of(sys.modules.get("__main__")) and frame.f_code.co_name == "<module>":
            line = frame.f_lineno
        frame = frame.f_back
    return line


@lru_cache(maxsize=10_000)
def _facts(text: str | bytes) -> _Facts:
    facts = _Facts([], [], [], [], [])
    try:
        tree = ast.parse(text)
    except (SyntaxError, ValueError):  # A cell with a mistake has not run.
        return facts
    guards = [it for it in tree.body if isinstance(it, ast.If) and "__name__ == '__main__'" in ast.unparse(it.test)]
    certain = {id(it) for block in (tree.body, *(each.body for each in guards)) for it in block}
    used = {it.id for it in ast.walk(tree) if isinstance(it, ast.Name)}
    for node in top_level(tree):
        match node:
            case ast.Import(aliases):
                facts.imported.extend(it.name for it in aliases)
                facts.unused.extend(it.name for it in aliases if not it.asname and it.name.split(".")[0] not in used)
            case ast.ImportFrom(str(module), aliases, 0):
                facts.imported.extend([module, *(f"{module}.{it.name}" for it in aliases)])
                facts.unused.extend(f"{module}.{it.name}" for it in aliases if (it.asname or it.name) not in used)
            case ast.Expr(ast.Call(function) as call) if (names := dotted(function)) and _SETTER.fullmatch(names[-1]):
                facts.setters.append(Call(names, call, id(node) in certain))
    for node in ast.walk(tree):  # The values are read later, so it does not matter whether a statement has run.
        if isinstance(node, ast.Call):
            facts.called.extend(filter(None, [dotted(node.func)]))
        elif isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
            while isinstance(node, ast.Subscript):
                node = node.value
            facts.assigned.extend(filter(None, [dotted(node)]))
    return facts
