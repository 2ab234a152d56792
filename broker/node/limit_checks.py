"""Refuses requests that would exceed a configured limit, so that one client cannot exhaust the broker's memory.

Only the primary checks these limits, before it proposes a command. The state machine does not know them, because nodes
may have different limits, and a log that was written with higher limits must produce the same state. So lowering a
limit never affects objects that already exist.

If authentication is enabled, each user has lower limits too, so that one user cannot use up the broker's limits. A
user's objects are counted when the user asks for another one. That takes a millisecond per 10,000 objects, and such
requests are rare.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Protocol

from ...common.errors import LimitReached
from ...peers import commands as cmd
from ..state.access import NODE_USER, Caller
from ..state.state import State
from .turn_context import Limits
from .wait_queues import Waiter, WaitQueues

RESERVED = 16  # Extra sessions reserved for admins and nodes, so that they can connect even when the limit is reached.


def check_sessions(state: State, limits: Limits, caller: Caller | None) -> None:
    """Raise LimitReached if no further session may be opened. `caller` is None if there are no users."""
    reserved = 0
    if caller is not None:
        _check_user(state, caller, state.sessions.values(), limits, "sessions", "close some clients", retryable=True)
        reserved = RESERVED if caller.is_admin else 0
    if len(state.sessions) >= limits.sessions + reserved:
        raise LimitReached(
            f"there are {len(state.sessions)} sessions, and the limit is {limits.sessions}",
            "try again when a client has left, share one client within a process, or raise [limits] sessions",
            retryable=True,
        )


def check_waiting(waiting: WaitQueues, waiter: Waiter, limits: Limits, caller: Caller | None) -> None:
    """Raise LimitReached if there are too many waiting requests to add this one.

    There are limits per session (`parked`), per user (`user_share` percent of the total) and in total (`parked_total`).
    `caller` is None if there are no users.
    """
    session_count = waiting.count(waiter.session)
    user_count = waiting.count_by_user[waiter.user]
    user_limit = max(1, limits.parked_total * limits.user_share // 100)
    if session_count >= limits.parked:
        count_text = f"this session has {session_count}"
        limit = limits.parked
        setting = "parked"
    elif caller is not None and caller.user != NODE_USER and user_count >= user_limit:
        count_text = f"{caller.name} has {user_count}"
        limit = user_limit
        setting = "user_share"
    elif len(waiting) >= limits.parked_total:
        count_text = f"all sessions have {len(waiting)}"
        limit = limits.parked_total
        setting = "parked_total"
    else:
        return

    raise LimitReached(
        f"{count_text} waiting requests, and the limit is {limit}",
        f"wait for their answers first, or raise [limits] {setting}",
        retryable=True,
    )


class Owned(Protocol):
    @property
    def user(self) -> int: ...


def _check_user(
    state: State,
    caller: Caller,
    existing: Collection[Owned],
    limits: Limits,
    kind: str,
    remedy: str,
    retryable: bool = False,
) -> None:
    """Raise LimitReached if the caller already has the most sessions, queues or schedules that one user may have.

    `kind` says which of the three to check, and `existing` holds the existing ones of all users.
    """
    if caller.user == NODE_USER:
        return
    state.work += len(existing) >> 4  # Charge the cost of counting.
    count = sum([item.user == caller.user for item in existing])
    limit = getattr(limits, f"user_{kind}")
    if count >= limit:
        raise LimitReached(
            f"{caller.name} has {count} {kind}, and the limit is {limit} for each user",
            f"{remedy}, or ask the broker's operator to raise [limits] user_{kind}",
            retryable,
        )


def _check_queues(state: State, command: cmd.Create | cmd.CreateBound, limits: Limits, caller: Caller | None) -> None:
    """Raise LimitReached if a new queue, topic or table would exceed the broker's limit or the caller's limit."""
    if command.name in state.queues or command.name in state.tables:
        return
    count = len(state.queues) + len(state.tables)
    if count >= limits.queues:
        raise LimitReached(
            f"there are {count} queues, topics and tables, and the limit is {limits.queues}",
            "delete some that are not used, or raise [limits] queues",
        )
    _check_queues_of_user(state, limits, caller)


def _check_queues_of_user(state: State, limits: Limits, caller: Caller | None) -> None:
    """Raise LimitReached if the caller may not own another queue, topic or table. Admins have no such limit."""
    if caller is not None and not caller.is_admin:
        _check_user(
            state,
            caller,
            [*state.queues.named.values(), *state.tables.values()],
            limits,
            "queues",
            "delete some that are not used",
        )


def _check_result_queue(state: State, command: cmd.Configure, limits: Limits, caller: Caller | None) -> None:
    """Check the user's queue limit if `result_queue` does not exist, because the first result would create it."""
    name = command.options.get("result_queue")
    if name is not None and name not in state.queues:
        _check_queues_of_user(state, limits, caller)


def _check_groups(state: State, command: cmd.CreateGroup, limits: Limits, caller: Caller | None) -> None:
    topic = state.queues.get(command.topic)
    if topic is not None and command.group not in topic.groups and len(topic.groups) >= limits.groups:
        raise LimitReached(
            f"topic {topic.name} has {len(topic.groups)} groups, and the limit is {limits.groups}",
            "delete groups that no longer read, or raise [limits] groups",
        )


def _check_schedules(state: State, command: cmd.AddSchedule, limits: Limits, caller: Caller | None) -> None:
    """Raise LimitReached if a new schedule would exceed the broker's limit or the caller's limit."""
    schedules = state.schedules.by_name
    if command.name in schedules:
        return
    if len(schedules) >= limits.schedules:
        raise LimitReached(
            f"there are {len(schedules)} schedules, and the limit is {limits.schedules}",
            "remove some that are not used, or raise [limits] schedules",
        )
    if caller is not None and not caller.is_admin:
        _check_user(state, caller, schedules.values(), limits, "schedules", "remove some that are not used")


# Maps each command that creates something to a function that raises LimitReached if the limit is reached.
CREATION_CHECKS: Mapping[type[Any], Callable[[State, Any, Limits, Caller | None], None]] = {
    cmd.Create: _check_queues,
    cmd.CreateBound: _check_queues,
    cmd.Configure: _check_result_queue,
    cmd.CreateGroup: _check_groups,
    cmd.AddSchedule: _check_schedules,
}
