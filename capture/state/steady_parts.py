"""Finds what counts in place of a global that *varies* between processes or runs, such as a start time.

The *steady parts* of such a global are the expressions in its definition that do not vary. Each counts where its value
can be found again: as an item, as the attribute that is named like its parameter, or else through the globals that it
reads. So `{"started": time.time(), "rate": 2 * RATE}` counts by its item "rate", and `time.time() + LIMIT` by `LIMIT`.

A *key* is a tuple of a module's name and the attributes or items that lead to a value.
"""

import ast
import inspect
import sys
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from itertools import takewhile
from types import ModuleType

from ...sources.modules import attributes_of
from ..code.keys import CALLED, MISSING, Key, value_at
from ..code.script import pairs_in, split_dotted_name, top_level
from ..objects.contents import holds_data, is_own_module
from .pool_values import VaryingCode, is_varying_call, parse_module
from .reach import assignments_in

type _Definition = tuple[Key, ast.expr]  # an expression, after the key of its value


def varies(key: Key) -> bool:
    """Return whether the statement that defines a global derives it from the process or from the moment."""
    assignments = assignments_in(key[0])
    return key[1] in assignments.of_process | assignments.of_moment


def find_steady_parts(key: Key) -> frozenset[Key]:
    """Return the keys of the steady parts of a value. If nothing in it varies, that is only its own key."""
    module = sys.modules[key[0]]
    identity = id(module), id(attributes_of(module).get("__spec__"))
    if varies(key) or key[1] in _find_partly_varying(key[0], *identity):
        return _search(key[:2], *identity)
    return frozenset([key])


@lru_cache(maxsize=10_000)
def _find_partly_varying(module: str, *identity: int) -> frozenset[str]:
    """Return the globals that visibly get a varying part. `identity` makes the cache expire with the module."""
    return frozenset(
        key[1]
        for key, value in _list_definitions(module)
        for node in ast.walk(value)
        if is_varying_call(node) or (isinstance(node, ast.Name) and varies((module, node.id)))
    )


@lru_cache(maxsize=10_000)
def _search(key: Key, *identity: int) -> frozenset[Key]:
    """Return the steady parts of a global. `identity` makes the cache expire with the module."""
    return frozenset(_collect(key, VaryingCode(), {}))


def _collect(key: Key, code: VaryingCode, results: dict[Key, set[Key]]) -> set[Key]:
    """Return the steady parts of a global. `results` has those of the globals that this search has visited."""
    if key in results:
        return results[key]
    results[key] = set()  # A definition may read the global that it defines.

    # Split each varying expression into the parts that have keys, and the globals that the rest of it reads.
    steady, varying, inputs = set[Key](), set[Key](), set[Key]()
    pending = [(target, value) for target, value in _list_definitions(key[0]) if target[:2] == key]
    while pending:
        target, value = pending.pop()
        if code.varies(key[0], value):
            varying.add(target)
            parts = [(part_key, part) for part_key, part in _split(target, value) if value_at(part_key) is not MISSING]
            pending += parts
            inputs.update(_list_inputs(key[0], value, skipped={part for _, part in parts}))
        else:
            steady.add(target)

    result = {part for target in steady for part in _exclude(target, varying)}
    for input_key in inputs:
        if code.has_varying_origin(input_key):
            result.update(part for part in _collect(input_key[:2], code, results) if _may_come_from(input_key, part))
        else:
            result.add(input_key)
    results[key] = result
    return result


def _list_definitions(module: str) -> Iterator[_Definition]:
    """Yield what a module assigns to its globals and to their parts, outside functions and classes."""
    for node in top_level(ast.Module(parse_module(module), [])):
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            for target, value in (pair for whole in targets for pair in pairs_in(whole, node.value)):
                if steps := split_dotted_name(target):
                    yield (module, *steps), value


def _split(key: Key, expression: ast.expr) -> list[_Definition]:
    """Return the items or the arguments of an expression, with the keys that their values may have."""
    parts: dict[object, ast.expr] = {}
    value = value_at(key)
    match expression:
        case ast.Dict(names, items):
            parts = {name.value: item for name, item in zip(names, items, strict=True) if type(name) is ast.Constant}
        case ast.List(items) | ast.Tuple(items):
            parts = dict(enumerate(takewhile(_is_one_item, items)))
        case ast.Call(function, arguments, keywords) if holds_data(type(value)):
            parameters = _list_parameters(value_at((key[0], *split_dotted_name(function))))
            parts = dict(zip(parameters, takewhile(_is_one_item, arguments), strict=False))
            parts |= {keyword.arg: keyword.value for keyword in keywords if keyword.arg}
            if not isinstance(value, Mapping):
                return [((*key, str(name)), part) for name, part in parts.items()]
    return [((*key, repr([name])), part) for name, part in parts.items()]


def _is_one_item(node: ast.expr) -> bool:
    return not isinstance(node, ast.Starred)


def _list_parameters(function: object) -> list[str]:
    """Return the names of the positional parameters, if this is one of the user's functions or classes."""
    if not callable(function) or not is_own_module(getattr(function, "__module__", None)):
        return []
    try:
        parameters = inspect.signature(function).parameters.values()
    except TypeError, ValueError, NameError:  # There is no signature, or an annotation cannot be evaluated.
        return []
    return [parameter.name for parameter in parameters if parameter.kind <= parameter.POSITIONAL_OR_KEYWORD]


def _list_inputs(module: str, node: ast.AST, skipped: Collection[ast.AST]) -> Iterator[Key]:
    """Yield the keys of the user's data that an expression reads outside its `skipped` parts."""
    if node in skipped:
        return
    if not (steps := split_dotted_name(node)):
        for child in ast.iter_child_nodes(node):
            yield from _list_inputs(module, child, skipped)
        return

    key = (module, *takewhile(CALLED.__ne__, steps))
    while len(key) > 2 and isinstance(inner := value_at(key[:2]), ModuleType):
        key = (inner.__name__, *key[2:])
    if len(key) > 2 and callable(value_at(key)):  # A method may read any part of its object.
        key = key[:-1]

    value = value_at(key)
    is_data = value is not MISSING and not callable(value) and not isinstance(value, ModuleType)
    if is_data and is_own_module(key[0]) and not key[1].startswith("__") and not _is_from_library(key):
        yield key


def _is_from_library(key: Key) -> bool:
    """Return whether a global is imported from a library, as in `from sys import argv`."""
    imports = (node for node in parse_module(key[0]) if isinstance(node, ast.ImportFrom) and not node.level)
    aliases = (alias for node in imports if not is_own_module(node.module) for alias in node.names)
    return any(key[1] == (alias.asname or alias.name) for alias in aliases)


def _exclude(key: Key, varying: Collection[Key]) -> Iterator[Key]:
    """Yield the keys that cover a value without the `varying` parts that other statements have put there."""
    if key in varying:
        return
    if not any(other_key[: len(key)] == key for other_key in varying):
        yield key
        return

    value = value_at(key)
    if isinstance(value, Mapping):
        steps = [repr([name]) for name in value if type(name) in (str, int)]
    else:
        steps = [*getattr(value, "__dict__", ())]
    for step in steps:
        yield from _exclude((*key, step), varying)


def _may_come_from(key: Key, part: Key) -> bool:
    """Return whether a value may depend on a steady part of its global. Another item of that global does not count."""
    return part[:2] != key[:2] or part[: len(key)] == key or key[: len(part)] == part
