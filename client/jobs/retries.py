"""Retries dead jobs, for Python, the command line, HTTP and the console.

The broker moves dead letters in bulk, but those jobs keep their old parents. So the client first asks for a plan, which
names the jobs whose parents have run again. Each of them is retried with `job_rerun`, which takes the latest retries.
A plan is a list of *runs*, which are consecutive dead jobs that are all retried in the same way. Before a plan is
followed, `saved_steps.py` checks the jobs that would take new parents, unless `checks_steps` is false.

With an idempotency key, each step of a plan gets a key that is derived from the key and the request. An empty
transaction then uses up the key itself. A repeated call reads the stored replies, because its own plan would differ.
"""

import itertools
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from hashlib import sha256
from typing import Any, Final

from ...common.errors import InvalidArgument, NotFound, PenstockError, PermissionDenied
from ...protocol import wire
from ...protocol.incarnations import INCARNATIONS
from ...protocol.job_status import JobStatus
from ...protocol.limits import RETRY_MAX
from ..connection.operations import apply_to_spans, ask, cut_spans, fetch_stored_reply
from ..connection.steps import PARTS_ONCE, AllOf, Steps, once_each
from ..session.request import Request
from ..types.checks import check_count
from ..types.job_ids import Span, array_id, spans_of
from .reruns import rerun_batch
from .saved_steps import UNCHANGED, Job, check_saved_steps

AT_ONCE: Final = 100  # The most jobs that are read at the same time.
WARNED_MAX: Final = 10  # The most retried jobs whose children are looked up for a warning.
WARNED_FIELDS: Final = ("status", "reason", "dependents")  # What the warnings need to know about a job.
Retried = tuple[int | None, int, int]  # The first dead job if it is known, the count, and the first new job.
Run = tuple[int, int, bool]  # The first dead job, the count, and whether the jobs need `job_rerun`.

log = logging.getLogger("penstock")


def retry_jobs(
    queue: str, spans: Iterable[Span], fresh: bool, *, checks_steps: bool, should_warn: bool
) -> Steps[list[Span]]:
    """Retry the dead jobs in these ranges of offsets, and return the ranges of offsets of the new jobs."""
    spans = [*spans]
    retried = list[Retried]()
    plans = yield from apply_to_spans("job_retry_plan", queue, spans)
    for plan in plans:
        _refuse_forgotten(queue, plan)
    if checks_steps:
        yield from check_saved_steps(job for plan in plans for job in _list_reruns(queue, plan["runs"]))

    # In the common case, no plan has runs, so no job needs special care. All dead letters are then moved back in bulk,
    # with concurrent requests that can share commits.
    if not any(plan["runs"] for plan in plans):
        return (yield from finish_retry(queue, (yield from _move_letters(queue, spans, fresh)), should_warn))

    # Otherwise follow a fresh plan for each part. The steps get no idempotency keys.
    for first, count in cut_spans(spans, RETRY_MAX):
        args = {"queue": queue, "offset": first, "count": count}
        if runs := (yield from _fetch_plan("job_retry", args)):
            retried += yield from _follow_plan("job_retry", args | _fresh_args(fresh), runs, itertools.repeat(None))
        else:
            retried += yield from _move_letters(queue, [(first, count)], fresh)
    return (yield from finish_retry(queue, retried, should_warn))


def _move_letters(queue: str, spans: Iterable[Span], fresh: bool) -> Steps[list[Retried]]:
    spans = [*spans]
    bodies = yield from apply_to_spans("job_retry", queue, spans, **_fresh_args(fresh))
    has_skipped_jobs = len(bodies) < sum(1 for _ in cut_spans(spans, RETRY_MAX))
    if has_skipped_jobs:
        yield from _check_queue(queue)
    return [entry for body in bodies for entry in body["retried"]]


