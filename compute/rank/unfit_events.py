"""Offers an event that does not fit a handler's type to the running handlers of other versions.

`broker/node/event_versions.py` is the primary's side.
"""

import logging
import math
import time
from typing import Any, Final

from ...client.connection.steps import Steps
from ...client.messages.ack_sender import release_args
from ...client.messages.base_consumer import BaseConsumer
from ...client.messages.message import BaseMessage
from ...client.session.request import Request
from ...common.errors import LeaseLost, SessionExpired
from ...sources.modules import frozen
from ..tasks.handler import Handler, is_unfit_event
from ..tasks.outline import outline_event

log = logging.getLogger("penstock")

LOG_INTERVAL_S: Final = 60.0


class UnfitEvents:
    """Lets the primary decide about the events that one handler cannot read."""

    def __init__(self, handler: Handler[..., Any]) -> None:
        self._title = handler.title
        self._outline = outline_event(handler.event_type, frozen)
        self._next_log_s = -math.inf

    def announce(self, consumer: BaseConsumer[Any, Any]) -> None:
        """Make the consumer's pulls name this version of the handler."""
        consumer._outline = self._outline

    def hand_on(self, consumer: BaseConsumer[Any, Any], message: BaseMessage, error: Exception) -> Steps[bool]:
        """Release a message if `error` says that it does not fit, and another version may read it.

        Return whether it was released. That counts as no failure.
        """
        if not is_unfit_event(error) or not consumer._connection.knows_event_outlines:
            return False
        try:
            reply = yield Request(
                "refuse", {"lease": message.lease, "offset": message.offset, "outline": self._outline}
            )
        except LeaseLost, SessionExpired:  # The usual failure says that the lease has ended.
            return False
        if (delay_ms := reply.body["delay_ms"]) is None:
            return False

        if time.monotonic() >= self._next_log_s:
            self._next_log_s = time.monotonic() + LOG_INTERVAL_S
            log.info("%s leaves message %s and similar ones to another version: %s", self._title, message.id, error)
        consumer._settle("release", [message], release_args(delay_ms / 1000 or None, ""))
        return True
