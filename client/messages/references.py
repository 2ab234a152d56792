"""Tells whether a program can still reach a received message. If it cannot, it will never settle the message.

Reference counts show that, except for one reference: in `for message in consumer` or `message = consumer.receive()`,
the variable keeps the last message alive while the consumer waits for the next one. That variable is about to be
overwritten, so it does not count.
"""

import dis
import sys
from collections.abc import Iterator
from itertools import pairwise
from types import FrameType
from typing import Any, Final

from .delivery import Delivery

OWN_REFERENCES: Final = 2  # The delivery's list has one reference, and the argument of `getrefcount` is another.
RECEIVING_FUNCTIONS: Final = frozenset({"receive", "__iter__", "__anext__"})
# The instructions that may come between a call and the assignment of its result, in `await` and `:=`.
PASSING_INSTRUCTIONS: Final = frozenset({
    "COPY", "END_SEND", "EXTENDED_ARG", "JUMP_BACKWARD_NO_INTERRUPT", "NOP", "NOT_TAKEN", "RESUME", "YIELD_VALUE",
})  # fmt: skip


def find_unreachable(messages: list[tuple[Delivery, int]]) -> list[tuple[Delivery, int]]:
    """Return the messages that the program can no longer use. Each is a delivery and an index in it."""
    counts = [_count_references(*message) for message in messages]
    overwritten_ids = _find_overwritten_ids() if 1 in counts else set()

    unreachable = []
    for (delivery, index), count in zip(messages, counts, strict=True):
        # Count again, because another thread may have moved the message in the meantime.
        if count is None or count != _count_references(delivery, index):
            continue
        if count == 0 or (count == 1 and id(delivery.messages[index]) in overwritten_ids):
            unreachable.append((delivery, index))
    return unreachable


def _count_references(delivery: Delivery, index: int) -> int | None:
    """Return how many references the program has to a message, or None if the delivery no longer has the message."""
    if not delivery.messages or delivery.messages[index] is None:
        return None
    return sys.getrefcount(delivery.messages[index]) - OWN_REFERENCES


def _find_overwritten_ids() -> set[int]:
    """Return the ids of the values in the variables to which waiting consumers will assign their next message."""
    ids = set()
    for stack in _list_stacks():
        for caller, callee in pairwise(stack):
            is_receiving = callee.f_code.co_name in RECEIVING_FUNCTIONS
            if is_receiving and callee.f_globals.get("__package__") == __package__:
                ids.add(id(_read_target(caller)))
                break
    return ids


def _list_stacks() -> Iterator[list[FrameType]]:
    """Yield the frames of each thread, and of each task of the running event loop, with the outermost frame first."""
    for innermost in sys._current_frames().values():
        stack = [innermost]
        while (caller := stack[-1].f_back) is not None:
            stack.append(caller)
        yield stack[::-1]

    asyncio = sys.modules.get("asyncio")
    if asyncio is None or asyncio._get_running_loop() is None:
        return
    for task in asyncio.all_tasks():
        stack = []
        coroutine = task.get_coro()
        while (frame := getattr(coroutine, "cr_frame", None)) is not None:
            stack.append(frame)
            coroutine = coroutine.cr_await
        yield stack


def _read_target(frame: FrameType) -> Any:
    """Return the value of the variable that gets the result of a frame's current call, or None if there is none.

    A variable that closures share is left out, because one of them may still read it.
    """
    for instruction in dis.get_instructions(frame.f_code):
        if instruction.offset <= frame.f_lasti or instruction.opname in PASSING_INSTRUCTIONS:
            continue
        match instruction.opname:
            case "STORE_FAST" | "STORE_NAME":
                return frame.f_locals.get(instruction.argval)
            case "STORE_FAST_LOAD_FAST":
                return frame.f_locals.get(instruction.argval[0])
        break
    return None
