"""Follows a wrapper's `args` and `kwargs` through its instructions, to the places that use them.

A wrapper is the function that a decorator puts around another function, which is called `inner` here. "The variables"
are the wrapper's `args` and `kwargs`, and a value "holds" the variables from which it was computed. A "helper" is
another Python function to which the wrapper passes them. A "key" is a value that is looked up, as in a cache.

A wrapper "needs" a variable if it depends on arguments being there: by position in `args`, or by name in `kwargs`.
A use is harmless only if this module recognizes it. Any other use counts as a need for the variables that it involves.
"""

import inspect
import re
import sys
from collections.abc import Callable, Sequence
from functools import partial
from types import BuiltinFunctionType, FunctionType, MemberDescriptorType, MethodType
from typing import Any, Final, NamedTuple

ARGS: Final = frozenset({"ARGS"})
KWARGS: Final = frozenset({"KWARGS"})
BOTH: Final = ARGS | KWARGS
STAR_CALL: Final = "CALL_FUNCTION_EX"

# These libraries treat positional and named arguments alike. A key function that a user gives them is still followed.
_LIBRARIES: Final = frozenset({
    "asgiref", "backoff", "cachetools", "contextlib", "decorator", "django", "functools", "joblib", "numba", "numpy",
    "opentelemetry", "pydantic", "sentry_sdk", "tenacity", "unittest", "wrapt",
})  # fmt: skip
_LOGGING: Final = ("print", "pprint", "debug", "info", "warning", "warn", "error", "exception", "critical", "log")
_BINDING: Final = ("bind", "bind_partial", "getcallargs")
_SERIALIZING: Final = ("repr", "str", "hash", "dumps", "join")
_COPYING: Final = ("tuple", "list", "dict", "frozenset", "sorted", "map", "items", "values", "copy", "deepcopy")
_TAKING_KEYS: Final = ("get", "set", "setdefault", "pop", "add")
_RUNNING: Final = ("submit", "run", "run_in_executor")
_WITHOUT_RESULT: Final = ("STORE", "POP", "JUMP", "DELETE", "RAISE", "RERAISE", "END", "RESUME", "REBIND")


class Step(NamedTuple):
    """An instruction in a form that is the same for all versions of Python."""

    op: str
    value: Any = None  # The argument of the instruction, or the object that it loads if that is known.
    effect: int = 0  # The change in the depth of the stack.
    name: str = ""  # The variable or attribute that it names.


class Value(NamedTuple):
    """What is known about a value on the stack."""

    constant: Any = None
    name: str = ""
    holds: frozenset[str] = frozenset()  # The variables from which it was computed.
    is_whole: bool = False  # Whether it is one of the variables, apart from arguments that the wrapper has added.
    is_text: bool = False  # Whether it is a string or a digest, from which nothing takes the arguments out again.
    items: tuple[Value, ...] = ()  # The items of a new collection, up to `*args`.


_UNKNOWN: Final = Value()
Follow = Callable[[FunctionType, Sequence[Value], bool], Value | None]


