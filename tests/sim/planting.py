"""How a bug is planted: by the name of the function that it replaces.

    @plant("entries of earlier terms are counted", 4, "penstock.peers.raft.primary.advance_commit")
    def _(right: Function, raft: Raft) -> None:
        ...

While `planted(bug)` is open, each call of `advance_commit` calls this function instead. Its first argument is the right
function, so most bugs call that with wrong arguments or change what it returns, and depend on little else. A bug that
needs several wrong functions is several `plant` with one name.
"""

import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pkgutil import resolve_name
from types import CodeType, FunctionType
from typing import Any, NamedTuple

Function = Callable[..., Any]


class PlantedBug(NamedTuple):
    """`rule`: which one of docs/internals/rules.md it breaks. `feature`: the one of `features/` that can find it."""

    name: str
    rule: int
    feature: str  # empty: any seed can find it
    wrong: dict[str, Function]  # by the name of the right function


BUGS: dict[str, PlantedBug] = {}


def plant(name: str, rule: int, function: str, feature: str = "") -> Callable[[Function], Function]:
    """Register the decorated function as the wrong version of `function`."""

    def register(wrong: Function) -> Function:
        BUGS.setdefault(name, PlantedBug(name, rule, feature, {})).wrong[function] = wrong
        return wrong

    return register


@contextmanager
def planted(bug: PlantedBug) -> Iterator[None]:
    """The product has this bug until the block ends."""
    with ExitStack() as stack:
        for name, wrong in bug.wrong.items():
            stack.enter_context(_replaced(name, wrong))
        yield


@contextmanager
def _replaced(name: str, wrong: Function) -> Iterator[None]:
    function = function_of(name)
    code, module = function.__code__, function.__globals__
    right = FunctionType(code, module, function.__name__, function.__defaults__, function.__closure__)
    right.__kwdefaults__ = function.__kwdefaults__
    key = f"planted in {name}"
    module[key] = partial(wrong, right)
    # The code is exchanged and not the function, since other modules and tables hold the function itself.
    _exchange_code(function, _call_wrong.__code__.replace(co_names=(key,)))
    try:
        yield
    finally:
        _exchange_code(function, code)
        del module[key]


def _exchange_code(function: FunctionType, code: CodeType) -> None:
    # Python warns when a generator gets a plain function's code. Here that code returns a generator all the same.
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        function.__code__ = code


def function_of(name: str) -> FunctionType:
    """The function, method or property of that name. Raises AttributeError or ImportError if there is none."""
    found = resolve_name(name)
    found = getattr(found, "fget", found)
    assert isinstance(found, FunctionType), f"{name} is no function"
    return found


def _call_wrong(*args: Any, **kwargs: Any) -> Any:
    return WRONG(*args, **kwargs)  # type: ignore[name-defined]  # noqa: F821  `_replaced` puts another name here
