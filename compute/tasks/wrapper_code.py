"""Finds out what a decorator's wrapper does with its `*args` and `**kwargs`, without calling it.

Nearly all wrappers have the same signature, so only their code shows that one caches by `args`, and that another reads
`kwargs["user"]`. This module reads bytecode, because the source may be missing, or may have changed since the import.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from types import CodeType, FunctionType, MethodType
from typing import Any, Final, NamedTuple

_IGNORED: Final = ("EXTENDED_ARG", "TO_BOOL", "NOP", "NOT_TAKEN")
_LOADS: Final = ("LOAD_FAST", "LOAD_DEREF", "LOAD_GLOBAL")
_SEQUENCES: Final = ("BUILD_LIST", "BUILD_TUPLE")
_STAR_CALL: Final = "CALL_FUNCTION_EX"
_RUN_A_LOOP: Final = frozenset({"run", "run_until_complete", "run_until_future", "async_to_sync"})


class _Step(NamedTuple):
    """An instruction in a form that is the same for all versions of Python."""

    op: str
    value: Any = None  # The argument of the instruction, or the object that it loads if that is known.
    effect: int = 0  # The change in the depth of the stack.
    line: int | None = None


def inner_of(function: Any) -> Any:
    """Return the callable that a wrapper, a bound method or a partial function calls, or None."""
    if type(function) is MethodType:
        return function.__func__
    if type(function).__name__ == "AsyncToSync":  # asgiref sets no `__wrapped__`.
        return getattr(function, "awaitable", None)
    return function.func if isinstance(function, partial) else getattr(function, "__wrapped__", None)


def body_of(wrapper: Any) -> FunctionType | None:
    """Return the Python function that runs when `wrapper` is called, or None if it is compiled."""
    found = wrapper, getattr(wrapper, "_self_wrapper", None), type(wrapper).__call__  # The second is for `wrapt`.
    return next((each for each in found if type(each) is FunctionType), None)


def is_async(function: Any) -> bool:
    """Return whether a call returns a coroutine, which it does not if a wrapper runs an event loop of its own."""
    body, inner = body_of(function), inner_of(function)
    if inspect.iscoroutinefunction(body) or inspect.iscoroutinefunction(function):
        return True
    return inner is not None and not (body and _RUN_A_LOOP & {*body.__code__.co_names}) and is_async(inner)


class WrapperCode:
    """What the function `body` does with its variables `args` and `kwargs`, apart from passing them to `inner`.

    `attributes` has the values of further names, such as the attributes of a wrapper that is an object.
    """

    def __init__(
        self, body: FunctionType, args: str | None, kwargs: str | None, inner: Any, attributes: Mapping[str, Any]
    ) -> None:
        self.leading = 0  # The number of arguments that it puts before `*args`.
        self.keys: set[str] = set()  # The keys of `kwargs` that it uses.
        self.consumed: set[str | None] = set()  # The keys that it removes. None stands for a computed key.
        self.supplied: set[str] = set()  # The strings that may name an argument that it adds.
        self.adds_unknown = False  # Whether it may add other arguments too.
        self._spread = {"ARGS": 0, "KWARGS": 0}  # How many calls get each variable with its stars.
        known = {**body.__globals__, **attributes}
        for name, cell in zip(body.__code__.co_freevars, body.__closure__ or (), strict=True):
            with suppress(ValueError):  # The variable has no value yet.
                known[name] = cell.cell_contents
        steps = [*_steps(body.__code__, {args: "ARGS", kwargs: "KWARGS"}, known, attributes), *[_Step("")] * 4]
        reads: dict[str, list[int]] = {"ARGS": [], "KWARGS": []}
        tests_args = False
        for at, step in enumerate(steps):
            before, after = steps[at - 1], steps[at + 1 :]
            if step.op in reads and "JUMP" in after[0].op and "_IF_" in after[0].op:
                tests_args |= step.op == "ARGS"
            elif step.op in reads:
                if (self._reads_args if step.op == "ARGS" else self._reads_kwargs)(before, after):
                    reads[step.op].append(at)
            elif inner is not None and step.value is inner:
                self.leading = max(self.leading, _leading(after))
            elif step.op == "VALUE" and before.op != "KWARGS":
                names = step.value if type(step.value) is tuple else [step.value]
                self.supplied.update(name for name in names if type(name) is str)
            elif step.op == "REBIND" or (step.op == "DICT_MERGE" and before.op != "KWARGS"):
                self.adds_unknown = True

        def is_alone(one: str, other: str) -> bool:
            """Return whether one variable is read without the other, unlike in `key = args, kwargs`."""
            return any(all(abs(a - b) > 2 and steps[a].line != steps[b].line for b in reads[other]) for a in reads[one])

        lines = {op: {step.line for step in steps if step.op == op} for op in (*reads, _STAR_CALL)}
        self.forwards = bool(lines[_STAR_CALL])
        self.needs_positions = is_alone("ARGS", "KWARGS") or bool(lines["ARGS"] and not lines["KWARGS"])
        self.needs_names = is_alone("KWARGS", "ARGS") or bool(lines["KWARGS"] and not lines["ARGS"])
        self.needs_names |= tests_args and not reads["ARGS"]  # as in `assert not args`
        # `"{user}".format(**kwargs)` is a call that gets only one of the variables.
        self.needs_names |= self._spread["KWARGS"] > self._spread["ARGS"] and not reads["ARGS"]
        self.needs_positions |= self._spread["ARGS"] > self._spread["KWARGS"] and not reads["KWARGS"]
        # A function that gets both variables, such as the key function of a cache, may read only one of them.
        for step in steps if inner is not None else ():
            is_helper = type(step.value) is FunctionType and step.value is not inner
            if is_helper and step.line in lines["ARGS"] & lines["KWARGS"]:
                own = inspect.getargs(step.value.__code__)
                helper = WrapperCode(step.value, own.varargs or args, own.varkw or kwargs, None, {})
                self.keys |= helper.keys
                self.needs_positions |= helper.needs_positions and not helper.needs_names
                self.needs_names |= helper.needs_names and not helper.needs_positions

    def _reads_args(self, before: _Step, after: Sequence[_Step]) -> bool:
        """Record one use of `args`, and return whether it depends on which arguments are positional."""
        if any(step.op == "REBIND" for step in after[:3]) and (count := _length(before)):  # args = (session, *args)
            self.leading = count
            return False
        depth, is_spread = 0, after[0].op == "LIST_EXTEND"
        for step in after[is_spread:]:
            depth += step.effect
            if step.op == _STAR_CALL and depth < 0:
                self._spread["ARGS"] += 1
                return False
            if depth <= 0 and not (is_spread and step.op in ("LIST_TO_TUPLE", "CALL_INTRINSIC_1")):
                self.adds_unknown |= is_spread  # function(*args, session)
                break
        return True

    def _reads_kwargs(self, before: _Step, after: Sequence[_Step]) -> bool:
        """Record one use of `kwargs`, and return whether it may read any key."""
        if after[0].op == "DICT_MERGE":
            self._spread["KWARGS"] += 1
            return False
        if after[0].op == "ATTRIBUTE":
            key, action = after[1], after[0].value
        elif after[0].op == "CONTAINS_OP":
            key, action = before, "get"
        else:
            key, action = after[0], after[1].op
        adds, removes = action in ("setdefault", "STORE_SUBSCR"), action in ("pop", "DELETE_SUBSCR")
        name = key.value if key.op == "VALUE" and type(key.value) is str else None
        if removes:
            self.consumed.add(name)
        if name is None or not (adds or removes or action in ("get", "BINARY_SUBSCR", "BINARY_OP")):
            self.adds_unknown |= adds or action == "update"
            return True
        self.keys.add(name)
        if adds:
            self.supplied.add(name)
        return False


def _length(step: _Step) -> int:
    """Return the length of the tuple or list that a step creates, or 0."""
    if step.op in _SEQUENCES:
        return int(step.value)
    return len(step.value) if step.op == "VALUE" and type(step.value) is tuple else 0


def _leading(steps: Sequence[_Step]) -> int:
    """Count the values between the wrapped function and `*args`, as in `f(db, *args)` or `to_thread(f, db, *args)`."""
    depth = count = 0
    for at, step in enumerate(steps[steps[0].op == "PUSH_NULL" :], steps[0].op == "PUSH_NULL"):
        if step.op == "BUILD_LIST" and (steps[at + 1].op, steps[at + 2].op) == ("ARGS", "LIST_EXTEND"):
            return min(depth, _length(step))
        depth += step.effect - (step.op == "JUMP_FORWARD")  # Only one branch of `a if b else c` leaves a value.
        if depth <= 0 and "JUMP" not in step.op and step.op != "POP_TOP":
            return count if step.op == _STAR_CALL else 0
        if depth == 1 and steps[at + 1].op != "ARGS" and step.op != "BINARY_OP":
            count = _length(step)  # f(db, **kwargs)
        elif depth == 1:
            count = _length(step) or count  # f(*(db,) + args)
    return 0


def _steps(
    code: CodeType, roles: Mapping[str | None, str], known: Mapping[str, Any], attributes: Mapping[str, Any]
) -> Iterator[_Step]:
    """Yield the steps of a function, and then the steps of the functions that are defined inside it."""
    for each in dis.get_instructions(code):
        op, value, line = each.opname, each.argval, each.positions and each.positions.lineno
        effect = dis.stack_effect(each.opcode, each.arg, jump=False)
        if op.startswith((*_LOADS, "STORE_FAST", "STORE_DEREF")):
            # Since Python 3.13, an instruction can name two variables, and LOAD_FAST also loads the cells of closures.
            for place, name in enumerate(value if type(value) is tuple else [value]):
                if op.startswith("STORE") and not (place and "LOAD" in op):
                    yield _Step("REBIND" if name in roles else "STORE", None, -1, line)
                elif "FAST" in op and name in (*code.co_cellvars, *code.co_freevars):
                    yield _Step("CELL", None, 1, line)
                else:
                    found = (attributes if "FAST" in op else known).get(name)
                    yield _Step(roles.get(name, "VALUE"), found, effect if "GLOBAL" in op else 1, line)
        elif op in ("LOAD_ATTR", "LOAD_METHOD"):
            yield _Step("ATTRIBUTE", attributes.get(value, value), effect, line)
        elif op not in _IGNORED:
            yield _Step("VALUE" if op == "LOAD_CONST" else op, value, effect, line)
    for nested in code.co_consts:
        if isinstance(nested, CodeType):
            shared: dict[Any, str] = {name: role for name, role in roles.items() if name in nested.co_freevars}
            yield from _steps(nested, shared, known, attributes)
