"""What an executor needs for pipelines: calls with other calls as arguments, and stages with options of their own."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent import futures
from typing import Any

from ..client.connection.base_connection import BaseConnection
from ..client.jobs.inputs import (
    Handle,
    Inputs,
    check_broker,
    contains,
    is_same_broker,
    replace_instances,
    with_references,
)
from .futures.futures import JobFuture, call_of
from .specs import StageSpec, WithOptions


def link_arguments(
    connection: BaseConnection, args: Any, kwargs: Any, is_pickled: bool
) -> tuple[Any, Any, Inputs | None]:
    """Return `args` and `kwargs` with references in place of their futures, and the call's parents.

    The parents are the jobs of these futures, or None if there are none. A future whose result this broker does not
    have is replaced by that result. Raises InvalidArgument.
    """

    replacements: dict[JobFuture, Any] = {}  # A future that the arguments have twice stands for one object.

    def replace_once(future: JobFuture) -> Any:
        if future not in replacements:
            replacements[future] = _replace_future(connection, future)
        return replacements[future]

    value = replace_instances((args, kwargs), JobFuture, replace_once)
    if not contains(value, Handle):
        args, kwargs = value
        return args, kwargs, None

    (args, kwargs), inputs = with_references(value, is_pickled)
    check_broker(connection, inputs.sources)
    return args, kwargs, inputs


def _replace_future(connection: BaseConnection, future: JobFuture) -> Any:
    """Return a future itself if the broker of `connection` has its result, and otherwise that result."""
    call = call_of(future)
    other = call.reader.connection  # Only the connection to a private broker has `session.files`.
    is_of_closed_executor = other is not connection and other.dead is not None and other.session.files is not None
    if is_same_broker(connection, other) and not is_of_closed_executor:
        return call.as_argument(future)

    if not future.done():
        check_broker(connection, [call.source()])  # This raises an error if the job is in another broker.
    return call.get_original_result(future)


class Stage(futures.Executor):
    """An executor with other options for its calls. `Executor.options` returns one."""

    def __init__(self, executor: Any, options: Mapping[str, Any]) -> None:
        self._executor = executor
        self._options = options  # These may include `reuse` and `version`.
        self._spec = StageSpec(options)

    def options(self, **options: Any) -> Stage:
        """Return a stage with these options in addition."""
        stage: Stage = self._executor.options(**{**self._options, **options})
        return stage

    def submit(self, fn: Callable[..., Any], /, *args: Any, **kwargs: Any) -> JobFuture:
        """Like `Executor.submit`, with the options of this stage."""
        future: JobFuture = self._executor.submit(WithOptions(fn, self._spec), *args, **kwargs)
        return future

    def map[T](self, fn: Callable[..., T], *iterables: Iterable[Any], **options: Any) -> Iterator[T]:
        """Like `Executor.map`, with the options of this stage."""
        results: Iterator[T] = self._executor.map(WithOptions(fn, self._spec), *iterables, **options)
        return results

    def starmap[T](self, fn: Callable[..., T], *arguments: Any, **options: Any) -> Iterator[T]:
        """Like `Executor.starmap`, with the options of this stage."""
        results: Iterator[T] = self._executor.starmap(WithOptions(fn, self._spec), *arguments, **options)
        return results

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Do nothing, because the workers belong to the executor."""

    def __repr__(self) -> str:
        return f"{self._executor!r}.options({', '.join(f'{name}={value!r}' for name, value in self._options.items())})"
