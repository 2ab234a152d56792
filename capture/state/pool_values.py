"""Finds the globals that are meant to have other values in a shared pool, from the source of the user's modules.

A *key* is a tuple of a module's name and the attributes that lead to a value. A global has the *origins* of the
top-level statements that define it, and a statement has those of the globals that it uses. A *single* value is a path,
a string, a number or None.
"""

import ast
import random
import sys
from enum import Flag, auto
from functools import lru_cache
from pathlib import PurePath
from types import FunctionType
from typing import Final

from ...sources.ambient import VOLATILE
from ...sources.modules import attributes_of, find_user_modules, sources_of
from ..code.constants import ATOMS
from ..code.keys import CACHE, Key, value_at
from ..code.script import split_dotted_name
from .reach import MOMENT_FUNCTIONS, PROCESS_FUNCTIONS

_PLACEHOLDERS: Final[dict[str, object]] = {"None": None, "{}": {}, "[]": [], "set()": set()}  # by their source


class _Origin(Flag):
    POOL_VARIABLE = auto()  # a variable that the pool or the batch system sets
    OTHER_VARIABLE = auto()
    ENVIRONMENT = auto()  # all variables at once, as in `dict(os.environ)`
    SET = auto()  # the items of a set, in their order
    CHANCE = auto()  # the name of the program, or a position in a set
    PROCESS = auto()  # the process or the moment, such as a pid or the time
    RANDOM = auto()


_NO_ORIGIN: Final = _Origin(0)
_VARYING: Final = _Origin.PROCESS | _Origin.POOL_VARIABLE | _Origin.CHANCE | _Origin.RANDOM


class VaryingCode:
    """Tells which expressions and globals in the user's modules are meant to differ between processes."""

    def __init__(self) -> None:
        self._origins = _trace_origins()

    def varies(self, module: str, expression: ast.expr) -> bool:
        return bool(_VARYING & _find_origin(module, expression, self._origins))

    def has_varying_origin(self, key: Key) -> bool:
        return bool(_VARYING & self._origins.get(key[:2], _NO_ORIGIN))


def is_varying_call(node: ast.AST) -> bool:
    """Return whether a node calls a function whose result depends on the process or on the moment."""
    match node:
        case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)):
            return bool(PROCESS_FUNCTIONS.fullmatch(name) or MOMENT_FUNCTIONS.fullmatch(name))
    return False


def comes_from_variable(key: Key) -> bool:
    """Return whether the definition of a global reads an environment variable that the pool does not set."""
    return _Origin.OTHER_VARIABLE in _trace_origins().get(key[:2], _NO_ORIGIN)


def is_pool_value(key: Key) -> bool:
    """Return whether a global is a single value that comes only from variables that the pool sets."""
    origin = _trace_origins().get(key[:2], _NO_ORIGIN) & ~_Origin.PROCESS
    return origin == _Origin.POOL_VARIABLE and _is_single(value_at(key))


def may_differ_by_chance(key: Key) -> bool:
    """Return whether a global may differ between two processes that have the same settings."""
    origin = _trace_origins().get(key[:2], _NO_ORIGIN)
    may_hold_environment = _Origin.ENVIRONMENT in origin and not _is_single(value_at(key))
    return may_hold_environment or bool(origin & (_Origin.POOL_VARIABLE | _Origin.CHANCE))


def find_placeholders(key: Key) -> list[object]:
    """Return the empty value with which a module defines a global, as in `MODEL = None`, or else an empty list.

    A pool's hooks and its earlier calls may have filled such a global.
    """
    module, name, *attributes = key
    if attributes:
        return []

    match [statement for statement in parse_module(module) if name in _list_defined_names(statement)]:
        case [ast.Assign(value=ast.expr() as value) | ast.AnnAssign(value=ast.expr() as value)]:
            if (text := ast.unparse(value)) in _PLACEHOLDERS:
                return [_PLACEHOLDERS[text]]
    return []


def parse_module(module: str) -> list[ast.stmt]:
    """Return the statements of an imported module, or an empty list if its source cannot be read."""
    source = sources_of({module: sys.modules[module]}).get(module)
    return _parse(source.text) if source else []


@lru_cache(maxsize=1_000)
def _parse(text: bytes) -> list[ast.stmt]:
    try:
        return ast.parse(text).body
    except SyntaxError, ValueError:  # The file has been edited since its import.
        return []


def _is_single(value: object) -> bool:
    return type(value) in ATOMS or issubclass(type(value), PurePath)


