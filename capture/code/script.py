"""The source of the script or notebook, and some ways to take syntax trees apart. A script counts as one *cell*."""

import ast
import sys
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from ...sources.modules import attributes_of, script
from .keys import CALLED, Key

_SCOPES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Lambda)


def script_texts() -> list[Any]:
    """Return the source of each cell of the notebook, or of the script."""
    return list_cells() or [main.text if (main := script()) else ""]


def list_cells() -> list[str]:
    """Return the cells that a notebook has run so far, including the current one, or nothing for a script."""
    cells = attributes_of(sys.modules.get("__main__")).get("_ih")  # IPython keeps the cells here, as plain Python.
    return cells if type(cells) is list else []


@lru_cache(maxsize=10_000)
def parse_cell(text: str | bytes) -> ast.Module:
    """Return the syntax tree of the script or of a cell. All callers get the same nodes."""
    try:
        return ast.parse(text)
    except SyntaxError, ValueError:  # A cell with a mistake has not run.
        return ast.Module([], [])


def split_dotted_name(node: ast.AST) -> Key:
    """Return the steps of an expression such as `a.b["c"].d()`, or an empty tuple for another kind of expression.

    The steps of this example are `("a", "b", "['c']", "d", "()")`.
    """
    match node:
        case ast.Name(name):
            return (name,)
        case ast.Attribute(inner, step):
            pass
        case ast.Subscript(inner, ast.Constant(item)):
            step = repr([item])
        case ast.Call(inner, [], []):
            step = CALLED
        case _:
            return ()
    return (*names, step) if (names := split_dotted_name(inner)) else ()


def pairs_in(target: ast.expr, value: ast.expr) -> list[tuple[ast.expr, ast.expr]]:
    """Return the targets of an assignment with their values. `a, b = 1, 2` has two."""
    if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple) and len(target.elts) == len(value.elts):
        return [*zip(target.elts, value.elts, strict=True)]
    return [(target, value)]


def top_level(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the nodes that are outside functions and classes, in the order of the source."""
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, _SCOPES):
            yield child
            yield from top_level(child)
