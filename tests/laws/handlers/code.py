"""Writes the module with the handlers of a plan."""

from .plan import PARTS, Plan

MODULE = "chained"
HEADER = """\
from collections.abc import AsyncIterator, Iterator

import penstock
from laws.handlers.work import Item, work, work_async
"""
FUNCTIONS = {
    "plain": """\
def handle{index}(item: Item) -> Item:
    return work({index}, item, 0)
""",
    "async": """\
async def handle{index}(item: Item) -> Item:
    return await work_async({index}, item, 0)
""",
    "generator": """\
def handle{index}(item: Item) -> Iterator[Item]:
    for part in range({parts}):
        yield work({index}, item, part)
""",
    "async_generator": """\
async def handle{index}(item: Item) -> AsyncIterator[Item]:
    for part in range({parts}):
        yield await work_async({index}, item, part)
""",
}


def format_module(plan: Plan) -> str:
    """Return the source of the module."""
    blocks = [HEADER]
    for link in plan.links:
        options = f"{link.source!r}, send_to={link.send_to!r}, concurrency={plan.concurrency}"
        if link.group:
            options += f", group={link.group!r}"
        function = FUNCTIONS[link.style].format(index=link.index, parts=PARTS)
        blocks.append(f"@penstock.handler({options})\n{function}")
    return "\n\n".join(blocks)
