"""The `handler` decorator checks its function, and converts it for `Consumer.run`."""

import asyncio
import dataclasses
import functools
import json
import sys
import types

import pytest

import penstock
from penstock.client.values.json_events import encode_event
from penstock.compute.loading.task_module import load_handlers
from penstock.compute.pool.config import PoolConfig, plan_of_tasks
from penstock.compute.tasks.handler_guard import CallGuard
from penstock.compute.tasks.handler_sources import check_handlers, create_sources
from penstock.testing import Broker


@dataclasses.dataclass
class Order:
    id: int


class Recorder:
    """A producer that only remembers its events."""

    def __init__(self):
        self.sent = []

    def send_json(self, event, key):
        self.sent.append((json.loads(encode_event(event)[0]), key))


class AsyncRecorder(Recorder):
    async def send_json(self, event, key):
        super().send_json(event, key)


@pytest.fixture
def client():
    with Broker() as broker, broker.connect() as client:
        yield client


@pytest.fixture
def message(client):
    client.create_queue("orders")
    client.producer("orders").send_json(Order(7), key="ana").result()
    return client.consumer("orders").receive(10)


def call(function, message, sent):
    handler = penstock.handler("orders", send_to="invoices")(function)
    producer = AsyncRecorder() if handler.is_async else Recorder()
    producer.sent = sent
    if handler.is_async:
        return asyncio.run(handler.abind(producer, CallGuard(handler))(message))
    return handler.bind(producer, CallGuard(handler))(message)


def returns_list(order: Order):
    return [order.id, 0]


def returns_nothing(order: Order):
    return None


def returns_zero(order: Order):
    return 0


def yields(order: Order):
    yield from (order.id, None, 0)


async def awaits(order: Order, message):
    return order.id + message.attempt


async def yields_later(order):
    yield order["id"]
    yield None


def takes_bytes(body: bytes):
    return type(body).__name__


@pytest.mark.parametrize(
    ("function", "events"),
    [
        (returns_list, [[7, 0]]),
        (returns_nothing, []),
        (returns_zero, [0]),
        (yields, [7, 0]),
        (awaits, [8]),
        (yields_later, [7]),
        (takes_bytes, ["bytes"]),
    ],
)
def test_a_handler_sends_what_it_returns_or_yields_with_the_key_of_its_input(message, function, events):
    sent = []
    assert call(function, message, sent) is None
    assert sent == [(event, message.key) for event in events]


def test_a_generator_that_fails_sends_nothing(message):
    def fail_late(order):
        yield 1
        raise ValueError("late")

    sent = []
    with pytest.raises(ValueError, match="late"):
        call(fail_late, message, sent)
    assert sent == []


def test_a_direct_call_only_calls_the_function():
    assert penstock.handler("orders", send_to="invoices")(returns_list)(Order(3)) == [3, 0]


def promises_a_number(order) -> int:
    return 1


@pytest.mark.parametrize(
    ("decorate", "error"),
    [
        (lambda: penstock.handler(returns_zero), "source is"),
        (lambda: penstock.handler("orders", time_limit=0), "time_limit of 0"),
        (lambda: penstock.handler([]), "source is"),
        (lambda: penstock.handler(["orders", 7]), "source is 7"),
        (lambda: penstock.handler("a")(functools.wraps(penstock.handler("b")(returns_zero))(lambda _: 0)), "skip the"),
        (lambda: penstock.handler("orders", group=None), "group is None"),
        (lambda: penstock.handler("orders", send_to=""), "send_to is"),
        (lambda: penstock.handler("orders", concurrency=0), "concurrency is 0"),
        (lambda: penstock.handler("orders")(Order), "must be a function"),
        (lambda: penstock.handler("orders")(lambda: None), "must take the event"),
        (lambda: penstock.handler("orders")(lambda order, other: None), "must take the event"),
        (lambda: penstock.handler("orders")(yields), "has no send_to"),
        (lambda: penstock.handler("orders")(promises_a_number), "has no send_to"),
    ],
)
def test_mistakes_are_refused_when_the_function_is_decorated(decorate, error):
    with pytest.raises(penstock.InvalidArgument, match=error):
        decorate()


def test_handlers_must_not_share_messages_with_each_other_or_with_tasks():
    first = penstock.handler("orders")(returns_nothing)
    assert check_handlers([first, first]) == (first,)
    with pytest.raises(penstock.InvalidArgument, match="only some messages"):
        check_handlers([first, penstock.handler("orders")(returns_zero)])
    with pytest.raises(penstock.InvalidArgument, match="holds the jobs of a task"):
        check_handlers([first], ["orders"])


def test_a_handler_without_a_group_cannot_read_a_topic(client):
    create_sources(client, (penstock.handler("orders", group="billing")(returns_nothing),))
    with pytest.raises(penstock.InvalidArgument, match="which is a topic"):
        create_sources(client, (penstock.handler("orders")(returns_nothing),))


@pytest.fixture
def module(monkeypatch):
    module = types.ModuleType("shop_with_handlers")
    module.bill = penstock.handler("orders")(returns_nothing)
    module.mail = penstock.handler("invoices")(returns_zero)
    monkeypatch.setitem(sys.modules, module.__name__, module)
    monkeypatch.setattr(sys, "path", sys.path[:])
    return module


def test_a_decorator_above_a_handler_is_refused(module):
    module.bill = functools.wraps(module.bill)(lambda order: None)
    with pytest.raises(penstock.InvalidArgument, match="skip the decorator"):
        load_handlers(module.__name__)


def test_a_pool_runs_the_handlers_of_its_queues_and_needs_no_workers_for_them(module):
    assert plan_of_tasks(PoolConfig((), (), module.__name__)).queues == ["orders", "invoices"]
    plan = plan_of_tasks(PoolConfig((), "invoices", module.__name__))
    assert (plan.handlers, plan.needs_workers) == ((module.mail,), False)
    with pytest.raises(penstock.InvalidArgument, match="--idle cannot run the handler"):
        plan_of_tasks(PoolConfig((), (), module.__name__, idle_s=5))
