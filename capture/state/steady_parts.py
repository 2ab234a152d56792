"""Finds what counts in place of a global that *varies* between processes or runs, such as a start time.

The *steady parts* of such a global are the expressions in its definition that do not vary. Each counts where its value
can be found again: as an item, as the attribute that is named like its parameter, or else through the globals that it
reads. So `{"started": time.time(), "rate": 2 * RATE}` counts by its item "rate", and `time.time() + LIMIT` by `LIMIT`.
Such globals are its *inputs*.

A *key* is a tuple of a module's name and the attributes or items that lead to a value.
"""

import ast
import collections
import dataclasses
import sys
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from itertools import takewhile
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Final

from ...common.signatures import read_signature
from ...sources.modules import attributes_of, find_user_modules
from ..code.keys import CALLED, MISSING, Key, has_identity, value_at
from ..code.script import pairs_in, split_dotted_name, top_level
from ..objects.contents import holds_data, is_own_module
from .pool_values import VaryingCode, comes_from_variable, is_varying_call, parse_module
from .reach import assignments_in, uses_of

type _Definition = tuple[Key, ast.expr]  # an expression, after the key of its value

_CONTAINER_NAMES: Final = frozenset({"collections", *collections.__all__, "list", "dict", "set", "int", "float"})


def varies(key: Key) -> bool:
    """Return whether the statement that defines a global derives it from the process or from the moment."""
    assignments = assignments_in(key[0])
    return key[1] in assignments.of_process | assignments.of_moment


def varies_between_runs(key: Key) -> bool:
    """Return whether a global varies even between two runs in one directory."""
    assignments = assignments_in(key[0])
    return key[1] in assignments.of_process | assignments.of_clock


def find_steady_parts(key: Key) -> frozenset[Key]:
    """Return the keys of the steady parts of a value. If nothing in it varies, that is only its own key."""
    identity = _identify(key[0])
    if varies(key) or key[1] in _find_partly_varying(key[0], *identity):
        return _search(key[:2], *identity)
    return frozenset([key])


def is_replaceable(part: Key) -> bool:
    """Return whether a part can be assigned, and its object has derived nothing from it."""
    if len(part) <= 2 or value_at(part) is MISSING:
        return False
    classes = [type(value_at(part[:length])) for length in range(2, len(part))]
    return all(cls in (dict, SimpleNamespace) or _is_plain_dataclass(cls) for cls in classes)


def _is_plain_dataclass(cls: type) -> bool:
    parameters = getattr(cls, "__dataclass_params__", None)
    return parameters is not None and parameters.init and not parameters.frozen and not hasattr(cls, "__post_init__")


def is_filled_later(part: Key) -> bool:
    """Return whether a part is a container that starts with the same items in each process, as `laps=[]` does."""
    definitions = [*_list_definitions(part[0])]
    for length in range(2, len(part)):
        definitions += [item for key, value in definitions if key == part[:length] for item in _split(key, value)]
    expressions = [value for key, value in definitions if key == part]
    names = {node.id for value in expressions for node in ast.walk(value) if isinstance(node, ast.Name)}
    return bool(expressions) and names <= _CONTAINER_NAMES and has_identity(value_at(part))


def may_have_changed(input_key: Key) -> bool:
    """Return whether a difference in an input may have arisen after its module has derived another value from it."""
    is_mutable = len(input_key) > 2 or has_identity(value_at(input_key))
    if is_mutable and not _comes_from_variable(input_key[:2], *_identify(input_key[0])):
        return True
    return any(input_key[1] in _find_written(module, *_identify(module)) for module in find_user_modules())


def _identify(module: str) -> tuple[int, int]:
    """Return numbers that change when a module is replaced or reloaded."""
    return id(sys.modules[module]), id(attributes_of(sys.modules[module]).get("__spec__"))


@lru_cache(maxsize=10_000)
def _comes_from_variable(key: Key, *identity: int) -> bool:
    return comes_from_variable(key)


@lru_cache(maxsize=10_000)
def _find_written(module: str, *identity: int) -> frozenset[str]:
    """Return the globals and attributes that the functions and methods of a module assign to or change."""
    values = [*attributes_of(sys.modules[module]).values()]
    values += [method for value in values if issubclass(type(value), type) for method in vars(value).values()]
    functions = [value for value in values if type(value) is FunctionType and value.__module__ == module]
    return frozenset(name for function in functions for name in uses_of(function.__code__).written)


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
    """Return the steady parts of a global. `results` caches them for each global that this search has visited."""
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
            if len(parts) == len(arguments) + len(keywords):  # No argument is hidden behind a star.
                parts = _list_defaults(type(value)) | parts
            if not isinstance(value, Mapping):
                mixed = _find_mixed_attributes(type(value))
                return [((*key, str(name)), part) for name, part in parts.items() if name not in mixed]
    return [((*key, repr([name])), part) for name, part in parts.items()]


def _list_defaults(cls: type) -> dict[object, ast.expr]:
    """Return a constant expression for each field of a plain dataclass that has a default without a factory."""
    fields = dataclasses.fields(cls) if _is_plain_dataclass(cls) else ()
    return {field.name: ast.Constant(None) for field in fields if field.default is not dataclasses.MISSING}


def _find_mixed_attributes(cls: type) -> set[str]:
    """Return the attributes that a constructor computes from more than the parameter of their name."""
    modules = {base.__module__ for base in cls.__mro__ if is_own_module(base.__module__)}
    names = {base.__name__ for base in cls.__mro__}
    classes = [node for module in modules for node in parse_module(module) if isinstance(node, ast.ClassDef)]
    methods = [node for owner in classes if owner.name in names for node in owner.body]
    return {
        name
        for method in methods
        if isinstance(method, ast.FunctionDef) and method.name in ("__init__", "__post_init__")
        for name in _list_mixed_in(method)
    }


def _list_mixed_in(constructor: ast.FunctionDef) -> Iterator[str]:
    parameters = {node.arg for node in ast.walk(constructor.args) if isinstance(node, ast.arg)}
    assignments = [node for node in ast.walk(constructor) if isinstance(node, ast.Assign)]
    for target, value in (pair for node in assignments for pair in pairs_in(node.targets[0], node.value)):
        if isinstance(target, ast.Attribute):
            nodes = [*ast.walk(value)]
            sources = {node.id for node in nodes if isinstance(node, ast.Name)} & parameters
            if sources - {target.attr} or any(map(is_varying_call, nodes)):
                yield target.attr


def _is_one_item(node: ast.expr) -> bool:
    return not isinstance(node, ast.Starred)


def _list_parameters(function: object) -> list[str]:
    """Return the names of the positional parameters, if this is one of the user's functions or classes."""
    if not callable(function) or not is_own_module(getattr(function, "__module__", None)):
        return []
    try:
        parameters = read_signature(function).parameters.values()
    except TypeError, ValueError:  # There is no signature.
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
