"""Lists the script's assignments so far, and its calls that were only for their effects, from its source and stack.

Such a call is a statement of its own, or the context manager of a `with` statement that is still active. A *scope* is
the top level of the script or of a notebook's cell, or one of their functions. A *fixed local* is a parameter or a
local variable of a running function that has had only one value, so it shows which branches the function has taken.
"""

import ast
import inspect
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache, reduce
from types import FrameType, MemberDescriptorType
from typing import Any, Final, NamedTuple, TypeGuard

from ...sources.modules import attributes_of
from .constants import ATOMS
from .keys import MISSING, Key, value_at
from .script import parse_cell, script_texts, split_dotted_name, top_level

_END: Final = sys.maxsize  # the line of a scope that has finished
_FUNCTIONS: Final = ast.FunctionDef, ast.AsyncFunctionDef
_LOOPS: Final = ast.For, ast.AsyncFor, ast.While, ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp
type _Function = ast.FunctionDef | ast.AsyncFunctionDef
type _Scope = ast.Module | _Function


class ExecutedCall(NamedTuple):
    node: ast.Call
    is_context: bool  # whether the call is the context manager of a `with` statement
    is_at_top_level: bool
    has_returned: bool  # whether the call is in a function that has returned


class _Step(NamedTuple):
    """A node that may make a call or an assignment, with the `if` statements around it."""

    node: ast.Call | ast.Expr | ast.With | ast.Attribute | ast.Subscript  # The last two are targets of assignments.
    branches: tuple[tuple[ast.expr, bool], ...]  # each condition, and the value that leads to the node


class _Progress(NamedTuple):
    """How far a scope has run."""

    scope: _Scope
    line: int  # the line that it has reached
    has_returned: bool
    fixed_locals: Mapping[str, object]


class _Script(NamedTuple):
    cells: list[ast.Module]  # A script has one cell.
    functions: list[_Function]  # including methods and nested functions
    callees: dict[str, _Function]  # what a call of each name runs: the latest function, or the `__init__` of a class
    variables: set[str]  # the names that may have had several values
    assigned_attributes: set[str]


# These descriptors read a slot or a field of a named tuple, which runs none of the user's code.
_FIELDS: Final = MemberDescriptorType, type(vars(_Step)["node"])


class _NameJoiner(ast.NodeTransformer):
    """Turns each chain of attributes into a single variable, such as one with the name "args.mode"."""

    def visit_Attribute(self, node: ast.Attribute) -> ast.Name:
        return ast.copy_location(ast.Name(".".join(split_dotted_name(node))), node)


def list_executed_calls() -> Iterator[ExecutedCall]:
    """Yield the calls in the scopes that have begun to run, and in the script's functions that these have called."""
    for node, progress in _list_executed_steps(_list_effects):
        for call in _list_effects(node, progress.line):
            yield ExecutedCall(
                call,
                is_context=isinstance(node, ast.With),
                is_at_top_level=isinstance(progress.scope, ast.Module),
                has_returned=progress.has_returned,
            )


def list_executed_targets() -> Iterator[Key]:
    """Yield the dotted names of the attributes that these scopes have assigned. An item stands for its container."""
    for node, _ in _list_executed_steps(_is_finished_target):
        while isinstance(node, ast.Subscript):
            node = node.value
        if names := split_dotted_name(node):
            yield names


def _list_executed_steps(is_wanted: Callable[[ast.AST, int], object]) -> Iterator[tuple[ast.AST, _Progress]]:
    """Yield the steps that may have run, and that `is_wanted` accepts, given the line that their scope has reached."""
    script = _parse_script(tuple(script_texts()))
    unsearched_functions = dict(script.callees)  # Each is searched once, however often it was called.
    pending = _find_positions(script)

    while pending:
        progress = pending.pop(0)
        for node, branches in _list_steps(progress.scope):
            callee = _get_callee(node, progress.line)
            is_new_callee = callee in unsearched_functions
            is_result = is_wanted(node, progress.line)
            if not is_new_callee and not is_result:
                continue
            if _is_skipped(branches, script, progress.fixed_locals):  # The step is in a branch that has not run.
                continue

            if is_new_callee:  # Its call has finished, so search its whole body.
                pending.append(_Progress(unsearched_functions.pop(callee), _END, has_returned=True, fixed_locals={}))
            if is_result:
                yield node, progress


