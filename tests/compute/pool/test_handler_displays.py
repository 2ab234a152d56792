"""The commands that operators watch show a pool's handlers, and say why a handler takes no messages."""

import json

import pytest
from kit.waiting import wait_until

from penstock.cli.live.ranks import render_pools

pytestmark = pytest.mark.slow

SHOP = """
import penstock

@penstock.handler(QUEUE, send_to=QUEUE + "-invoices")
def bill(order: dict) -> dict:
    return order
"""


@pytest.mark.long
def test_every_display_says_that_a_handler_waits_for_its_output(desk):
    def find_pool():
        return next((pool for pool in desk.client.pools() if pool.pid == desk.pools[0].pid and pool.handlers), None)

    desk.write("shop.py", SHOP)
    desk.pool("--tasks=shop")
    wait_until(lambda: (pool := find_pool()) and pool.handlers[0].phase == "waiting", "the handler waits")
    problem = f"{desk.queue}-invoices does not exist"

    assert problem in desk.penstock("pool", "list").stderr
    rows = map(json.loads, desk.penstock("pool", "list", "--json").stdout.splitlines())
    (handler,) = next(row["handlers"] for row in rows if row["pid"] == desk.pools[0].pid)
    assert (handler["name"], handler["phase"], handler["done"]) == ("bill", "waiting", 0)
    health = desk.penstock("health", "--all", code=1)
    assert problem in health.stdout + health.stderr
    assert any("handler bill" in line.plain and problem in line.plain for line in render_pools([find_pool()], 0, 300))

    desk.client.create_queue(f"{desk.queue}-invoices")
    wait_until(lambda: find_pool().handlers[0].phase == "running", "the handler runs")
    assert problem not in desk.penstock("pool", "list").stderr
