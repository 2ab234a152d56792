"""What a program can name in the Python packages `penstock` and `penstock.testing`.

It starts at their `__all__`, and goes on with the classes that annotations name: what a call returns and an attribute
holds is in the hands of users, too. The line of a class that no package exports begins with its name all the same.
"""

import ast
import functools
import importlib
import inspect
import re
import sys
import types
from annotationlib import Format
from collections.abc import Iterator
from enum import Enum
from typing import Any

from .promises import Promise, default

EXPORTING = ("penstock", "penstock.testing")
WITH_CLASSES = tuple(
    f"penstock.{name}"
    for name in ("capture", "client", "common", "compute", "executor", "peers", "protocol", "testing")
)
INTERNAL = "For internal use"
FIXTURES = "penstock.testing.fixtures"
PLAIN = re.compile(r"^(list|tuple|dict|set|int|float|str|bytes|bool|Iterator|Sequence)\b(?!.*\| )")
NAME = re.compile(r"[A-Za-z_]\w*")


def python_names(follows_internal: bool = True) -> Iterator[Promise]:
    """Yield the names. Without `follows_internal`, omit the classes to which only internal members lead."""
    waiting: list[tuple[str, Any]] = []
    for module_name in EXPORTING:
        module = importlib.import_module(module_name)
        prefix = module_name.removeprefix("penstock").lstrip(".")
        waiting += [(f"{prefix}.{name}".lstrip("."), getattr(module, name)) for name in module.__all__]
    names = {thing: name for name, thing in waiting if inspect.isclass(thing)}
    own = _classes()
    fixtures = importlib.import_module(FIXTURES)
    yield from (
        Promise(f"python testing.fixtures.{name}")
        for name, thing in vars(fixtures).items()
        if type(thing).__module__.startswith("_pytest")
    )
    seen = set()
    while waiting:
        name, thing = waiting.pop()
        if name in seen:
            continue
        seen.add(name)
        found = _class(name, thing, names) if inspect.isclass(thing) else _value(name, thing)
        for promise, annotation in found:
            if promise is not None:
                yield promise
            if not follows_internal and promise is not None and _is_internal(thing, promise):
                continue
            for word in NAME.findall(annotation):
                if (held := own.get(word)) is not None and held not in names:
                    names[held] = word
                    waiting.append((word, held))


def _is_internal(owner: Any, promise: Promise) -> bool:
    """Return whether a promise names a member of `owner` whose docstring says that it is for internal use."""
    member = inspect.getattr_static(owner, promise.subject.rpartition(".")[2], None)
    return INTERNAL in " ".join((inspect.getdoc(member) or "").split())


@functools.cache  # all modules are there when it is called first
def _classes() -> dict[str, type]:
    """The classes of the package that have a name for themselves."""
    importlib.import_module("penstock.executor.stages")  # The executor imports this module only on first use.
    found: dict[str, set[type]] = {}
    for module_name, module in [*sys.modules.items()]:
        if module_name.startswith(WITH_CLASSES):
            for name, thing in vars(module).items():
                if inspect.isclass(thing) and thing.__module__.startswith("penstock") and not name.startswith("_"):
                    found.setdefault(name, set()).add(thing)
    return {name: things.pop() for name, things in found.items() if len(things) == 1}


Found = Iterator[tuple[Promise | None, str]]  # with the annotation that leads to other classes


def _class(name: str, thing: type, names: dict[type, str]) -> Found:
    bases = [names.get(base, "" if base.__module__.startswith("penstock") else base.__name__) for base in thing.__mro__]
    kinds = [f"is {base}" for base in bases[1:] if base not in ("", "object", "Generic", "ABC", "Protocol")]
    yield Promise(f"python {name}", *kinds), ""
    if not issubclass(thing, Enum):
        yield from _parameters(f"python {name}", thing)
    owners = [base for base in thing.__mro__ if base.__module__.startswith("penstock")]
    attributes: dict[str, tuple[Any, str]] = {}
    for owner in reversed(owners):
        notes = {key: str(note) for key, note in inspect.get_annotations(owner).items()}
        attributes |= {key: (None, note) for key, note in notes.items()}
        attributes |= {key: (None, note) for key, note in _set_by_methods(owner).items() if key not in attributes}
        attributes |= {key: (value, notes.get(key, "")) for key, value in vars(owner).items()}
    for key, (value, note) in attributes.items():
        if type(value).__name__ == "Guess":  # Older releases lack this class, so it cannot be imported.
            continue  # A name such as `publish` only raises an AttributeError that gives the right name.
        if not key.startswith("_"):
            yield from _value(f"{name}.{key}", value, note)
        elif key.startswith("__") and key in OFFERED and value is not None:
            yield Promise(f"python {name}.{key}"), ""


