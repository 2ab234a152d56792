"""The shop's server and kitchen. Both are stateless, so you can run several copies and kill them at any time."""

import logging
from collections.abc import Callable
from typing import Any

from pydantic import ValidationError
from shared.errors import Refused, wrong_arguments

import penstock

from . import shop

LEASE = "2s"  # If a process dies, another process receives its message after this time.
log = logging.getLogger("food_orders")


def serve(client: penstock.Client, regret_s: float = shop.REGRET_S) -> None:
    """Answer the requests of customers forever."""
    with client.consumer(shop.REQUESTS, lease=LEASE, prefetch=0) as requests:
        for message in requests:
            settle(answer, client, message, regret_s)


def answer(client: penstock.Client, message: penstock.Message, regret_s: float) -> None:
    """Handle a request. Its changes and its response are committed in one transaction."""
    user = client.job(message.id).describe().user
    name, arguments = message.arguments

    def work(t: penstock.Transaction) -> None:
        if user is None or name not in shop.known:
            raise Refused(f"you can ask for {', '.join(shop.known)}")
        t.complete(message, {"answer": shop.known[name](shop.Visit(user, client, t, regret_s), **arguments)})

    try:
        client.transact(work)
    except Refused as refusal:
        message.complete({"refused": refusal.parts})
    except ValidationError as error:
        message.complete({"refused": wrong_arguments(error.errors()).parts})
    except penstock.Conflict as error:
        if error.table != shop.STOCK:
            raise
        message.complete({"refused": shop.too_few(error.key, shop.stock(client, error.key)).parts})


def cook(client: penstock.Client) -> None:
    """Cook each order exactly once."""
    with client.consumer(shop.KITCHEN, lease=LEASE, prefetch=0) as orders:
        for message in orders:
            settle(make, client, message)


def make(client: penstock.Client, message: penstock.Message) -> None:
    def work(t: penstock.Transaction) -> None:
        t.ack(message)
        row = t.get(shop.ORDERS, message.arguments)
        if row is not None and row.value["status"] == "active":
            t.put(shop.ORDERS, row.key, row.value | {"status": "cooked"})
            for product, count, _ in row.value["items"]:
                t.add(shop.COOKED, product, count)

    client.transact(work)


def settle(work: Callable[..., None], client: penstock.Client, message: penstock.Message, *more: Any) -> None:
    """Call `work` for a message, and handle any exception.

    An exception must not crash the process, because its replacement would receive the same message and crash too.
    """
    try:
        work(client, message, *more)
    except penstock.LeaseLost:
        log.info("%s: somebody else has it, or the customer has given up", message)
    except Exception as error:
        log.exception("%s", message)
        if getattr(error, "retryable", False):
            message.nack("1s", error=error)
        else:
            message.reject(error=error)
