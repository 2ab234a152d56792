"""The decorators that mark the setup, the processes and the invariants of a simulation."""

import asyncio
import inspect
from collections.abc import Callable
from enum import Enum
from types import ModuleType
from typing import Any, NamedTuple, overload

from ...common.errors import InvalidArgument

MARK_ATTRIBUTE = "__penstock_simulation__"
COPIES_MAX = 20


class Role(Enum):
    SETUP = "setup"
    PROCESS = "process"
    INVARIANT = "invariant"


class Mark(NamedTuple):
    role: Role
    copies: int = 1


class Marked(NamedTuple):
    name: str
    function: Callable[[], Any]
    copies: int


def setup[F: Callable[[], Any]](function: F) -> F:
    """Mark a function that runs first in each simulation, without faults, for example to create queues.

    The function takes no arguments, and may be defined with `async def`. It is returned unchanged.
    """
    return _set_mark(function, Mark(Role.SETUP))


@overload
def process[F: Callable[[], Any]](function: F, /) -> F: ...


@overload
def process[F: Callable[[], Any]](*, copies: int = 1) -> Callable[[F], F]: ...


def process[F: Callable[[], Any]](function: F | None = None, /, *, copies: int = 1) -> F | Callable[[F], F]:
    """Mark a function as a process of the simulated application, such as a service, a consumer or a customer.

    Write `@process` or `@process(copies=2)`. If the process is killed, or raises a Penstock error, it is restarted. Any
    other exception fails the simulation. When the function returns, the process has finished. Tasks need no mark,
    because each of their queues gets two workers.

    Args:
        function: A function without arguments, which may be defined with `async def`.
        copies: How many instances of the process run, from 1 to 20.

    Returns:
        The function unchanged, or a decorator.

    Raises:
        InvalidArgument: `copies` is out of range.
    """
    if type(copies) is not int or not 0 < copies <= COPIES_MAX:
        raise InvalidArgument(f"copies is {copies!r}", f"give a number from 1 to {COPIES_MAX}")
    mark = Mark(Role.PROCESS, copies)
    return (lambda decorated: _set_mark(decorated, mark)) if function is None else _set_mark(function, mark)


def invariant[F: Callable[[], Any]](function: F) -> F:
    """Mark a function that asserts what must be true once the application is idle, whatever faults occurred.

    The function takes no arguments, and may be defined with `async def`. It is returned unchanged.
    """
    return _set_mark(function, Mark(Role.INVARIANT))


def _set_mark[F: Callable[[], Any]](function: F, mark: Mark) -> F:
    if not callable(function):
        raise InvalidArgument(f"{function!r} is no function", f"write @penstock.testing.{mark.role.value} above one")
    setattr(function, MARK_ATTRIBUTE, mark)
    return function


def find_marked(module: ModuleType, role: Role) -> list[Marked]:
    """Return the functions of a module that have this role, in the order of their definition."""
    functions = {
        id(value): value for value in vars(module).values() if isinstance(getattr(value, MARK_ATTRIBUTE, None), Mark)
    }
    marks = [(value, getattr(value, MARK_ATTRIBUTE)) for value in functions.values()]
    return [Marked(value.__name__, _make_sync(value), mark.copies) for value, mark in marks if mark.role is role]


def _make_sync(function: Callable[[], Any]) -> Callable[[], Any]:
    """Wrap a coroutine function in `asyncio.run`, and return any other function unchanged."""
    return (lambda: asyncio.run(function())) if inspect.iscoroutinefunction(function) else function
