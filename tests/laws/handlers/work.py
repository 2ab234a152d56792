"""What every handler does. It logs its calls in the directory LAWS_DIRECTORY."""

import asyncio
import json
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

CALLS_FILE = "calls.jsonl"
RELEASE_FILE = "release"
WORK_S = 0.002


@dataclass
class Item:
    """An input or an output of a handler."""

    number: int
    path: list[int]
    held_by: int | None = None  # The handler with this index does not return until RELEASE_FILE exists.


@dataclass
class RenamedItem:
    """An item of the new code, which does not fit `Item`."""

    number: int
    parts: list[int]
    held_by: int | None = None

    @property
    def path(self) -> list[int]:
        return self.parts


def work(index: int, item: Item, part: int) -> Item:
    """Work on an item as the handler with this index, and return one output."""
    _log_call(index, item)
    for seconds in _list_waits(index, item):
        time.sleep(seconds)
    return type(item)(item.number, [*item.path, part], item.held_by)


async def work_async(index: int, item: Item, part: int) -> Item:
    _log_call(index, item)
    for seconds in _list_waits(index, item):
        await asyncio.sleep(seconds)
    return type(item)(item.number, [*item.path, part], item.held_by)


def _list_waits(index: int, item: Item) -> Iterator[float]:
    yield WORK_S
    while item.held_by == index and not Path(os.environ["LAWS_DIRECTORY"], RELEASE_FILE).exists():
        yield 10 * WORK_S


def _log_call(index: int, item: Item) -> None:
    call = {"handler": index, "number": item.number, "pool": os.environ["LAWS_POOL"], "pid": os.getpid()}
    with Path(os.environ["LAWS_DIRECTORY"], CALLS_FILE).open("ab", buffering=0) as log:
        log.write(json.dumps(call).encode() + b"\n")