def _find_positions(script: _Script) -> list[_Progress]:
    """Return how far the cells and the functions on the main thread's stack have run."""
    cell_lines: dict[_Scope, int] = dict.fromkeys(script.cells, _END)
    functions = []
    is_called_in_loop = False  # If so, an earlier call may have had other locals, and taken other branches.

    for frame in reversed(_list_script_frames()):
        line = frame.f_lineno or 0
        scope = _find_scope(script, frame.f_code.co_name, line)
        if scope is None:
            continue
        if isinstance(scope, ast.Module):
            cell_lines[scope] = line
        else:
            fixed_locals = {} if is_called_in_loop else _read_fixed_locals(scope, frame)
            functions.append(_Progress(scope, line, has_returned=False, fixed_locals=fixed_locals))
        if any(loop.lineno <= line and not _ends_before(loop, line) for loop in _list_loops(scope)):
            is_called_in_loop = True

    cells = [_Progress(cell, line, has_returned=False, fixed_locals={}) for cell, line in cell_lines.items()]
    return [*cells, *functions]


def _list_script_frames() -> list[FrameType]:
    """Return the script's frames on the main thread's stack, starting with the innermost."""
    main = attributes_of(sys.modules.get("__main__"))
    frames = []
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None:
        if frame.f_globals is main:
            frames.append(frame)
        frame = frame.f_back
    return frames


def _read_fixed_locals(function: _Function, frame: FrameType) -> dict[str, object]:
    names = _find_names_bound_once(function).difference(frame.f_code.co_freevars)
    return {name: value for name, value in frame.f_locals.items() if name in names}


@lru_cache(maxsize=10_000)
def _find_names_bound_once(function: _Function) -> frozenset[str]:
    """Return the names that the function, including those nested in it, binds in one place outside any loop."""
    counts = Counter(map(_get_bound_name, ast.walk(function)))
    names_in_loops = {_get_bound_name(node) for loop in _list_loops(function) for node in ast.walk(loop)}
    return frozenset(name for name, count in counts.items() if name and count == 1 and name not in names_in_loops)


def _get_bound_name(node: ast.AST) -> str | None:
    match node:
        case ast.Name(name, ast.Store()) | ast.arg(name):
            return name
        case ast.alias(name, alias):
            return alias or name
        case _:  # Definitions, `except` clauses and the patterns of `match` have the attribute `name`.
            return getattr(node, "name", None)


@lru_cache(maxsize=10_000)
def _list_loops(scope: _Scope) -> list[ast.stmt | ast.expr]:
    return [node for node in top_level(scope) if isinstance(node, _LOOPS)]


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
    match node:
        case ast.Call() | ast.Expr() | ast.With() | ast.Attribute(ctx=ast.Store()) | ast.Subscript(ctx=ast.Store()):
            yield _Step(node, branches)

    for child in ast.iter_child_nodes(node):
        if isinstance(node, ast.If) and child is not node.test:
            yield from _find_steps(child, (*branches, (node.test, child in node.body)))
        else:
            yield from _find_steps(child, branches)


def _is_skipped(
    branches: tuple[tuple[ast.expr, bool], ...], script: _Script, fixed_locals: Mapping[str, object]
) -> bool:
    """Return whether one of these branches has certainly not run."""
    return any(_evaluate(condition, script, fixed_locals) is (not required) for condition, required in branches)