OFFERED = {  # what `with`, `for`, `await` and so on need
    f"__{word}__" for word in (
        "aenter", "aexit", "aiter", "anext", "await", "bool", "call", "contains", "delitem", "enter", "eq", "exit",
        "float", "getitem", "index", "int", "iter", "len", "lt", "next", "setitem",
    )
}  # fmt: skip


@functools.cache
def _source(module_name: str) -> dict[str, ast.ClassDef]:
    """The classes in the source of a module."""
    tree = ast.parse(inspect.getsource(sys.modules[module_name]))
    return {node.name: node for node in tree.body if isinstance(node, ast.ClassDef)}


@functools.cache
def _set_by_methods(owner: type) -> dict[str, str]:
    """The public attributes that methods of this class set, with their annotations."""
    tree = _source(owner.__module__).get(owner.__name__)
    if tree is None:
        return {}  # a function has made it, as that of named tuples
    found: dict[str, str] = {}
    for function in ast.walk(tree):
        if not isinstance(function, (ast.FunctionDef, ast.AsyncFunctionDef)) or not function.args.args:
            continue
        notes = {arg.arg: ast.unparse(arg.annotation) for arg in _arguments(function.args) if arg.annotation}
        for node in ast.walk(function):
            targets = node.targets if isinstance(node, ast.Assign) else [getattr(node, "target", None)]
            value = getattr(node, "value", None)
            for target in targets:
                for each in target.elts if isinstance(target, ast.Tuple) else [target]:
                    if isinstance(each, ast.Attribute) and isinstance(each.value, ast.Name) and each.value.id == "self":
                        note = ast.unparse(node.annotation) if isinstance(node, ast.AnnAssign) else ""
                        called = ast.unparse(value.func) if isinstance(value, ast.Call) else ""
                        named = notes.get(value.id, "") if isinstance(value, ast.Name) else ""
                        found.setdefault(each.attr, note or named or called)
    return found


def _arguments(arguments: ast.arguments) -> list[ast.arg]:
    return [*arguments.posonlyargs, *arguments.args, *arguments.kwonlyargs]


def _value(name: str, value: Any, note: str = "") -> Found:
    """A function, a property or another attribute."""
    if isinstance(value, (classmethod, staticmethod)):
        value = value.__func__
    if isinstance(value, (property, functools.cached_property)):
        function = value.fget if isinstance(value, property) else value.func
        yield (
            Promise(f"python {name}", "attribute"),
            str(inspect.signature(function, annotation_format=Format.STRING).return_annotation),
        )
    elif isinstance(value, types.FunctionType):
        waits = inspect.iscoroutinefunction(value)
        returned = str(inspect.signature(value, annotation_format=Format.STRING).return_annotation)
        kinds = [f"gives {kind}" for kind in PLAIN.findall(returned)]
        yield Promise(f"python {name}", "function", *["awaitable"] * waits, *kinds), returned
        yield from _parameters(f"python {name}", value)
    else:
        yield Promise(f"python {name}", "attribute"), note


def _parameters(name: str, function: Any) -> Found:
    try:
        parameters = [*inspect.signature(function, annotation_format=Format.STRING).parameters.values()]
    except ValueError, TypeError:
        return
    position = 0
    for parameter in parameters:
        if parameter.name == "self" or (parameter.name.startswith("_") and parameter.default is not parameter.empty):
            continue
        traits = []
        if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
            position += 1
            traits.append(f"position {position}")
        if parameter.kind in (parameter.KEYWORD_ONLY, parameter.POSITIONAL_OR_KEYWORD):
            traits.append("keyword")
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            yield from _others(name, parameter)
            continue
        if parameter.default is parameter.empty:
            traits.append("required")
        else:
            traits.append(default(parameter.default))
        yield Promise(f"{name}({parameter.name})", *traits), ""


def _others(name: str, parameter: inspect.Parameter) -> Found:
    """`*names`, or `**options`, whose names a `TypedDict` lists."""
    unpacked = re.search(r"Unpack\[(?:[\w.]*\.)?(\w+)\]", str(parameter.annotation))
    if unpacked is None:
        yield Promise(f"{name}({'*' if parameter.kind is parameter.VAR_POSITIONAL else '**'})"), ""
        return
    for owner in _classes()[unpacked[1]].__mro__:
        for key in inspect.get_annotations(owner):
            yield Promise(f"{name}({key})", "keyword"), ""
