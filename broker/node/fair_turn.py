"""Shares a turn between the clients that want something of it.

Each request alone is bounded, but one client may send thousands at once. So each *payer* has a share of the turn: a
user, or if there are no users, a connection. Who has used it up goes on in the next turn, and the others do not wait
for that. `State.work` says what a request has cost.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from .outbox import Message
from .turn_context import REPLY_BYTES_MAX, SHARE_MAX, WORK_MAX, Frames, TurnContext

Payer = int | bytes  # the id of a user, or a connection


def handle_fairly(
    received: Sequence[Message],
    handle: Callable[[bytes, Frames], bool],
    context: TurnContext,
    payer_of: Callable[[bytes], Payer],
) -> list[Message]:
    """Have requests handled, until they are enough for one turn. Returns the others: those of who has had the least of
    this turn come first, and those of one connection stay in order. `handle` returns False for a request that has to
    wait."""
    if received and not received[1:2]:  # one request: nobody to share the turn with
        return [] if handle(*received[0]) else [*received]
    left: list[Message] = []
    used: dict[Payer, int] = {}
    state, before, is_shared = context.state, context.state.work, False
    has_others: bool | None = None  # a client that is alone gets the whole turn; None: nobody has looked
    for count, message in enumerate(received, 1):
        route, frames = message
        if is_shared and used.get(payer_of(route), 0) >= SHARE_MAX:
            left.append(message)
            continue
        if not handle(route, frames):
            left.append(message)
        if state.work != before:
            payer = payer_of(route)
            used[payer] = used.get(payer, 0) + state.work - before
            before = state.work
            if used[payer] >= SHARE_MAX and not is_shared:
                if has_others is None:
                    has_others = len({payer_of(route) for route, _ in received}) > 1
                is_shared = has_others
        if context.reply_bytes >= REPLY_BYTES_MAX or before >= WORK_MAX:
            left += received[count:]
            break
    if left and used:
        left.sort(key=lambda message: used.get(payer_of(message[0]), 0))
    return left
