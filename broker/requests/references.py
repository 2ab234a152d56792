"""Keeps a request about the jobs of a deleted queue away from a new queue with the same name.

A queue's *incarnation* is a string that tells it from earlier queues with the same name.
"""

from typing import Final

from ...peers import commands as cmd
from ...protocol.access import SEE
from ...protocol.incarnations import INCARNATION, INCARNATIONS, make_deleted_error, read_creation_ms
from ...protocol.operations import INCARNATIONS_KIND
from ...protocol.queue_options import QUEUE, TOPIC
from ...protocol.wire import Request
from ..state.access import Caller
from ..state.sessions import Answer
from ..state.state import State
from .proposals import Args

NO_FIELDS: Final[Args] = {}


def take_incarnations(state: State, request: Request, caller: Caller | None) -> Args:
    """Remove the argument `incarnations` from a request, and raise NotFound if one of its queues was deleted.

    The argument lists (queue name, incarnation) pairs. A client that does not know a queue's incarnation yet passes
    None to ask for it.

    Return the fields to add to the reply: `{INCARNATION: ...}` if the client has asked about an existing queue, and
    otherwise none.
    """
    pairs = request.args.pop(INCARNATIONS)
    reply_fields = NO_FIELDS
    if not INCARNATIONS_KIND.fits(pairs):
        raise INCARNATIONS_KIND.wrong(pairs, INCARNATIONS)
    for name, incarnation in pairs:
        is_hidden_from_caller = caller is not None and SEE not in caller.on(name)
        if is_hidden_from_caller:
            continue  # Reveal nothing about this queue. The permission check later refuses a request that uses it.
        if incarnation is not None:
            check_incarnation(state, request.op, name, incarnation)
        elif (queue := state.queues.get(name)) is not None:
            reply_fields = {INCARNATION: queue.incarnation}
    return reply_fields


def check_incarnation(state: State, op: str, name: str, incarnation: str) -> None:
    """Raise NotFound if the queue or topic with this incarnation was deleted."""
    if state.queues.find(name, incarnation) is None:
        raise make_deleted_error(name, name in state.queues, TOPIC if op == "read" else QUEUE)


def mark_deleted(state: State, command: cmd.Command, answer: Answer, first_ms: int) -> Answer:
    """Return the stored reply to a repeated request, adding `deleted` if a queue that it published to is gone.

    `first_ms` is the time of the original request. A queue that was created again counts as deleted.
    """
    if type(command) is cmd.AppendMessages:
        deleted_names = [] if state.queues.find(command.queue, answer.body.get(INCARNATION, "")) else [command.queue]
    elif type(command) is cmd.Transact:  # Its reply has no incarnations, but they end with the time of the creation.
        queues = {name: state.queues.get(name) for name, *_ in command.sends}
        deleted_names = [
            name for name, queue in queues.items() if queue is None or read_creation_ms(queue.incarnation) > first_ms
        ]
    else:
        return answer
    return Answer(answer.status, answer.body | {"deleted": deleted_names[0]}) if deleted_names else answer
