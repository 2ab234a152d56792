"""The `job_explain` request, which explains in plain words why a job is not running.

A *reason* is a dictionary with a `code` and a `text`. A job's *kind* is its task together with its resource needs, and
each kind in a queue has a number. A `JobFilter` says which kinds a consumer accepts. In a *fair* queue, users or
tenants take turns. `queue.groups[""]` is the queue's only consumer group.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from itertools import islice
from typing import Any, Final, NamedTuple

from ...common.units import moment_text, size_text
from ...peers.commands import JobKinds, Ranges
from ...protocol.access import DEAD_SUFFIX
from ...protocol.headers import pool_option, without_suffix
from ...protocol.job_needs import JobKind, Room, kind_of
from ...protocol.job_status import IN_HAND, UNFINISHED, JobStatus, status_in
from ...protocol.pythons import format_python, python_of_task
from ..commands.endings import holder_of
from ..commands.retries import is_isolated
from ..queues.job_records import INTERRUPTED
from ..queues.kind_index import JobFilter, KindIndex, Numbers
from ..queues.message_ranges import AWAITING_PARENTS, Span, parents_in
from ..queues.queue import Queue
from ..state.job_status import Jobs, job_queue
from ..state.state import State
from ..state.tenants import name_of, shares_of
from .refused_results import VALUE_WAITS, RefusedResults

UNACCEPTED_WORK = 8_000  # The most work for `find_first_unaccepted`, in the units of `State.work`.
STORAGE_FULL = (
    "the broker's storage is full, or too small for a result, so pools hold their results and start no further jobs: "
    "free some of its disk, delete results with `penstock job forget`, or give a larger [storage] map_size"
)
RESULT_QUEUE_FULL = (
    "the queue that receives the results (`result_queue`) is full, so pools hold their results and start no further "
    "jobs of this queue: consume or purge its messages, or raise its limits"
)
NAMED_MAX = 10  # The most parent jobs or tasks that one sentence of an explanation lists.


class Consumers(NamedTuple):
    """What the primary knows about the consumers of a queue."""

    present: AbstractSet[JobFilter]  # The tasks and resource limits that each connected consumer accepts.
    granted_ms: int  # The time at which the latest lease was granted, or 0 if unknown.
    # The most messages that may be leased at once, or 0 if every user with a waiting pull has reached the per-user
    # limit.
    window: int
    may_read: bool = True  # Whether the caller may know about the jobs of other users.
    are_held_up: bool = False  # Whether results are being refused because the storage is full.
    refused: RefusedResults | None = None
    waiting: Sequence[str] = ()  # A sentence about each pool that takes no jobs because a host is unreachable.
    drained: Sequence[str] = ()  # The hosts whose pools of this queue are drained. They are not in `present`.
    busy_ranks: int = 0  # The number of ranks of the other pools, if all of them are busy.
    other_host: str = ""  # A sentence if the job has failed, and is left to other hosts.


def explain(state: State, name: str, offset: int, now_ms: int, consumers: Consumers) -> list[dict[str, Any]]:
    """Return the reasons why a job is not running, most important first. Raises NotFound or InvalidArgument."""
    queue = job_queue(state, name)
    jobs = Jobs(state, queue, now_ms)
    info = jobs.describe(offset)
    status = info["status"]
    if status == JobStatus.UNKNOWN:
        return [_reason("unknown", f"there is no job {name}/{offset}: the next one will be {name}/{queue.next}")]

    # Find out whether the broker refuses results for lack of room. `refusal` is the error code for this job, if any.
    refused = [*consumers.refused.of_queue(state, queue.id)] if consumers.refused else []
    refusal = next((code for offsets, code in refused if offset in offsets), None)
    full_reasons = (
        [_reason("storage_full", STORAGE_FULL)]
        if consumers.are_held_up or refusal in ("StorageFull", VALUE_WAITS)
        else []
    )
    if queue.options.result_queue and any(code == "QueueFull" for _, code in refused):
        full_reasons.append(_reason("result_queue_full", RESULT_QUEUE_FULL))

    if status in IN_HAND:  # The job is leased or running.
        return [*full_reasons, _explain_leased(jobs, offset, status, refusal)]
    if status not in UNFINISHED:
        return [_explain_ended(queue, offset, info)]

    reasons = [*full_reasons, *_explain_waiting(state, queue, jobs, offset, consumers)]
    # If the last reason is about the job's position, append remarks on the pools to its text. The remarks get no code
    # of their own, because a pool lends a waiting job's rank only if it knows all codes.
    if reasons and reasons[-1]["code"] in ("next", "behind", "turn"):
        if consumers.busy_ranks:
            reasons[-1]["text"] += f"; all ranks of its pools are busy ({consumers.busy_ranks})"
        if consumers.drained:
            reasons[-1]["text"] += f"; the pools on {_join_names(iter(consumers.drained))} are drained"
    return reasons


def find_first_unaccepted(state: State, name: str, ranges: Ranges, consumers: Consumers) -> int | None:
    """Return the first waiting job in `ranges` whose task or needs no consumer accepts, or None.

    The result is also None if the queue has no consumer at all, or if the search has used up `UNACCEPTED_WORK`.
    """
    queue = job_queue(state, name)
    group = queue.groups[""]
    # Find the numbers of the job kinds that no connected consumer accepts.
    accepted = {number for selector in consumers.present for number in _accepted_kinds(group.kinds, selector)}
    unaccepted = tuple(number for number in group.kinds.numbers if number not in accepted)
    work_max = state.work + UNACCEPTED_WORK
    if consumers.present and unaccepted:
        for first, count in ranges:
            # Search the unfinished parts of the range. Every 4,096 jobs cost one unit of work.
            for start, stop in group.ended.gaps(max(first, group.floor), min(first + count, queue.next)):
                state.work += 1 + ((stop - start) >> 12)
                # `within` yields the ranges of jobs that have these kinds. Take the first range that starts with a
                # waiting job.
                offset = next(
                    (
                        candidate
                        for candidate, _ in group.kinds.within(start, stop, unaccepted)
                        if group.waits(candidate)
                    ),
                    None,
                )
                if offset is not None or state.work >= work_max:
                    return offset
    return None


def _accepted_kinds(kinds: KindIndex, selector: JobFilter) -> Numbers:
    numbers = kinds.numbers_of(selector)
    return kinds.numbers if numbers is None else numbers


def _reason(code: str, text: str) -> dict[str, Any]:
    return {"code": code, "text": text}


def _explain_ended(queue: Queue, offset: int, info: Mapping[str, Any]) -> dict[str, Any]:
    """Say how a job has ended. For a dead job, add its last error, because the reason may only name a category."""
    text = f"it has ended: {status_in(info)}"
    if info.get("reason"):
        text += f": {info['reason']}"

    record = queue.job_records.at(offset)
    last_error = record.failures[-1].reason if record is not None and record.failures else None
    if info["status"] == JobStatus.DEAD and last_error and last_error not in text:
        text += f"; its last error was {last_error}"

    if "retried_as" in info:
        text += f"; it was retried as {info['retried_as']}"
    return _reason("ended", text)


def _explain_leased(jobs: Jobs, offset: int, status: JobStatus, refusal: str | None) -> dict[str, Any]:
    """Say which client holds a leased job. `refusal` is the error code if the broker has had no room for its result."""
    lease = jobs.lease_at(offset)
    assert lease is not None, (jobs.queue.name, offset)
    owner = holder_of(jobs.state, lease).owner or "a client"
    since, ends = (moment_text(jobs.clock.at(stamp_ms)) for stamp_ms in (lease.since_ms, lease.ends_ms))
    if refusal == VALUE_WAITS:
        return _reason("result_held", f"{owner} holds its large result or saved value until the broker has room for it")
    if refusal is not None:
        return _reason("result_held", f"it has run, and {owner} holds its result until the broker has room for it")
    progress_text = "it runs" if status == JobStatus.RUNNING else "it is leased, and no start was reported"
    return _reason(status, f"{progress_text}: {owner} has it since {since}, and lease {lease.id} ends {ends}")


def _explain_waiting(
    state: State, queue: Queue, jobs: Jobs, offset: int, consumers: Consumers
) -> Iterator[dict[str, Any]]:
    """Yield the reasons why an unfinished job is not leased, most important first."""
    now_ms = jobs.now_ms
    if queue.paused:
        yield _reason("paused", f"queue {queue.name} is paused: resume it")

    due_ms = jobs.due_ms(offset) or 0
    is_delayed = due_ms > now_ms
    if is_delayed:
        yield _explain_delay(state, queue, offset, due_ms, now_ms)

    # First report what blocks the job or its queue, and then whether any consumer accepts the job.
    blockers = list(_explain_blockers(state, queue, offset, now_ms, consumers))
    yield from blockers
    yield from (_reason("pool_waiting", text) for text in consumers.waiting[:NAMED_MAX])

    # Find the consumers that accept the job's kind. Without any, drained pools are the likely cause.
    kind = queue.groups[""].kinds.between(offset, offset + 1)
    acceptors = [selector for selector in consumers.present if selector.accepts(kind)]
    if consumers.drained and not acceptors:
        yield _explain_drained(consumers.drained)
        return
    if consumers.other_host:
        yield _reason("other_host", consumers.other_host)

    if not consumers.present:
        reason = _explain_no_consumer(state, queue.name, consumers.granted_ms)
        if python_text := _explain_other_python(queue.name, kind, consumers.present):
            reason["text"] += f"; {python_text}"
        yield reason
    elif not acceptors:
        yield _explain_unaccepted(queue.name, kind, consumers.present)
        return

    # Finally report the job's position, unless so many jobs wait for their keys that no new job is delivered.
    if any(reason["code"] == "jammed" for reason in blockers):
        return

    is_ready = not blockers and not is_delayed
    is_queue_served = bool(acceptors) and not queue.paused
    if queue.options.fair_by is None:
        yield from _explain_position(jobs, offset, acceptors, may_run=is_ready and is_queue_served)
    elif is_ready:
        yield from _explain_turn(state, queue, offset, now_ms, consumers.may_read, may_run=is_queue_served)


def _explain_delay(state: State, queue: Queue, offset: int, due_ms: int, now_ms: int) -> dict[str, Any]:
    """Say until when a job is delayed, and how its last attempt ended."""
    record = queue.job_records.at(offset)
    cause_text = ""
    if record is not None and record.failures:
        last_failure = record.failures[-1]
        event = "was interrupted" if last_failure.how == INTERRUPTED else "failed"
        cause_text = f", after it {event}: {last_failure.reason or last_failure.how}"

    until = f"{moment_text(state.clock.at(due_ms))} ({_format_duration(due_ms - now_ms)} from now)"
    return _reason("delayed", f"it is delayed until {until}{cause_text}")


def _explain_drained(hosts: Sequence[str]) -> dict[str, Any]:
    """Say that the pools on these hosts are drained, and how to resume them."""
    names = _join_names(iter(hosts))
    return _reason("drained", f"the pools on {names} are drained: `penstock pool resume {hosts[0]}` ends that")


def _explain_no_consumer(state: State, name: str, granted_ms: int) -> dict[str, Any]:
    """Say that a queue has no consumer, and when it last delivered a message."""
    if name.endswith(DEAD_SUFFIX):
        source = name.removesuffix(DEAD_SUFFIX)
        return _reason("no_consumer", f"it is a dead letter of {source}, and stays until you retry or delete it")

    delivery_text = ""
    if granted_ms:
        delivery_text = f", the last message was delivered at {moment_text(state.clock.at(granted_ms))}"
    remedy = "start a pool or a consumer, or see `penstock alloc explain` if an allocator starts its pools"
    return _reason("no_consumer", f"{name} has no consumer{delivery_text}: {remedy}")


def _explain_unaccepted(name: str, kind: JobKinds, present: AbstractSet[JobFilter]) -> dict[str, Any]:
    """Say why none of the consumers accepts a job: because of its size, its needs or its task."""
    if any(selector._replace(takes_large=True).accepts(kind) for selector in present):
        return _reason("no_taker", "its arguments exceed max_message, which the consumers cannot read: start a pool")

    rooms = [selector.room for selector in present if selector.room and JobFilter(selector.tasks).accepts(kind)]
    if rooms:
        return _reason("no_room", _explain_no_room(name, kind, rooms))
    return _reason("no_taker", _explain_other_python(name, kind, present) or _explain_no_taker(name, kind, present))


def _explain_position(
    jobs: Jobs, offset: int, acceptors: Sequence[JobFilter], may_run: bool
) -> Iterator[dict[str, Any]]:
    """Yield what comes before a job in a queue that is not fair. `acceptors` are the consumers that accept the job."""
    kinds = jobs.queue.groups[""].kinds
    # Count only the jobs of kinds that these consumers accept. `all_seen` is false if the count was cut short.
    numbers = {number for selector in acceptors for number in kinds.numbers_of(selector) or kinds.numbers}
    ahead, all_seen = jobs.count_ahead(offset, tuple(sorted(numbers)) or None)
    if ahead:
        yield _reason("behind", f"{'' if all_seen else 'at least '}{ahead} other jobs come first")
    elif all_seen and may_run:
        yield _reason("next", "it is the next job that a consumer gets")


def _explain_turn(
    state: State, queue: Queue, offset: int, now_ms: int, may_read: bool, may_run: bool
) -> Iterator[dict[str, Any]]:
    """Yield what comes before a ready job in a fair queue: other tenants, and other jobs of its own tenant.

    `may_read` says whether the caller may see the names of other tenants. `may_run` is false if the queue is paused or
    no consumer accepts the job.
    """
    tenant_noun = queue.options.fair_by
    shares = shares_of(state, queue, now_ms)
    if shares is None:
        yield _reason("turn", f"{tenant_noun}s take turns, and the broker is still counting their jobs")
        return

    key = shares.key_at(offset)
    leased_max = queue.options.max_leased_per_tenant
    earlier_tenants = shares.find_tenants_before(key, now_ms)
    ahead, all_seen = shares.count_jobs_ahead(offset)
    is_limited = leased_max is not None and shares.tenants[key].leased >= leased_max
    if is_limited:
        yield _reason("max_leased", f"its {tenant_noun} has reached max_leased_per_tenant, which is {leased_max}")
    if earlier_tenants:
        names = _join_names(
            repr(name_of(state, tenant)) if tenant else f"jobs without a {tenant_noun}" for tenant in earlier_tenants
        )
        turn_text = f"it is the turn of {names}" if may_read else f"it is the turn of another {tenant_noun}"
        yield _reason("turn", f"{tenant_noun}s take turns, and {turn_text}")
    if ahead:
        yield _reason(
            "behind", f"{'' if all_seen else 'at least '}{ahead} other jobs of the same {tenant_noun} come first"
        )
    elif may_run and not (earlier_tenants or is_limited):
        yield _reason("next", "it is the next job that a consumer gets")


def _explain_other_python(name: str, kind: JobKinds, present: AbstractSet[JobFilter]) -> str | None:
    """Return the explanation for a call whose bytecode no consumer can run, or None for any other job."""
    if isinstance(kind, tuple):  # The job's kind is unknown.
        return None
    task = _parse_kind(kind).task
    python = python_of_task(task)
    pool_pythons = {python_of_task(offered) for selector in present for offered in selector.tasks or ()}
    if task is None or python is None or python in pool_pythons:
        return None

    text = f"it was pickled by {format_python(python)}"
    if pool_names := sorted(format_python(tag) for tag in pool_pythons if tag is not None):
        text += f", and the pools of {name} run {' and '.join(pool_names)}"
    advice = f"start a pool on {format_python(python)} with {_format_pool_start(task)}"
    return f"{text}: {advice}, or cancel the job and submit it again"


def _explain_no_taker(name: str, kind: JobKinds, present: AbstractSet[JobFilter]) -> str:
    """Return the explanation for a job whose task no consumer accepts."""
    tasks = {task for selector in present for task in selector.tasks or ()}
    task_names = sorted("jobs without a task" if task is None else f"{task!r}" for task in tasks)
    consumers_text = f"the consumers of {name} take only {_join_names(iter(task_names))}"

    task = _parse_kind(kind).task
    if task is None:
        return f"it names no task, and {consumers_text}: submit it again with the name of its task"
    text = f"it names the task {task!r}, and {consumers_text}"
    if pool_option(task):
        return f"{text}: start a pool with {_format_pool_start(task)}"
    # A pool does not ask for tasks that need more ranks than it has, so a running pool may have the task after all.
    return (
        f"{text}, so no pool has the task or can run it: "
        "start a pool that has this task, and enough ranks for it, with MPI if it runs on several; "
        f"if you have renamed its function, write @task(name={json.dumps(task, ensure_ascii=False)}) above it"
    )


def _format_pool_start(task: str) -> str:
    """Return the command that starts a pool for a built-in task. A name with a suffix also needs MPI."""
    command = f"`penstock pool start {pool_option(task)}`"
    return command if without_suffix(task) == task else f"{command}, with MPI"


def _explain_no_room(name: str, kind: JobKinds, rooms: Sequence[Room]) -> str:
    """Explain that a job fits no consumer. `rooms` gives the resources of the consumers that accept its task."""
    _, needs, time_ms = _parse_kind(kind)
    needed = []
    missing = []
    # For each resource, compare the job's need with the offers of all consumers. `zip(*rooms)` regroups the offers by
    # resource. An offer of None is unlimited, so it counts as exactly what the job needs.
    for need, (format_amount, suffix), offers in zip(
        (*needs, time_ms), RESOURCE_FORMATS, zip(*rooms, strict=True), strict=True
    ):
        if not need:
            continue
        needed.append(format_amount(need) + suffix)
        best_offer = max(need if offer is None else offer for offer in offers)
        if best_offer < need:
            missing.append(
                f"it needs {needed[-1]}, and the consumers of {name} have at most {format_amount(best_offer)}"
            )
    # If each resource is offered by some consumer, then no single consumer offers all of them together.
    return "; ".join(missing) or f"it needs {' and '.join(needed)}, and no consumer of {name} has all of that"


def _parse_kind(kind: JobKinds) -> JobKind:
    """Parse a job's task and resource needs.

    `kind` is never UNKNOWN, because every consumer accepts such jobs, so there would be nothing to explain.
    """
    assert not isinstance(kind, tuple), kind
    return kind_of(kind)


def _explain_blockers(
    state: State, queue: Queue, offset: int, now_ms: int, consumers: Consumers
) -> Iterator[dict[str, Any]]:
    """Yield the reasons that block this job or its whole queue."""
    group = queue.groups[""]
    options = queue.options
    item = group.pending.at(offset)
    if item is not None and item.due_ms == AWAITING_PARENTS:
        yield _reason("parents", f"it waits for {_join_names(_unfinished_parents(state, queue, offset))}")

    # In a queue that is ordered by key, the job may wait for its own key, or behind too many jobs that wait for theirs.
    key = queue.extents.at(offset).key_of(offset) if options.ordered_by else None
    owner = group.keys.owner_of(key) if group.keys is not None and key is not None else None
    if owner is not None and owner != offset:
        yield _reason("key", f"{queue.name}/{owner}, which has the same key {key!r}, is not done")

    # A fresh job has never been delivered. The queue is jammed if too many messages wait for their keys.
    if group.keys is not None and group.is_fresh(offset) and group.is_jammed(joins_blocked=True):
        busiest = group.keys.busiest()
        key_text = (
            f"{busiest!r}, behind {queue.name}/{group.keys.owner_of(busiest)}" if consumers.may_read else "another key"
        )
        yield _reason(
            "jammed",
            f"{group.pending.blocked:,} earlier messages wait for their keys, which is the limit; "
            f"most wait for {key_text}",
        )

    # Check the limits on leased jobs and on the rate.
    if options.max_leased is not None and group.leased >= options.max_leased:
        yield _reason(
            "max_leased", f"{group.leased} jobs are leased, and max_leased of {queue.name} is {options.max_leased}"
        )
    if group.leased >= consumers.window:
        yield _reason(
            "window",
            f"{group.leased} messages are leased, which is the most that the broker allows the waiting consumers",
        )

    if options.rate is not None and not queue.rate_limiter.allowance(options.rate, now_ms):
        messages, period_ms = options.rate
        yield _reason("rate", f"the rate of {queue.name} is used up: {messages} in {_format_duration(period_ms)}")

    # A job that is suspected of crashing consumers is delivered alone.
    extent_span = queue.extents.at(offset), Span(offset, offset + 1, 0, 0)
    if is_isolated(queue, group, extent_span):
        yield _reason(
            "alone", f"consumers died while holding it: it needs a consumer with no other job of {queue.name}"
        )


def _join_names(names: Iterator[str]) -> str:
    """Join the first NAMED_MAX names, adding "and others" if there are more."""
    first = list(islice(names, NAMED_MAX))
    return (", ".join(first) + (" and others" if next(names, None) else "")) or "jobs that have just ended"


def _unfinished_parents(state: State, queue: Queue, offset: int) -> Iterator[str]:
    """Yield the ids of a job's unfinished parents."""
    for (name, incarnation), ranges in parents_in(queue.extents.at(offset).properties).items():
        state.work += len(ranges)
        if (parent := state.queues.find(name, incarnation)) is None:
            continue
        group = parent.groups[""]
        for start, stop in (gap for first, end in ranges for gap in group.ended.gaps(max(first, group.floor), end)):
            yield f"{name}/{start}" if stop - start == 1 else f"{name}/{start}-{stop - 1}"


def _format_duration(ms: int) -> str:
    seconds = ms / 1000
    for name, size in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= size:
            return f"{seconds / size:.3g} {name}"
    return f"{seconds:.3g} s"


def _make_count_formatter(unit: str) -> Callable[[int], str]:
    return lambda number: f"{number} {unit}{'' if number == 1 else 's'}"


# How to describe each resource in `Room`, as (function that formats the amount, words that follow the amount).
RESOURCE_FORMATS: Final[tuple[tuple[Callable[[int], str], str], ...]] = (
    (_make_count_formatter("rank"), ""),
    (_make_count_formatter("core"), " for each rank"),
    (_make_count_formatter("GPU"), " for each rank"),
    (size_text, " of memory for each rank"),
    (_format_duration, " (its time limit)"),
)