def _evaluate(condition: ast.expr, script: _Script, fixed_locals: Mapping[str, object]) -> bool | None:
    """Return the truth of a condition such as `args.mode == "fast"`, or None if it may have changed since it ran.

    The condition must call nothing. Except as operands of `is`, it must read only numbers, strings and the like.
    """
    if any(isinstance(node, ast.Call | ast.NamedExpr | ast.Subscript) for node in ast.walk(condition)):
        return None

    expression = _NameJoiner().visit(ast.parse(ast.unparse(condition), mode="eval"))  # This changes only a copy.
    nodes = [*ast.walk(expression)]
    identity_operands = {operand for node in nodes if _is_identity_test(node) for operand in ast.iter_child_nodes(node)}
    values = {}
    for node in nodes:
        if isinstance(node, ast.Name):
            value = _read_constant(tuple(node.id.split(".")), script, fixed_locals)
            is_harmless = type(value) in ATOMS or node in identity_operands
            if value is MISSING or not is_harmless:
                return None
            values[node.id] = value

    with suppress(TypeError, ArithmeticError):  # The script may never have reached this condition.
        return bool(eval(compile(expression, "<script>", "eval"), values))
    return None


def _is_identity_test(node: ast.AST) -> bool:
    return isinstance(node, ast.Compare) and all(isinstance(operator, ast.Is | ast.IsNot) for operator in node.ops)


def _read_constant(names: Key, script: _Script, fixed_locals: Mapping[str, object]) -> object:
    """Return the value of a dotted name that starts at a fixed local or at a global that is set once, or MISSING."""
    variable, *attributes = names
    if not script.assigned_attributes.isdisjoint(attributes):
        return MISSING
    if variable in fixed_locals:
        return reduce(_read_stored_attribute, attributes, fixed_locals[variable])
    if variable in script.variables or variable in script.assigned_attributes:
        return MISSING
    return value_at(("__main__", *names))


def _read_stored_attribute(owner: object, name: str) -> object:
    """Return the value of an attribute, or MISSING if there is none, or if code such as a property computes it."""
    value: Any = inspect.getattr_static(owner, name, MISSING)
    if type(value) in _FIELDS:
        with suppress(AttributeError, TypeError):  # The slot may be empty, and the owner may be the class itself.
            return value.__get__(owner)
    return MISSING if hasattr(type(value), "__get__") else value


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


def _is_finished_target(node: ast.AST, line: int) -> bool:
    return isinstance(node, ast.Attribute | ast.Subscript) and _ends_before(node, line)


def _ends_before(node: ast.stmt | ast.expr, line: int) -> bool:
    return (node.end_lineno or node.lineno) < line


@lru_cache(maxsize=1)
def _parse_script(texts: tuple[str | bytes, ...]) -> _Script:
    cells = [*map(parse_cell, texts)]
    nodes = [node for cell in cells for node in ast.walk(cell)]
    functions = [node for node in nodes if isinstance(node, _FUNCTIONS)]
    attributes = {node.attr for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)}
    return _Script(cells, functions, _find_callees(nodes), _find_variables(nodes), attributes)


def _find_callees(nodes: list[ast.AST]) -> dict[str, _Function]:
    class_members = {member for node in nodes if isinstance(node, ast.ClassDef) for member in node.body}
    callees: dict[str, _Function] = {}
    for node in nodes:
        if isinstance(node, _FUNCTIONS) and node not in class_members:
            callees[node.name] = node
        elif isinstance(node, ast.ClassDef):
            methods = {member.name: member for member in node.body if isinstance(member, _FUNCTIONS)}
            inherited = (callees[base] for base in map(ast.unparse, node.bases) if base in callees)
            if initializer := methods.get("__init__") or next(inherited, None):
                callees[node.name] = initializer
    return callees


def _find_variables(nodes: list[ast.AST]) -> set[str]:
    """Return the names that are bound twice, in a loop or in a function."""
    counts = Counter(node.id for node in nodes if _binds_name(node))
    variables = {name for name, count in counts.items() if count > 1}
    for node in nodes:
        match node:
            case ast.arg(name):
                variables.add(name)
            case ast.For() | ast.While() | ast.FunctionDef() | ast.AsyncFunctionDef():
                variables.update(inner.id for inner in top_level(node) if _binds_name(inner))
    return variables


def _binds_name(node: ast.AST) -> TypeGuard[ast.Name]:
    return isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
