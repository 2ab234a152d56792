"""Builds the command that submits finished jobs again, from what the broker has kept of their messages."""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from msgpack import unpackb

from ...common.errors import InvalidArgument, NotFound
from ...peers import commands as cmd
from ...protocol.headers import AFTER, NEEDS, TIME_LIMIT, client_header
from ...protocol.job_needs import Needs
from ...protocol.job_status import PARENT_FAILED, JobStatus
from ...protocol.wire import pack_payload
from ..commands.rerun import check_rerun
from ..queues.message_ranges import Outcome, select_lasting_properties
from ..queues.queue import Queue
from ..state.job_status import job_queue
from ..state.sessions import Answer
from ..state.state import State
from .due_times import list_due_bodies
from .job_details import locate_message
from .kept_messages import Message, add_scheduled, read_kept_messages, read_messages
from .latest_parents import find_retried, list_latest_parents
from .payload_reader import PayloadReader
from .proposals import Args, Bounds, Proposal, append
from .scheduled_jobs import ScheduledJobs, is_scheduled

RERUN_BYTES: Final = 4 << 20  # A command takes no further job once its bodies have this many bytes.


class _Batch(NamedTuple):
    """The messages of the jobs in one `Rerun` command, and the properties and parents that all of them share."""

    bodies: list[bytes]
    headers: list[dict[str, Any] | None]
    properties: Any
    parents: Any


def rerun(args: Args, bounds: Bounds, payloads: PayloadReader) -> Proposal:
    """Return the command for as many of the requested jobs, from the first on, as fit into one batch.

    Raises InvalidArgument or NotFound if the first job cannot run again.
    """
    state = bounds.state
    queue = job_queue(state, args["queue"])
    first = args["offset"]

    batch = _collect_batch(args, bounds, queue, payloads)
    if not batch.bodies:
        raise InvalidArgument(
            f"the arguments of job {queue.name}/{first} were not kept, so it cannot run again",
            f"submit it again; for future jobs, `penstock queue configure {queue.name} --max-kept-arguments 1MiB` "
            "keeps larger arguments, unless the queue has a result queue",
        )

    # Build an `append` request. If the jobs have parents, it names the latest retries of those.
    append_args = {"queue": queue.name, "count": len(batch.bodies), **(batch.properties or {})}
    headers = batch.headers
    if batch.parents:
        _check_parent_queues(state, queue, first, batch)
        append_args["after"] = parents = list_latest_parents(state, batch.parents)
        headers = [{**(header or {}), AFTER: [*map(list, parents)]} for header in headers]
    else:
        for name in ("after", "on_failure"):  # A job that has replaced a running job has these without having parents.
            append_args.pop(name, None)

    command, raw = append(append_args, pack_payload(batch.bodies, headers if any(headers) else None), bounds)
    return Proposal(cmd.Rerun(tuple(command), first, args["fresh"]), raw)