class Flow:
    """The uses of `args` and `kwargs` in the steps of `body`. `follow` returns the result of a helper, if it can."""

    def __init__(self, body: FunctionType, inner: Any, follow: Follow) -> None:
        self.needs: set[str] = set()  # The variables that the wrapper needs: "ARGS", "KWARGS" or both.
        self.makes_key = False  # Whether it uses a value that consists of both variables.
        self.returned: list[Value] = []  # The values of its return statements.
        self.passed: set[str] | None = None  # The variables that `inner` gets unchanged, if a call of it was found.
        self.in_order: list[bool] = []  # For each call of `inner`, whether it gets all of `args` in order.
        self.replaced: set[str] = set()  # The names of `args` and `kwargs` if they are given other contents.
        self._inner = inner
        self._follow = follow
        self._is_library = library_of(body) in _LIBRARIES
        self._stack: list[Value] = []  # A model of the interpreter's stack, with the top at the end.
        self._variables: dict[str, Value] = {}  # The values that were assigned to local names.

    def use(self, *values: Value, as_key: bool = False) -> None:
        """Record that the wrapper uses `values`, which normally means that it needs the variables that they hold.

        A value that holds both variables is no need if it is a key or a string, or if the wrapper is from a known
        library.
        """
        for value in values:
            is_harmless = value.holds == BOTH and (as_key or value.is_text or self._is_library)
            if not is_harmless:
                self.needs |= value.holds
            elif not self._is_library:
                self.makes_key = True

    def run(self, steps: Sequence[Step]) -> None:
        """Simulate the steps in order on a model of the stack, and record how they use the variables."""
        for index, step in enumerate(steps):
            if step.op in ("CALL", "CALL_KW", STAR_CALL):
                # A call leaves one result, so it takes one operand more than its (negative) effect removes.
                operands = self._pop(1 - step.effect)
                has_names = step.op == "CALL_KW"
                # A generator expression is a call of a hidden function. Its result holds whatever its operands hold.
                if steps[index - 1].op == "GET_ITER" or operands[0].name == "<genexpr>":
                    self._stack.append(merge_values(operands))
                else:
                    # A call has two operands before its arguments. The first may be a placeholder instead of the
                    # callee.
                    callee = operands[1] if operands[0] is _UNKNOWN else operands[0]
                    self._stack.append(self._analyze_call(callee, operands[2:], step.op == STAR_CALL, has_names))
            else:
                results = self._execute_step(step)
                self._stack += results

    def _pop(self, count: int) -> list[Value]:
        """Take values from the stack. It can be too short between statements, because jumps are not followed."""
        return [self._stack.pop() if self._stack else _UNKNOWN for _ in range(count)][::-1]

    def _execute_step(self, step: Step) -> list[Value]:
        """Take the operands of a step from the stack, and return the values that replace them.

        A step's `effect` is the number of values that it pushes minus the number that it pops. So a step with one
        result has `1 - effect` operands, and a step with one operand has `1 + effect` results.
        """
        op, value, effect, name = step

        # Steps that load a value. A load may also push a placeholder for a later call, which is _UNKNOWN here.
        if op in BOTH:
            return [Value(holds=frozenset({op}), is_whole=True)]
        if op == "VALUE":
            return [*[_UNKNOWN] * (effect - 1), self._variables.get(name, Value(value, name))]
        if op == "ATTRIBUTE":
            (owner,) = self._pop(1)
            # A template with named or numbered fields may leave out some of its arguments.
            is_text = owner.is_text or (type(owner.constant) is str and not re.search(r"\{\w", owner.constant))
            attribute = Value(_get_static_attribute(owner.constant, name), name, owner.holds, is_text=is_text)
            return [*[_UNKNOWN] * effect, attribute]

        # Steps that create a function or rearrange the stack.
        if op in ("MAKE_FUNCTION", "SET_FUNCTION_ATTRIBUTE") and sys.version_info >= (3, 15):
            *other_operands, function = self._pop(1 - effect)
            self.use(*other_operands)
            return [Value(name=getattr(function.constant, "co_name", function.name))]
        if op in ("COPY", "SWAP"):
            operands = self._pop(value)
            if op == "COPY":
                return [*operands, operands[0]]
            return [operands[-1], *operands[1:-1], operands[0]]

        # Steps that iterate. An item holds the same variables as the collection that it comes from or goes into.
        if op in ("FOR_ITER", "UNPACK_SEQUENCE", "UNPACK_EX"):
            iterable = merge_values(self._pop(1))
            if iterable.holds == BOTH:  # Iterating over one of the variables is no use yet.
                self.use(iterable)
            return [iterable] * (1 + effect)
        if op == "GET_ITER":  # Since Python 3.15, an iterator takes two places.
            return [merge_values(self._pop(1))] * (1 + effect)
        if op in ("LIST_APPEND", "SET_ADD", "MAP_ADD"):
            # `value` is the depth of the collection below the new item. The operands between them stay.
            operands = self._pop(value - effect)
            return [
                merge_values([operands[0], *operands[value:]])._replace(items=operands[0].items),
                *operands[1:value],
            ]

        # All other steps are classified by whether they only push, only pop, or compute one result.
        if effect > 0 or op == "CALL_INTRINSIC_1":
            return [_UNKNOWN] * effect
        if op.startswith((*_WITHOUT_RESULT, "RETURN")):
            # Only one branch of `a if b else c` leaves a value, and the last round of a loop leaves none.
            operand_count = -effect
            if op == "JUMP_FORWARD":
                operand_count += 1
            elif op == "END_FOR":
                operand_count -= 1
            self._consume(step, self._pop(operand_count))
            return []
        return [self._compute_result(step, self._pop(1 - effect))]

    def _consume(self, step: Step, operands: Sequence[Value]) -> None:
        """Record the effect of a step that leaves no result, such as an assignment, a return or a jump."""
        if step.op == "STORE":
            (new_value,) = operands
            self._assign(step.name, new_value)
        elif step.op == "RETURN_VALUE":
            self.returned += operands
        elif step.op in ("STORE_SUBSCR", "DELETE_SUBSCR"):
            # The last operand is the subscript.
            self.use(*operands[:-1])
            self.use(operands[-1], as_key=True)
        elif step.op == "REBIND":
            # An assignment to `args` or `kwargs` is harmless only if it keeps the variable whole.
            if not operands[0].is_whole:
                self.use(*operands)
                self.replaced.add(step.name)
        elif step.op not in ("POP_TOP", "POP_ITER", "END_FOR"):  # These simply drop the value.
            self.use(*operands)

    def _assign(self, name: str, new_value: Value) -> None:
        """Record an assignment to a local name. Jumps are not followed, so an earlier one may still count."""
        old_value = self._variables.get(name)
        # If the new value lacks a variable that the old one holds, merge them.
        if old_value is not None and old_value.holds - new_value.holds:
            if new_value.holds:
                self.use(old_value, new_value, as_key=True)
            new_value = merge_values([old_value, new_value])

        # The constant is known only if all assignments agree on it.
        is_ambiguous = old_value is not None and old_value.constant is not new_value.constant
        self._variables[name] = new_value._replace(name="", constant=None if is_ambiguous else new_value.constant)

    def _compute_result(self, step: Step, operands: Sequence[Value]) -> Value:
        """Return what is known about the result of a step that is not a call.

        Building a collection or a string passes the variables on to the result. So does every BINARY_OP, whatever its
        operator is. Any other step counts as a use of its operands, and its result is unknown. A subscript is such a
        step, because it arrives as BINARY_SUBSCR.

        `operands` are in the order in which they were pushed, so a BINARY_OP has its left operand first. Three branches
        handle BINARY_OP. The two special cases must come before the general one, which accepts any operands.
        """
        op = step.op
        result = merge_values(operands)
        first = operands[0]
        if op in ("BUILD_LIST", "BUILD_TUPLE", "BUILD_MAP"):
            # The operands are the items. BUILD_MAP alternates keys and values.
            return result._replace(items=(*operands,))
        if op in ("LIST_EXTEND", "DICT_MERGE"):  # [db, *args] or {**kwargs}
            # The operands are the collection that is being built and the one that is unpacked into it.
            # The result is still a whole variable if exactly one operand holds anything, and that operand is whole.
            carriers = [operand for operand in operands if operand.holds]
            return result._replace(is_whole=len(carriers) == 1 and carriers[0].is_whole, items=first.items)
        if op.startswith("FORMAT") or (op == "BINARY_OP" and type(first.constant) is str):  # f"{args}" or "%s" % args
            # FORMAT has the value and perhaps a format specification. In the first special case of BINARY_OP, the left
            # operand is a known string.
            return result._replace(is_text=True)
        if op == "BINARY_OP" and not first.holds and (first.items or type(first.constant) is tuple):  # (db,) + args
            # In the second special case, the left operand is a known collection that holds neither variable. The result
            # is the right operand with those items in front. A constant tuple supplies the items as plain values.
            return operands[1]._replace(constant=None, items=first.items or (*map(Value, first.constant),))
        if op.startswith(("BUILD", "CONVERT")) or op in ("BINARY_OP", "DICT_UPDATE"):
            # This is the general case, as in `args + (db,)`. The result holds whatever any operand holds, but it is not
            # whole. No use is recorded here, so the steps that take the result decide whether there is a need.
            return result

        # The key is the first operand in `key in cache`, and the second in `cache[key]`.
        self.use(first, as_key=op == "CONTAINS_OP")
        self.use(*operands[1:], as_key=op == "BINARY_SUBSCR")
        return _UNKNOWN

    def _analyze_call(self, callee: Value, arguments: Sequence[Value], is_spread: bool, has_names: bool) -> Value:
        """Record how a call uses the variables, and return what is known about its result.

        `is_spread` means that the call has `*` or `**`, so that `arguments` are the sequence and the dictionary that it
        unpacks. `has_names` means that it has keyword arguments such as `x=1`.
        """
        library = library_of(callee.constant)
        result = merge_values([callee, *arguments])
        positional = arguments[0].items if is_spread else arguments

        # The call runs the wrapped function, directly or through something such as `to_thread`.
        is_inner = callee.constant is not None and callee.constant is self._inner
        if is_inner:
            self._record_passed(arguments, is_spread)
        if is_inner or self._runs_inner(callee, library, positional):
            self._record_forwarding(arguments, is_inner, result.holds == BOTH)
            return _UNKNOWN

        if not result.holds:
            return _UNKNOWN

        # If the user's own helper gets both variables whole, analyze the helper's code.
        is_whole = result.holds == BOTH and all(argument.is_whole for argument in arguments if argument.holds)
        is_known_library = library in sys.stdlib_module_names or library in _LIBRARIES
        if is_whole and not has_names and not is_known_library:
            helper_result = self._follow_callable(callee.constant, positional, is_spread)
            if helper_result is not None:
                return helper_result

        # Logging, binding to a signature, serializing and copying are harmless.
        if callee.name in _LOGGING or (callee.name in _BINDING and is_whole):
            return _UNKNOWN
        if not is_spread and (converted := _recognize_conversion(callee, library, result)) is not None:
            return converted

        # Any other call is a use, unless a trusted library gets both variables.
        if not (result.holds == BOTH and self._is_trusted(callee, library)):
            self.use(callee, *arguments, as_key=callee.name in _TAKING_KEYS and not callee.holds)
        return _UNKNOWN

    def _runs_inner(self, callee: Value, library: str, positional: Sequence[Value]) -> bool:
        """Return whether a call hands `inner` to something that runs it, as `to_thread(f, *args)` does."""
        gets_inner = self._inner is not None and any(argument.constant is self._inner for argument in positional)
        is_runner = library in sys.stdlib_module_names or (callee.constant is None and callee.name in _RUNNING)
        return gets_inner and is_runner

    def _record_passed(self, arguments: Sequence[Value], is_spread: bool) -> None:
        """Record the names of the variables that a call of `inner` gets."""
        items = [item for argument in arguments for item in argument.items] if is_spread else arguments
        self.passed = {*(self.passed or ()), *(item.name for item in items)}

    def _record_forwarding(self, arguments: Sequence[Value], is_direct: bool, gets_both: bool) -> None:
        """Record a direct or indirect call of `inner`, which is harmless if it gets both variables whole."""
        carriers = [argument for argument in arguments if argument.holds]
        if is_direct or carriers:
            self.in_order.append(any(carrier.is_whole and carrier.holds == ARGS for carrier in carriers))
        self.use(*(carrier for carrier in carriers if not (carrier.is_whole and gets_both)))

    def _follow_callable(self, function: Any, positional: Sequence[Value], is_spread: bool) -> Value | None:
        """Follow the Python function behind a helper, and return its result, or None if that is unknown."""
        if not issubclass(type(function), (FunctionType, MethodType, type)):
            function = _get_static_attribute(function, "__call__")
        if type(function) is MethodType:
            positional = [Value(function.__self__), *positional]
            function = function.__func__
        return self._follow(function, positional, is_spread) if type(function) is FunctionType else None

    def _is_trusted(self, callee: Value, library: str) -> bool:
        """Return whether a callee is taken to treat positional and named arguments alike."""
        if callee.constant is partial:
            return False
        return library in _LIBRARIES or (self._is_library and callee.constant is None)