def retry_dead(
    queue: str, limit: int | None, fresh: bool, once: str | None, *, checks_steps: bool
) -> Steps[list[Span]]:
    """Retry up to `limit` of a queue's oldest dead jobs, and return the ranges of offsets of the new jobs.

    A `limit` of None means all dead jobs. `once` is an idempotency key, from which each further part derives its own.
    """
    retried = list[Retried]()
    part_number = 0
    remaining = None if limit is None else check_count(limit, "limit")
    key = check_key(once)

    # Retry at most RETRY_MAX jobs at a time. The parts have the keys "KEY", "KEY/1", "KEY/2" and so on.
    while remaining != 0:
        request_limit = RETRY_MAX if remaining is None else min(remaining, RETRY_MAX)
        args = {"queue": queue, "limit": request_limit}
        try:
            part = yield from retry_part("job_retry_dead", args, fresh, key, checks_steps=checks_steps)
        except InvalidArgument as error:
            if retried_count := sum(count for _, count, _ in retried):
                error.hint = error.hint.replace(UNCHANGED, f"only the oldest {retried_count:,} jobs were retried")
            raise
        retried += part
        if sum(count for _, count, _ in part) < request_limit:  # No dead jobs are left.
            break
        remaining = remaining and remaining - request_limit  # None stays None.
        part_number = part_number + 1
        key = once and f"{once}/{part_number}"
    return (yield from finish_retry(queue, retried))


def check_key(once: str | None) -> str | None:
    return None if once is None else str(PARTS_ONCE.pack(once, "once"))


def retry_part(
    op: str, args: Mapping[str, Any], fresh: bool, once: str | None, *, checks_steps: bool
) -> Steps[list[Retried]]:
    """Do what one `job_retry` or `job_retry_dead` does, but let each job wait for the latest retries of its parents.

    Return the jobs that were retried. A *step* is one request of a plan. `once` is an idempotency key, and an earlier
    call with that key may have left one of three states:

    - The key is used up, and steps are stored. That call has finished, so return the results of its steps.
    - The key is used up, but no steps are stored. That call needed no plan, so repeat its request for the stored reply.
    - Steps are stored, but the key is unused. That call was interrupted, so plan and retry the remaining jobs.
    """
    request_args = {**args, **_fresh_args(fresh)}

    # Look up what an earlier call has done. The steps have the keys "PREFIX/0", "PREFIX/1" and so on. The prefix is a
    # hash of `once` and the request, without the argument that identifies the instance of the queue. Without `once`,
    # the prefix and the keys are None.
    prefix = once and sha256(repr((once, op, {**request_args, INCARNATIONS: None})).encode()).hexdigest()
    stored_reply = (yield from fetch_stored_reply(once)) if once else None
    is_key_used = stored_reply is not None
    done_steps = (yield from _read_steps(prefix)) if prefix else []
    retried = [entry for body in done_steps for entry in _list_retried(body)]
    if done_steps and is_key_used:  # The earlier call has finished.
        return retried

    # Plan the rest. Only `job_retry_dead` has a "limit", and the jobs of the earlier call count towards it.
    remaining_args = (
        {**args, "limit": args["limit"] - sum(count for _, count, _ in retried)} if "limit" in args else args
    )
    runs = [] if is_key_used else (yield from _fetch_plan(op, remaining_args))
    if checks_steps:
        yield from check_saved_steps(_list_reruns(args["queue"], runs))
    if not runs and not done_steps:  # Without a plan, a single request is enough.
        return _list_retried((yield from _send(op, request_args, once)))
    if not runs and remaining_args.get("limit"):  # An interrupted call has left only jobs that need no plan.
        runs = [(0, remaining_args["limit"], False)]  # One run without `job_rerun`. Its first job does not matter.

    # Number the keys of the new steps after those that are done.
    keys = (prefix and f"{prefix}/{number}" for number in itertools.count(len(done_steps)))
    # A request for several jobs may skip those that are gone. With a key it may not, because a skipped step would
    # leave a gap in the stored replies.
    may_skip = not once and ("limit" in args or args.get("count", 1) > 1)
    retried += yield from _follow_plan(op, request_args, runs, keys, may_skip)

    if once:
        # This empty transaction uses up the key, which shows a repeated call that all steps are done.
        yield Request("transact", {"once": once}, wire.pack_payload([]))
    return retried