def _trace_origins() -> dict[Key, _Origin]:
    """Return the origins of the globals in the user's modules, for those that have any."""
    origins: dict[Key, _Origin] = {}
    for module, source in sources_of(find_user_modules()).items():  # A module comes after the modules that it imports.
        namespace = attributes_of(sys.modules.get(module))
        for statement in _parse(source.text):
            origins |= _find_imported_origins(module, statement, origins)
            origin = _find_origin(module, statement, origins)
            if not origin:
                continue
            for name in _list_defined_names(statement):
                origins[module, name] = origins.get((module, name), _NO_ORIGIN) | origin
                # Only some parts of a compound value may be the pool's, so what is taken from it is not certainly so.
                value = namespace.get(name)
                is_compound = not _is_single(value) and type(value) not in (FunctionType, CACHE)
                if is_compound and _Origin.POOL_VARIABLE in origin:
                    origins[module, name] |= _Origin.CHANCE
    return origins


def _find_imported_origins(module: str, statement: ast.stmt, origins: dict[Key, _Origin]) -> dict[Key, _Origin]:
    """Return the origins of the globals that a statement imports with `from`."""
    namespace = attributes_of(sys.modules.get(module))
    aliases = [alias for node in ast.walk(statement) if isinstance(node, ast.ImportFrom) for alias in node.names]
    imported: dict[Key, _Origin] = {}
    for alias in aliases:
        for (owner, name), origin in origins.items():
            new_name = alias.asname or name
            if alias.name in (name, "*") and namespace.get(new_name) is attributes_of(sys.modules.get(owner)).get(name):
                imported[module, new_name] = origin
    return imported


def _find_origin(module: str, code: ast.AST, origins: dict[Key, _Origin]) -> _Origin:
    """Return the origins of a statement or an expression, given those of the globals that are defined before it."""
    nodes = [*ast.walk(code)]
    origin = _find_variable_origin(nodes)
    if any(map(is_varying_call, nodes)):
        origin |= _Origin.PROCESS
    if any(_is_draw(module, node) for node in nodes):
        origin |= _Origin.RANDOM
    for node in nodes:
        match node:
            case ast.Set() | ast.SetComp() | ast.Call(func=ast.Name(id="set" | "frozenset")):
                origin |= _Origin.SET
            case ast.Subscript(value=ast.Name(id="argv") | ast.Attribute(attr="argv"), slice=ast.Constant(value=0)):
                origin |= _Origin.CHANCE
            case ast.Call(func=ast.Name(id="enumerate" | "zip") | ast.Attribute(value=ast.Constant(), attr="join")):
                if any(_Origin.SET in _find_origin(module, argument, origins) for argument in node.args):
                    origin |= _Origin.CHANCE
            case ast.Name() | ast.Attribute():
                origin |= origins.get(_resolve(module, node), _NO_ORIGIN)

    if any(isinstance(node, ast.Name) and node.id == "sorted" for node in nodes):
        origin &= ~_Origin.SET
    return origin


def _is_draw(module: str, node: ast.AST) -> bool:
    """Return whether a node calls a function of a module for random numbers."""
    if not isinstance(node, ast.Call) or not (names := split_dotted_name(node.func)):
        return False
    is_of_generator = len(names) == 1 and isinstance(value_at((module, *names, "__self__")), random.Random)
    return is_of_generator or not {"random", "secrets"}.isdisjoint(names)


def _find_variable_origin(nodes: list[ast.AST]) -> _Origin:
    """Return which kinds of environment variables these nodes read."""
    readers = {node for node in nodes if _is_variable_reader(node)}
    origin = _NO_ORIGIN
    for node in nodes:
        match node:
            case (
                ast.Subscript(value=reader, slice=name)
                | ast.Call(func=ast.Attribute(value=reader, attr="get" | "setdefault") | reader, args=[name, *_])
                | ast.Compare(left=name, comparators=[reader])
            ) if reader in readers:
                readers.remove(reader)
                origin |= _classify_variable(name, nodes)
    if readers:  # These are not asked for one variable.
        origin |= _Origin.ENVIRONMENT
    return origin


def _is_variable_reader(node: ast.AST) -> bool:
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name in ("environ", "getenv")
    return False


def _classify_variable(name: ast.expr, statement_nodes: list[ast.AST]) -> _Origin:
    """Return the origin of a variable. If its name is computed, it may be any string in its statement."""
    candidates = [name] if isinstance(name, ast.Constant) else statement_nodes
    if any(isinstance(node, ast.Constant) and VOLATILE.match(str(node.value)) for node in candidates):
        return _Origin.POOL_VARIABLE
    return _Origin.OTHER_VARIABLE


def _resolve(module: str, node: ast.Name | ast.Attribute) -> Key:
    """Return the key of the global that `NAME` or `package.module.NAME` means in a module, or else an empty tuple."""
    names = split_dotted_name(node)
    namespace = attributes_of(sys.modules.get(module))
    for name in names[:-1]:
        namespace = attributes_of(namespace.get(name))
    if not names or not namespace:
        return ()
    return str(namespace.get("__name__")), names[-1]


def _list_defined_names(statement: ast.stmt) -> set[str]:
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {statement.name}
    return {node.id for node in ast.walk(statement) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
