"""Frees the deduplication ids of finished jobs, for submissions with the `join` option.

An id is normally reserved for the queue's `unique` period, even if its job finishes earlier. With `join`, a client
attaches to the existing job with the same id, but only if that job is unfinished. So the primary frees the ids of
finished jobs, in a log entry that precedes the new jobs.
"""

from collections.abc import Mapping
from typing import Any, Final

from ...peers import commands as cmd
from ...protocol.message_options import NO_TENANT
from ...protocol.queue_options import QUEUE
from ..commands.publish import holder_of
from .older_claims import Claims
from .payload_reader import PayloadReader

LONG_AGO_MS: Final = 1  # An expiry time in the distant past, which makes a deduplication id free at once.


def build_free_command(payloads: PayloadReader, args: Mapping[str, Any]) -> cmd.Restore | None:
    """Return the command that frees the ids of an `append` request whose jobs have finished, or None.

    The command is a `Restore`, which can give an id any expiry time. The ids of other tenants are not freed.
    """
    state = payloads.state
    name = args["queue"]
    queue = state.queues.get(name)
    if queue is None or queue.kind != QUEUE:
        return None

    # Find the job that holds each id, and keep those that have finished. A queue's only group has the name "".
    holders = [(id, offset) for id in args.get("ids", ()) if (offset := holder_of(state, queue, id)) is not None]
    finished = [(id, offset) for id, offset in holders if queue.groups[""].has_ended(offset)]
    claims = Claims(payloads)
    tenant = args.get("tenant", NO_TENANT)
    freed = tuple([(id, offset, LONG_AGO_MS) for id, offset in finished if not claims.is_foreign(queue, id, tenant)])
    if not freed:
        return None

    # Apart from the freed ids, the command restores nothing: its range of offsets and its other lists are empty.
    next_offset = queue.next
    return cmd.Restore(name, next_offset, next_offset, (), (), (), (), freed, (), total=0, plain=True)