def _collect_batch(args: Args, bounds: Bounds, queue: Queue, payloads: PayloadReader) -> _Batch:
    """Collect the requested jobs until one has no kept message, differs from the first, or does not fit."""
    count = min(args["count"], bounds.max_batch)
    size_max = min(RERUN_BYTES, bounds.max_message // 2)
    bodies: list[bytes] = []
    headers: list[dict[str, Any] | None] = []
    shared_options: tuple[Any, Any] = None, None  # The properties and the parents.
    size = 0

    for message in _read_rerun_messages(bounds.state, queue, args["offset"], count, payloads):
        if message is None:
            break
        header = _apply_overrides(unpackb(message.headers, strict_map_key=False) or {}, args)
        options = message.properties, client_header(header, AFTER)
        size += len(message.body) + len(message.headers)
        if bodies and (options != shared_options or size > size_max):
            break

        shared_options = options
        bodies.append(message.body)
        headers.append(header or None)
    return _Batch(bodies, headers, *shared_options)


def _check_parent_queues(state: State, queue: Queue, first: int, batch: _Batch) -> None:
    """Raise NotFound if a queue of the batch's parents was deleted, even if it has been created again."""
    deleted_queues = state.queues.find_deleted_parents(batch.properties, batch.parents)
    if not deleted_queues:
        deleted_queues = _find_replacing_old_queues(state, queue, first, batch.parents)

    for name in deleted_queues:  # Report the first one, if there is any.
        raise NotFound(
            f"job {queue.name}/{first} cannot run again, because the queue {name} of its parents was deleted",
            "submit the jobs again",
        )


def _find_replacing_old_queues(state: State, queue: Queue, offset: int, parents: Any) -> list[str]:
    """Return the queues of a finished job's parents that were deleted and created again after its submission.

    This covers queues from before protocol 6, which have no incarnation (id) and are recognized by their creation time.
    """
    outcome = queue.outcomes.at(offset)
    if outcome is None or outcome.submitted_ms < queue.created_ms:  # An imported job is older than all queues.
        return []
    queues = (state.queue(name) for name, _, _ in parents)
    return [
        parent_queue.name
        for parent_queue in queues
        if not parent_queue.incarnation and parent_queue.created_ms > outcome.submitted_ms
    ]


def _read_rerun_messages(
    state: State, queue: Queue, first: int, count: int, payloads: PayloadReader
) -> Iterator[Message | None]:
    """Yield the messages of the jobs from `first` on, as long as the jobs can be in one `Rerun` command.

    None stands for a job whose message was not kept. Raises InvalidArgument or NotFound if the first job cannot run
    again.
    """
    # A dead job runs again by itself, from its dead letter.
    letter = check_rerun(state, queue, first, 1)
    if letter is not None:
        extent = letter.queue.extents.at(letter.first)
        start = extent.start + letter.first - extent.first
        yield from read_messages(payloads, extent.entry_index, start, 1, select_lasting_properties(extent))
        return

    # Stop where the submitter or the job kind changes (the second result of `run_at`), and at the first job that has
    # been retried already (`record.again`).
    end = min(first + count, queue.submitters.run_at(first)[1] or queue.next)
    end = next(
        (start for start, _, record in queue.job_records.along(first, end) if record and record.again is not None), end
    )
    has_schedule = is_scheduled(queue, first)

    # The jobs must be consecutive, and either done or cancelled.
    for outcome in queue.outcomes.between(first, end):
        if outcome.first != first or outcome.status not in (JobStatus.DONE, JobStatus.CANCELLED):
            return
        state.work += outcome.count
        due_property = _find_due_time(state, outcome, payloads)  # This is {"due_ms": ...} or empty.
        messages = (
            _read_scheduled_messages(queue, outcome, payloads)
            if has_schedule
            else read_kept_messages(outcome, payloads)
        )
        for message in messages:
            yield (
                message._replace(properties=(message.properties or {}) | due_property)
                if message and due_property
                else message
            )
        first += outcome.count


def _read_scheduled_messages(queue: Queue, outcome: Outcome, payloads: PayloadReader) -> Iterator[Message | None]:
    """Yield the kept messages of scheduled jobs, with the header that tells their retries the due time."""
    jobs = ScheduledJobs(queue, payloads)
    for offset, message in enumerate(read_kept_messages(outcome, payloads), outcome.first):
        scheduled = jobs.find(offset, locate_message(payloads, queue, offset, None), outcome)
        if message is None or scheduled is None:
            yield message
        else:
            yield message._replace(headers=add_scheduled(message.headers, scheduled))


def _apply_overrides(header: dict[str, Any], args: Args) -> dict[str, Any]:
    """Return a job's headers with the needs and the time limit that the request asks for."""
    if changes := {name: args[name] for name in ("cores", "memory_bytes") if name in args}:
        header[NEEDS] = [*Needs(*(client_header(header, NEEDS) or ()))._replace(**changes)]
    if "time_limit_ms" in args:
        header[TIME_LIMIT] = args["time_limit_ms"]
    return header


def report_older_parent(state: State, command: cmd.Rerun, answer: Answer) -> Answer:
    """Add to the reply a parent that the new jobs take although it was retried, since its retry was cancelled."""
    older = find_retried(state, (cmd.AppendMessages(*command.append).properties or {}).get("after", ()))
    return answer if older is None else Answer(answer.status, answer.body | {"older": older})


def report_lost_due_time(payloads: PayloadReader, command: cmd.Rerun, answer: Answer) -> Answer:
    """Add to the reply the name of the new jobs' schedule, if the due time of one of these jobs is no longer known."""
    queue = payloads.state.queues.get(cmd.AppendMessages(*command.append).queue)
    first = answer.body["offset"]
    # The stored reply to a repeated request may name jobs that are gone.
    if queue is None or "repeated" in answer.body or not is_scheduled(queue, first):
        return answer
    jobs = ScheduledJobs(queue, payloads)
    for offset in range(first, first + answer.body["count"]):
        scheduled = jobs.find(offset, locate_message(payloads, queue, offset, None), None)
        if scheduled is not None and scheduled.due_ms is None:
            return Answer(answer.status, answer.body | {"undated": scheduled.name})
    return answer


def _find_due_time(state: State, outcome: Outcome, payloads: PayloadReader) -> dict[str, int]:
    """Return the property that keeps the due time of jobs that a parent's failure has cancelled."""
    if outcome.message is None or not outcome.reason.startswith(PARENT_FAILED):
        return {}
    index, body_index, _ = outcome.message
    due_times = [
        due_ms for bodies, due_ms in list_due_bodies(state, payloads.read_entry(index)) if body_index in bodies
    ]
    return {"due_ms": due_times[0]} if due_times else {}
