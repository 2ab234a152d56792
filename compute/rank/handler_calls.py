"""Shows the calls of a handler's process to its pool, which ends those that exceed their time limit."""

import sys
import traceback
from time import monotonic
from typing import Any, Final

from ...client.messages.delivery import Delivery
from ...client.messages.message import BaseMessage
from ..protocol.handler_slots import COUNT, OFFSET, STARTED, TOTAL
from ..tasks.handler import Handler
from ..tasks.handler_guard import CallGuard, HandlerFailed

QUICK_S: Final = 0.001  # Timing every call would slow down a handler whose mean duration is below this.


class SlotGuard(CallGuard):
    """The guard of one loop. `runner` is the loop's asyncio task, or the id of its thread.

    A quick handler without a time limit stops timing its calls. Setting `is_timed` makes it time the current one.
    """

    def __init__(self, handler: Handler[..., Any], slot: memoryview[float]) -> None:
        super().__init__(handler)
        self.runner: Any = None
        self.message: Any = None  # The message of the running call, if that is timed.
        self.is_timed = True
        self._slot = slot
        # The latest range of consecutive offsets, so that most messages need no search for their offset.
        self._delivery: Delivery | None = None
        self._indexes = range(0)
        self._shift = 0.0

    def begin(self, message: BaseMessage) -> None:
        if self.is_timed:
            self.message = message
        index = message._index
        if message._delivery is not self._delivery or index not in self._indexes:
            self._enter_range(message._delivery, index)
        self._slot[OFFSET] = self._shift + index
        self._slot[STARTED] = monotonic()

    def _enter_range(self, delivery: Delivery, index: int) -> None:
        position = delivery.range_of(index)
        first_offset, count = delivery.ranges[position][:2]
        first_index = delivery.starts[position]
        self._delivery = delivery
        self._indexes = range(first_index, first_index + count)
        self._shift = float(first_offset - first_index)

    def end(self, error: BaseException | None) -> None:
        if error is None and not self.is_timed:
            self._slot[STARTED] = 0.0
            return

        slot = self._slot
        started_s = slot[STARTED]
        slot[STARTED] = 0.0
        self.message = None
        if error is not None or self.has_expired:
            super().end(error)
        elif started_s:  # An abandoned call has no start.
            slot[TOTAL] += monotonic() - started_s
            slot[COUNT] += 1
            self.is_timed = self.handler.time_limit_s is not None or slot[TOTAL] > QUICK_S * slot[COUNT]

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
