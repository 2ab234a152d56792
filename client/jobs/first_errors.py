"""Finds the job whose failure has cancelled a later stage of a pipeline."""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ...common.errors import InvalidArgument, NotFound, PermissionDenied
from ...protocol.headers import BUNDLED, TARGET, pool_option, without_suffix
from ...protocol.incarnations import INCARNATIONS
from ...protocol.job_status import JobStatus
from ...protocol.refusal_texts import parse_cause
from ..connection.queue_ref import QueueRef
from ..connection.steps import Steps
from ..session.request import Request
from ..types.job_errors import make_job_error
from ..types.job_ids import parse_id

_FRAME: Final = re.compile(r'^  File ".*", line \d+, in (\S+)$', re.MULTILINE)
CACHED_MAX: Final = 10_000


class FirstError(NamedTuple):
    """The first job of a pipeline that did not succeed. `status` is "" if only its id may be read, or is kept."""

    id: str
    status: str = ""
    data: bytes | None = None
    reason: str = ""
    stage: str = ""  # the name of its task or function, if that is known

    @property
    def name(self) -> str:
        return f"the stage {self.stage} (job {self.id})" if self.stage else f"job {self.id}"


def find_failed_parent(status: str, reason: str | None) -> str | None:
    """Return the id of the parent whose failure has cancelled a job, or None for any other job."""
    return parse_cause(reason or "") if status == JobStatus.CANCELLED else None


def fetch_details(id: str, child: Mapping[str, Any] | None = None) -> Steps[dict[str, Any] | None]:
    """Return the broker's details of a job, or None if the caller may not read them or the queue is gone.

    If the job is read as a parent, `child` has the details of its child.
    """
    queue, offset = parse_id(id)
    # Ask for the queue that the parent was in when the child was submitted, not for a newer queue of the same name.
    incarnation_args = QueueRef.of_parent(queue, child.get(INCARNATIONS)).args if child and child["parents"] else {}
    try:
        info: dict[str, Any] = (yield Request("job_info", {"queue": queue, "offset": offset, **incarnation_args})).body
    except PermissionDenied, NotFound, InvalidArgument:
        return None
    return info


def find_first_error(info: dict[str, Any] | None, parent: str, cache: dict[str, FirstError]) -> Steps[FirstError]:
    """Follow the chain of cancelled jobs upwards from `parent`, and return the job that failed first.

    `info` has the details of the cancelled child. `cache` has earlier answers by job id, and gets the answer for each
    job that is visited.
    """
    if len(cache) > CACHED_MAX:
        cache.clear()

    path: dict[str, None] = {}  # the ids of the visited jobs
    while parent not in cache:
        # Record the visit, and move up: `info` had the details of the child, and now gets the details of `parent`.
        path[parent], info = None, (yield from fetch_details(parent, info))
        if info is None or not (info["reason"] or info["status"] == JobStatus.DEAD):
            # The job cannot be read, or the cause of its failure is no longer kept.
            cache[parent] = FirstError(parent)
        elif (next_parent := find_failed_parent(info["status"], info["reason"])) is None or next_parent in path:
            # No parent has cancelled this job, or the chain runs in a circle. So the failure started here.
            cache[parent] = FirstError(parent, info["status"], info["error"], info["reason"], _stage_of(info))
        else:
            parent = next_parent

    # All visited jobs have the same first error.
    cache |= dict.fromkeys(path, cache[parent])
    return cache[parent]


def _stage_of(info: dict[str, Any]) -> str:
    """Return the name of a job's task. The function of an executor's call is the first one in its traceback."""
    if without_suffix(info["task"]) == BUNDLED:
        return str(info["headers"].get(TARGET, "")).partition(":")[2]
    if info["task"] and not pool_option(info["task"]):
        return str(info["task"])
    match = _FRAME.search(make_job_error("", info["error"], "").traceback)
    return match[1] if match else ""
