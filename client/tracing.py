"""The OpenTelemetry spans of clients and pools, and the propagation of a trace through messages.

No other module imports `opentelemetry`, and this module is imported only if tracing is on.

    send QUEUE       a batch, from its first message until it is durable. Its messages have the header `traceparent`,
                     which names this span
      wait QUEUE     from then on until the first attempt starts
      process TASK   one attempt of a job, or one call of a batch task
        rank N       what one rank does for a collective job
      complete QUEUE the settlement (also ack, nack, reject), until it is durable

These spans may come from different hosts, so clock skew must not produce a span that ends before it starts. A user's
sampler or span processor may raise exceptions; they are logged, and never fail a job.
"""

import atexit
import logging
import os
import re
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, lru_cache, wraps
from typing import Any, Protocol

from opentelemetry import context as contexts
from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, Span, SpanKind, Status, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from opentelemetry.util.types import AttributeValue

from ..common.errors import PenstockError
from ..protocol import wire
from ..protocol.headers import TASK, client_header
from ..protocol.version import VERSION
from .types.headers import TRACE, TRACE_STATE, Header, Headers, trace_id

TraceContext = tuple[str, str]  # a message's (traceparent, tracestate)

W3C = TraceContextTextMapPropagator()
# The W3C syntax of `tracestate`. The header is untrusted, and OpenTelemetry would log every invalid value.
_KEY = r"(?:[a-z][a-z0-9_*/-]{0,255}|[a-z0-9][a-z0-9_*/-]{0,240}@[a-z][a-z0-9_*/-]{0,13})"
_MEMBER = rf"{_KEY}=[ -+\--<>-~]{{0,255}}[!-+\--<>-~]"
_STATE = re.compile(rf"{_MEMBER}(?:,{_MEMBER}){{0,31}}")
STATE_MAX = 512  # the maximum length of `tracestate`, in characters

log = logging.getLogger("penstock")


class Traced(Protocol):
    """The attributes of a message or job that its spans need."""

    @property
    def queue(self) -> str: ...
    @property
    def offset(self) -> int: ...
    @property
    def attempt(self) -> int: ...
    @property
    def failures(self) -> int: ...
    @property
    def timestamp(self) -> float: ...
    @property
    def headers(self) -> Mapping[str, Any] | None: ...


def logging_errors[**P, R](function: Callable[P, R]) -> Callable[P, R | None]:
    """Wrap a function so that it logs any exception and returns None instead of raising it."""

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> R | None:
        try:
            return function(*args, **kwargs)
        except Exception:
            log.warning("a span is missing: OpenTelemetry has raised an error", exc_info=True)
            return None

    return call


class OpenSpan:
    """A tracing span that has started, and is ended explicitly later."""

    def __init__(self, span: Span) -> None:
        self.span = span

    @property
    def header(self) -> dict[str, str]:
        """The headers that link a message to this span. They are empty if no SDK is set up."""
        carrier: dict[str, str] = {}
        W3C.inject(carrier, trace.set_span_in_context(self.span, Context()))
        return carrier

    @logging_errors
    def fail(self, kind: str, text: str, error: BaseException | None = None) -> None:
        """Mark the span as failed."""
        if error is not None:
            self.span.record_exception(error)
        self.span.set_attribute("error.type", kind)
        self.span.set_status(Status(StatusCode.ERROR, f"{kind}: {text}"))

    @logging_errors
    def end(self, error: PenstockError | None = None) -> None:
        if error is not None:
            self.fail(error.code, str(error))
        self.span.end()


class SendSpan(OpenSpan):
    """The tracing span for sending one batch of messages."""

    def __init__(self, span: Span) -> None:
        super().__init__(span)
        self._parent = trace.get_current_span().get_span_context()
        self._header = self.header

    @property
    def has_caller(self) -> bool:
        """Whether the caller is in the trace context that started this span, so its message may join the batch."""
        return trace.get_current_span().get_span_context() == self._parent

    def pack(self, bodies: list[bytes], headers: Headers, *, size_max: int, first: int = 0) -> bytes:
        """Pack a payload, adding this span's trace headers to the messages from index `first` on.

        A message that already has a trace header keeps it.
        """
        count = len(bodies) - first
        if count > 1:
            self.span.set_attribute("messaging.batch.message_count", count)
        if self._header:  # It is empty if no OpenTelemetry SDK is set up.
            old_headers = [None] * len(bodies) if headers is None else headers
            payload = wire.pack_payload(
                bodies, [*old_headers[:first], *map(self._add_trace_headers, old_headers[first:])]
            )
            if len(payload) <= size_max:  # drop the trace headers rather than exceed the size limit
                return payload
        return wire.pack_payload(bodies, headers)

    def _add_trace_headers(self, header: Header) -> Header:
        if not header:
            return self._header
        return header if TRACE in header else {**header, **self._header}


