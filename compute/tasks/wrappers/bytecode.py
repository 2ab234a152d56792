"""Finds out what a decorator's wrapper does with its `*args` and `**kwargs`, without calling it.

Nearly all wrappers have the same signature, so only their code shows that one caches by `args`, and that another reads
`kwargs["user"]`. This module reads bytecode, because the source may be missing, or may have changed since the import.

A *step* is a bytecode instruction in a form that is the same for all versions of Python. The steps "ARGS" and "KWARGS"
load the two *variables* `args` and `kwargs`, "REBIND" assigns to one of them, and "VALUE" loads anything else. A value
*holds* the variables from which it was computed. A wrapper *needs* a variable if it depends on arguments being passed
that way: by position for `args`, or by name for `kwargs`. A *helper* is a function to which the wrapper passes the
variables, other than the wrapped function `inner`. `Flow` simulates the steps to find these needs.
"""

import dis
import inspect
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from types import CodeType, FunctionType
from typing import Any, Final

from .flow import ARGS, BOTH, KWARGS, STAR_CALL, Flow, Step, Value, merge_values

_IGNORED: Final = ("EXTENDED_ARG", "TO_BOOL", "NOP", "NOT_TAKEN", "MAKE_CELL", "COPY_FREE_VARS")
_LOADS: Final = ("LOAD_FAST", "LOAD_DEREF", "LOAD_GLOBAL")
_SEQUENCES: Final = ("BUILD_LIST", "BUILD_TUPLE")
_NEWEST_PYTHON: Final = 3, 15  # The newest Python whose instructions have been checked.
_SYNTHETIC_OPS: Final = BOTH | {"", "VALUE", "ATTRIBUTE", "STORE", "REBIND", "CELL", "BINARY_SUBSCR"}
_OTHER_VALUE: Final = Step("VALUE", effect=1)  # It loads a value that holds neither variable.
_DEPTH_MAX: Final = 4  # How many calls deep the helpers of a wrapper are followed.


