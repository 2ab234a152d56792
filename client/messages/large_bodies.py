"""Downloads the bodies that are too large for a message, so that a consumer never sees their stubs."""

import logging
from collections.abc import Sequence

from ...common.errors import InvalidArgument, NotFound, PermissionDenied
from ...protocol.headers import FROM_PARENTS
from ...protocol.large_values import inline_size
from ..connection.steps import Steps
from ..large.stubs import read_inline
from .message import BaseMessage

log = logging.getLogger("penstock")


def with_whole_bodies[M: Sequence[BaseMessage]](messages: M) -> Steps[M]:
    """Replace each body that is a stub by the large body that it refers to, and return the messages.

    A message keeps its stub, with a warning, if the download fails. A warning is also logged for a leased job whose
    arguments refer to the results of other jobs.
    """
    for message in messages:
        # For a stub, `inline_size` is the size of the body that it stands for.
        if message._delivery.has_stubs and inline_size(message.body) != len(message.body):
            try:
                message.body = yield from read_inline(message.queue, message.offset, message.body)
            except (NotFound, InvalidArgument, PermissionDenied) as error:  # The other messages must still arrive.
                log.warning("message %s has only a reference to its body, which cannot be read: %s", message.id, error)
        # The header FROM_PARENTS marks a job whose arguments refer to the results of other jobs.
        if message._delivery.has_stubs and message.lease and FROM_PARENTS in message.all_headers:
            log.warning("job %s has references to the results of other jobs, which only a pool loads", message.id)
    return messages