def _list_reruns(queue: str, runs: Iterable[Run]) -> list[Job]:
    """Return the jobs of a plan that take new parents."""
    return [
        (queue, offset)
        for first, count, has_new_parents in runs
        if has_new_parents
        for offset in range(first, first + count)
    ]


def _follow_plan(
    op: str, args: Mapping[str, Any], runs: Iterable[Run], keys: Iterator[str | None], may_skip: bool = True
) -> Steps[list[Retried]]:
    """Retry the jobs of a plan in its order, and return the jobs that were retried.

    `keys` yields the idempotency key of each request, or None. If `may_skip`, ignore the jobs that another client has
    just retried.
    """
    common_args = {name: value for name, value in args.items() if name not in ("offset", "count", "limit")}
    retried = list[Retried]()
    reruns = list[int]()
    for first, count, has_new_parents in runs:
        if not has_new_parents:
            # The jobs keep their parents, so one request retries the whole run. `job_retry_dead` selects its jobs by
            # a limit, and `job_retry` by a range.
            selection = {"limit": count} if "limit" in args else {"offset": first, "count": count}
            if body := (yield from _try_step(args["queue"], _send(op, common_args | selection, next(keys)), may_skip)):
                retried += _list_retried(body)
            continue

        # The parents have run again, so each job needs a `job_rerun` of its own.
        for offset in range(first, first + count):
            step = once_each(next(keys), rerun_batch({**common_args, "offset": offset}))
            if body := (yield from _try_step(args["queue"], step, may_skip)):
                retried.append((offset, 1, body["offset"]))
                reruns.append(body["offset"])

    yield from _warn_of_cancelled(args["queue"], reruns)
    return retried


def _try_step(queue: str, step: Steps[Mapping[str, Any]], may_skip: bool) -> Steps[Mapping[str, Any] | None]:
    """Return the reply to a step of a plan. If `may_skip`, return None if its jobs are gone but their queue is not."""
    try:
        return (yield from step)
    except NotFound:
        if not may_skip:
            raise
    yield from _check_queue(queue)
    return None


def _check_queue(queue: str) -> Steps[None]:
    """Raise NotFound if the queue was deleted.

    No other error is raised, because it would hide from the caller that jobs have been retried.
    """
    try:
        yield Request("job_status", {"queue": queue, "offsets": []})
    except NotFound:
        raise
    except PermissionDenied:  # A user may have the right to retry jobs, but not to read them.
        pass
    except PenstockError as error:
        _warn_of_failed_read(queue, error)


def _warn_of_failed_read(queue: str, error: PenstockError) -> None:
    log.warning("jobs of %s were retried, but could not be checked afterwards: %s", queue, error.message)


def _warn_of_cancelled(queue: str, offsets: list[int]) -> Steps[None]:
    """Log a warning if some of these new jobs were cancelled at once, because the retry of a parent has failed."""
    infos = yield from _read_jobs(queue, offsets)
    cancelled = {offset: info["reason"] for offset, info in infos.items() if info["status"] == JobStatus.CANCELLED}
    for reason in itertools.islice(cancelled.values(), 1):  # Warn at most once, with the first reason.
        jobs_id = array_id(queue, spans_of([*cancelled]))
        log.warning("the retry %s is cancelled, since %s: retry it to repair the pipeline", jobs_id, reason)


