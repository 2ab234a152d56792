"""Shows the calls of a handler's process to its pool, which ends those that exceed their time limit."""

import sys
import traceback
from time import monotonic
from typing import Any

from ...client.messages.message import BaseMessage
from ..protocol.handler_slots import COUNT, OFFSET, STARTED, TOTAL
from ..tasks.handler import Handler
from ..tasks.handler_guard import CallGuard, HandlerFailed


class SlotGuard(CallGuard):
    """The guard of one loop. `runner` is the loop's asyncio task, or the id of its thread."""

    def __init__(self, handler: Handler[..., Any], slot: memoryview[float]) -> None:
        super().__init__(handler)
        self.runner: Any = None
        self.message: Any = None  # The message of the running call.
        self._slot = slot

    def begin(self, message: BaseMessage) -> None:
        self.message = message
        ranges = message._delivery.ranges  # Most deliveries have one range, which needs no search for the offset.
        self._slot[OFFSET] = ranges[0][0] + message._index if len(ranges) == 1 else message.offset
        self._slot[STARTED] = monotonic()

    def end(self, error: BaseException | None) -> None:
        slot = self._slot
        started_s = slot[STARTED]
        slot[STARTED] = 0.0
        self.message = None
        if error is not None or self.has_expired:
            super().end(error)
        elif started_s:  # An abandoned call has no start.
            slot[TOTAL] += monotonic() - started_s
            slot[COUNT] += 1

    @property
    def is_overdue(self) -> bool:
        started_s = self._slot[STARTED]
        limit_s = self.handler.time_limit_s
        return limit_s is not None and 0 < started_s < monotonic() - limit_s

    def abandon(self) -> HandlerFailed:
        """Give up a call in another thread, which cannot be interrupted. Return its error, with the thread's stack."""
        self._slot[STARTED] = 0.0
        error = self.make_timeout()
        if frame := sys._current_frames().get(self.runner):
            error.add_note("It was running:\n" + "".join(traceback.format_stack(frame)).rstrip())
        return error