def _recognize_conversion(callee: Value, library: str, result: Value) -> Value | None:
    """Return the result of a call that only serializes or copies its arguments, or None for any other call."""
    if callee.constant is not None and library not in sys.stdlib_module_names:
        return None
    if callee.name in _SERIALIZING or callee.is_text or library == "_hashlib":
        return result._replace(is_text=True)
    return result if callee.name in _COPYING else None


def merge_values(values: Sequence[Value]) -> Value:
    """Return a value that was computed from `values`."""
    carriers = [value for value in values if value.holds]
    holds = frozenset(name for value in carriers for name in value.holds)
    return Value(holds=holds, is_text=bool(carriers) and all(value.is_text for value in carriers))


def library_of(function: Any) -> str:
    """Return the top-level package that has the code of a callable, whatever `functools.wraps` claims."""
    function = function.__func__ if type(function) is MethodType else function
    if type(function) is FunctionType:
        module = function.__globals__.get("__name__")
    elif function is None or type(function) is partial:
        module = ""
    elif issubclass(type(function), (type, BuiltinFunctionType)):
        module = function.__module__
    else:  # A callable object belongs to the module of its class.
        module = type(function).__module__
    return str(module).partition(".")[0]


def _get_static_attribute(owner: Any, name: str) -> Any:
    """Return an attribute, or None if it is unknown. This runs no property or other code of the user."""
    attribute = None if owner is None else inspect.getattr_static(owner, name, None)
    if type(attribute) in (FunctionType, staticmethod, classmethod, MemberDescriptorType):
        return getattr(owner, name, None)
    return None if type(attribute) is property else attribute
