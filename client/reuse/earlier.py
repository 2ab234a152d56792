"""Finds the results that Penstock 0.4.0 has stored. They have other ids, because less was known about their calls."""

from collections.abc import Sequence
from contextlib import suppress

from ...common.errors import PermissionDenied
from ...common.warnings import warn_once
from ...protocol.reuse import Stored
from ..connection.operations import forget_jobs
from ..connection.steps import Steps
from ..jobs.spec import Reuse
from ..types.job_ids import spans_of
from .stored import ReusableCall, StoredResults


def find_earlier(stored: StoredResults, calls: Sequence[ReusableCall], reuse: Reuse) -> Steps[None]:
    """Give each call that has no job the job that Penstock 0.4.0 has stored for the same call, if there is one.

    `call.earlier` is the id that the call had in 0.4.0. Several calls may have the same old id, but only one of them
    gets the job. If the calls are forced to run, the old results are deleted instead, or they would return as soon as a
    call gets another id.
    """
    calls = [call for call in calls if call.earlier and (reuse.is_forced or call.state == Stored.NOTHING)]
    # Look the calls up under their old ids. A forced search would find nothing, so turn that off.
    old_calls = [ReusableCall(call.earlier, call.batch, call.index) for call in calls]
    yield from stored.find(old_calls, reuse._replace(is_forced=False))
    if reuse.is_forced:
        with suppress(PermissionDenied):  # The new results still take precedence.
            yield from forget_jobs(
                stored.queue, spans_of(sorted({old.offset for old in old_calls if old.state == Stored.DONE}))
            )
        return

    for call, old in zip(calls, old_calls, strict=True):
        # `claims` records which call has taken each old id first.
        if (old.offset is not None or old.has_saved) and stored.claims.setdefault(old.id, call.id) == call.id:
            call.id = old.id
            call.state = old.state
            call.offset = old.offset
            call.has_saved = old.has_saved
            warn_once(
                "results or checkpoints from Penstock 0.4.0 are reused. It did not record the files, libraries, "
                "environment variables and settings that they depend on, or the order of dictionaries. If any of these "
                "have changed, compute the results again by running once with reuse=False."
            )
