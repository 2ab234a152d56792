"""Measures a service that reads each order as a dataclass, and sends an invoice as another dataclass.

The orders are stored first. The time runs until the broker has confirmed all invoices and all acks.
"""

import json
import sys
from dataclasses import dataclass
from decimal import Decimal
from time import perf_counter

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon

PRICE = Decimal("2.50")
WARM_UP_EVENTS = 500


@dataclass
class Order:
    id: int
    count: int


@dataclass
class Invoice:
    order: int
    total: Decimal


def measure_rate(client: penstock.Client, count: int) -> float:
    """Store `count` orders, relay them, and return the number of orders per second."""
    with client.producer("orders") as producer:
        for number in range(count):
            producer.send_json({"id": number, "count": 4})

    started_s = perf_counter()
    with client.consumer("orders") as orders, client.producer("invoices") as invoices:
        for _ in range(count):
            message = orders.receive(60)
            assert message is not None
            order = message.json(Order)
            invoices.send_json(Invoice(order.id, order.count * PRICE))
            message.ack()
    return count / (perf_counter() - started_s)


with PrivateDaemon() as daemon, penstock.connect(daemon.endpoint) as client:
    client.create_queue("orders")
    client.create_queue("invoices")
    events = int(sys.argv[1])
    measure_rate(client, WARM_UP_EVENTS)
    rate = measure_rate(client, events)
    assert client.describe("invoices").ready == WARM_UP_EVENTS + events
    json.dump({"rate": rate}, sys.stdout)
