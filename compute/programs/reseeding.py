"""Finds out from the bytecode what the functions that a call may run do with a generator of random numbers."""

import dis
from collections.abc import Iterator, Sequence
from functools import lru_cache
from types import BuiltinMethodType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from ...capture.objects.generators import STATE_SETTERS
from ...capture.state.reach import uses_of
from ...sources.modules import codes_in

# The attribute that leads to the wrapped function, by the name of the wrapper's class.
_INNER_ATTRIBUTES: Final = {
    **dict.fromkeys(("function", "staticmethod", "classmethod", "_lru_cache_wrapper", "Task"), "__wrapped__"),
    **dict.fromkeys(("partial", "cached_property"), "func"),
}


class _Function(NamedTuple):
    name: str  # the name under which other code uses it
    code: CodeType
    is_cached: bool
    namespace: dict[str, Any]  # its globals


class CalledCode:
    """The functions that a call of `function` may run, judging by the names that they use.

    `variables` has the names and values of the globals in the `user_modules`.
    """

    def __init__(self, function: Any, variables: Sequence[tuple[str, Any]], user_modules: set[str]) -> None:
        classes = {cls for _, value in variables for cls in (value, type(value)) if issubclass(type(cls), type)}
        methods = [method for cls in classes if cls.__module__ in user_modules for method in vars(cls).items()]
        others = [found for name, value in (*variables, *methods) for found in _unwrap(name, value)]
        self._functions = [*_unwrap("", function)]
        if type(function) is not FunctionType or function.__module__ not in user_modules:
            self._functions += others  # A wrapper may call anything.
            self._uncached_codes = {found.code for found in self._functions}
            return

        roots = self._functions
        self._functions = _follow_calls(roots, others, skips_caches=False)
        self._uncached_codes = {found.code for found in _follow_calls(roots, others, skips_caches=True)}

    def may_run(self, function: FunctionType) -> bool:
        """Return whether this is one of the functions."""
        return any(called.code is function.__code__ for called in self._functions)

    def may_seed(self, name: str) -> bool:
        """Return whether a function may set the state of the generator with this name."""
        return any(_seeds(function.code, name) for function in self._functions)

    def count_caches(self, name: str) -> int:
        """Return how many functions may keep a result, or 0 if a function may draw from a generator outside them."""
        users = [function for function in self._functions if name in uses_of(function.code).names]
        uncached_users = [user for user in users if user.code in self._uncached_codes and not user.is_cached]
        if not users or not all(uses_of(user.code).written - {name} for user in uncached_users):
            return 0
        keepers = (function for function in self._functions if function.is_cached or uses_of(function.code).written)
        return len({function.code for function in keepers})

    def find_method_name(self, generator: object) -> str:
        """Return the name under which a function uses a generator's method, such as "rand" for `np.random.rand`.

        Return "" if no function does.
        """
        for function in self._functions:
            for name, *attributes in sorted(uses_of(function.code).dotted):
                value = function.namespace.get(name)
                while attributes and type(value) is ModuleType:
                    name = attributes.pop(0)
                    value = vars(value).get(name)
                if type(value) in (MethodType, BuiltinMethodType) and value.__self__ is generator:  # type: ignore[union-attr]
                    return name
        return ""


def _follow_calls(roots: Sequence[_Function], others: Sequence[_Function], skips_caches: bool) -> list[_Function]:
    """Return the roots, and the `others` that they may call.

    With `skips_caches`, do not follow the calls of a function that has a cache or assigns to a global.
    """
    functions = [*roots]
    for caller in functions:  # The list grows meanwhile.
        uses = uses_of(caller.code)
        if skips_caches and (caller.is_cached or uses.rebound):
            continue
        names = uses.names | {"__call__"}
        functions += [other for other in others if other.name in names]
        others = [other for other in others if other.name not in names]
    return functions


def _unwrap(name: str, value: Any) -> Iterator[_Function]:
    """Yield a value if it is a function, and the function that it wraps."""
    kind = type(value).__name__
    inner = getattr(value, _INNER_ATTRIBUTES[kind], None) if kind in _INNER_ATTRIBUTES else None
    for function in value, inner:
        if type(function) is FunctionType:
            yield _Function(
                name, function.__code__, kind in ("_lru_cache_wrapper", "cached_property"), function.__globals__
            )


@lru_cache(maxsize=10_000)
def _seeds(code: CodeType, name: str) -> bool:
    """Return whether code seeds the generator `name`, or one in a local variable, which may be the same."""
    chain: list[str] = []  # the latest variable with the attributes that follow it, as in `a.b.c`
    is_local = False
    for instruction in (instruction for inner in codes_in(code) for instruction in dis.get_instructions(inner)):
        if instruction.opname not in ("LOAD_ATTR", "STORE_ATTR"):
            chain = [str(instruction.argval)]
            is_local = instruction.opname != "LOAD_GLOBAL"
            continue

        if instruction.argval in STATE_SETTERS:
            # The lowest bit marks a method that is called, unlike the number in `options.seed`.
            is_called = instruction.opname == "LOAD_ATTR" and (instruction.arg or 0) & 1
            if name in chain or (is_local and (is_called or "bit_generator" in chain)):
                return True
        chain.append(instruction.argval)
    return False
