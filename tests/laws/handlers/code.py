"""Writes the module with the handlers of a plan."""

from .plan import PARTS, RESULTS, Plan

MODULE = "chained"
RENAMED_MODULE = "renamed"
TIME_LIMIT_S = 4
HEADER = """\
from collections.abc import AsyncIterator, Iterator

import penstock
from laws.handlers.work import {item} as Item, work, work_async
"""
BROKEN_HOOK = """\
@penstock.around_worker
def load_model():
    raise FileNotFoundError("the model was not copied")
    yield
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


def format_module(plan: Plan, change: str = "") -> str:
    """Return the source of the module. `change` is the event that deploys it, or "" for the first code."""
    blocks = [HEADER.format(item="RenamedItem" if change == "rename" else "Item")]
    if change == "broken_hook":
        blocks.append(BROKEN_HOOK)
    for link in plan.links:
        send_to = "typo" if change == "missing_send_to" and link.send_to == RESULTS else link.send_to
        options = f"{link.source!r}, send_to={send_to!r}, concurrency={plan.concurrency}"
        if plan.event == "hung_call":
            options += f", time_limit={TIME_LIMIT_S}"
        if link.group:
            options += f", group={link.group!r}"
        function = FUNCTIONS[link.style].format(index=link.index, parts=PARTS)
        blocks.append(f"@penstock.handler({options})\n{function}")
    return "\n\n".join(blocks)