class SettleSpans:
    """The tracing spans for one ack or other settlement. Each trace that one of its messages came from gets a span."""

    def __init__(self, tracer: trace.Tracer, operation: str, queue: str) -> None:
        self._tracer = tracer
        self._name = f"{operation} {queue}"
        self._attributes = _attributes(queue, operation, "settle")
        self._spans: dict[TraceContext, OpenSpan] = {}

    @logging_errors
    def add(self, headers: Sequence[Header]) -> None:
        """Start a span in each trace that these message headers name, unless that trace already has one."""
        for header in headers:
            sender = sender_of(header)
            if sender is not None and sender not in self._spans:
                span = self._tracer.start_span(self._name, _context_of(sender), SpanKind.CLIENT, self._attributes)
                self._spans[sender] = OpenSpan(span)

    def end(self, error: PenstockError | None) -> None:
        for span in self._spans.values():
            span.end(error)


class ProcessSpan(OpenSpan):
    """The tracing span for one attempt to run one or more jobs.

    `waits` maps each submitter's trace context to the time at which its jobs started waiting, in nanoseconds since
    1970.
    """

    def __init__(
        self, span: Span, waits: Mapping[TraceContext | None, int], began_ns: int, make_wait: Callable[..., Span]
    ):
        super().__init__(span)
        self._waits = waits
        self._began_ns = began_ns
        self._make_wait = make_wait

    @logging_errors
    def end(self, error: PenstockError | None = None) -> None:
        super().end(error)
        # Create the `wait` spans only at the end. If this process dies earlier, it has exported neither the `wait` span
        # nor the `process` span, and the pool's supervisor can create both.
        links = [Link(self.span.get_span_context())] if len(self._waits) > 1 else []
        for sender, since_ns in self._waits.items():
            parent = trace.set_span_in_context(self.span, Context()) if sender is None else _context_of(sender)
            self._make_wait(context=parent, links=links, start_time=since_ns).end(self._began_ns)


_process: ContextVar[ProcessSpan | None] = ContextVar("penstock-process-span", default=None)


class Tracing:
    """Creates the tracing spans of one client or pool process. `rank` is the pool process's rank, if it has one."""

    FLUSH_S = 1.0  # how long an exiting process may wait for the trace collector

    def __init__(self, rank: int | None = None) -> None:
        self.rank = rank
        self._tracer = trace.get_tracer("penstock", VERSION)
        self._host = socket.gethostname()

    def set_up_sdk(self) -> str:
        """Configure the OpenTelemetry SDK from its environment variables, unless it is already set up.

        Return the reason for a failure, or "" on success.
        """
        # OpenTelemetry returns a proxy until an SDK is set up.
        if not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
            return ""
        if not any(os.environ.get(name) for name in ("OTEL_TRACES_EXPORTER", "OTEL_CONFIG_FILE")):
            return "OTEL_TRACES_EXPORTER is not set"
        try:
            # `opentelemetry-instrument` uses this class too. It is private because it is meant for OpenTelemetry
            # distributions, not for applications.
            from opentelemetry.sdk._configuration import _OTelSDKConfigurator

            # Instantiate an empty subclass of that class, and let it set up the SDK.
            configurator: Any = type("Configurator", (_OTelSDKConfigurator,), {})
            configurator().configure()
        except Exception as error:  # a package is missing, or a variable is wrong
            return f"{type(error).__name__}: {error}"
        # Remove the SDK's exit handler, which could wait for the trace collector for half a minute.
        atexit.unregister(getattr(trace.get_tracer_provider(), "shutdown", None))  # type: ignore[arg-type]
        return ""

    def flush(self) -> None:
        """Export the finished spans, waiting at most FLUSH_S. Call this before the process exits."""
        export = getattr(trace.get_tracer_provider(), "force_flush", None)
        if export is not None:
            thread = threading.Thread(target=logging_errors(export), name="penstock traces", daemon=True)
            thread.start()
            thread.join(self.FLUSH_S)

    @logging_errors
    def send(self, queue: str, operation: str = "send") -> SendSpan:
        """Start the span for sending messages to this queue, in the current context."""
        attributes = _attributes(queue, operation, "send")
        return SendSpan(self._tracer.start_span(f"{operation} {queue}", kind=SpanKind.PRODUCER, attributes=attributes))

    def settle(self, operation: str, queue: str) -> SettleSpans:
        """Return an object that collects the tracing spans for one ack or other settlement in this queue."""
        return SettleSpans(self._tracer, operation, queue)

    @logging_errors
    def begin(self, jobs: Sequence[Traced], rank: int | None = None, began_ns: int | None = None) -> ProcessSpan:
        """Start the span for an attempt of these jobs. `rank` and `began_ns` default to this process's rank and now."""
        began_ns = began_ns or time.time_ns()
        queue = jobs[0].queue
        rank = self.rank if rank is None else rank
        # A sender is the trace context in which a job was submitted, or None if the job has none.
        sender_contexts = dict.fromkeys(sender_of(job.headers) for job in jobs)
        traced_contexts = [sender for sender in sender_contexts if sender is not None]
        # A span has only one parent. If the jobs come from several traces, the span starts a new trace with links to
        # them.
        is_child = len(sender_contexts) == len(traced_contexts) == 1

        attributes = _attributes(queue, "process", "process")
        if len(jobs) == 1:
            attributes |= {"messaging.message.id": f"{queue}/{jobs[0].offset}", "penstock.attempt": jobs[0].attempt}
        else:
            attributes["messaging.batch.message_count"] = len(jobs)
        if rank is not None:
            attributes |= {"penstock.rank": rank, "host.name": self._host}
        # The arguments are the span's name, parent context, kind, attributes, links and start time.
        span = self._tracer.start_span(
            f"process {client_header(jobs[0].headers, TASK) or queue}",
            _context_of(traced_contexts[0]) if is_child else Context(),
            SpanKind.CONSUMER,
            attributes,
            []
            if is_child
            else [Link(trace.get_current_span(_context_of(linked)).get_span_context()) for linked in traced_contexts],
            began_ns,
        )

        # Find when each sender's first job started to wait. The `wait` spans are created when this span ends.
        waits: dict[TraceContext | None, int] = {}
        for job in jobs:
            # a retried job gets no `wait` span, since the start of its wait is unknown
            if not job.failures and job.timestamp:
                sender = sender_of(job.headers)
                since_ns = min(began_ns, int(job.timestamp * 1e9))
                waits[sender] = min(since_ns, waits.get(sender, since_ns))

        def make_wait(**options: Any) -> Span:
            return self._tracer.start_span(f"wait {queue}", attributes=_attributes(queue), **options)

        return ProcessSpan(span, waits, began_ns, make_wait)

    @contextmanager
    def process(self, jobs: Sequence[Traced]) -> Iterator[None]:
        """Record the `with` block as the tracing span for processing these jobs."""
        span = self.begin(jobs)
        token = _process.set(span)
        try:
            with _inside(span):
                yield
        finally:
            _process.reset(token)

    def mark_failed(self, error: BaseException) -> None:
        """Mark the current `process` span as failed, for an error that is caught inside its block."""
        span = _process.get()
        if span is not None:
            span.fail(type(error).__name__, str(error), error)

    @contextmanager
    def member(self, headers: Mapping[str, Any] | None) -> Iterator[None]:
        """Record the `with` block as a tracing span for this rank's part of an MPI job.

        `headers` identify the parent, which is the job's `process` span.
        """
        with _inside(self._start_rank_span(sender_of(headers))):
            yield

    @logging_errors
    def _start_rank_span(self, process: TraceContext | None) -> OpenSpan:
        attributes: dict[str, AttributeValue] = {"penstock.rank": self.rank or 0, "host.name": self._host}
        parent = Context() if process is None else _context_of(process)
        return OpenSpan(self._tracer.start_span(f"rank {self.rank}", parent, attributes=attributes))