class WrapperCode:
    """What the function `body` does with its variables `args` and `kwargs`, apart from passing them to `inner`.

    `attributes` has the values of its parameters and of its own attributes. `depth` is 0 unless it is a helper.
    """

    def __init__(
        self,
        body: FunctionType,
        args: str | None,
        kwargs: str | None,
        inner: Any,
        attributes: Mapping[str, Any],
        depth: int = 0,
    ) -> None:
        """Analyze the bytecode of `body`. `args` and `kwargs` are the names of its two variables, if it has them."""
        self.leading = 0  # The number of arguments that it puts before `*args`.
        self.keeps_order = True  # Whether all of `args` is known to follow these arguments in order.
        self.keys: set[str] = set()  # The keys of `kwargs` that it uses.
        self.consumed: set[str | None] = set()  # The keys that it removes. None stands for a computed key.
        self.supplied: set[str] = set()  # The strings that may name an argument that it adds.
        self.adds_unknown = False  # Whether it may add other arguments too.

        self._inner = inner
        self._depth = depth
        self._flow = flow = Flow(body, inner, self._follow)

        # Translate the bytecode into steps, and handle the simple uses of the variables.
        roles = {args: "ARGS", kwargs: "KWARGS"}
        steps = [*_iter_steps(body.__code__, roles, _build_namespace(body, attributes), attributes)]
        steps += [Step("")] * 4  # Every real step can look ahead.
        flow_steps, tested_variables = self._record_direct_uses(steps)

        # Simulate the other steps. A returned value counts as a use. In a helper, a value that holds
        # the same variables as the merged result does not, because the helper's caller follows that result.
        flow.run(flow_steps)
        self._result = merge_values(flow.returned)
        is_helper = depth > 0
        used_values = [value for value in flow.returned if not is_helper or value.holds != self._result.holds]
        flow.use(*used_values, as_key=True)

        ops = {step.op for step in steps}
        self._record_implied_needs(ops, tested_variables)

        # Summarize the findings.
        self.forwards = STAR_CALL in ops
        self.needs_positions = "ARGS" in flow.needs
        self.needs_names = "KWARGS" in flow.needs
        self.sees_form = bool(flow.needs) or flow.makes_key  # Whether `f(1)` and `f(x=1)` may have different results.
        self.passed = flow.passed  # The variables that `inner` gets unchanged, or None if no call of it was found.
        # If no call of `inner` was found, assume that the order is kept unless the wrapper needs positions.
        passes_in_order = all(flow.in_order) if flow.in_order else not self.needs_positions
        self.keeps_order &= passes_in_order and args not in flow.replaced

    def _record_direct_uses(self, steps: Sequence[Step]) -> tuple[list[Step], set[str]]:
        """Record the uses of `args` and `kwargs` that can be recognized from the neighbouring steps alone.

        Return the steps for `Flow`, in which a neutral value replaces each use that is fully understood. Also return
        the variables whose truth is tested, as in `if args:`.
        """
        flow_steps = [*steps]
        tested_variables = set[str]()
        for index, step in enumerate(steps):
            previous = steps[index - 1]
            following = steps[index + 1 :]
            if step.op in BOTH and _is_truth_test(following[0]):
                tested_variables.add(step.op)
                flow_steps[index] = _OTHER_VALUE
            elif step.op == "ARGS":
                self._record_additions(previous, following)
            elif step.op == "KWARGS":
                may_read_any_key = self._record_kwargs_use(previous, following)
                if not may_read_any_key:  # A use of one constant key is fully understood.
                    flow_steps[index] = _OTHER_VALUE
            else:
                self._record_supplied(previous, step, following)
        return flow_steps, tested_variables

    def _record_supplied(self, previous: Step, step: Step, following: Sequence[Step]) -> None:
        """Record the arguments that the wrapper may supply in a step that loads neither `args` nor `kwargs`."""
        if self._inner is not None and step.value is self._inner:
            self.leading = max(self.leading, _count_leading_arguments(following))
        elif step.op == "VALUE" and previous.op != "KWARGS":
            names = step.value if type(step.value) is tuple else [step.value]
            self.supplied.update(name for name in names if type(name) is str)
        elif step.op == "REBIND" or (step.op == "DICT_MERGE" and previous.op != "KWARGS"):
            self.adds_unknown = True

    def _record_implied_needs(self, ops: set[str], tested_variables: set[str]) -> None:
        """Record the needs that follow from the function as a whole, once the flow has run.

        `ops` has the operations of all its steps. `tested_variables` has the variables whose truth it tests, as in
        `if args:`. ARGS, KWARGS and BOTH are sets of variables. `flow.makes_key` means that `f(1)` and `f(x=1)` may
        behave differently even if neither form is needed, as when a cache builds its key from both variables.
        """
        flow = self._flow
        is_helper = self._depth > 0
        loaded_variables = ops & BOTH
        # A wrapper that loads only one of the variables drops the other, so all arguments must come through that one.
        if not is_helper and len(loaded_variables) == 1:
            flow.needs |= loaded_variables

        # Testing whether `args` is empty may be a way to refuse positional arguments.
        if "ARGS" in tested_variables:
            uses_args = flow.makes_key or "ARGS" in flow.needs
            # A wrapper that has no other use for `args`, as in `assert not args`, is taken to accept only names.
            if not is_helper and not uses_args:
                flow.needs |= KWARGS
            # A helper that tests `args` and can raise an exception may refuse either form.
            elif is_helper and "RAISE_VARARGS" in ops:
                flow.needs |= BOTH

        # Instructions that this module does not understand may do anything, so assume that they use both variables.
        if not _are_understood(ops):
            flow.use(Value(holds=BOTH))

        # A truth test can make `f(1)` and `f(x=1)` behave differently.
        flow.makes_key |= bool(tested_variables)

    def _follow(self, helper: FunctionType, arguments: Sequence[Value], is_spread: bool) -> Value | None:
        """Analyze a helper that gets both variables, and add its findings to the findings of this wrapper.

        `is_spread` means that the helper is called with `*args` and `**kwargs`, instead of getting the variables as two
        ordinary arguments. Return the helper's result, or None if the helper cannot be followed.

        Tasks that release 0.9.0 has pickled name this method.
        """
        parameters = inspect.getargs(helper.__code__)
        positional_count = helper.__code__.co_argcount
        bound = dict(zip(parameters.args[:positional_count], arguments, strict=False))
        if self._depth == _DEPTH_MAX:
            return None

        # Find the names that the two variables have inside the helper.
        if is_spread:
            args, kwargs = parameters.varargs, parameters.varkw
            self._record_spread_call(parameters, positional_count, len(arguments))
        elif names := _find_receiving_parameters(bound, arguments):
            args, kwargs = names
        else:
            return None

        constants = {name: value.constant for name, value in bound.items()}
        helper_code = WrapperCode(helper, args, kwargs, self._inner, constants, self._depth + 1)
        # The helper's `*args` equals the wrapper's only if the other arguments exactly fill its positional parameters.
        self._merge_helper(helper_code, call_shifts_args=is_spread and len(arguments) != positional_count)
        return helper_code._result

    def _record_spread_call(self, parameters: inspect.Arguments, positional_count: int, argument_count: int) -> None:
        """Record what a helper's signature requires of the `*args` and `**kwargs` with which it is called.

        The helper has `positional_count` positional parameters, and gets `argument_count` arguments before `*args`.
        """
        keyword_only_names = parameters.args[positional_count:]
        self.keys.update(keyword_only_names)

        # Once its positional parameters are filled, a helper without `*args` or `**kwargs` accepts at most one form.
        accepts_both_forms = parameters.varargs and parameters.varkw
        if argument_count >= positional_count and not accepts_both_forms:
            self._flow.needs |= ARGS if parameters.varargs else KWARGS

    def _merge_helper(self, helper_code: WrapperCode, call_shifts_args: bool) -> None:
        """Add a helper's findings to this wrapper's. `call_shifts_args` means that its call moves the positions."""
        self.keys |= helper_code.keys
        if helper_code._flow.in_order:  # The helper calls `inner`.
            # The positions also move if the helper adds arguments of its own.
            shifts = helper_code.leading or helper_code.passed or call_shifts_args
            self._flow.in_order.append(helper_code.keeps_order and not shifts)
        self._flow.needs |= helper_code._flow.needs
        self._flow.makes_key |= helper_code._flow.makes_key

    def _record_additions(self, previous: Step, following: Sequence[Step]) -> None:
        """Record the positional arguments that the wrapper adds around one use of `args`.

        `previous` is the step before the one that loads `args`, and `following` has the steps after it.
        """
        if previous.op in ("LIST_EXTEND", "LIST_APPEND"):  # function(*others, *args)
            self.keeps_order = False
        # The first case is `args = (session, *args)`: a sequence comes before `args`, and an assignment follows.
        if any(step.op == "REBIND" for step in following[:3]) and (count := _get_sequence_length(previous)):
            self.leading = count
        elif following[0].op == "LIST_EXTEND" and following[1].op != "CALL_INTRINSIC_1":
            self.adds_unknown = True  # function(*args, session)

    def _record_kwargs_use(self, previous: Step, following: Sequence[Step]) -> bool:
        """Record one use of `kwargs`, and return whether it may read any key rather than one constant key.

        `previous` is the step before the one that loads `kwargs`, and `following` has the steps after it.
        """
        if following[0].op == "DICT_MERGE":  # function(**kwargs)
            return True

        # Find the step that loads the key, and the method or instruction that is applied to it.
        if following[0].op == "ATTRIBUTE":  # kwargs.pop("user")
            key = following[1]
            action = following[0].value
        elif following[0].op == "CONTAINS_OP":  # "user" in kwargs
            key = previous
            action = "get"
        else:  # kwargs["user"]
            key = following[0]
            action = following[1].op

        adds = action in ("setdefault", "STORE_SUBSCR")
        removes = action in ("pop", "DELETE_SUBSCR")
        name = key.value if key.op == "VALUE" and type(key.value) is str else None
        if removes:
            self.consumed.add(name)
        reads = action in ("get", "BINARY_SUBSCR")
        if name is None or not (adds or removes or reads):
            # The key is computed, or the action is not a simple access to one key.
            self.adds_unknown |= adds or action == "update"
            if adds or removes or action == "update":
                self._flow.needs |= KWARGS
            return True

        self.keys.add(name)
        if adds:
            self.supplied.add(name)
        return False


