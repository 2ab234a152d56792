"""Commands that open and end client sessions and consume their sequence numbers.

`fail_leases` decides what happens to the messages of a client that has disappeared or is too slow.
"""

from collections import Counter

from ...common.errors import ERRORS, SessionExpired
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.refusal_texts import describe_loss
from ..queues.consumer_group import Group
from ..queues.job_records import EXPIRED
from ..queues.leases import Lease
from ..state.pool_history import LOST, STOPPED
from ..state.sessions import Body, Session, key_of
from ..state.state import State
from .admin import end_hold
from .delivery import RANGE_WORK, pieces_of
from .endings import FailureReason, holder_of, record_failure
from .pools import end_pool
from .retries import fail, is_isolated, requeue

# The estimated cost of ending one hold (a lease without messages) when its session ends, in the units of `State.work`.
HOLD_WORK = 2


def open_session(state: State, entry: Entry, command: cmd.OpenSession) -> Body:
    """Open a session. Its id is the index of this log entry, so an id is never reused."""
    session = Session(entry.index, command.secret, command.client, command.sequence, command.user, command.rights)
    state.sessions[session.id] = session
    state.touched_sessions.add(session.id)
    state.emit("session.opened", session=session.id, client=session.client)
    return {"session": session.token, "last": session.last}


def end_session(state: State, entry: Entry, command: cmd.EndSession) -> Body:
    """End a session and make its leased messages available again.

    If the client closed the session, the messages have not failed. If the session timed out, they may count as failed.
    """
    session = state.sessions.get(command.session)
    if session is None:
        raise SessionExpired("the session has ended already", "open a new one")
    if command.expired:
        fail_leases(state, session, _leases_of(state, session), "its consumer fell silent")
    _remove_session(state, session, command.expired)
    return {}


def end_sessions_of(state: State, user: int) -> None:
    """End all sessions of a user as if their clients had closed them, and release the user's shared leases."""
    for id in [id for id, session in state.sessions.items() if session.user == user]:
        _remove_session(state, state.sessions[id], False)
    if user in state.shared_leases:
        _release_all(state, [state.leases[id] for id in sorted(state.shared_leases[user].leases.values())])


def _remove_session(state: State, session: Session, expired: bool) -> None:
    _end_holds(state, session)
    _release_all(state, _leases_of(state, session))
    end_pool(state, session.id, state.stamp_ms, LOST if expired else STOPPED)
    if expired:
        state.values.record_expired(session.id, state.stamp_ms)
    del state.sessions[session.id]
    state.rows.write("state", key_of(session.id), None)
    state.emit("session.ended", session=session.id, expired=expired)


def _release_all(state: State, leases: list[Lease]) -> None:
    for lease in leases:
        queue = state.queues.of(lease)
        spans = lease.spans
        state.work += RANGE_WORK * len(spans)
        state.end_lease(lease)
        requeue(state, queue, lease.group, spans)


def end_leases(state: State, entry: Entry, command: cmd.EndLeases) -> Body:
    """End the leases of a disconnected client.

    Its session is kept, because the client may return and repeat requests.
    """
    session = state.sessions.get(command.session)
    if session is not None:
        fail_leases(state, session, _leases_of(state, session), "the connection of its consumer broke")
        _end_holds(state, session)
    return {}


def _end_holds(state: State, session: Session) -> None:
    state.work += HOLD_WORK * len(session.holds)
    for lease_id in [*session.holds]:
        end_hold(state, lease_id)


def expire_lease(state: State, entry: Entry, command: cmd.ExpireLease) -> Body:
    """End a lease or a hold (a lease without messages) whose time is up, and requeue or fail its messages.

    Do nothing if it has already ended, or was extended after the primary proposed this command.
    """
    hold = state.holds.values.get((command.lease,))
    if hold is not None and hold.ends_ms == command.ends_ms and hold.ends_ms <= entry.stamp_ms:
        end_hold(state, command.lease)

    lease = state.leases.get(command.lease)
    if lease is not None and lease.ends_ms == command.ends_ms and lease.ends_ms <= entry.stamp_ms:
        # A shared lease belongs to all sessions of a user, so no single session is to blame.
        if lease.shared_by is not None:
            fail_leases(state, None, [lease], "its lease ended")
            return {}
        session = state.sessions[lease.session]
        fail_leases(state, session, [lease], "its lease ended")
        # Remember that the client has let a lease expire; see `_is_guilty`.
        session.is_silent = True
        state.touched_sessions.add(session.id)
    return {}


