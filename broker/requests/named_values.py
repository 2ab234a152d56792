"""Builds the commands that store large values, and checks the values that other requests name.

The primary lists those values in the log entry, so that the state machine never parses a body. It also counts their
sizes in the command, so that the limits of queues and of deliveries apply to them.

A *stub* is a body that has references (`Ref`) to large values in their place. Its *inline* form has the values filled
in. A log entry *holds* the values that it names, which keeps them from being deleted. Until then, the session or job
that writes a value *claims* it, which has the same effect.
"""

from collections.abc import Sequence
from typing import Any, Final

from ...common.errors import InvalidArgument, LeaseLost, LimitReached, StorageFull, TooLarge, shown
from ...common.units import size_text
from ...peers import commands as cmd
from ...peers.commands import Command, JobKinds
from ...protocol.headers import VALUES
from ...protocol.job_needs import marked_large
from ...protocol.large_values import (
    FILES,
    ID,
    PART_BYTES,
    Ref,
    inline_size,
    is_stub,
    make_missing_error,
    make_too_large_error,
    pieces_of,
    refs_in,
    size_of,
)
from ...protocol.wire import Headers, pack_payload, unpack_views
from ..state.access import Caller
from ..state.job_status import job_queue
from ..state.state import State
from .permissions import check_owner
from .proposals import NO_PAYLOAD, Args, Bounds, Proposal, check_payload

# The operations whose payloads have bodies, results or saved values.
OPS_WITH_VALUES: Final = frozenset(
    {"append", "call", "complete", "transact", "schedule_add", "job_save", "job_rerun", "restore"}
)
NAMED_MAX: Final = 100_000  # The most values that one request names.
UNHELD_MAX: Final = 200_000  # The most values without a holder, whose ids are kept in memory.


def put(args: Args, payload: bytes | None, bounds: Bounds, room_bytes: int, has_files: bool) -> Proposal:
    """Build the command for `value_put`, which stores one part of a large value and claims the value.

    `room_bytes` is the free storage. `has_files` is true in a private broker, whose clients may keep values in files.
    Raises LimitReached, TooLarge, StorageFull, InvalidArgument or LeaseLost.
    """
    state = bounds.state
    id = args["id"]
    size = args["size"]
    start = args["start"]
    check_id(id)

    existing = state.values.get(id)
    stored_bytes = 0 if existing is None else existing.stored
    is_file = has_files and id.startswith(f"{FILES}/")

    # Check the limits. A value in a file takes no storage, and room is checked only for a value's first part.
    if existing is None and len(state.values.unheld) >= UNHELD_MAX:
        raise LimitReached(f"{UNHELD_MAX} large values belong to no job", "submit or release some", retryable=True)
    if size > bounds.max_value and not is_file:
        raise make_too_large_error("a value", size, bounds.max_value)
    if size - stored_bytes > room_bytes and not is_file and existing is None:
        raise StorageFull(
            f"a value needs {size_text(size)}, but the storage has room for only {size_text(max(0, room_bytes))}",
            "delete results with `penstock job forget`, free some of its disk, or give a larger [storage] map_size",
        )

    last_fields = "", args["code"], _check_job_claim(state, args)  # The last three fields of `PutValue`.
    if payload is None or is_file:  # No bytes are stored. A value in a file is complete already.
        return Proposal(cmd.PutValue(id, size, 0, size if is_file else 0, *last_fields), NO_PAYLOAD)

    raw, (part,), _ = check_payload(payload, 1, bounds)
    end = start + len(part)
    if len(part) > PART_BYTES or end > size:
        raise InvalidArgument(
            f"the part has the bytes {start} to {end} of {size}", f"send parts of at most {PART_BYTES} bytes, in order"
        )
    if start < stored_bytes:  # Another client of this user is writing the same value, so keep only the new bytes.
        raw = pack_payload([part[stored_bytes - start :]]) if end > stored_bytes else NO_PAYLOAD
        start = stored_bytes
    return Proposal(cmd.PutValue(id, size, start, end, *last_fields), raw)


def _check_job_claim(state: State, args: Args) -> tuple[int, int, int] | None:
    """Return the claim of the job that writes a value, as (queue id, offset, lease), or None if the session claims it.

    Raises LeaseLost if the job has finished or its queue was deleted.
    """
    if "job" not in args:
        return None
    queue = job_queue(state, args["queue"])
    (offset, lease) = args["job"]
    # A queue has a single group, whose name is "".
    if offset >= queue.next or queue.groups[""].has_ended(offset):
        raise LeaseLost(f"job {queue.name}/{offset} has finished", "it was cancelled, or another consumer has run it")
    # A lease's id is a log index. A job that is newer than the lease belongs to a new queue with the same name.
    if queue.extents.at(offset).entry_index > lease:
        raise LeaseLost(f"the queue of job {queue.name}/{offset} was deleted", "submit the job to the new queue")
    return queue.id, offset, lease


def check_id(id: str) -> None:
    if not ID.fullmatch(id):
        raise InvalidArgument(f"{shown(id)} is not the id of a value", "give USER/ and 32 hexadecimal digits")