def _read_jobs(queue: str, offsets: Iterable[int]) -> Steps[dict[int, Mapping[str, Any]]]:
    """Return the WARNED_FIELDS of these jobs by offset, leaving out the jobs that cannot be read.

    No error is raised, because the retry has succeeded, and an error would hide that from the caller.
    """
    jobs: dict[int, Mapping[str, Any]] = {}
    unsent = (Request("job_info", {"queue": queue, "offset": offset}) for offset in offsets)
    has_failed = False
    while not has_failed and (requests := [*itertools.islice(unsent, AT_ONCE)]):
        try:
            yield AllOf(requests)
        except NotFound, PermissionDenied:  # A job may be forgotten, or hidden from this user.
            pass
        except PenstockError as error:
            _warn_of_failed_read(queue, error)
            has_failed = True  # In an outage, each further read would wait just as long.
        for request in requests:
            if request.done and not request.error:
                jobs[request.args["offset"]] = {name: request.body.get(name) for name in WARNED_FIELDS}
    return jobs


def _fetch_plan(op: str, args: Mapping[str, Any]) -> Steps[list[Run]]:
    """Return the broker's plan for the retry request `op`, or [] if no plan is needed or available.

    Raises InvalidArgument if a job was forgotten, and so cannot take the new results of its parents.
    """
    try:
        plan = (yield Request(f"{op}_plan", {**args})).body
    except InvalidArgument, NotFound, PermissionDenied:  # The retry itself will report what is wrong.
        return []
    _refuse_forgotten(args["queue"], plan)
    return [*plan["runs"]]


def _refuse_forgotten(queue: str, plan: Mapping[str, Any]) -> None:
    if plan["forgotten"] is not None:
        raise InvalidArgument(
            f"job {queue}/{plan['forgotten']} was forgotten, so its retry cannot take the new results of its parents",
            "submit that job again, and retry any others by their ids",
        )


def _read_steps(prefix: str) -> Steps[list[dict[str, Any]]]:
    """Return the replies to the steps that an earlier call has carried out."""
    bodies: list[dict[str, Any]] = []
    while (body := (yield from fetch_stored_reply(f"{prefix}/{len(bodies)}"))) is not None:
        bodies.append(body)
    return bodies


def _send(op: str, args: Mapping[str, Any], once: str | None) -> Steps[Mapping[str, Any]]:
    body: Mapping[str, Any] = yield from once_each(once, ask(op, **args))
    return body


def _list_retried(body: Mapping[str, Any]) -> list[Retried]:
    return [*body["retried"]] if "retried" in body else [(None, body["count"], body["offset"])]


def _fresh_args(fresh: bool) -> dict[str, Any]:
    """Return the argument `fresh`. It is omitted when false, and the keys of stored replies depend on that."""
    return {"fresh": True} if fresh else {}


def finish_retry(queue: str, retried: Sequence[Retried], should_warn: bool = True) -> Steps[list[Span]]:
    """Return the new jobs in `retried` as (first offset, count).

    If `should_warn`, also warn that the children which the dead jobs have cancelled stay cancelled. Only the first
    WARNED_MAX dead jobs are checked for children.
    """
    dead_offsets = (
        offset for old, count, _ in retried if should_warn and old is not None for offset in range(old, old + count)
    )
    jobs = yield from _read_jobs(queue, itertools.islice(dead_offsets, WARNED_MAX))
    # Each pair has a dead job and one range of its children, which is (queue, first offset, count).
    dependents = [(offset, child) for offset, info in jobs.items() for child in info["dependents"] or ()]

    for offset, (child_queue, first, count) in dependents[:1]:  # Warn at most once, naming the first range of children.
        jobs_id = array_id(child_queue, [(first, count)])
        log.warning(
            "%s%s stay%s cancelled because of %s/%d. To revive the whole pipeline, retry its last job. To revive only "
            "the next stage, run: penstock job retry %s",
            jobs_id, " and others" * (len(dependents) > 1), "s" * (len(dependents) == count == 1),
            queue, offset, jobs_id,
        )  # fmt: skip

    return [(int(new), int(count)) for _, count, new in retried]
