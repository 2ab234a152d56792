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
        return (
            replacements[future] if future in replacements else replacements.setdefault(future, replace_future(future))
        )

    def replace_future(handle: JobFuture) -> Any:
        """Return a reference to the job of a future, or the future's result if this broker lacks the job."""
        call = call_of(handle)
        # A future is foreign if it belongs to another broker, or to another connection that is closed and has kept its
        # values in files.
        is_foreign = not is_same_broker(connection, call_connection := call.reader.connection) or (
            call_connection is not connection
            and call_connection.dead is not None
            and call_connection.session.files is not None
        )
        if is_foreign and not handle.done():
            check_broker(connection, [call.source()])  # This raises an error if the job is in another broker.
        return call.get_original_result(handle) if is_foreign else call.as_argument(handle)

    value = replace_instances((args, kwargs), JobFuture, replace_once)
    if not contains(value, Handle):
        return value[0], value[1], None

    (args, kwargs), inputs = with_references(value, is_pickled)
    check_broker(connection, inputs.sources)
    return args, kwargs, inputs


class Stage(futures.Executor):
    """An executor with other options for its calls. `Executor.options` returns one."""

    def __init__(self, executor: Any, options: Mapping[str, Any]) -> None:
        # These may include `reuse` and `version`.
        self._executor = executor
        self._options = options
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
