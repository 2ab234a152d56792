"""Hands the values that a call of a study has saved to the next job for the same call.

The jobs for one call have the same deduplication id, which is the call's fingerprint. Only the latest job holds the
saved values, and only until it is done.
"""

from collections.abc import Mapping
from typing import Any

from ...protocol.headers import FIRST_JOB
from ...protocol.job_status import JobStatus
from ...protocol.reuse import CONTINUE, OTHER_CODE, SAVED_VALUES
from ..queues.job_records import with_saved
from ..queues.message_ranges import SavedValues, Span
from ..queues.queue import Queue
from ..queues.submitters import user_of
from ..state.headers import name_first_incarnation
from ..state.state import State


def find_leftover_values(queue: Queue, offset: int) -> SavedValues | None:
    """Return the saved values of a job that has finished without a result, or None."""
    record = queue.job_records.at(offset)
    if record is None or record.saved is None or record.again is not None or OTHER_CODE in record.saved.names:
        return None
    outcome = queue.outcomes.at(offset)
    if outcome is None or outcome.status == JobStatus.DONE:
        return None
    return record.saved._replace(stamp_ms=record.saved.stamp_ms or outcome.submitted_ms)


def take_over_saved_values(
    state: State, queue: Queue, properties: Mapping[str, Any], user: int
) -> dict[str, Any] | None:
    """Deal with the values that earlier jobs have saved, before a batch with the same deduplication ids is appended.

    If the batch asks to continue, the values move to its job, and the function returns headers that name the job that
    first saved them. Otherwise the values are deleted, and the result is None. Other users' jobs are ignored.
    """
    if queue.job_records.rows:
        for id in properties.get("ids", ()):
            known_id = queue.message_ids.find(id)
            if known_id is None or (saved := find_leftover_values(queue, known_id.offset)) is None:
                continue
            # `run_at(...)[0]` is the record of who submitted the earlier job.
            submitter = queue.submitters.run_at(known_id.offset)[0].submitter
            if user_of(submitter) != user:
                continue

            queue.job_records.change(known_id.offset, known_id.offset + 1, with_saved(None))
            if properties[SAVED_VALUES] == CONTINUE:  # The batch has only one job.
                # The new job will get the offset `queue.next`.
                queue.job_records.change(queue.next, queue.next + 1, with_saved(saved))
                headers = {FIRST_JOB: f"{queue.name}/{saved.first}"}
                name_first_incarnation(headers, queue.incarnation, state.protocol)
                return headers
            state.delete_values(queue, saved)
    return None


def drop_saved(state: State, queue: Queue, done_spans: list[Span]) -> None:
    """Delete the saved values of the calls of a study among these jobs, which now have results."""
    for extent, start, stop in (part for span in done_spans for part in queue.extents.between(span.first, span.end)):
        if SAVED_VALUES in (extent.properties or ()):
            for first, end, record in queue.job_records.along(start, stop):
                if record is not None and record.saved is not None and OTHER_CODE not in record.saved.names:
                    queue.job_records.change(first, end, with_saved(None))
                    state.delete_values(queue, record.saved)
