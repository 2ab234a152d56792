"""A wrapper that records the sending of messages as an OpenTelemetry span if tracing is on."""

from collections.abc import Callable
from functools import partial

from ...protocol import wire
from ..types.headers import Headers
from .base_connection import BaseConnection
from .steps import Steps

type Pack = Callable[[list[bytes], Headers], bytes]  # builds a request's payload, like `wire.pack_payload`


def trace_steps[T](
    connection: BaseConnection, operation: str, queue: str, steps: Callable[[Pack], Steps[T]], first: int = 0
) -> Steps[T]:
    """Run a generator of requests that sends messages, and record it as a tracing span if tracing is on.

    `steps` is called with a function that packs the payload and adds the trace headers. `first` is the index of the
    first message among the payload's bodies.
    """
    span = None if connection.tracing is None else connection.tracing.send(queue, operation)
    if span is None:
        return (yield from steps(wire.pack_payload))
    try:
        return (yield from steps(partial(span.pack, size_max=connection.session.max_message, first=first)))
    except BaseException as error:
        span.fail(type(error).__name__, str(error))
        raise
    finally:
        span.end()
