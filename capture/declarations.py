"""Finds the declarations of a script's class that its digest leaves out, but on which a result may depend.

Each addition to a fingerprint makes stored calls run again. So a declaration counts only if the call's code can see it,
and a class without such declarations keeps the digest that it had in 0.8.0. That release also sent some classes
incompletely, so those classes get a mark, and their wrong results are not reused.
"""

import os
from collections.abc import Iterator, Set
from enum import Enum, Flag
from types import CodeType, FunctionType
from typing import Any, Final

from .code.hints import EVALUATORS, read_annotations

_READS_HINTS: Final = EVALUATORS | {"__annotations__"}
_READS_DOCSTRINGS: Final = frozenset({"__doc__", "getdoc", "json_schema", "model_json_schema"})
_READS_ATTRIBUTES: Final = frozenset({"vars", "__dict__"})
_DECORATORS: Final = (
    "validators", "field_validators", "root_validators", "model_validators", "field_serializers", "model_serializers",
)  # fmt: skip


def is_generated(code: CodeType) -> bool:
    """Return whether `dataclasses` or attrs has written a method. Its names say nothing about the user's code."""
    return code.co_qualname.startswith("__create_fn__") or code.co_filename.startswith("<attrs")


def drop_random_hash(code: CodeType) -> CodeType:
    """Remove the number that attrs writes into `__hash__`, if it differs in each run of the program."""
    is_of_attrs = code.co_name == "__hash__" and code.co_filename.startswith("<attrs")
    if not is_of_attrs or os.environ.get("PYTHONHASHSEED", "").isdigit():
        return code
    # Even the instructions depend on that number's sign. The names say which fields are hashed.
    stable_fields = {name: getattr(code, name) for name in ("co_name", "co_qualname", "co_names", "co_firstlineno")}
    return (lambda: None).__code__.replace(**stable_fields)


def list_declarations(cls: Any, names: Set[str], had_copies: bool) -> list[object]:
    """Return what code with these variable and attribute names may see of a class, beyond its attributes.

    These are its annotations, docstring and pydantic decorators, and its enum members or the order of its attributes.
    `had_copies` says that 0.8.0 sent the class with copies of the markers of `dataclasses`, such as `MISSING`. If that
    matters to the code, the string "markers" is added, so that the results of that release are not reused.
    """
    declarations = [*_list_descriptions(cls, names), *_list_decorators(cls)]
    if issubclass(cls, Enum):
        declarations += _list_members(cls, names)
    else:
        declarations += _list_order(cls, names)
    if had_copies and _uses_markers(cls, names):
        declarations.append("markers")
    return declarations


def has_factory(cls: type) -> bool:
    """Return whether a class is a dataclass with a `default_factory`."""
    return any(callable(field.default_factory) for field in getattr(cls, "__dataclass_fields__", {}).values())


def _list_descriptions(cls: Any, names: Set[str]) -> Iterator[object]:
    """Yield the annotations and the docstring of a class, if code with these names may read them."""
    has_fields = hasattr(cls, "__dataclass_fields__") or "__pydantic_fields__" in vars(cls)
    if names & _READS_HINTS and not has_fields:  # Fields already count with their annotations.
        yield from read_annotations(cls).items()
    is_signature = str(cls.__doc__).startswith(f"{cls.__name__}(")  # A generated docstring may contain addresses.
    if names & _READS_DOCSTRINGS and cls.__doc__ and not is_signature:
        yield cls.__doc__


def _list_decorators(cls: Any) -> Iterator[object]:
    """Yield the arguments of pydantic's decorators. Their functions are ordinary attributes."""
    decorators = vars(cls).get("__pydantic_decorators__")
    for kind in _DECORATORS:
        for decorator in getattr(decorators, kind, {}).values():
            options = [getattr(decorator.info, name, None) for name in ("fields", "mode", "when_used")]
            yield kind, decorator.cls_var_name, options


def _list_members(cls: Any, names: Set[str]) -> Iterator[object]:
    """Yield a mark if the code may see an enum's aliases, and the attributes that `__new__` has given its members."""
    has_aliases = len(cls.__members__) > len(cls)
    if has_aliases and (issubclass(cls, Flag) or names & {"__members__", "KeyError"}):
        yield "aliases"

    # If the enum has its own `__new__`, a member is more than its value.
    if isinstance(vars(cls).get("_new_member_"), FunctionType):
        for member in cls:
            yield from ((name, value) for name, value in vars(member).items() if not name.endswith("_"))


def _list_order(cls: Any, names: Set[str]) -> Iterator[object]:
    """Yield the order of a class that only holds settings. With `__init__`, `vars` is meant for its objects."""
    if names & _READS_ATTRIBUTES and cls.__init__ is object.__init__ and not issubclass(cls, tuple):
        order = [name for name in vars(cls) if not name.startswith("_")]
        repeats_base = any(vars(cls)[name] is vars(base).get(name, cls) for name in order for base in cls.__bases__)
        if repeats_base or order != sorted(order):
            yield from order


def _uses_markers(cls: Any, names: Set[str]) -> bool:
    """Return whether code with these names uses `MISSING`, or may build this dataclass with a `default_factory`."""
    if not hasattr(cls, "__dataclass_fields__"):
        return False
    class_methods = {
        name for base in cls.__mro__ for name, attribute in vars(base).items() if type(attribute) is classmethod
    }
    is_built = not names.isdisjoint({cls.__name__, "type", "__class__", *class_methods})
    return "MISSING" in names or (is_built and has_factory(cls))
