"""Finds the jobs whose results a client may reuse instead of submitting the same calls again."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ...peers.bundles import code_of_owner
from ...peers.errors import InvalidArgument
from ...peers.job_status import JobStatus
from ...peers.reuse import FOUND_MAX, OTHER_CODE, TESTING_WORKER, Stored
from ..commands.continued_calls import left_by
from ..commands.publish import holder_of
from ..queues.message_ranges import Outcome
from ..queues.queue import Queue
from ..state.access import Caller
from ..state.state import State
from .permissions import is_of


def find_reusable(
    state: State, queue: Queue, ids: Sequence[str], since_ms: int, caller: Caller | None
) -> dict[str, Any]:
    """Return the offset and the `Stored` state for each id. `since_ms` is the earliest log time of a result.

    `saved` in the reply lists the failed jobs that have saved a value since that time.

    Jobs of other users count as missing, even for an admin. Otherwise anyone who may push could plant a result.
    """
    if len(ids) > FOUND_MAX:
        raise InvalidArgument(f"ids has {len(ids)} items", f"with reuse_ms, give at most {FOUND_MAX}")
    state.work += len(ids)
    offsets, group = [holder_of(state, queue, id) for id in ids], queue.groups[""]
    states: dict[int | None, str] = {}
    with_values: list[int] = []
    outcome, of_outcome = None, Stored.GONE
    for offset in sorted({at for at in offsets if at is not None}):  # Adjacent jobs usually share one outcome.
        if caller is not None and not is_of(queue, caller.user, offset):
            continue
        if not group.has_ended(offset):
            states[offset] = Stored.UNFINISHED
            continue
        if outcome is None or offset >= outcome.first + outcome.count:
            outcome = queue.outcomes.at(offset)
            of_outcome = _state_of(outcome, since_ms)
        states[offset] = of_outcome
        if of_outcome == Stored.FAILED and (saved := left_by(queue, offset)) and saved.stamp_ms >= since_ms:
            with_values.append(offset)
        if of_outcome == Stored.DONE and (record := queue.job_records.at(offset)) is not None:
            if record.again is not None:
                states[offset] = Stored.RETRIED
            elif record.saved is not None and OTHER_CODE in record.saved.names:
                states[offset] = Stored.OTHER_CODE
    return {
        "offsets": [at if at in states else None for at in offsets],
        "stored": [states.get(at, Stored.NOTHING) for at in offsets],
        **({"saved": with_values} if with_values else {}),
    }


def _state_of(outcome: Outcome | None, since_ms: int) -> Stored:
    if outcome is None:
        return Stored.GONE
    if outcome.status != JobStatus.DONE:
        return Stored.FAILED
    # Plain consumers and older pools do not compare fingerprints.
    if code_of_owner(outcome.owner)[0] is None and outcome.owner != TESTING_WORKER:
        return Stored.OTHER_CODE
    return Stored.DONE if outcome.stamp_ms >= since_ms else Stored.OLD
