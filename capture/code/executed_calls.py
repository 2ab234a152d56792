"""Lists the calls that the script has made only for their effects, as far as its source and its stack show.

Such a call is a statement of its own, or the context manager of a `with` statement that is still active. A *scope* is
the top level of the script or of a notebook's cell, or one of their functions.
"""

import ast
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple, TypeGuard

from ...sources.modules import attributes_of
from .constants import ATOMS
from .keys import value_at
from .script import parse_cell, script_texts, split_dotted_name, top_level

_END: Final = sys.maxsize  # the line of a scope that has finished
_FUNCTIONS: Final = ast.FunctionDef, ast.AsyncFunctionDef
type _Function = ast.FunctionDef | ast.AsyncFunctionDef
type _Scope = ast.Module | _Function


class ExecutedCall(NamedTuple):
    node: ast.Call
    is_context: bool  # whether the call is the context manager of a `with` statement
    is_at_top_level: bool
    has_returned: bool  # whether the call is in a function that has returned


class _Step(NamedTuple):
    """A node that may make a call, with the `if` statements around it."""

    node: ast.Call | ast.Expr | ast.With
    branches: tuple[tuple[ast.expr, bool], ...]  # each condition, and the value that leads to the node


class _Progress(NamedTuple):
    """How far a scope has run."""

    scope: _Scope
    line: int  # the line that it has reached
    has_returned: bool


class _Script(NamedTuple):
    cells: list[ast.Module]  # A script has one cell.
    functions: list[_Function]  # including methods and nested functions
    callees: dict[str, _Function]  # the latest function with each name, without methods
    variables: set[str]  # the names and attributes that may have had several values


def list_executed_calls() -> Iterator[ExecutedCall]:
    """Yield the calls in the scopes that have begun to run, and in the script's functions that these have called."""
    script = _parse_script(tuple(script_texts()))
    unsearched_functions = dict(script.callees)  # Each is searched once, however often it was called.
    pending = [_Progress(scope, line, has_returned=False) for scope, line in _find_positions(script)]

    while pending:
        scope, line, has_returned = pending.pop(0)
        for node, branches in _list_steps(scope):
            callee = _get_callee(node, line)
            calls_for_effect = _list_effects(node, line)
            is_new_callee = callee in unsearched_functions
            if not is_new_callee and not calls_for_effect:
                continue
            if _is_skipped(branches, script):  # The step is in a branch that has not run.
                continue

            if is_new_callee:  # Its call has finished, so search its whole body.
                pending.append(_Progress(unsearched_functions.pop(callee), _END, has_returned=True))
            for call in calls_for_effect:
                yield ExecutedCall(
                    call,
                    is_context=isinstance(node, ast.With),
                    is_at_top_level=isinstance(scope, ast.Module),
                    has_returned=has_returned,
                )


def _find_positions(script: _Script) -> list[tuple[_Scope, int]]:
    """Return the cells and the functions on the main thread's stack, each with the line up to which it has run."""
    main = attributes_of(sys.modules.get("__main__"))
    lines: dict[_Scope, int] = dict.fromkeys(script.cells, _END)

    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None:
        if frame.f_globals is main and (scope := _find_scope(script, frame.f_code.co_name, frame.f_lineno or 0)):
            lines[scope] = frame.f_lineno or 0
        frame = frame.f_back
    return [*lines.items()]


def _find_scope(script: _Script, name: str, line: int) -> _Scope | None:
    """Return the latest scope that has this name and contains this line."""
    if name == "<module>":
        return script.cells[-1]
    for function in reversed(script.functions):
        if function.name == name and function.lineno <= line and not _ends_before(function, line):
            return function
    return None


@lru_cache(maxsize=10_000)
def _list_steps(scope: _Scope) -> list[_Step]:
    return [step for statement in scope.body for step in _find_steps(statement, ())]


def _find_steps(node: ast.AST, branches: tuple[tuple[ast.expr, bool], ...]) -> Iterator[_Step]:
    """Yield the steps in a node, without those in the functions and classes that it defines."""
    if isinstance(node, (*_FUNCTIONS, ast.ClassDef, ast.Lambda)):
        return
    if isinstance(node, ast.Call | ast.Expr | ast.With):
        yield _Step(node, branches)

    for child in ast.iter_child_nodes(node):
        if isinstance(node, ast.If) and child is not node.test:
            yield from _find_steps(child, (*branches, (node.test, child in node.body)))
        else:
            yield from _find_steps(child, branches)


def _is_skipped(branches: tuple[tuple[ast.expr, bool], ...], script: _Script) -> bool:
    """Return whether one of these branches has certainly not run."""
    return any(_evaluate_constant(condition, script) is (not required) for condition, required in branches)


def _evaluate_constant(condition: ast.expr, script: _Script) -> bool | None:
    """Return the truth of a condition such as `args.mode == "fast"`, or None if it may have changed since it ran.

    The condition must call nothing, and read only numbers, strings and the like, through globals that are set once.
    """
    nodes = [*ast.walk(condition)]
    if any(isinstance(node, ast.Call | ast.NamedExpr | ast.Subscript) for node in nodes):
        return None

    owners = {node.value for node in nodes if isinstance(node, ast.Attribute)}
    for node in nodes:
        if isinstance(node, ast.Name | ast.Attribute) and node not in owners:
            names = split_dotted_name(node)
            if not script.variables.isdisjoint(names) or type(value_at(("__main__", *names))) not in ATOMS:
                return None

    with suppress(TypeError, ArithmeticError):  # The script may never have reached this condition.
        return bool(eval(compile(ast.Expression(condition), "<script>", "eval"), vars(sys.modules["__main__"])))
    return None


def _get_callee(node: ast.AST, line: int) -> str:
    """Return the name in a finished call such as `configure()`, or "" for any other node."""
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and _ends_before(node, line):
        return node.func.id
    return ""


def _list_effects(node: ast.AST, line: int) -> list[ast.Call]:
    """Return the call that a finished statement consists of, or the unnamed contexts of an active `with` statement."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call) and _ends_before(node, line):
        return [node.value]
    if isinstance(node, ast.With) and node.lineno < line and not _ends_before(node, line):
        contexts = [item.context_expr for item in node.items if item.optional_vars is None]
        return [context for context in contexts if isinstance(context, ast.Call)]
    return []


def _ends_before(node: ast.stmt | ast.expr, line: int) -> bool:
    return (node.end_lineno or node.lineno) < line


@lru_cache(maxsize=1)
def _parse_script(texts: tuple[str | bytes, ...]) -> _Script:
    cells = [*map(parse_cell, texts)]
    nodes = [node for cell in cells for node in ast.walk(cell)]
    functions = [node for node in nodes if isinstance(node, _FUNCTIONS)]
    class_members = {member for node in nodes if isinstance(node, ast.ClassDef) for member in node.body}
    callees = {function.name: function for function in functions if function not in class_members}
    return _Script(cells, functions, callees, _find_variables(nodes))


def _find_variables(nodes: list[ast.AST]) -> set[str]:
    """Return the attributes that are assigned to, and the names that are bound twice, in a loop or in a function."""
    counts = Counter(node.id for node in nodes if _binds_name(node))
    variables = {name for name, count in counts.items() if count > 1}
    for node in nodes:
        match node:
            case ast.Attribute(_, name, ast.Store()) | ast.arg(name):
                variables.add(name)
            case ast.For() | ast.While() | ast.FunctionDef() | ast.AsyncFunctionDef():
                variables.update(inner.id for inner in top_level(node) if _binds_name(inner))
    return variables


def _binds_name(node: ast.AST) -> TypeGuard[ast.Name]:
    return isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
