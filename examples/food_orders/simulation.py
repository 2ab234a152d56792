"""A simulation that checks that each order is cooked once and the stock is correct, whichever process crashes.

Run it with `penstock simulate food_orders/simulation.py`. It uses the real shop rules and the real kitchen. The
simulated broker has no users, so the customers execute their own requests in the way that `server.answer` would.
"""

from typing import Any

import penstock
from penstock.testing import invariant, process, setup

from . import server, shop

CUSTOMERS = ("ana", "ben")
CONTACT = {
    "name": "Ana", "street": "Long Street 1", "postcode": "12345", "city": "Ulm", "phone": "0731 1234567",
}  # fmt: skip


def ask(client: penstock.Client, user: str, name: str, **arguments: Any) -> Any:
    return client.transact(lambda t: shop.known[name](shop.Visit(user, client, t, 1.0), **arguments))


@setup
def open_shop() -> None:
    with penstock.connect() as client:
        shop.open_shop(client)
        for user in CUSTOMERS:
            with client.transaction() as t:
                t.put(shop.CUSTOMERS, user, CONTACT)
            ask(client, user, "put_in_cart", product="tiramisu" if user == "ana" else "salad", count=1)


def order(user: str) -> None:
    """Review and place an order, unless an earlier attempt by this customer has already placed it."""
    with penstock.connect() as client:
        if not ask(client, user, "orders"):
            new = ask(client, user, "review", delivery="pickup")
            ask(client, user, "place_order", number=new["number"], delivery="pickup", tip=0, total=new["total"])


@process
def ana() -> None:
    order("ana")


@process
def ben() -> None:
    order("ben")


@process(copies=2)
def kitchen() -> None:
    with penstock.connect() as client:
        server.cook(client)


@invariant
def each_order_is_cooked_once() -> None:
    with penstock.connect() as client:
        orders = [row.value for row in client.table(shop.ORDERS).scan()]
        assert [each["status"] for each in orders] == ["cooked"] * len(CUSTOMERS)
        cooked = {row.key: row.value for row in client.table(shop.COOKED).scan()}
        assert cooked == {"tiramisu": 1, "salad": 1}
        left = {row.key: row.value for row in client.table(shop.STOCK).scan()}
        assert all(left[product] + cooked.get(product, 0) == count for product, (_, count) in shop.MENU.items())
