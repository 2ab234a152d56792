"""Commands that record when pools start, stop, are lost and are drained."""

from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.limits import OWNER_MAX
from ..state.pool_history import LOST, RESIZED, Drain, Period
from ..state.sessions import Body
from ..state.state import State


def record_pool(state: State, entry: Entry, command: cmd.NotePool) -> Body:
    """Record that a pool has started, has another number of ranks, or has returned after it was lost."""
    session = state.sessions.get(command.session)
    now_ms = state.clock.at(state.stamp_ms)
    if session is not None:
        # A period is a time during which a pool runs unchanged. End the current period, if there is one, and start a
        # new one.
        previous_period = state.pools.end(session.id, now_ms, RESIZED)
        # `command[1:-1]` is the pool's name, host, pid, queues and ranks.
        period = Period(session.id, session.client[:OWNER_MAX], *command[1:-1], now_ms, defaults=command.defaults)
        state.pools.begin(entry.index, period)
        if previous_period is None:
            _emit(state, "started", period)
    return {}


def drain_pools(state: State, entry: Entry, command: cmd.DrainPools) -> Body:
    drains = {Drain(*fields) for fields in command.drains}
    state.pools.drains = state.pools.drains | drains if command.is_drained else state.pools.drains - drains
    for queue, _, _ in command.drains:
        state.wake_group(queue, "")
    return {"host": command.drains[0][1], "queues": sorted({drain.queue for drain in drains})}


def lose_pool(state: State, entry: Entry, command: cmd.LosePool) -> Body:
    end_pool(state, command.session, command.heard_ms, LOST)
    return {}


def end_pool(state: State, session: int, stamp_ms: int, ending: str) -> None:
    """Record that the pool of this session has stopped or was lost. Do nothing if the session is not a pool."""
    if (period := state.pools.end(session, state.clock.at(stamp_ms), ending)) is not None:
        _emit(state, ending, period)


def _emit(state: State, event: str, period: Period) -> None:
    # The event names one of the pool's queues, so that the users of that queue may see it.
    state.emit(f"pool.{event}", period.queues[0], pool=period.name, host=period.host, ranks=period.ranks)
