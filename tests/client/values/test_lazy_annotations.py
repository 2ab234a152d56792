"""Without the future import, an annotation may name what is defined later, or what only type checkers import."""

import dataclasses
import pickle
from typing import TYPE_CHECKING

import pytest

import penstock
from penstock.client.code.function_jobs import function_job
from penstock.testing import Broker

if TYPE_CHECKING:
    from collections.abc import Sequence

    from penstock import Message


@penstock.handler("orders", send_to="totals")
def total_order(order: Order, message: Message):
    return {"total": sum(order.prices), "key": message.key}


@dataclasses.dataclass
class Order:
    prices: list[int]


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture
def client(broker):
    with broker.connect() as client:
        client.create_queue("orders")
        client.create_queue("totals")
        client.producer("orders").send_json(Order([1, 2]), key="ana").result()
        yield client


def test_a_handler_gets_its_event_and_its_message(broker, client):
    broker.run_handlers(total_order)
    assert client.consumer("totals").receive(10).json() == {"total": 3, "key": "ana"}


def test_a_handler_names_the_type_of_its_event_that_it_cannot_find():
    def handle(order: Sequence): ...

    with pytest.raises(penstock.InvalidArgument, match="the type 'Sequence' of handle's event cannot be found"):
        _ = penstock.handler("orders")(handle).event_type


def test_a_consumer_runs_such_a_function(client):
    keys = []

    def handle(message: Message):
        keys.append(message.key)
        consumer.stop()

    consumer = client.consumer("orders")
    consumer.run(handle)
    assert keys == ["ana"]


def test_a_call_is_pickled_while_no_pool_is_running():
    def total(prices: Sequence[int]):
        return sum(prices)

    _, arguments = function_job(total, [[1, 2]], {}, pickled=True)
    function, args, _ = pickle.loads(arguments["call"])
    assert function(*args) == 3


@pytest.mark.slow
def test_an_executor_checks_the_keywords_of_such_a_function():
    def total(prices: Sequence[int], start: int = 0):
        return sum(prices, start)

    with penstock.Executor.local(max_workers=1) as executor:
        assert executor.submit(total, [1, 2], start=4).result() == 7
