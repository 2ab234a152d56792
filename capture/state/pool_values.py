"""Finds the globals that are meant to have other values in a shared pool, from the source of the user's modules.

A *key* is a tuple of a module's name and the attributes that lead to a value.
"""

import ast
import sys
from functools import lru_cache
from typing import Final

from ...sources.modules import find_user_modules, sources_of
from ..code.keys import Key
from ..code.variables import VOLATILE

_DIRECTORY_FUNCTIONS: Final = frozenset({"home", "expanduser", "gettempdir"})
_VARIABLE_READERS: Final = frozenset({"environ", "getenv"})
_PLACEHOLDERS: Final[dict[str, object]] = {"None": None, "{}": {}, "[]": [], "set()": set()}  # by their source


def list_pool_names() -> set[str]:
    """Return the names of the globals that come from this process's own directories or variables.

    These are the home and the temporary directory, and the variables that the pool or the batch system sets. A global
    that is computed from such a global counts too, even in another module.
    """
    pool_names = set[str]()
    for source in sources_of(find_user_modules()).values():  # A module comes after the modules that it imports.
        for statement in _parse(source.text):
            if _depends_on_pool(statement, pool_names):
                pool_names |= _list_defined_names(statement)
    return pool_names


def find_placeholders(key: Key) -> list[object]:
    """Return the empty value with which a module defines a global, as in `MODEL = None`, or else an empty list.

    A pool's hooks and its earlier calls may have filled such a global.
    """
    module, name, *attributes = key
    source = sources_of({module: sys.modules[module]}).get(module)
    if source is None or attributes:
        return []

    match [statement for statement in _parse(source.text) if name in _list_defined_names(statement)]:
        case [ast.Assign(value=ast.expr() as value) | ast.AnnAssign(value=ast.expr() as value)]:
            if (text := ast.unparse(value)) in _PLACEHOLDERS:
                return [_PLACEHOLDERS[text]]
    return []


@lru_cache(maxsize=1_000)
def _parse(text: bytes) -> list[ast.stmt]:
    try:
        return ast.parse(text).body
    except SyntaxError, ValueError:  # The file has been edited since its import.
        return []


def _depends_on_pool(statement: ast.stmt, pool_names: set[str]) -> bool:
    nodes = [*ast.walk(statement)]
    names = {node.id for node in nodes if isinstance(node, ast.Name)}
    names |= {node.attr for node in nodes if isinstance(node, ast.Attribute)}
    strings = [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]

    reads_pool_variable = bool(names & _VARIABLE_READERS) and any(map(VOLATILE.match, strings))
    return reads_pool_variable or bool(names & _DIRECTORY_FUNCTIONS) or bool(names & pool_names)


def _list_defined_names(statement: ast.stmt) -> set[str]:
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {statement.name}
    return {node.id for node in ast.walk(statement) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
