"""Finds the jobs whose results a client may reuse instead of submitting the same calls again."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ...common.errors import InvalidArgument
from ...protocol.bundles import code_of_owner
from ...protocol.headers import NEEDS, TIME_LIMIT, client_header
from ...protocol.job_needs import kind_of
from ...protocol.job_status import JobStatus
from ...protocol.reuse import INPUTS, LOOKUPS_MAX, OTHER_CODE, TESTING_WORKER, Stored
from ..commands.continued_calls import find_leftover_values
from ..commands.publish import holder_of
from ..queues.message_ranges import Outcome
from ..queues.queue import Queue
from ..state.access import Caller
from ..state.state import State
from .job_codes import WORK_MAX
from .payload_reader import PayloadReader
from .permissions import is_submitted_by


def find_reusable(
    state: State,
    queue: Queue,
    ids: Sequence[str],
    age_ms: int,
    now_ms: int,
    payloads: PayloadReader,
    caller: Caller | None,
) -> dict[str, Any]:
    """Return the offset and the `Stored` state for each id. `age_ms` is the greatest age of a result.

    `saved` in the reply lists the failed jobs that have saved a value within that time. `terms` has a row for each
    unfinished job, with which the client decides whether to join the job. `inputs` lists the jobs that have saved a
    record of their inputs, which the client checks.

    Jobs of other users count as missing, even for an admin. Otherwise anyone who may push could plant a result.
    """
    if len(ids) > LOOKUPS_MAX:
        raise InvalidArgument(f"ids has {len(ids)} items", f"with reuse_ms, give at most {LOOKUPS_MAX}")
    state.work += len(ids)
    offsets = [holder_of(state, queue, id) for id in ids]

    group = queue.groups[""]
    states: dict[int | None, str] = {}
    with_values = list[int]()
    terms = list[Any]()
    since_ms = now_ms - age_ms
    work_max = state.work + WORK_MAX
    outcome = None
    outcome_state = Stored.GONE
    with_inputs = list[int]()

    for offset in sorted(
        {holder for holder in offsets if holder is not None}
    ):  # Adjacent jobs usually share one outcome.
        if caller is not None and not is_submitted_by(queue, caller.user, offset):
            continue
        if not group.has_ended(offset):
            states[offset] = Stored.UNFINISHED
            terms.append(_terms_of(state, queue, offset, now_ms, payloads if state.work < work_max else None))
            continue

        if outcome is None or offset >= outcome.first + outcome.count:
            outcome = queue.outcomes.at(offset)
            outcome_state = _state_of(outcome, since_ms)
        if queue.outcomes.retained.total and queue.outcomes.retained.end_at(offset) is not None:
            states[offset] = Stored.GONE
            continue
        states[offset] = outcome_state

        if (
            outcome_state == Stored.FAILED
            and (saved := find_leftover_values(queue, offset))
            and saved.stamp_ms >= since_ms
        ):
            with_values.append(offset)
            with_inputs += [offset] * (INPUTS in saved.names)
        if outcome_state == Stored.DONE and (record := queue.job_records.at(offset)) is not None:
            if record.again is not None:
                states[offset] = Stored.RETRIED
            elif record.saved is not None and OTHER_CODE in record.saved.names:
                states[offset] = Stored.OTHER_CODE
            if record.again is None and record.saved is not None and INPUTS in record.saved.names:
                with_inputs.append(offset)

    return {
        "offsets": [holder if holder in states else None for holder in offsets],
        "stored": [states.get(holder, Stored.NOTHING) for holder in offsets],
        "inputs": with_inputs,
        **({"saved": with_values} if with_values else {}),
        **({"terms": terms} if terms else {}),
    }


def _terms_of(state: State, queue: Queue, offset: int, now_ms: int, payloads: PayloadReader | None) -> list[Any]:
    """Return an unfinished job's offset, needs and limits, priority, and the milliseconds until it may start.

    The index of kinds has rounded values. The exact ones are in the log, which is read only with `payloads`.
    """
    group = queue.groups[""]
    extent = queue.extents.at(offset)
    _, needs, limit_ms = kind_of(group.kinds.between(offset, offset + 1) or None)
    if payloads is not None and (limit_ms or needs.memory_bytes):
        (header,) = payloads.messages(extent.entry_index, extent.start + offset - extent.first, 1)[1] or [None]
        needs = client_header(header, NEEDS) or needs
        limit_ms = client_header(header, TIME_LIMIT) or 0

    item = group.pending.at(offset)
    wait_ms = state.clock.stamp_ms(item.due_ms) - now_ms if item and item.due_ms > 0 and not item.attempt else 0
    properties = extent.properties or {}
    ttl_ms = properties.get("expires_ms", extent.stamp_ms) - extent.stamp_ms
    return [
        offset,
        [*needs, limit_ms, ttl_ms, properties.get("max_failures", 0)],
        properties.get("priority", 0),
        wait_ms,
    ]


def _state_of(outcome: Outcome | None, since_ms: int) -> Stored:
    if outcome is None:
        return Stored.GONE
    if outcome.status != JobStatus.DONE:
        return Stored.FAILED
    # Plain consumers and older pools do not compare fingerprints.
    if code_of_owner(outcome.owner)[0] is None and outcome.owner != TESTING_WORKER:
        return Stored.OTHER_CODE
    return Stored.DONE if outcome.stamp_ms >= since_ms else Stored.OLD
