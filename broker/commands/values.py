"""The commands that store, release and delete large values.

A large value, such as a job's code or a big argument, is stored apart from the messages and uploaded in parts. A claim
by a session or a running job keeps the value from being deleted while no log entry refers to it.
"""

from ...common.errors import InvalidArgument
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.large_values import make_missing_error
from ..state.sessions import Body
from ..state.state import State
from ..state.values import Value


def put(state: State, entry: Entry, command: cmd.PutValue) -> Body:
    """Claim a value, and add the part in the payload if there is one. The reply says how many bytes are stored."""
    id = command.id
    old_value = state.values.get(command.id)
    value = old_value or Value(command.size)
    if value.size != command.size:
        raise InvalidArgument(f"the value {id} has {value.size} bytes, and not {command.size}", "give it another id")
    # The parts must arrive in order.
    if command.start > value.stored:
        raise make_missing_error(id)

    # Record the claim. The claims of sessions that have ended are dropped at the same time.
    if command.job is not None:
        value = value._replace(job=command.job)
    elif entry.session not in value.sessions:
        value = value._replace(
            sessions=(*[session_id for session_id in value.sessions if session_id in state.sessions], entry.session)
        )
    # Add the part unless it is already stored. Without a payload, its bytes are in a file.
    is_next_part = command.start == value.stored < command.end
    if is_next_part:
        if entry.payload:
            state.values.add_part(id, command.end, entry.index)
        value = value._replace(stored=command.end)

    state.values.put(id, value._replace(is_code=value.is_code or command.is_code), old_value)
    state.changes += 1
    return {"stored": value.stored}


def release(state: State, entry: Entry, command: cmd.ReleaseValues) -> Body:
    """End the claims of the session, and of any job, on these values."""
    for id in command.ids:
        if (value := state.values.get(id)) is not None:
            other_sessions = tuple([session_id for session_id in value.sessions if session_id != entry.session])
            state.values.put(id, value._replace(sessions=other_sessions, job=None), value)
    return {}


def free(state: State, entry: Entry, command: cmd.FreeValue) -> Body:
    """Delete a portion of a value whose claims have ended."""
    if (value := state.values.get(command.id)) is not None and not value.holders:
        state.values.free(command.id, value)
    return {}


def hold(state: State, entry: Entry) -> None:
    """Make an entry that has just been applied hold the values that it names, if the entry is still needed."""
    if entry.index in state.references.used:
        state.values.hold(entry.index, entry.values)
