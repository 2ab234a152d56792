"""`Broker.run_handlers` runs a chain of handlers with the same outcomes as a pool."""

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

import pydantic
import pytest

import penstock
from penstock import Client, InvalidArgument, NotFound, QueueFull, RetryLater, Timeout, handler
from penstock.compute.tasks import hooks
from penstock.testing import Broker, Ran, run_handlers

pytestmark = pytest.mark.slow

Adapt = Callable[[Callable[[Any], Any]], Callable[[Any], Any]]


@dataclass
class Order:
    count: int


class Invoice(pydantic.BaseModel):
    total: int


def make_async(function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    async def call(event: Any) -> Any:
        await asyncio.sleep(0)
        return function(event)

    return call


@pytest.fixture(params=["plain", "async"])
def adapt(request: pytest.FixtureRequest) -> Adapt:
    """Provide a decorator that leaves a function as it is, or makes it async."""
    return make_async if request.param == "async" else lambda function: function


def fill(client: Client, queue: str, events: list[Any], **options: Any) -> None:
    client.create_queue(queue, **options)
    producer = client.producer(queue)
    for event in events:
        producer.send_json(event)


def drain(client: Client, queue: str) -> list[Any]:
    with client.consumer(queue) as consumer:
        messages = [consumer.receive(20) for _ in range(client.describe(queue).ready)]
        consumer.ack_many(messages)
    return [message.json() for message in messages]


def collect(source: str, events: list[Any], group: str = "") -> Any:
    return handler(source, group=group)(lambda event: events.append(event))


@pytest.mark.quick
def test_one_call_runs_a_chain_whatever_the_order_of_its_handlers(broker: Broker, client: Client) -> None:
    @handler("orders", send_to="totals")
    def bill(order: Order) -> int | None:
        return 3 * order.count or None

    totals: list[int] = []
    fill(client, "orders", [Order(1), Order(0), Order(2)])
    assert broker.run_handlers(collect("totals", totals), bill) == Ran(done=5)
    assert totals == [3, 6]
    assert client.describe("orders").unfinished == 0


def test_each_group_gets_every_yielded_event_with_the_key_of_its_input(broker: Broker, client: Client) -> None:
    @handler("orders", send_to="items")
    async def split(count: int) -> AsyncIterator[int]:
        for number in range(count):
            yield number

    @handler("items", group="keys")
    def record_key(item: int, message: Any) -> None:
        keys.append(message.key)

    keys: list[str] = []
    items: list[int] = []
    client.create_queue("orders")
    client.producer("orders").send_json(2, key="ana")
    assert broker.run_handlers(split, record_key, collect("items", items, group="items")) == Ran(done=5)
    assert (keys, items) == (["ana", "ana"], [0, 1])


@pytest.mark.long_except("plain")
def test_a_failing_message_is_retried_and_becomes_a_dead_letter(broker: Broker, client: Client, adapt: Adapt) -> None:
    invert = handler("numbers", send_to="inverses")(adapt(lambda number: 1 / number))
    client.create_queue("inverses")
    fill(client, "numbers", [0, 2], max_failures=3, retry_delay="1h")
    assert broker.run_handlers(invert) == Ran(done=1, failed=1)
    assert broker.run_handlers(invert) == Ran()
    assert broker.run_handlers(invert, until_empty=True) == Ran(failed=2)
    assert (drain(client, "inverses"), drain(client, "numbers.dead")) == ([0.5], [0])


@pytest.mark.parametrize("event", [Order(1), Invoice(total=3), {"total": 3}, [None, 0]], ids=repr)
def test_an_event_without_send_to_makes_its_input_a_dead_letter_at_once(
    broker: Broker, client: Client, adapt: Adapt, event: Any
) -> None:
    bill = handler("orders")(adapt(lambda count: event if count else None))
    fill(client, "orders", [1, 0], max_failures=5)
    assert broker.run_handlers(bill, until_empty=True) == Ran(done=1, failed=1)
    [dead_letter] = client.peek("orders.dead")
    assert dead_letter.json() == 1
    assert 'write @penstock.handler("orders", send_to="QUEUE")' in dead_letter.all_headers["penstock-reason"]


def test_other_values_without_send_to_are_ignored(
    broker: Broker, client: Client, adapt: Adapt, caplog: pytest.LogCaptureFixture
) -> None:
    values = [0, True, "sent", b"", (1, 2), object(), Order, [], [None, None]]
    fill(client, "orders", [*range(len(values))])
    assert broker.run_handlers(handler("orders")(adapt(lambda index: values[index]))) == Ran(done=len(values))
    assert "send_to" not in caplog.text


def test_only_the_group_that_has_failed_gets_an_event_again(broker: Broker, client: Client) -> None:
    invert = handler("numbers", group="invert")(lambda number: 1 / number)
    numbers: list[int] = []
    client.create_topic("numbers", max_failures=2, retry_delay="1h")
    client.producer("numbers").send_json(0)
    record = collect("numbers", numbers, group="record")
    assert broker.run_handlers(invert, record, until_empty=True) == Ran(done=1, failed=2)
    assert (numbers, client.describe_group("numbers", "invert").dead) == ([0], 1)


def test_one_function_reads_several_sources(broker: Broker, client: Client) -> None:
    @handler(["created", "updated"], send_to="changes")
    @handler("deleted", send_to="removals")
    def forward(number: int) -> int:
        return number

    for queue, events in {"created": [1], "updated": [2], "deleted": [3], "changes": [], "removals": []}.items():
        fill(client, queue, events)
    assert broker.run_handlers(forward) == Ran(done=3)
    assert (drain(client, "changes"), drain(client, "removals"), forward(4)) == ([1, 2], [3], 4)


def test_a_generator_that_raises_sends_nothing(broker: Broker, client: Client) -> None:
    @handler("numbers", send_to="results")
    def expand(number: int) -> Iterator[float]:
        yield number
        yield 1 / number

    client.create_queue("results")
    fill(client, "numbers", [0, 1], max_failures=2)
    assert broker.run_handlers(expand, until_empty=True) == Ran(done=1, failed=2)
    assert drain(client, "results") == [1, 1.0]


@pytest.mark.parametrize("output", [object(), "x" * 2000], ids=["not JSON", "too large"])
def test_an_output_that_cannot_be_sent_fails_only_its_input(broker: Broker, client: Client, output: Any) -> None:
    convert = handler("numbers", send_to="results")(lambda number: number or output)
    client.create_queue("results", max_message=1000)
    fill(client, "numbers", [0, 1], max_failures=1)
    assert broker.run_handlers(convert) == Ran(done=1, failed=1)
    assert (drain(client, "results"), drain(client, "numbers.dead")) == ([1], [0])


def test_a_message_that_is_put_off_waits_for_the_clock(broker: Broker, client: Client, adapt: Adapt) -> None:
    due = broker.now + timedelta(days=1)

    def wait(event: int) -> None:
        if broker.now < due:
            raise RetryLater("1d")

    waiting = handler("events")(adapt(wait))
    fill(client, "events", [1, 2], max_failures=1)
    assert broker.run_handlers(waiting) == Ran(interrupted=2)
    assert broker.run_handlers(waiting, until_empty=True) == Ran(done=2)


def test_a_message_that_always_comes_back_does_not_stall_the_test(broker: Broker, client: Client, adapt: Adapt) -> None:
    def interrupt(event: int) -> None:
        if event == 1:
            raise penstock.Interrupted("not now")

    fill(client, "events", [1, 2], max_failures=1)
    assert broker.run_handlers(handler("events")(adapt(interrupt)), until_empty=True) == Ran(done=1, interrupted=1)
    assert drain(client, "events") == [1]


def test_a_full_output_waits_for_its_reader(broker: Broker, client: Client, adapt: Adapt) -> None:
    split = handler("counts", send_to="items")(adapt(lambda count: (number for number in range(count))))
    items: list[int] = []
    client.create_queue("items", max_messages=2)
    fill(client, "counts", [5, 3])
    assert broker.run_handlers(split, collect("items", items)) == Ran(done=10)
    assert items == [0, 1, 2, 3, 4, 0, 1, 2]


@pytest.mark.long_except("plain")
def test_an_input_keeps_its_lease_while_its_reader_retries(broker: Broker, client: Client, adapt: Adapt) -> None:
    @handler("items")
    def fail_once(item: int, message: Any) -> None:
        if not message.failures:
            raise ConnectionError

    client.create_queue("items", max_messages=1, retry_delay="2d", retry_delay_max="2d")
    fill(client, "events", [1, 2], max_failures=1)
    forward = handler("events", send_to="items")(adapt(lambda event: event))
    assert broker.run_handlers(forward, fail_once, until_empty=True) == Ran(done=4, failed=2)


def test_a_full_output_without_a_reader_raises_and_loses_nothing(broker: Broker, client: Client, adapt: Adapt) -> None:
    forward = handler("events", send_to="items")(adapt(lambda event: event))
    client.create_queue("items", max_messages=2)
    fill(client, "events", [1, 2, 3], max_failures=1)
    started = broker.now
    with pytest.raises(QueueFull, match="also run a handler that reads 'items'"):
        broker.run_handlers(forward, until_empty=True)
    assert (drain(client, "items"), broker.now) == ([1, 2], started)
    assert broker.run_handlers(forward) == Ran(done=1)
    assert drain(client, "items") == [3]


def test_a_handler_whose_own_send_was_refused_goes_on_after_the_reader(broker: Broker, client: Client) -> None:
    @handler("events")
    def forward(event: int) -> None:
        client.producer("items").send_json(event).wait()

    items: list[int] = []
    client.create_queue("items", max_messages=1)
    fill(client, "events", [1, 2])
    assert broker.run_handlers(forward, collect("items", items)) == Ran(done=4, interrupted=1)
    assert items == [1, 2]


def test_a_failed_message_holds_back_only_its_own_key(broker: Broker, client: Client) -> None:
    @handler("events")
    def record(event: str, message: Any) -> None:
        if event == "a1" and not message.failures:
            raise ConnectionError
        events.append(event)

    events: list[str] = []
    client.create_queue("events", ordered_by="key", retry_delay="1m")
    producer = client.producer("events")
    for event in "a1", "a2", "b1":
        producer.send_json(event, key=event[0])
    assert broker.run_handlers(record, until_empty=True) == Ran(done=3, failed=1)
    assert events == ["b1", "a1", "a2"]


@pytest.mark.parametrize("error", [SystemExit(2), asyncio.CancelledError(), Timeout("another broker is away")])
def test_whatever_leaves_a_handler_fails_its_event(
    broker: Broker, client: Client, adapt: Adapt, error: BaseException, caplog: pytest.LogCaptureFixture
) -> None:
    def check(event: int) -> None:
        if event == 1:
            raise error

    client.create_topic("events", max_failures=2)
    for event in 1, 2:
        client.producer("events").send_json(event).result()
    assert broker.run_handlers(handler("events", group="audit")(adapt(check))) == Ran(done=1, failed=2)
    assert "(group audit) has failed on message events/0 (attempt 1); it will be retried" in caplog.text
    assert "(group audit) has failed on message events/0 (attempt 2); it becomes a dead letter" in caplog.text


def test_ctrl_c_reaches_the_test_and_costs_no_failure(broker: Broker, client: Client, adapt: Adapt) -> None:
    def interrupt(event: int) -> None:
        raise KeyboardInterrupt

    fill(client, "events", [1], max_failures=1)
    with pytest.raises(KeyboardInterrupt):
        broker.run_handlers(handler("events")(adapt(interrupt)))
    assert drain(client, "events") == [1]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_call_that_exceeds_its_time_limit_fails(broker: Broker, client: Client, is_async: bool) -> None:
    def sleep(seconds: int) -> None:
        time.sleep(seconds)

    async def sleep_async(seconds: int) -> None:
        await asyncio.sleep(seconds)

    fill(client, "events", [600, 0], max_failures=1)
    limited = handler("events", time_limit=0.3)(sleep_async if is_async else sleep)
    assert broker.run_handlers(limited) == Ran(done=1, failed=1)
    assert "time limit of 0.3 s" in str(client.peek("events.dead")[0].all_headers)


@pytest.mark.parametrize("group", ["", "audit"])
def test_a_new_source_spreads_five_attempts_over_a_minute(broker: Broker, client: Client, group: str) -> None:
    invert = handler("numbers", group=group)(lambda number: 1 / number)
    broker.run_handlers(invert)
    client.producer("numbers").send_json(0)
    started_ms = client.status()["now_ms"]
    assert broker.run_handlers(invert) == Ran(failed=1)
    assert broker.run_handlers(invert, until_empty=True) == Ran(failed=4)
    assert client.status()["now_ms"] - started_ms == pytest.approx(60_000, abs=1000)


def test_async_handlers_run_in_the_loop_of_an_async_test(broker: Broker, client: Client) -> None:
    @handler("items")
    async def record_loop(item: int, message: Any) -> None:
        loops.append(asyncio.get_running_loop())
        await message.ack()

    async def run_test() -> None:
        with pytest.raises(InvalidArgument, match="arun_handlers"):
            broker.run_handlers(record_loop)
        assert await broker.arun_handlers(record_loop, forward) == Ran(done=2)
        assert loops == [asyncio.get_running_loop()]

    loops: list[asyncio.AbstractEventLoop] = []
    forward = handler("events", send_to="items")(lambda event: event)
    fill(client, "events", [1])
    asyncio.run(run_test())


def test_a_package_runs_with_its_submodules_and_worker_hooks(
    broker: Broker, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "chain_shop").mkdir()
    (tmp_path / "chain_shop/__init__.py").write_text("calls = []\n")
    (tmp_path / "chain_shop/mail.py").write_text(
        "import penstock\n"
        "from . import calls\n"
        "@penstock.around_worker\n"
        "def connect():\n    calls.append('open')\n    yield\n    calls.append('close')\n"
        "@penstock.handler('events')\n"
        "def record(event):\n    calls.append(event)\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    earlier_hooks = [*hooks.registered]
    fill(client, "events", [1, 2])
    try:
        package = __import__("chain_shop")
        assert broker.run_handlers(package) == Ran(done=2)
        assert package.calls == ["open", 1, 2, "close"]
        assert broker.run_handlers("chain_shop") == Ran()
    finally:
        hooks.registered[:] = earlier_hooks
        sys.modules.pop("chain_shop", None)
        sys.modules.pop("chain_shop.mail", None)


def test_mistakes_are_refused_with_their_reason(broker: Broker) -> None:
    with pytest.raises(InvalidArgument, match="at least one handler"):
        broker.run_handlers()
    with pytest.raises(InvalidArgument, match="is not a handler"):
        broker.run_handlers(drain)
    with pytest.raises(InvalidArgument, match="only some messages"):
        broker.run_handlers(collect("events", []), collect("events", []))
    with pytest.raises(NotFound, match="sends to 'items', which does not exist"):
        broker.run_handlers(handler("events", send_to="items")(lambda event: event))


def test_endless_work_raises_a_timeout(broker: Broker, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    @handler("events")
    def put_off(event: int) -> None:
        raise RetryLater("200d")

    fill(client, "events", [1])
    with pytest.raises(Timeout, match="after a year"):
        broker.run_handlers(put_off, until_empty=True)

    monkeypatch.setattr(run_handlers, "ATTEMPTS_MAX", 10)
    fill(client, "circle", [1])
    with pytest.raises(Timeout, match="in a circle"):
        broker.run_handlers(handler("circle", send_to="circle")(lambda event: event))


@pytest.mark.parametrize("is_async", [False, True])
def test_a_generator_may_refill_the_object_that_it_yields(broker: Broker, client: Client, is_async: bool) -> None:
    def split(text: str) -> Iterator[dict[str, str]]:
        event = {}
        for letter in text:
            event["letter"] = letter
            yield event

    async def split_later(text: str) -> AsyncIterator[dict[str, str]]:
        for event in split(text):
            yield event

    fill(client, "texts", ["xyz"])
    client.create_queue("letters")
    broker.run_handlers(handler("texts", send_to="letters")(split_later if is_async else split))
    with client.consumer("letters") as letters:
        assert [letters.receive(5).json()["letter"] for _ in range(3)] == ["x", "y", "z"]


def test_a_generator_sends_nothing_if_a_later_event_is_no_json(broker: Broker, client: Client) -> None:
    @handler("texts", send_to="letters")
    def split(text: str) -> Iterator[object]:
        yield text
        yield object()

    fill(client, "texts", ["xyz"], max_failures=2)
    client.create_queue("letters")
    broker.run_handlers(split, until_empty=True)
    assert (client.describe("texts").dead, client.describe("letters").ready) == (1, 0)


def test_a_handler_whose_event_is_annotated_as_the_message_is_refused(broker: Broker) -> None:
    @handler("texts")
    def show(message: penstock.Message) -> None: ...

    with pytest.raises(InvalidArgument, match="gets the event, and not the message"):
        broker.run_handlers(show)
