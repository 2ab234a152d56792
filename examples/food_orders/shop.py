"""The business rules of the shop: the requests that customers can make, and what each request changes.

Each request runs in one transaction, which also contains the response, so it takes effect once or not at all. Every
request is safe to repeat if its response is lost. In particular, placing the same order twice creates only one order.
Prices and totals are in cents.
"""

import time
from collections.abc import Callable
from typing import Annotated, Any, Literal

from pydantic import Field, validate_call
from shared.errors import Refused

import penstock

from .contact import Contact

REQUESTS, KITCHEN = "food.requests", "food.kitchen"  # The names of the queues.
PRICES, STOCK = "food.prices", "food.stock"  # These tables store one number for each product.
CUSTOMERS, CARTS = "food.customers", "food.carts"  # These tables have one row for each customer.
ORDERS = "food.orders"  # The keys of this table have the form CUSTOMER/NUMBER.
COOKED = "food.cooked"  # This table counts how many of each product the kitchen has cooked.

# Customers have access to the request queue only.
ROLES = {"shop": ["push:food.*", "pull:food.*"], "customer": [f"push:{REQUESTS}"]}
MENU = {"margherita": (850, 20), "funghi": (950, 12), "calzone": (1050, 8), "salad": (600, 15), "tiramisu": (450, 1)}
DELIVERY = {"pickup": 0, "standard": 250, "express": 500}
REGRET_S = 60.0  # Seconds before the kitchen starts on an order. Until then, the customer can cancel it.

Delivery = Literal["pickup", "standard", "express"]
Count = Annotated[int, Field(ge=0, le=100)]
Cents = Annotated[int, Field(ge=0, le=1_000_000)]
Number = Annotated[int, Field(ge=0, lt=10**12)]


class Visit:
    """The context in which the shop handles one request."""

    def __init__(self, user: str, client: penstock.Client, t: penstock.Transaction, regret_s: float) -> None:
        self.user = user  # The broker has authenticated this user.
        self.client = client
        self.t = t  # If a row read through this transaction changes before the commit, the request is retried.
        self.regret_s = regret_s


known: dict[str, Callable[..., Any]] = {}


def request(function: Callable[..., Any]) -> Callable[..., Any]:
    """Register a function as a request that customers can make.

    All arguments except the first come from the customer, so pydantic validates them.
    """
    known[function.__name__] = validate_call(function, config={"arbitrary_types_allowed": True})
    return function


def open_shop(client: penstock.Client) -> None:
    """Create the shop's queues, tables and initial menu, unless they already exist."""
    client.create_queue(REQUESTS, exist_ok=True, max_failures=None, result_ttl="1m")
    client.create_queue(KITCHEN, exist_ok=True, max_failures=None)
    for name in (PRICES, STOCK, CUSTOMERS, CARTS, ORDERS, COOKED):
        client.create_table(name, exist_ok=True)
    if client.table(PRICES).describe().rows == 0:
        with client.transaction() as t:
            for product, (price, count) in MENU.items():
                t.put(PRICES, product, price)
                t.put(STOCK, product, count)


def change_menu(client: penstock.Client, product: str, price: int | None, more: int, new: bool) -> tuple[str, int, int]:
    """Change a product's price or stock for the owner, and return its name, price and remaining stock.

    If `new` is true, the product must not be on the menu yet. Otherwise, it must be on the menu.
    """

    def work(t: penstock.Transaction) -> tuple[str, int, int]:
        name = on_menu(client, product) or product
        row = t.get(PRICES, name)
        if new == (row is not None):
            menu = ", ".join(row.key for row in client.table(PRICES).scan())
            raise Refused(f"{name} is on the menu" if new else f"there is no {name}, but {menu}; --new adds it")
        cost = row.value if row and price is None else price
        if cost is None:
            raise Refused(f"{name} is new and needs a --price")
        t.put(PRICES, name, cost)
        left = t.get(STOCK, name)
        count = (0 if left is None else left.value) + more
        if count < 0:
            raise Refused(f"{shortage(name, count - more)}: --more {more} is too much")
        t.put(STOCK, name, count)
        return name, cost, count

    name, cost, count = client.transact(work)
    return name, cost, count


def on_menu(client: penstock.Client, product: str) -> str | None:
    """Look up a product, ignoring case. Return its name as spelled on the menu, or None if it is not there."""
    names = {row.key.casefold(): row.key for row in client.table(PRICES).scan()}
    return names.get(product.strip().casefold())


# -- requests of customers ---------------------------------------------------------------------------------------------


@request
def menu(visit: Visit, /) -> list[tuple[str, int, int]]:
    """Return the name, price and remaining stock of each product."""
    left = {row.key: row.value for row in visit.client.table(STOCK).scan()}
    return [(row.key, row.value, left.get(row.key, 0)) for row in visit.client.table(PRICES).scan()]


