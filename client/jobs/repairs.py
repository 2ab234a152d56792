"""Retries the last jobs of a pipeline together with the failed jobs that they need.

Everything is checked before the first job is retried. If a repair is interrupted, repeating it continues the work,
because a job always waits for the latest retries of its parents.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from contextlib import suppress
from graphlib import TopologicalSorter
from itertools import islice
from typing import Any, Final

from ...common.errors import InvalidArgument, NotFound, PermissionDenied
from ...protocol.access import MANAGE, PUSH
from ...protocol.headers import FROM_PARENTS
from ...protocol.incarnations import INCARNATIONS
from ...protocol.job_status import PARENT_FAILED, UNFINISHED, JobStatus
from ...protocol.refusal_texts import parse_cause
from ..connection.queue_ref import QueueRef
from ..connection.steps import AllOf, Steps
from ..session.request import Request
from ..types.job_ids import Span, array_id, parse_id, spans_of
from ..types.users import Identity
from .reruns import log, rerun
from .retries import AT_ONCE, retry_jobs
from .saved_steps import UNCHANGED, Job, has_saved_steps

Range = tuple[str, int, int]  # A queue, the first offset, and the number of jobs.
_NOBODY: Final = Identity(None, None, (), (), None, None)  # A plan without jobs checks no rights.


def is_stalled(status: str, reason: str | None) -> bool:
    """Return whether a job was cancelled because one of its parents did not succeed."""
    return status == JobStatus.CANCELLED and (reason or "").startswith(PARENT_FAILED)


def plan_repair(queue: str, offsets: Sequence[int], chosen: Iterable[int] = ()) -> Steps[Repair]:
    """Plan the retry of these cancelled jobs. Raises InvalidArgument or PermissionDenied, and changes nothing.

    The caller is about to run the jobs in `chosen` again, so they are no obstacle.
    """
    caller = _NOBODY
    if offsets:
        caller = Identity.from_body((yield Request("whoami", {})).body)
    plan = Repair(queue, offsets, caller)
    plan.chosen = {(queue, offset) for offset in chosen}
    yield from plan.add(plan.final_jobs)
    return plan


def _group_by_queue(jobs: Iterable[Any]) -> dict[str, list[int]]:
    offsets_by_queue: dict[str, list[int]] = {}
    for queue, offset in sorted(jobs):
        offsets_by_queue.setdefault(queue, []).append(offset)
    return offsets_by_queue


class Repair:
    """The jobs to retry, and the order in which to retry them.

    `needs` is a dependency graph with two kinds of nodes: it maps each `Job` to the ranges of its parents, and each
    `Range` to the failed jobs in it. `final_jobs` has the jobs that the caller wants to retry, in order.
    `with_steps` has the dead jobs with saved steps, which the caller checks before it calls `run`.
    """

    def __init__(self, queue: str, offsets: Sequence[int], caller: Identity) -> None:
        self.final_jobs = {(queue, offset): None for offset in offsets}
        self._queue = queue
        self.dead: set[Job] = set()
        self.with_steps: set[Job] = set()
        self.needs: dict[Any, list[Any]] = {}
        self.chosen: set[Job] = set()
        self._missing: dict[Range, list[str]] = {}  # The ids of the jobs in each range that are no longer stored.
        self._caller = caller
        self._queues: set[tuple[str, str | None]] = set()  # The queues of parents that are known to exist.

    def run(self, args: Mapping[str, Any]) -> Steps[list[Span]]:
        """Retry the jobs, parents first, and return the offsets of the retries of `final_jobs`.

        `args` has the arguments of the `job_rerun` request. The other jobs get only its "fresh" flag.
        """
        # Warn only about the first missing job of the first range that has one.
        for job_id, *_ in islice(self._missing.values(), 1):
            log.warning("the retry does not wait for job %s, which is no longer stored and may not have run", job_id)

        # Go through the graph in rounds. Each round has the nodes whose parents were all handled in earlier rounds.
        order = TopologicalSorter(self.needs)
        new_offsets = dict[int, int]()
        order.prepare()
        while ready := order.get_ready():
            # Retry the dead jobs.
            for queue, offsets in _group_by_queue(job for job in ready if job in self.dead).items():
                yield from retry_jobs(queue, spans_of(offsets), args["fresh"], checks_steps=False, should_warn=False)

            # Submit the cancelled jobs again, apart from the final jobs. Only a `Job` has two items; other nodes are
            # ranges.
            jobs = [job for job in ready if len(job) == 2 and job in self.needs and job not in self.dead]
            for queue, offsets in _group_by_queue(job for job in jobs if job not in self.final_jobs).items():
                yield from rerun(queue, offsets, {"fresh": args["fresh"]})

            # Submit the final jobs again, and record the new offset of each.
            final_offsets = sorted(job[1] for job in jobs if job in self.final_jobs)
            spans = yield from rerun(self._queue, final_offsets, args)
            new_offsets |= zip(
                final_offsets,
                (new_offset for first, count in spans for new_offset in range(first, first + count)),
                strict=True,
            )
            order.done(*ready)
        return spans_of([new_offsets[offset] for _, offset in self.final_jobs])

    def add(self, jobs: Iterable[Job]) -> Steps[None]:
        """Add these jobs, and all failed jobs that they need."""
        waiting = {*jobs}
        while chunk := [*islice(waiting, AT_ONCE)]:
            requests = [Request("job_info", {"queue": queue, "offset": offset}) for queue, offset in chunk]
            yield AllOf(requests)
            for job, request in zip(chunk, requests, strict=True):
                yield from self._add_job(job, request.body, waiting)
            waiting.difference_update(chunk)

    def _add_job(self, job: Job, info: Mapping[str, Any], waiting: set[Job]) -> Steps[None]:
        """Add a job and the ranges of its parents to `needs`, and add the failed jobs in these ranges to `waiting`.

        `info` is the broker's reply to `job_info`. Raises an error if the job or one of its parents cannot be retried.
        """
        self._check_retriable(job, info)
        if info["status"] == JobStatus.DEAD:
            self.dead.add(job)
            if has_saved_steps(info):
                self.with_steps.add(job)
            # With "release", the job runs even if its parents fail, so they are only ordered before it.
            if info["properties"].get("on_failure") == "release":
                yield from self._put_after_parents(job, info["parents"])
                if info["headers"].get(FROM_PARENTS):  # All parents are arguments, so the job needs them.
                    for key in self.needs[job]:
                        waiting.update(self._list_unplanned(key))
                return

        # Use the latest retries of the parents if the broker names them. The original parents of a dead job have
        # succeeded, so they need no check, but their retries may have failed.
        parent_ranges = info.get("latest_parents", () if job in self.dead else info["parents"])
        self.needs[job] = [(*parents,) for parents in parent_ranges]
        for parents in self.needs[job]:
            # Each range of parents starts with its queue. The incarnation tells that queue from a later queue with
            # the same name. Check each queue and each range only once.
            ref = QueueRef.of_parent(parents[0], info.get(INCARNATIONS))
            if (ref.name, ref.incarnation) not in self._queues:
                yield from self._check_queue(ref)
            if parents not in self.needs:
                yield from self._add_range(parents)
                waiting.update(self._list_unplanned(parents))
            _check_missing(info, self._missing.get(parents, ()))

    def _check_queue(self, ref: QueueRef) -> Steps[None]:
        """Raise NotFound if the queue of some parents no longer exists."""
        self._queues.add((ref.name, ref.incarnation))
        with suppress(PermissionDenied):  # `_find_failed` explains that error.
            yield from ref.ask()

    def _add_range(self, parents: Range) -> Steps[None]:
        """Record which jobs in a range of parents have failed, and which are no longer stored."""
        self.needs[parents], missing = yield from _find_failed(parents, self.chosen)
        if missing:
            self._missing[parents] = missing

    def _list_unplanned(self, key: Any) -> list[Job]:
        """Return the failed jobs of the range `key` that have not been added yet."""
        return [parent for parent in self.needs[key] if parent not in self.needs]

    def _put_after_parents(self, job: Job, parents: Iterable[Range]) -> Steps[None]:
        """Let the failed parents of a job that runs without them come first, if they are retried."""
        # The extra item keeps these nodes apart from the ranges whose failed jobs must be retried.
        self.needs[job] = [(*jobs, "earlier") for jobs in parents]
        for key in self.needs[job]:
            if key not in self.needs:
                self.needs[key] = []
                with suppress(InvalidArgument, NotFound, PermissionDenied):
                    self.needs[key], _ = yield from _find_failed(key[:3], self.chosen)

    def _check_retriable(self, job: Job, info: Mapping[str, Any]) -> None:
        """Raise PermissionDenied if the caller may not retry the job, or InvalidArgument if its arguments are gone."""
        job_id = f"{job[0]}/{job[1]}"
        right = PUSH if info["user"] == self._caller.user else MANAGE
        if not self._caller._has_any_right({right, MANAGE}, job[0]):
            hint = self._caller._explain_denial(right, job[0], "ask its owner")
            raise PermissionDenied(f"job {job_id} has to run again, and you may not retry it", f"{UNCHANGED}; {hint}")
        if info["size"] is None:
            raise InvalidArgument(
                f"job {job_id} has to run again, but its arguments are no longer kept",
                f"{UNCHANGED}; submit the jobs again",
            )


def _check_missing(info: Mapping[str, Any], missing: Sequence[str]) -> None:
    """Raise InvalidArgument if a job needs the results of missing parents, or was cancelled because of one of them."""
    # Only a purge cancels a job without naming the parent.
    needs_all = FROM_PARENTS in info["headers"] or info["reason"] == PARENT_FAILED
    for job_id in missing:
        if needs_all or parse_cause(info["reason"]) == job_id:
            hint = f"{UNCHANGED}; submit them again"
            raise InvalidArgument(f"the jobs need job {job_id}, which has expired or was purged", hint)


def _list_unsuccessful(parents: Range) -> Steps[list[int]]:
    """Return the offsets of the jobs in a range that have finished without success. Raises PermissionDenied."""
    queue, start, count = parents
    end = start + count
    offsets = list[int]()
    position = start
    try:
        while position < end:  # A reply may cover only the start of the range.
            body = (yield Request("job_ranges", {"queue": queue, "offset": position, "count": end - position})).body
            for first, length, status, *_ in body["ranges"]:
                if status != JobStatus.DONE and status not in UNFINISHED:
                    offsets += range(first, first + length)
            position = body["next"]
    except PermissionDenied as error:
        job_id = array_id(queue, [(start, count)])
        hint = f"{UNCHANGED}; ask its owner, or get the right: {error.hint}"
        raise PermissionDenied(f"the jobs need {job_id}, which you may not read", hint) from None
    return offsets


def _find_failed(parents: Range, chosen: Container[Job]) -> Steps[tuple[list[Job], list[str]]]:
    """Return the latest retries of the jobs in a range that have to run again. Raises an error if one cannot.

    Also return the ids of the jobs that are no longer stored. The caller reruns the `chosen` jobs, so they are skipped.
    """
    queue = parents[0]
    offsets = yield from _list_unsuccessful(parents)
    failed_jobs = list[Job]()
    missing = list[str]()

    # Classify these jobs, a chunk at a time.
    while chunk := offsets[-AT_ONCE:]:
        del offsets[-AT_ONCE:]
        for info in (yield Request("job_status", {"queue": queue, "offsets": chunk})).body["jobs"]:
            status = info["status"]
            reason = info.get("reason")
            job_id = f"{queue}/{info['offset']}"
            if info.get("retried_as") and (retry := parse_id(info["retried_as"]))[0] == queue:
                # The job has been retried, so look at its retry instead.
                offsets.append(retry[1])
            elif (queue, info["offset"]) in chosen:
                # The caller is about to run this job again.
                continue
            elif status == JobStatus.DEAD or is_stalled(status, reason):
                failed_jobs.append((queue, info["offset"]))
            elif status == JobStatus.CANCELLED:
                hint = f"{UNCHANGED}; first run `penstock job retry {job_id} --status cancelled`"
                raise InvalidArgument(f"the jobs need job {job_id}, which was cancelled by hand", hint)
            elif status != JobStatus.DONE and status not in UNFINISHED:
                # The job has expired. Without a reason, the broker no longer stores it, and its outcome is unknown.
                if reason:
                    hint = f"{UNCHANGED}; submit them again"
                    raise InvalidArgument(f"the jobs need job {job_id}, which has expired", hint)
                missing.append(job_id)
    return failed_jobs, missing