def _leases_of(state: State, session: Session) -> list[Lease]:
    """Return a session's leases sorted by id, so that the order is the same after the session is restored from disk."""
    return [state.leases[id] for id in sorted(session.leases.values())]


def fail_leases(state: State, session: Session | None, leases: list[Lease], cause: str) -> None:
    """End leases whose consumer disappeared or did not respond in time, and requeue their messages.

    A message counts as failed only if it was the consumer's only message. `cause` is a human-readable explanation.

    `session` is None for leases that all sessions of a user share. It is unknown which process works on which shared
    lease, so each is treated as a separate consumer.
    """
    # Find the groups in which the session has several leases now, because the loop below ends the leases.
    groups_with_several_leases = set() if session is None else _find_groups_with_several_leases(state, session, leases)
    # A lease is "guilty" if it holds a single message that is to blame for the loss of the consumer.
    guilty_flags = [
        lease.group not in groups_with_several_leases and _is_guilty(state, session, lease) for lease in leases
    ]

    for lease, is_guilty in zip(leases, guilty_flags, strict=True):
        queue = state.queues.of(lease)
        group = lease.group
        spans = lease.spans
        holder = holder_of(state, lease)
        state.end_lease(lease)

        if is_guilty:
            # This message evidently also caused the earlier consumer crashes that it was involved in, so count those as
            # failures.
            if group.suspects is not None:
                (span,) = spans
                spans = [span._replace(failures=max(span.failures, group.suspects.deaths(span.first, span.end)))]
            # None means that the usual retry delay applies.
            fail(state, queue, group, spans, None, FailureReason(describe_loss(cause), EXPIRED, holder, cause))
            continue

        # Any of the consumer's messages may have been the cause, so they all become suspects, but none counts as
        # failed.
        reason = FailureReason("", EXPIRED, holder, f"{cause}. It had other messages, too, so this is no failure")
        for span in spans:
            group.suspect(span.first, span.end)
            record_failure(state, queue, span, reason)
        requeue(state, queue, group, spans)


def _find_groups_with_several_leases(state: State, session: Session, leases: list[Lease]) -> set[Group]:
    """Return the consumer groups in which the session holds more than one lease.

    A session may have thousands of leases, so if `leases` has only one item, only that lease's group is checked.
    """
    if len(leases) == 1:
        (lease,) = leases
        others = (state.leases[id] for id in session.leases.values() if id != lease.id)
        return {lease.group} if any(other.group is lease.group for other in others) else set()
    counts = Counter([state.leases[id].group for id in session.leases.values()])
    return {group for group, count in counts.items() if count > 1}


def _is_guilty(state: State, session: Session | None, lease: Lease) -> bool:
    """Return whether the lease holds a single message that is to blame for the consumer's crash or timeout.

    The caller has checked that the session has no other lease in this group. Normally the message must be the only one
    that the client held. A client that consumes several queues may never hold just one, so a message that was delivered
    on its own after earlier crashes (see `is_isolated`) is blamed too.
    """
    (first, end, *_), *other_spans = lease.spans
    has_several_messages = other_spans or end > first + 1
    if has_several_messages:
        return False
    # A client that has gone silent may have held other messages whose leases have already expired.
    if session is None or (session.leased == 1 and not session.is_silent):
        return True
    # The lease has one message, so `pieces_of` returns exactly one item.
    return is_isolated(state.queues.of(lease), lease.group, *pieces_of(state, lease))


def use_sequence(state: State, entry: Entry, command: cmd.UseSequence) -> Body:
    """Do nothing. The request was a read, so the entry only advances the session's sequence number."""
    return {}


def record_refusal(state: State, entry: Entry, command: cmd.RecordRefusal) -> Body:
    """Raise the error stored in the command, which records a request that was refused before it reached the log.

    The session remembers the error, so a repeat of the request gets the same error.
    """
    raise ERRORS[command.code](command.message, command.hint)
