"""The spans of producers, consumers and jobs, and how a trace follows a message."""

import asyncio
import logging
import subprocess
import sys
import time
from typing import Any

import pytest
from kit.spans import Spans, attributes, is_below, seconds
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

import penstock
from penstock import InvalidArgument, NotFound, current_job, task
from penstock.client import trace_choice
from penstock.client.tracing import Tracing, _system_attribute_names
from penstock.common.installation import install_hint
from penstock.protocol import wire
from penstock.testing import Broker, Ran

from .loops import Run

pytestmark = pytest.mark.slow

LIMIT_S = 20.0
TRACE = "0af7651916cd43dd8448eb211c80319c"
PARENT = f"00-{TRACE}-b7ad6b7169203331-01"

tracer = trace.get_tracer("test")


@pytest.fixture
def traced(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> penstock.Client:
    """A client whose spans the test reads; those of `run_tasks` come, too."""
    monkeypatch.setenv(trace_choice.VARIABLE, "1")
    client = broker.connect()
    client.create_queue("q")
    Spans.forget()
    return client


@task(queue="q", name="work")
def work(n: int) -> int:
    with tracer.start_as_current_span("think"):
        return n


@task(queue="q", name="flaky")
def flaky() -> int:
    if current_job().attempt == 1:
        raise ValueError("not yet")
    return 1


@task(queue="q", batch=True)
def together(jobs: list[dict[str, Any]]) -> list[int]:
    return [0] * len(jobs)


# -- messages ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("method", ["send", "send_all"])
def test_once_compares_everything_but_the_trace(
    traced: penstock.Client, broker: Broker, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    def send(client: penstock.Client, body: bytes = b"x", **options: Any) -> None:
        with client.producer("q") as producer:
            getattr(producer, method)(body if method == "send" else [body], once="key", **options)

    send(traced)
    monkeypatch.setenv(trace_choice.VARIABLE, "0")
    for client in traced, broker.connect():
        send(client)
        for change in {"body": b"y"}, {"headers": {"a": {"b": 1}}}, {"priority": 1}:
            with pytest.raises(InvalidArgument, match="other"):
                send(client, **change)
    assert traced.describe("q").ready == 1


def test_traced_jobs_are_repeated_only_with_the_same_arguments(traced: penstock.Client) -> None:
    first = traced.submit_many("q", [1, 2], once="key")
    assert traced.submit_many("q", [1, 2], once="key").id == first.id
    with pytest.raises(InvalidArgument, match="other"):
        traced.submit_many("q", [1, 3], once="key")


def test_a_message_continues_the_trace_of_its_sender(traced: penstock.Client) -> None:
    with traced.producer("q") as producer, traced.consumer("q") as consumer:
        with tracer.start_as_current_span("caller"):
            producer.send(b"x", headers={"a": 1}).wait(LIMIT_S)
        message = consumer.receive(LIMIT_S)
        assert message is not None
        with message.traced(), tracer.start_as_current_span("mine"):
            pass
        message.ack().wait(LIMIT_S)
    spans = Spans()
    send, process = spans.one("send q"), spans.one("process q")
    assert send.context is not None
    assert message.headers.keys() == {"a", "traceparent"}
    assert message.headers["traceparent"].startswith(f"00-{send.context.trace_id:032x}-{send.context.span_id:016x}-")
    assert spans.names() == ["ack q", "caller", "mine", "process q", "send q", "wait q"]
    assert is_below(send, spans.one("caller"))
    assert is_below(spans.one("mine"), process)
    assert all(is_below(spans.one(name), send) for name in ("wait q", "process q", "ack q"))
    kinds = [spans.one(name).kind.name for name in ("send q", "wait q", "process q", "ack q")]
    assert kinds == ["PRODUCER", "INTERNAL", "CONSUMER", "CLIENT"]
    assert attributes(process) == {
        "messaging.system": "penstock", "messaging.destination.name": "q", "messaging.operation.name": "process",
        "messaging.operation.type": "process", "messaging.message.id": "q/0", "penstock.attempt": 1,
    }  # fmt: skip


@pytest.mark.parametrize(
    ("wanted", "names"),
    [
        ("", {"messaging.system"}),
        ("http,messaging", {"messaging.system.name"}),
        ("messaging, messaging/dup", {"messaging.system", "messaging.system.name"}),
    ],
)
def test_the_new_name_of_the_system_is_sent_to_who_asks_for_it(
    traced: penstock.Client, monkeypatch: pytest.MonkeyPatch, wanted: str, names: set[str]
) -> None:
    monkeypatch.setenv("OTEL_SEMCONV_STABILITY_OPT_IN", wanted)
    _system_attribute_names.cache_clear()
    try:
        with traced.producer("q") as producer:
            producer.send(b"x").wait(LIMIT_S)
        assert {name for name, value in attributes(Spans().one("send q")).items() if value == "penstock"} == names
    finally:
        _system_attribute_names.cache_clear()


def test_a_batch_is_one_span_and_has_one_caller(traced: penstock.Client) -> None:
    with traced.producer("q", linger="1h") as producer:
        for caller, count in (("first", 3), ("second", 2)):
            with tracer.start_as_current_span(caller):
                for _ in range(count):
                    producer.send(b"x")
    spans = Spans()
    first, second = spans.several("send q")
    assert is_below(first, spans.one("first"))
    assert is_below(second, spans.one("second"))
    assert [attributes(span)["messaging.batch.message_count"] for span in (first, second)] == [3, 2]
    assert traced.describe("q").ready == 5


def test_tasks_that_share_a_client_have_their_own_traces(run: Run, traced: penstock.Client) -> None:
    async def main() -> None:
        async with (
            penstock.connect_async(traced._connection._endpoints, tracing=True) as client,
            client.producer("q", linger="1h") as producer,
        ):

            async def request(name: str) -> None:
                with tracer.start_as_current_span(name):
                    for _ in range(2):
                        await producer.send(b"x")
                    await client.submit("q", 1)

            await asyncio.gather(request("one"), request("two"))

    run(main())
    spans = Spans()
    for name in ("one", "two"):
        mine = [attributes(span) for span in spans.several("send q") if is_below(span, spans.one(name))]
        assert sum(each.get("messaging.batch.message_count", 1) for each in mine) == 3


def test_a_refused_batch_says_why(traced: penstock.Client) -> None:
    with pytest.raises(NotFound):
        traced.submit("missing", {})
    span = Spans().one("send missing")
    assert attributes(span)["error.type"] == "NotFound"
    assert "no queue or topic 'missing'" in str(span.status.description)


def test_a_transaction_sends_in_a_trace(traced: penstock.Client) -> None:
    traced.create_table("t")
    traced.create_queue("r")
    with traced.transaction() as transaction:
        transaction.put("t", "row", 1)
        transaction.send("q", b"x")
        transaction.send("r", b"x", headers={"traceparent": PARENT})
    span = Spans().one("send q, r")
    assert span.context is not None
    assert f"{span.context.trace_id:032x}" in traced.peek("q")[0].headers["traceparent"]
    assert traced.peek("r")[0].headers == {"traceparent": PARENT}  # the sender has named another one
    assert traced.table("t").get("row") is not None


@pytest.mark.parametrize(
    "headers",
    [
        {"traceparent": 7},
        {"traceparent": [PARENT]},
        {"traceparent": b"\xff"},
        {"traceparent": f"00-{'0' * 32}-b7ad6b7169203331-01"},
        {"traceparent": PARENT + "-" + "x" * 10**6},
        {"tracestate": "a=b"},
    ],
)
def test_a_wrong_traceparent_is_none(traced: penstock.Client, headers: dict[str, Any]) -> None:
    with penstock.connect(traced._connection._endpoints, tracing=False) as stranger:
        stranger.submit("q", {"n": 1}, task="work", headers=headers)
    with traced.consumer("q") as consumer:
        message = consumer.receive(LIMIT_S)
        assert message is not None
        with message.traced():
            pass
        message.ack().wait(LIMIT_S)
    assert Spans().names() == ["process q", "wait q"]
    assert Spans().one("process q").parent is None
    assert traced.job("q/0").describe().trace_id is None


@pytest.mark.parametrize(("state", "kept"), [("a=b,c@d=e", "a=b,c@d=e"), ("a", None), ("a=\n", None), (["a=b"], None)])
def test_a_trace_state_is_kept_if_it_is_right(
    traced: penstock.Client, state: Any, kept: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    with penstock.connect(traced._connection._endpoints, tracing=False) as stranger, stranger.producer("q") as producer:
        producer.send(b"x", headers={"traceparent": PARENT, "tracestate": state})
    with traced.consumer("q") as consumer:
        message = consumer.receive(LIMIT_S)
        assert message is not None
        with message.traced():
            traced.submit("q", {})
    assert Spans().one("process q").parent is not None
    assert traced.peek("q")[0].headers.get("tracestate") == kept
    assert caplog.records == []  # a stranger could fill the log of a pool


def test_a_clock_that_is_behind_gives_no_negative_wait(broker: Broker, traced: penstock.Client) -> None:
    broker.advance("1h")
    job = work.submit(traced, n=1)
    assert broker.run_tasks("q", work) == Ran(done=1)
    assert job.result(LIMIT_S) == 1
    wait = Spans().one("wait q")
    assert wait.start_time == wait.end_time
    assert int(wait.end_time or 0) <= time.time_ns()


# -- jobs --------------------------------------------------------------------------------------------------------------


def test_a_job_runs_in_the_trace_of_its_submitter(broker: Broker, traced: penstock.Client) -> None:
    with tracer.start_as_current_span("caller") as caller:
        job = work.submit(traced, n=1)
    assert job.describe().trace_id == f"{caller.get_span_context().trace_id:032x}"
    broker.run_tasks("q", work)
    spans = Spans()
    assert spans.names() == ["caller", "complete q", "process work", "send q", "think", "wait q"]
    assert is_below(spans.one("process work"), spans.one("send q"))
    assert is_below(spans.one("think"), spans.one("process work"))


def test_each_attempt_is_a_span_with_the_same_parent(broker: Broker, traced: penstock.Client) -> None:
    flaky.submit(traced)
    assert broker.run_tasks("q", flaky, until_empty=True) == Ran(done=1, failed=1)
    spans = Spans()
    assert spans.names() == ["complete q", "nack q", "process flaky", "process flaky", "send q", "wait q"]
    first, second = spans.several("process flaky")
    assert is_below(first, spans.one("send q"))
    assert is_below(second, spans.one("send q"))
    assert [attributes(each)["penstock.attempt"] for each in (first, second)] == [1, 2]
    assert attributes(first)["error.type"] == "ValueError"
    assert [event.name for event in first.events] == ["exception"]
    assert second.status.is_unset


def test_a_dead_job_that_is_retried_stays_in_its_trace(broker: Broker, traced: penstock.Client) -> None:
    job = flaky.options(max_failures=1).submit(traced)
    assert broker.run_tasks("q", flaky) == Ran(failed=1)
    job.retry()
    broker.run_tasks("q", flaky)
    spans = Spans()
    assert [is_below(each, spans.one("send q")) for each in spans.several("process flaky")] == [True, True]


def test_a_call_of_several_jobs_is_linked_with_their_senders(broker: Broker, traced: penstock.Client) -> None:
    together.submit_many(traced, [{}, {}])
    together.submit(traced)
    assert broker.run_tasks("q", together) == Ran(done=3)
    spans = Spans()
    process, sends, waits = spans.one("process together"), spans.several("send q"), spans.several("wait q")
    assert process.parent is None
    assert [link.context.span_id for link in process.links] == [send.context.span_id for send in sends if send.context]
    assert attributes(process)["messaging.batch.message_count"] == 3
    for send, wait, complete in zip(sends, waits, spans.several("complete q"), strict=True):
        assert is_below(wait, send)
        assert is_below(complete, send)
        assert [link.context for link in wait.links] == [process.context]  # from the trace of a sender to the work


def test_the_jobs_of_one_array_have_one_parent(broker: Broker, traced: penstock.Client) -> None:
    together.submit_many(traced, [{}] * 50)
    assert broker.run_tasks("q", together) == Ran(done=50)
    spans = Spans()
    assert spans.names() == ["complete q", "process together", "send q", "wait q"]
    assert is_below(spans.one("process together"), spans.one("send q"))


def test_a_scheduled_job_begins_a_trace(broker: Broker, traced: penstock.Client) -> None:
    with tracer.start_as_current_span("deployment"):
        traced.schedules.add("s", "q", {"n": 1}, every="1m", task="work")
    broker.advance("1m")
    assert broker.run_tasks("q", work) == Ran(done=1)
    spans = Spans()
    assert spans.one("process work").parent is None
    assert is_below(spans.one("wait q"), spans.one("process work"))


def test_a_call_lasts_until_its_result_is_there(traced: penstock.Client) -> None:
    with pytest.raises(penstock.Timeout):
        traced.call("q", {}, timeout=0.01)
    span = Spans().one("call q")
    assert attributes(span)["error.type"] == "Timeout"
    assert seconds(span) >= 0.01


# -- what must not happen ----------------------------------------------------------------------------------------------


def test_no_job_fails_because_of_a_broken_sdk(
    broker: Broker, traced: penstock.Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def broken(*args: Any, **kwargs: Any) -> None:
        raise RuntimeError("a sampler of the user")

    monkeypatch.setattr(TracerProvider, "get_tracer", lambda *_, **__: type("Broken", (), {"start_span": broken})())
    with penstock.connect(traced._connection._endpoints) as client:
        assert client._connection.tracing is not None
        job = client.submit("q", {"n": 1}, task="work")
        assert broker.run_tasks("q", work) == Ran(done=1)
        assert job.result(LIMIT_S) == 1
    assert {record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING} == {
        "a span is missing: OpenTelemetry has raised an error"
    }


def test_a_message_that_just_fits_is_sent_without_its_trace() -> None:
    span, bodies = Tracing().send("q"), [b"x" * 100]
    assert span is not None
    assert wire.unpack_payload(span.pack(bodies, None, size_max=110)) == (bodies, None)
    assert wire.unpack_payload(span.pack(bodies, None, size_max=1000)) == (bodies, [span.header])


def test_without_opentelemetry_only_an_explicit_wish_is_an_error(
    traced: penstock.Client, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.delitem(sys.modules, "penstock.client.tracing")
    monkeypatch.delattr(penstock.client, "tracing")
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    endpoints = traced._connection._endpoints
    with pytest.raises(NotFound, match="opentelemetry-api"):
        penstock.connect(endpoints, tracing=True)
    trace_choice._warn.cache_clear()
    for _ in range(2):
        with penstock.connect(endpoints) as client:
            client.submit("q", {})
    assert [record.getMessage() for record in caplog.records] == [
        f"tracing needs opentelemetry-api: {install_hint('otel')}"
    ]


def test_wrong_wishes(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(InvalidArgument, match="tracing is 'yes'"):
        penstock.connect("ipc:///nowhere", tracing="yes")  # type: ignore[arg-type]
    monkeypatch.setenv(trace_choice.VARIABLE, "yes")
    with pytest.raises(InvalidArgument, match="PENSTOCK_TRACING is 'yes'"):
        penstock.connect("ipc:///nowhere")


def test_a_program_that_does_not_trace_does_not_load_opentelemetry() -> None:
    program = (
        "import sys, penstock, penstock.compute.rank.worker_process, penstock.compute.pool.pool as pool\n"
        "assert pool.tracing_of_pool() is None\n"
        "assert not [name for name in sys.modules if name.startswith('opentelemetry')]\n"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_sdk_of_the_program_stays() -> None:
    provider = trace.get_tracer_provider()
    assert Tracing().set_up_sdk() == ""
    assert trace.get_tracer_provider() is provider
