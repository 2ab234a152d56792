"""Reads large values through a job that names them."""

from collections.abc import Iterator

from msgpack import unpackb

from ...common.errors import NotFound
from ...protocol.access import PULL, PUSH, READ
from ...protocol.large_values import PART_BYTES, ids_in, read_header_ids
from ...protocol.wire import pack_payload
from ..queues.queue import Queue
from ..state.access import Caller
from ..state.job_status import job_queue
from ..state.state import State
from .job_details import locate_message
from .kept_messages import Message, read_kept_messages, read_messages
from .payload_reader import PayloadReader, ReadResult
from .permissions import owns_saved
from .proposals import Args


def read_value(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Return a part of a value that the job names. The caller's right to read the job has been checked."""
    queue = job_queue(state, args["queue"])
    offset = args["offset"]
    id = args["id"]
    holders = _iter_holders(state, queue, offset, payload, caller) if offset < queue.next else ()
    # One of the job's bodies must name the value, and the log entry with that body must hold (keep) it.
    if not any(id in ids and id in state.values.get_held(entry_index).ids for entry_index, ids in holders):
        raise NotFound(
            f"job {queue.name}/{offset} does not have the large value {id}",
            "the job has finished or was forgotten, or it has saved another value",
        )
    size, data = payload.value(id, args["start"], PART_BYTES)
    return ReadResult({"size": size}, pack_payload([data]))


def _iter_holders(
    state: State, queue: Queue, offset: int, payloads: PayloadReader, caller: Caller | None
) -> Iterator[tuple[int, list[str]]]:
    """Yield the log index of a job's result, of its message and of each saved value, with the ids that each names."""
    # The result. `messages` returns (bodies, headers), so [0][0] is the one body.
    outcome = queue.outcomes.at(offset)
    outcome = outcome and outcome.part(offset, offset + 1)
    if outcome is not None and outcome.start >= 0 and outcome.is_per_job:
        yield outcome.entry_index, ids_in(payloads.messages(outcome.entry_index, outcome.start, 1)[0][0])

    # The message, which is in the queue or among the dead letters, or else was kept with the outcome.
    dead_offset = outcome.dead_offset if outcome is not None and outcome.dead_offset >= 0 else None
    if (location := locate_message(payloads, queue, offset, dead_offset)) is not None:
        entry_index = location[0].entry_index
        yield entry_index, _value_ids_in(next(read_messages(payloads, entry_index, location[1], 1, None)))
    elif outcome is not None:
        entry_index = outcome.entry_index if outcome.message is None else outcome.message[0]
        yield entry_index, _value_ids_in(next(read_kept_messages(outcome, payloads)))

    # The saved values. The right to push is enough only for the caller's own job.
    record = queue.job_records.at(offset)
    if record is None or record.saved is None:
        return
    rights = (READ, PULL, PUSH) if caller is not None and owns_saved(queue, caller.user, offset) else (READ, PULL)
    if caller is None or not caller.on(queue.name).isdisjoint(rights):
        for name in record.saved.names:
            if (row := state.get_saved_row(queue, offset, name)) is not None:
                yield row.version, ids_in(row.value)


def _value_ids_in(message: Message | None) -> list[str]:
    return [*ids_in(message.body), *read_header_ids(unpackb(message.headers, strict_map_key=False))] if message else []