def _build_namespace(body: FunctionType, attributes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values of a function's globals, attributes and closure by their names."""
    namespace = {**body.__globals__, **attributes}
    for name, cell in zip(body.__code__.co_freevars, body.__closure__ or (), strict=True):
        with suppress(ValueError):  # The variable has no value yet.
            namespace[name] = cell.cell_contents
    return namespace


def _is_truth_test(step: Step) -> bool:
    """Return whether a step is a conditional jump, which discards the value that it tests."""
    return step.op.startswith("POP_JUMP_IF_")


def _are_understood(ops: set[str]) -> bool:
    """Return whether this Python's instructions have been checked, and all of `ops` are known."""
    is_checked_python = sys.version_info[:2] <= _NEWEST_PYTHON and sys.implementation.name == "cpython"
    return is_checked_python and not ops - dis.opmap.keys() - _SYNTHETIC_OPS


def _get_sequence_length(step: Step) -> int:
    """Return the length of the tuple or list that a step creates, or 0."""
    if step.op in _SEQUENCES:
        return int(step.value)
    return len(step.value) if step.op == "VALUE" and type(step.value) is tuple else 0


def _count_leading_arguments(steps: Sequence[Step]) -> int:
    """Count the values between the wrapped function and `*args`, as in `f(db, *args)` or `to_thread(f, db, *args)`.

    `steps` starts right after the step that loads the function. Return 0 if no such call follows.
    """
    depth = count = 0  # `depth` is the number of values on the stack above the function.
    # Skip the placeholder that Python pushes after some loads of a function.
    start = 1 if steps[0].op == "PUSH_NULL" else 0
    for index, step in enumerate(steps[start:], start):
        # In `f(db, *args)`, the leading values are put into a list, which is then extended with `args`.
        if step.op == "BUILD_LIST" and (steps[index + 1].op, steps[index + 2].op) == ("ARGS", "LIST_EXTEND"):
            return min(depth, _get_sequence_length(step))
        depth += step.effect
        if step.op == "JUMP_FORWARD":  # Only one branch of `a if b else c` leaves a value.
            depth -= 1
        # The function has been called or consumed otherwise.
        if depth <= 0 and "JUMP" not in step.op and step.op != "POP_TOP":
            return count if step.op == STAR_CALL else 0
        # Remember the length of the tuple that may become the positional arguments.
        if depth == 1 and steps[index + 1].op != "ARGS" and step.op != "BINARY_OP":
            count = _get_sequence_length(step)  # f(db, **kwargs)
        elif depth == 1:
            count = _get_sequence_length(step) or count  # f(*(db,) + args)
    return 0


def _find_receiving_parameters(bound: Mapping[str, Value], arguments: Sequence[Value]) -> tuple[str, str] | None:
    """Return the names of the two parameters of a helper that get `args` and `kwargs` as ordinary arguments.

    `bound` has the `arguments` by the names of their parameters. Return None unless exactly two arguments hold
    variables, and they hold different ones.
    """
    name_by_variable = {value.holds: name for name, value in bound.items() if value.holds}
    holder_count = sum(bool(value.holds) for value in arguments)
    if len(name_by_variable) == 2 and holder_count == 2:
        return name_by_variable[ARGS], name_by_variable[KWARGS]
    return None


def _iter_steps(
    code: CodeType, roles: Mapping[str | None, str], namespace: Mapping[str, Any], attributes: Mapping[str, Any]
) -> Iterator[Step]:
    """Yield the steps of a function, and then the steps of the functions that are defined inside it.

    `roles` maps the names of `args` and `kwargs` to "ARGS" and "KWARGS". `namespace` has the known values of globals
    and closure variables, and `attributes` has the known values of parameters and attributes.
    """
    for instruction in dis.get_instructions(code):
        # A subscript is a BINARY_OP with the argument "[]".
        op = "BINARY_SUBSCR" if instruction.argrepr == "[]" else instruction.opname
        value = instruction.argval
        effect = _get_stack_effect(instruction)

        if op.startswith((*_LOADS, "STORE_FAST", "STORE_DEREF")):
            # A FAST instruction names a local variable or parameter. The others name globals and closure variables.
            known_values = attributes if "FAST" in op else namespace
            yield from _iter_variable_steps(code, Step(op, value, effect), roles, known_values)
        elif op == "LOAD_ATTR":
            yield Step("ATTRIBUTE", attributes.get(value, value), effect, value)
        elif op not in _IGNORED:
            yield Step("VALUE" if op == "LOAD_CONST" else op, value, effect)

    for nested in code.co_consts:
        if isinstance(nested, CodeType):
            # A nested function sees the two variables only if it captures them.
            shared: dict[Any, str] = {name: role for name, role in roles.items() if name in nested.co_freevars}
            yield from _iter_steps(nested, shared, namespace, attributes)


def _iter_variable_steps(
    code: CodeType, instruction: Step, roles: Mapping[str | None, str], known_values: Mapping[str, Any]
) -> Iterator[Step]:
    """Yield a step for each variable that an instruction loads or stores.

    `roles` maps the names of `args` and `kwargs` to their steps, and `known_values` has the values of other variables.
    """
    op = instruction.op
    # An instruction can name two variables, and LOAD_FAST also loads the cells of closures.
    names = instruction.value if type(instruction.value) is tuple else [instruction.value]
    # LOAD_GLOBAL may push a placeholder too. Every other load pushes one value for each name.
    load_effect = instruction.effect if "GLOBAL" in op else 1

    for index, name in enumerate(names):
        # STORE_FAST_LOAD_FAST stores its first variable, and loads its second.
        is_store = op.startswith("STORE") and not (index and "LOAD" in op)
        if is_store:
            yield Step("REBIND" if name in roles else "STORE", effect=-1, name=name)
        elif "CLEAR" in op or ("FAST" in op and name in (*code.co_cellvars, *code.co_freevars)):
            # The instruction does not read the variable: it loads a closure's cell, or saves the variable around a
            # comprehension.
            yield Step("CELL", effect=1, name=name)
        else:
            yield Step(roles.get(name, "VALUE"), known_values.get(name), load_effect, name)


def _get_stack_effect(instruction: dis.Instruction) -> int:
    """Return the change in the depth of the stack if an instruction does not jump."""
    if instruction.opname == "CALL":
        return -1 - int(instruction.argval)
    if instruction.opname == "RETURN_VALUE":  # `dis` reports 0.
        return -1
    return dis.stack_effect(instruction.opcode, instruction.arg, jump=False)
