"""Finds the globals of the script that its annotations name in strings.

No instruction loads such a global, so it is normally neither sent with a call nor part of the call's fingerprint. For
the annotations of classes, both change if the call's function reaches one of the `EVALUATORS`. The pickler and the
fingerprint must ask the same search about that, or an edit would go unnoticed.
"""

import ast
import sys
import typing
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from functools import lru_cache
from types import FunctionType
from typing import Any, Final

EVALUATORS: Final = frozenset({"get_type_hints", "get_annotations", "TypeAdapter"})


def read_annotations(owner: Any) -> dict[str, Any]:
    """Return the annotations of a class or a function. Strings stay, and unknown names become forward references."""
    return get_annotations(owner, format=Format.FORWARDREF)


def find_hinted_globals(owner: type | FunctionType) -> set[str]:
    """Return the globals of the script that are needed to evaluate the annotations of a class or a function."""
    if owner.__module__ != "__main__":
        return set()
    main = vars(sys.modules["__main__"])

    names = set[str]()
    pending = [*read_annotations(owner).values()]
    while pending:
        hint = pending.pop()
        if type(hint) is str:
            new_names = {name for name in _parse_names(hint) if name in main} - names
            names |= new_names
            pending += [main[name] for name in new_names]  # An alias may contain strings too.
        elif type(hint) is typing.ForwardRef:
            pending.append(hint.__forward_arg__)
        elif (origin := typing.get_origin(hint)) is not typing.Literal:
            # Follow the arguments of a generic type. The strings in `Literal` and the metadata of `Annotated` are not
            # types.
            arguments = typing.get_args(hint)
            if origin is typing.Annotated:
                arguments = arguments[:1]
            for argument in arguments:
                pending += argument if type(argument) is list else [argument]  # `Callable` has a list of parameters.
    return names


@lru_cache(maxsize=10_000)
def _parse_names(text: str) -> frozenset[str]:
    """Return the names in an annotation that is written as a string."""
    try:
        return frozenset(_list_names(ast.parse(text.lstrip("*"), mode="eval"), is_type=True))
    except SyntaxError, ValueError:  # An annotation may be any text.
        return frozenset()


def _list_names(node: ast.AST, is_type: bool) -> Iterator[str]:
    """Yield the names in an expression.

    If `is_type` is true, the expression is a type, and its strings are parsed too.
    """
    match node:
        case ast.Name(name):
            yield name
        case ast.Constant(str(text)) if is_type:
            yield from _parse_names(text)
        # In `Annotated[T, ...]`, only T is a type. The strings in the metadata and in `Literal[...]` are plain values.
        case ast.Subscript(ast.Name("Annotated") | ast.Attribute(_, "Annotated"), ast.Tuple([first, *_])) if is_type:
            yield from _list_names(first, is_type=True)
            is_type = False
        case ast.Subscript(ast.Name("Literal") | ast.Attribute(_, "Literal")):
            is_type = False
    # Then visit all children. For `Annotated`, this yields the names in T a second time, which does no harm.
    for child in ast.iter_child_nodes(node):
        yield from _list_names(child, is_type)