def with_values(op: str, proposal: Proposal, bounds: Bounds, caller: Caller | None) -> tuple[Proposal, dict[str, None]]:
    """Check the values that a proposal's payload names. Return a proposal that counts their sizes, and their ids.

    Raises InvalidArgument, NotFound, PermissionDenied or TooLarge.
    """
    is_import = op == "restore"
    all_bodies, headers = unpack_views(proposal.payload)

    # Values are named in two ways: by references in stubs, which give their sizes, and by the header VALUES, which
    # lists only ids, so that their sizes are None here. The dictionaries serve as ordered sets.
    refs = [ref for body in filter(is_stub, all_bodies) for ref in _check_refs(body, bounds, is_import)]
    id_lists = {header[VALUES]: None for header in headers or () if header and type(header.get(VALUES)) is str}
    listed_sizes: dict[str, int | None] = {id: None for text in id_lists for id in text.split()}

    if len(listed_sizes) + len(refs) > NAMED_MAX:
        raise TooLarge(f"the request names {len(listed_sizes) + len(refs)} large values", f"name at most {NAMED_MAX}")
    if caller is not None and op != "job_rerun":  # The broker itself has copied those jobs, whose owner it has checked.
        check_owner(caller, [*listed_sizes, *(ref.id for ref in refs)])

    value_ids, new_bytes = _check_stored(bounds.state, (*listed_sizes.items(), *refs), is_import)

    command = proposal.command
    if refs or new_bytes:
        command = _add_value_sizes(command, all_bodies, headers, bounds, new_bytes)
    return Proposal(command, proposal.payload), value_ids


def _check_stored(
    state: State, named_values: Sequence[tuple[str, int | None]], is_import: bool
) -> tuple[dict[str, None], int]:
    """Check that each value, given as (id, size or None), is stored completely and has that size.

    Returns the ids of the stored values, and how many bytes the values from the header VALUES add to the command.
    """
    value_ids = dict[str, None]()
    new_bytes = 0
    for id, size in named_values:
        check_id(id)
        value = state.values.get(id)
        if value is None or value.stored != value.size or size not in (None, value.size):
            if is_import:  # An import keeps a job whose value was already lost.
                continue
            raise make_missing_error(id)

        value_ids[id] = None
        # A value from the header VALUES is shared by many jobs, so its size counts only while nothing holds it yet.
        # Code never counts. `_add_value_sizes` takes the sizes of references from the stubs.
        if size is None and not value.holders and not value.is_code:
            new_bytes += value.size
    return value_ids, new_bytes


def _check_refs(stub: bytes, bounds: Bounds, is_import: bool) -> list[Ref]:
    pieces = pieces_of(stub)
    refs = refs_in(pieces)
    if (size := size_of(pieces)) > bounds.max_body and not is_import and not refs[0].id.startswith(f"{FILES}/"):
        raise make_too_large_error("a body", size, bounds.max_body)
    return refs


def _add_value_sizes(
    command: Any, all_bodies: Sequence[bytes], headers: Headers, bounds: Bounds, extra_bytes: int
) -> Command:
    """Return a command whose sizes include the values that its bodies name, and `extra_bytes` bytes."""
    # These commands wrap the fields of an `AppendMessages`.
    if isinstance(command, cmd.Call | cmd.Replace | cmd.Rerun):
        return command._replace(
            append=tuple(
                _add_value_sizes(cmd.AppendMessages(*command.append), all_bodies, headers, bounds, extra_bytes)
            )
        )

    # New messages must also fit the queue's `max_message` in their inline form.
    if isinstance(command, cmd.AppendMessages | cmd.AddSchedule):
        queue = bounds.state.queues.get(command.queue)
        largest = max(map(inline_size, all_bodies))
        # If the queue has no limit, `size_max` is `largest` itself, so the check passes.
        if queue is not None and largest > (size_max := queue.options.max_message or largest):
            raise TooLarge(
                f"a body has {largest} bytes, {queue.name} takes at most {size_max}",
                "send smaller ones, or raise max_message of the queue",
            )
        return command._replace(
            size=command.size + _value_bytes(all_bodies) + extra_bytes,
            kinds=_mark_large_kinds(command.kinds, all_bodies, bounds),
        )

    # The results come first in the payload, one for each completed job.
    if isinstance(command, cmd.Complete):
        return command._replace(
            size=command.size + _value_bytes(all_bodies[: sum([count for _, count in command.ranges])])
        )

    # An import has several batches, whose bodies follow each other in the payload.
    if isinstance(command, cmd.Restore):
        messages = []
        position = 0
        for batch in command.messages:
            batch_bodies = all_bodies[position : position + batch.count]
            position = position + batch.count
            messages.append(
                batch._replace(
                    size=batch.size + _value_bytes(batch_bodies),
                    kinds=_mark_large_kinds(batch.kinds, batch_bodies, bounds),
                )
            )
        return command._replace(messages=tuple(messages))

    unchanged: Command = command
    return unchanged


def _value_bytes(stub_bodies: Sequence[bytes]) -> int:
    return sum([inline_size(body) - len(body) for body in stub_bodies])


def _mark_large_kinds(kinds: JobKinds, job_bodies: Sequence[bytes], bounds: Bounds) -> JobKinds:
    """Mark the kinds (task and resource needs) of jobs that are too large to inline, for pulls that must skip them.

    `kinds` and the result are either one kind for all jobs, or a tuple with one kind per job. `()` means unknown.
    """
    are_large = [inline_size(body) > bounds.max_message for body in job_bodies]
    if not any(are_large) or kinds == ():
        return kinds
    kind_per_job = kinds if isinstance(kinds, tuple) else (kinds,) * len(job_bodies)
    marked = tuple(
        [marked_large(kind) if is_large else kind for kind, is_large in zip(kind_per_job, are_large, strict=True)]
    )
    return marked if len(marked) > 1 else marked[0]