@request
def contact(visit: Visit, /) -> dict[str, str] | None:
    """Return the customer's contact details, or None if the customer has not registered."""
    row = visit.t.get(CUSTOMERS, visit.user)
    return None if row is None else row.value


@request
def register(visit: Visit, /, contact: Contact) -> dict[str, str]:
    """Store the contact details of a new or existing customer."""
    visit.t.put(CUSTOMERS, visit.user, contact.model_dump())
    return contact.model_dump()


@request
def cart(visit: Visit, /) -> dict[str, int]:
    """Return the quantity of each product in the customer's cart."""
    row = visit.t.get(CARTS, visit.user)
    return {} if row is None else row.value


@request
def put_in_cart(visit: Visit, /, product: str, count: Count) -> dict[str, int]:
    """Set the quantity of a product in the cart. A count of 0 removes the product."""
    name = on_menu(visit.client, product)
    if name is None:
        raise Refused(f"there is no {product} on the menu")
    if count > (left := stock(visit.client, name)):
        raise Refused(shortage(name, left))
    wanted = {product: count for product, count in (cart(visit) | {name: count}).items() if count}
    visit.t.put(CARTS, visit.user, wanted)
    return wanted


@request
def review(visit: Visit, /, delivery: Delivery = "standard", tip: Cents = 0) -> dict[str, Any]:
    """Return a preview of the order for the current cart. Raises Refused if there is not enough stock."""
    if visit.t.get(CUSTOMERS, visit.user) is None:
        raise Refused("first tell us who you are, and where you live")
    row = visit.t.get(CARTS, visit.user)
    wanted = {} if row is None else row.value
    # The price is None if the product has been removed from the menu.
    prices = {product: visit.t.get(PRICES, product) for product in wanted}
    items = [(product, count, prices[product].value) for product, count in wanted.items() if prices[product]]
    if not items:
        raise Refused("your cart is empty")
    for product, count, _ in items:
        if count > (left := stock(visit.client, product)):
            raise too_few(product, left)
    total = sum(count * price for _, count, price in items) + DELIVERY[delivery] + tip
    # The cart's version is the index of the log entry that last changed it, so it makes a unique order number.
    return {"number": row.version, "items": items, "delivery": delivery, "tip": tip, "total": total, "status": "new"}


@request
def place_order(visit: Visit, /, number: Number, delivery: Delivery, tip: Cents, total: Cents) -> dict[str, Any]:
    """Place the order that the customer has reviewed."""
    key = order_key(visit.user, number)
    placed = visit.t.get(ORDERS, key)
    if placed is not None:  # This is a retry, because the customer did not receive the first response.
        return with_time_left(placed.value)
    order = review(visit, delivery, tip)
    if (order["number"], order["total"]) != (number, total):
        raise Refused("your cart or our prices have changed: look at your order again")
    order |= {"status": "active", "kitchen_at": time.time() + visit.regret_s}
    for product, count, _ in order["items"]:
        # Unlike a read followed by a write, `add` does not conflict with concurrent orders.
        visit.t.add(STOCK, product, -count, low=0)
    visit.t.put(ORDERS, key, order)
    visit.t.delete(CARTS, visit.user)
    visit.t.send(KITCHEN, key, priority=5 if delivery == "express" else 0, delay=visit.regret_s)
    return with_time_left(order)


@request
def orders(visit: Visit, /) -> list[dict[str, Any]]:
    """Return all of the customer's orders, oldest first."""
    return [with_time_left(row.value) for row in visit.client.table(ORDERS).scan(f"{visit.user}/")]


@request
def cancel(visit: Visit, /, number: Number) -> dict[str, Any]:
    """Cancel an order that the kitchen has not cooked yet."""
    row = visit.t.get(ORDERS, order_key(visit.user, number))
    if row is None:
        raise Refused(f"you have no order {number}")
    order = row.value
    if order["status"] == "cooked":
        raise Refused(f"order {number} is cooked: it is too late to cancel it")
    if order["status"] == "active":
        order["status"] = "cancelled"
        visit.t.put(ORDERS, row.key, order)
        for product, count, _ in order["items"]:
            visit.t.add(STOCK, product, count)
    return order


def with_time_left(order: dict[str, Any]) -> dict[str, Any]:
    """Add `cancel_s` to an active order: the seconds until the kitchen starts on it, or 0 if it may start at any time.

    The server computes this value because the customer's clock may be wrong.
    """
    if order["status"] != "active":
        return order
    return order | {"cancel_s": max(0, round(order.get("kitchen_at", 0) - time.time()))}


def order_key(user: str, number: int) -> str:
    return f"{user}/{number:012}"


def stock(client: penstock.Client, product: str) -> int:
    row = client.table(STOCK).get(product)
    return 0 if row is None else int(row.value)


def too_few(product: str, left: int) -> Refused:
    """Return the error for a cart that holds more of a product than is in stock."""
    return Refused(shortage(product, left), f"type {left} {product} to go on")


def shortage(product: str, left: int) -> str:
    return f"only {left} {product} left" if left else f"{product} is sold out"
