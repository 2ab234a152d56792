"""Derives the methods of the asyncio classes from the methods of the synchronous classes.

A method of `Client`, `Job` and similar classes either returns at once or is `return self._run(steps)`. In an asyncio
class, `_run` returns a coroutine instead. So the same function serves both, and `AsyncClient` is little more than a
list of methods.
"""

from annotationlib import get_annotations
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from functools import wraps
from types import CoroutineType, TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Self, overload

from ...common.errors import PenstockError
from .closing import raise_or_log

if TYPE_CHECKING:
    from .async_connection import AsyncConnection
    from .base_connection import Consistency
    from .queue_ref import QueueRef
    from .steps import Steps


class AsyncMethods:
    """The base class of the asyncio classes, in which `_run` returns a coroutine."""

    __slots__ = ()
    if TYPE_CHECKING:  # `typing.get_type_hints` could not resolve this name.
        _connection: AsyncConnection

    def _run[T](self, steps: Steps[T], consistency: Consistency = "primary") -> Coroutine[Any, Any, T]:
        connection = self._connection
        return (connection if consistency == "primary" else connection.reader(consistency)).run(steps)


class AsyncTiedMethods(AsyncMethods):
    """The asyncio version of `TiedMethods`."""

    __slots__ = ()
    if TYPE_CHECKING:
        _ref: QueueRef
        _terms: int
        _check_kept: Callable[[], Steps[None]]

    def _run[T](self, steps: Steps[T], consistency: Consistency = "primary") -> Coroutine[Any, Any, T]:
        return super()._run(self._ref.tie(steps, self), consistency)


@overload
def make_async[**P, R](
    method: Callable[Concatenate[Any, P], R],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]: ...
@overload
def make_async[**P, T](
    method: Callable[Concatenate[Any, P], object], result: type[T]
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]: ...
def make_async(method: Callable[..., Any], result: Any = None) -> Any:
    """Wrap a synchronous method as a coroutine function. `result` overrides its return annotation."""

    async def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        returned_value = method(self, *args, **kwargs)
        return await returned_value if type(returned_value) is CoroutineType else returned_value

    return copy_signature(method, call, result)


def make_opening[**P, T](
    method: Callable[Concatenate[Any, P], object], result: type[T]
) -> Callable[Concatenate[Any, P], Opening[T]]:
    """Wrap a synchronous method so that its result works with `await`, `async with` or `async for`.

    The method is called only when the result is used in one of these ways. `result` is the class that it opens.
    """

    def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        return Opening(lambda: method(self, *args, **kwargs))

    opening: Callable[Concatenate[Any, P], Opening[T]] = copy_signature(method, call, result)
    return opening


def copy_signature(method: Callable[..., Any], wrapper: Any, result: Any) -> Any:
    """Give `wrapper` the name, parameters and docstring of `method`."""
    wraps(method)(wrapper)
    wrapper.__qualname__ = f"Async{method.__qualname__}"
    if result is not None:
        # The annotations stay lazy, because evaluating them imports the classes that they name.
        wrapper.__annotate__ = lambda format: get_annotations(method, format=format) | {"return": result}
    return wrapper


class Opening[T]:
    """The result of an asyncio method that opens something, such as `connect_async` or `AsyncClient.consumer`.

    Use `async with` to close the object at the end of the block, or `await` to get the object and close it yourself. A
    stream can also be read directly with `async for`.
    """

    def __init__(self, open: Callable[[], Any]) -> None:
        self._open = open
        self._resource: Any = None

    def __await__(self) -> Generator[Any, Any, T]:
        return self._open_resource().__await__()

    async def _open_resource(self) -> T:
        returned_value = self._open()
        resource: T = await returned_value if type(returned_value) is CoroutineType else returned_value
        return resource

    async def __aenter__(self) -> T:
        self._resource = await (await self._open_resource()).__aenter__()  # type: ignore[attr-defined]
        resource: T = self._resource
        return resource

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._resource.__aexit__(error_type, error, trace)

    async def __aiter__(self) -> AsyncIterator[Any]:
        async for item in await self._open_resource():  # type: ignore[attr-defined]  # Only streams are iterated.
            yield item


class AsyncClosing:
    """The base class of objects that are closed at the end of an `async with` block."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, error_type: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        closable: Any = self
        try:
            await closable.close()
        except PenstockError as close_error:
            raise_or_log(close_error, error, closable._name())


def copy_docstring[F: Callable[..., Any]](method: Callable[..., Any]) -> Callable[[F], F]:
    """Return a decorator that copies the docstring of `method` to another function."""

    def decorate(function: F) -> F:
        function.__doc__ = method.__doc__
        return function

    return decorate
