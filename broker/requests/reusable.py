"""Finds the jobs whose results a client may reuse instead of submitting the same calls again."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from ...common.errors import InvalidArgument
from ...protocol.bundles import code_of_owner
from ...protocol.headers import NEEDS, TIME_LIMIT, client_header
from ...protocol.job_needs import kind_of
from ...protocol.job_status import JobStatus
from ...protocol.reuse import INPUTS, LOOKUPS_MAX, OTHER_CODE, TESTING_WORKER, Stored
from ..commands.continued_calls import find_leftover_values
from ..queues.message_ranges import Outcome, SavedValues
from ..queues.queue import Queue
from ..state.access import Caller
from ..state.state import State
from .job_codes import WORK_MAX
from .payload_reader import PayloadReader
from .permissions import is_submitted_by


class _Findings(NamedTuple):
    """The state of each job by offset, and the lists `saved`, `inputs` and `terms` of the reply."""

    states: dict[int | None, str]
    with_values: list[int]
    with_inputs: list[int]
    terms: list[Any]

    def add_leftovers(self, offset: int, saved: SavedValues, since_ms: int) -> None:
        """List a failed job that has saved values, unless they are too old."""
        if saved.stamp_ms >= since_ms:
            self.with_values.append(offset)
            if INPUTS in saved.names:
                self.with_inputs.append(offset)

    def add_saved(self, offset: int, saved: SavedValues) -> None:
        """Take into account what a job that is done has saved about its code and its inputs."""
        if OTHER_CODE in saved.names:
            self.states[offset] = Stored.OTHER_CODE
        if INPUTS in saved.names:
            self.with_inputs.append(offset)


def find_reusable(
    state: State,
    queue: Queue,
    offsets: Sequence[int | None],
    age_ms: int,
    now_ms: int,
    payloads: PayloadReader,
    caller: Caller | None,
) -> dict[str, Any]:
    """Return the offset and the `Stored` state for each id, given the `offsets` of the jobs that hold the ids.

    `age_ms` is the greatest age of a result.

    `saved` in the reply lists the failed jobs that have saved a value within that time. `terms` has a row for each
    unfinished job, with which the client decides whether to join the job. `inputs` lists the jobs that have saved a
    record of their inputs, which the client checks.

    Jobs of other users count as missing, even for an admin. Otherwise anyone who may push could plant a result.
    """
    if len(offsets) > LOOKUPS_MAX:
        raise InvalidArgument(f"ids has {len(offsets)} items", f"with reuse_ms, give at most {LOOKUPS_MAX}")
    state.work += len(offsets)
    holders = sorted({holder for holder in offsets if holder is not None})
    findings = _examine_jobs(state, queue, holders, now_ms - age_ms, now_ms, payloads, caller)

    states = findings.states
    reply: dict[str, Any] = {
        "offsets": [holder if holder in states else None for holder in offsets],
        "stored": [states.get(holder, Stored.NOTHING) for holder in offsets],
        "inputs": findings.with_inputs,
    }
    if findings.with_values:
        reply["saved"] = findings.with_values
    if findings.terms:
        reply["terms"] = findings.terms
    return reply


def _examine_jobs(
    state: State,
    queue: Queue,
    offsets: Sequence[int],
    since_ms: int,
    now_ms: int,
    payloads: PayloadReader,
    caller: Caller | None,
) -> _Findings:
    """Return the `Stored` state of each of the caller's jobs among the sorted `offsets`, and the lists for the reply.

    Results and saved values from before `since_ms` count as too old.
    """
    findings = _Findings({}, [], [], [])
    states = findings.states
    group = queue.groups[""]  # A queue has a single consumer group, whose name is "".
    work_max = state.work + WORK_MAX
    outcome = None
    outcome_state = Stored.GONE

    for offset in offsets:
        if caller is not None and not is_submitted_by(queue, caller.user, offset):
            continue
        if not group.has_ended(offset):
            states[offset] = Stored.UNFINISHED
            # Once the budget of work is used up, describe the job without reading the log.
            findings.terms.append(_terms_of(state, queue, offset, now_ms, payloads if state.work < work_max else None))
            continue

        if outcome is None or offset >= outcome.first + outcome.count:  # Adjacent jobs usually share one outcome.
            outcome = queue.outcomes.at(offset)
            outcome_state = _state_of(outcome, since_ms)
        # A retained outcome was forgotten by a user, and stays only for unfinished dependent jobs.
        if queue.outcomes.retained.total and queue.outcomes.retained.end_at(offset) is not None:
            states[offset] = Stored.GONE
            continue

        # A failed job may have left saved values. A job that is done may have been run again, or have saved notes on
        # its code and inputs.
        states[offset] = outcome_state
        if outcome_state == Stored.FAILED and (saved := find_leftover_values(queue, offset)):
            findings.add_leftovers(offset, saved, since_ms)
        elif outcome_state == Stored.DONE and (record := queue.job_records.at(offset)) is not None:
            if record.again is not None:
                states[offset] = Stored.RETRIED
            elif record.saved is not None:
                findings.add_saved(offset, record.saved)
    return findings


def _terms_of(state: State, queue: Queue, offset: int, now_ms: int, payloads: PayloadReader | None) -> list[Any]:
    """Return an unfinished job's offset, needs and limits, priority, and the milliseconds until it may start.

    The client decides from these terms whether to join the job. The queue's index of job kinds has only rounded needs
    and time limits. The exact values are in the log, which is read only if `payloads` is given.
    """
    group = queue.groups[""]
    extent = queue.extents.at(offset)
    # Start with the rounded values. They need correcting only if the job has a time limit or needs memory.
    _, needs, limit_ms = kind_of(group.kinds.between(offset, offset + 1) or None)
    if payloads is not None and (limit_ms or needs.memory_bytes):
        # Read the job's header. The list of headers is None if no message in the entry has any.
        (header,) = payloads.messages(extent.entry_index, extent.start + offset - extent.first, 1)[1] or [None]
        needs = client_header(header, NEEDS) or needs
        limit_ms = client_header(header, TIME_LIMIT) or 0

    # Only a delay before the first attempt counts as waiting time. `ttl_ms` is 0 if the job never expires.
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
    # Plain consumers do not compare fingerprints.
    if code_of_owner(outcome.owner)[0] is None and outcome.owner != TESTING_WORKER:
        return Stored.OTHER_CODE
    return Stored.DONE if outcome.stamp_ms >= since_ms else Stored.OLD
