"""A crash test that kills nodes, servers, the kitchen and customers, then checks that stock and orders agree."""

import random
import time
from typing import Any

from shared.local import Local, User

import penstock
from penstock.cli.local.private_cluster import wait_until

from . import shop
from .shell import ask

CUSTOMERS = ["ana", "bob", "cleo"]
# Tiramisu is scarce, so that customers compete for it.
START = {"margherita": 100_000, "funghi": 1_000, "tiramisu": 20}
CONTACT = {
    "first_name": "A", "last_name": "B", "phone": "020-7946-0000", "address": "1 High Street", "postal_code": "N1 9GU"
}  # fmt: skip


def buy(client: penstock.Client, seed: int) -> None:
    """Place random orders forever. If this process is killed, its replacement continues with the same cart."""
    dice = random.Random(seed)
    ask(client, "register", contact=CONTACT)
    while True:
        try:
            ask(client, "put_in_cart", product=dice.choice([*START]), count=dice.randint(1, 3))
            order = ask(client, "review", delivery=dice.choice([*shop.DELIVERY]), tip=dice.randrange(200))
            order = ask(client, "place_order", **{name: order[name] for name in ("number", "delivery", "tip", "total")})
            if dice.random() < 0.2:
                ask(client, "cancel", number=order["number"])
        except shop.Refused:  # Another customer bought the product first, or the order is already cooked.
            ask(client, "put_in_cart", product="tiramisu", count=0)


def run(kills: int, seed: int = 0) -> str:
    """Run the drill and return a one-line summary. Raises AssertionError if stock and orders do not agree."""
    dice = random.Random(seed)
    users = [User("shop", "shop"), *(User(name, "customer") for name in (*CUSTOMERS, "witness"))]
    with Local(users, shop.ROLES, nodes=3) as local:
        shop.open_shop(local.admin)
        for product in shop.MENU:
            local.admin.table(shop.STOCK).put(product, START.get(product, 0))
        servers = [local.run("shop", "food_orders", "server", f"server-{n}", "--regret", "0.2") for n in (1, 2)]
        kitchen = local.run("shop", "food_orders", "kitchen")
        customers = [local.run(name, "food_orders", "customer", str(n)) for n, name in enumerate(CUSTOMERS)]
        longest_s = 0.0
        with penstock.connect(token=local.token("witness")) as witness:
            wait_until(lambda: local.admin.table(shop.ORDERS).describe().rows > 2, "nobody buys anything", 60)
            for number in range(kills):
                primary = local.cluster.nodes[local.cluster.settle()]
                assert all(each.process.poll() is None for each in customers), "a customer has noticed something"
                victim = (primary, dice.choice(servers), kitchen, dice.choice(customers))[number % 4]
                victim.kill()
                began = time.monotonic()
                ask(witness, "menu")
                longest_s = max(longest_s, time.monotonic() - began)
                victim.start()
                time.sleep(dice.random())
        for customer in customers:
            customer.kill()
        for queue in (shop.REQUESTS, shop.KITCHEN):
            wait_until(lambda queue=queue: not local.admin.describe(queue).unfinished, f"{queue} is not empty", 60)
        return f"{kills} kills, the longest answer took {longest_s:.1f} s; {check(local.admin)}"


def check(client: penstock.Client) -> str:
    """Check that the stock, the orders and the kitchen's counts agree, and return a summary."""

    def rows(table: str) -> dict[str, Any]:
        return {row.key: row.value for row in client.table(table).scan()}

    orders = rows(shop.ORDERS)
    sold = dict.fromkeys(START, 0)
    for order in orders.values():
        price = sum(count * shop.MENU[product][0] for product, count, _ in order["items"])
        assert order["total"] == price + shop.DELIVERY[order["delivery"]] + order["tip"], order
        assert order["status"] in ("cooked", "cancelled"), order
        if order["status"] == "cooked":
            for product, count, _ in order["items"]:
                sold[product] += count
    stock, cooked = rows(shop.STOCK), rows(shop.COOKED)
    for product, start in START.items():
        assert stock[product] + sold[product] == start, (product, stock, sold)
        assert cooked.get(product, 0) == sold[product], (product, cooked, sold)
    return f"{len(orders)} orders, {sum(sold.values())} products sold: the books balance"