@contextmanager
def _inside(span: OpenSpan | None) -> Iterator[None]:
    """Make `span` the current tracing span inside the `with` block, and end it afterwards."""
    if span is None:
        yield
        return
    token = contexts.attach(trace.set_span_in_context(span.span))
    try:
        yield
    except BaseException as error:  # including SystemExit, which also fails a job
        span.fail(type(error).__name__, str(error), error)
        raise
    finally:
        contexts.detach(token)
        span.end()


def sender_of(headers: Mapping[str, Any] | None) -> TraceContext | None:
    """Return a message's trace context from its headers, or None if it is missing or invalid."""
    if not headers or trace_id(headers) is None:
        return None
    state = headers.get(TRACE_STATE)
    is_valid = type(state) is str and len(state) <= STATE_MAX and _STATE.fullmatch(state) is not None
    return headers[TRACE], str(state) if is_valid else ""


@lru_cache(1024)  # cached, because all jobs of an array have the same trace context
def _context_of(sender: TraceContext) -> Context:
    traceparent, state = sender
    return W3C.extract({TRACE: traceparent, **({TRACE_STATE: state} if state else {})}, Context())


@cache
def _system_attribute_names() -> tuple[str, ...]:
    """Return the span attribute names that identify the messaging system. OpenTelemetry's newer name is opt-in."""
    opt_ins = os.environ.get("OTEL_SEMCONV_STABILITY_OPT_IN", "").replace(" ", "").split(",")
    if "messaging/dup" in opt_ins:
        return "messaging.system", "messaging.system.name"
    return ("messaging.system.name",) if "messaging" in opt_ins else ("messaging.system",)


def _attributes(queue: str, operation: str = "", kind: str = "") -> dict[str, AttributeValue]:
    """Return span attributes that follow OpenTelemetry's conventions for messaging."""
    attributes: dict[str, AttributeValue] = {**dict.fromkeys(_system_attribute_names(), "penstock")}
    attributes["messaging.destination.name"] = queue
    return attributes | ({"messaging.operation.name": operation, "messaging.operation.type": kind} if operation else {})
