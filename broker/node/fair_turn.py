"""Divides the work of one main loop iteration (a *turn*) fairly among clients.

The cost of each request is bounded, but one client may send thousands of requests at once. So each *payer* (a user, or
a connection if there are no users) gets a share of the turn. A payer that has used up its share continues in the next
turn, so other payers do not have to wait. This also holds for a payer that is alone in a turn, because another payer's
request may arrive at any moment. `State.work` measures the cost of each request.
"""

from collections.abc import Callable, Sequence

from .outbox import Message
from .turn_context import REPLY_BYTES_MAX, SHARE_MAX, WORK_MAX, Frames, TurnContext

# Whom the cost of a request is charged to: a user id, or the name of a connection that has no user.
Payer = int | bytes


def handle_fairly(
    received: Sequence[Message],
    handle: Callable[[bytes, Frames], bool],
    context: TurnContext,
    payer_of: Callable[[bytes], Payer],
) -> list[Message]:
    """Handle requests until this loop iteration's work budget is used up, and return the unhandled requests.

    The result starts with the users or connections that were served least, and keeps each connection's requests in
    order. `handle` returns False for a request that must be postponed.
    """
    # Only one request arrived, so there is no need to divide the work among clients.
    if received and not received[1:2]:
        return [] if handle(*received[0]) else [*received]

    postponed: list[Message] = []
    work_by_payer: dict[Payer, int] = {}
    state = context.state
    # The value of `state.work` up to which work has been charged to payers.
    counted_work = context.state.work
    is_any_share_spent = False  # Until a share is used up, there is no need to look up the payer of each request.

    for count, message in enumerate(received, 1):
        route, frames = message
        if is_any_share_spent and work_by_payer.get(payer_of(route), 0) >= SHARE_MAX:
            postponed.append(message)
            continue
        if not handle(route, frames):
            postponed.append(message)

        # Charge the work that this request has caused to its payer.
        if state.work != counted_work:
            payer = payer_of(route)
            work_by_payer[payer] = work_by_payer.get(payer, 0) + state.work - counted_work
            counted_work = state.work
            if work_by_payer[payer] >= SHARE_MAX:
                is_any_share_spent = True
        # The whole turn's budget is used up, so postpone all remaining requests.
        if context.reply_bytes >= REPLY_BYTES_MAX or counted_work >= WORK_MAX:
            postponed += received[count:]
            break

    if postponed and work_by_payer:
        # A message is (route, frames). The sort is stable, so each connection's requests stay in order.
        postponed.sort(key=lambda message: work_by_payer.get(payer_of(message[0]), 0))
    return postponed
