"""Builds the commands with which `penstock import` stores the data of another broker."""

from collections.abc import Mapping, Sequence
from itertools import islice, pairwise
from typing import Any, Final

from msgpack import packb, unpackb

from ...common.errors import InvalidArgument, TooLarge, shown
from ...peers import commands as cmd
from ...protocol.bundles import DECLARED_CODE
from ...protocol.finished_times import FinishedTimes
from ...protocol.headers import ARGUMENTS, FIRST_INCARNATION, OPTIONS, SOME_ARGUMENTS, ZONE
from ...protocol.incarnations import INCARNATION, INCARNATIONS
from ...protocol.job_status import JobStatus
from ...protocol.kinds import Integer, Text
from ...protocol.limits import DIGESTS_MAX, PARENTS_MAX
from ...protocol.operations import INCARNATIONS_KIND, OPERATIONS
from ...protocol.reuse import SAVED_VALUES
from ...protocol.version import KEEPING_PROTOCOL, PROTOCOLS
from ...protocol.wire import Headers, pack_payload
from ..commands.publish import STORED_PROPERTIES
from ..state.job_status import job_queue
from ..state.once import check_answer
from ..state.state import State
from . import notices
from .message_properties import check_added_headers, check_headers, properties_of
from .proposals import (
    NO_PAYLOAD,
    Args,
    Bounds,
    MakeProposal,
    Proposal,
    batch_args,
    check_payload,
    check_task_options,
    check_task_row,
    keys_and_kinds,
    unpack_within_limits,
)

DETAILS: Final = ("runs", "attempts", "kept", "acked")
CODE_OPTIONS: Final = {"default": Text(), "modules": Text(DIGESTS_MAX), "number": Integer(0)}


def _propose_restore(args: Args, payload: bytes | None, bounds: Bounds) -> Proposal:
    """Check the arguments of an import request, and build the `Restore` command that stores its messages and jobs.

    The payload holds the messages, then the results and errors of the finished jobs (`ended`), then saved values.
    Raises InvalidArgument or TooLarge.
    """
    # Each row of `messages` is a batch, and starts with its first offset and its count.
    message_count = sum([row[1] for row in args["messages"]])
    ended = [cmd.EndedJobs(*row) for row in args["ended"]]
    details = _check_details(args)
    if args.get("admins") and bounds.state.protocol >= KEEPING_PROTOCOL:
        details = (*(args.get(name, ()) for name in DETAILS), args.get(INCARNATION, ""), args["admins"])
    _check_ended_jobs(ended, dict(args["kept"]))

    # Unpack the payload, and check its size and its headers.
    total = message_count + sum([jobs.bodies for jobs in ended]) + len(args["saved"])
    raw, bodies, headers = unpack_within_limits(payload, total, bounds)
    if headers is not None:
        _check_payload_headers(args["queue"], headers, message_count, ended)

    # Limit the number of ranges: the ranges of parent jobs, and the finished and tried ranges of consumer groups.
    messages, parent_count = _build_stored_messages(args, bodies, headers, bounds.state)
    range_count = parent_count + sum([len(done) + len(tried) for *_, done, tried in args["groups"]])
    if range_count > PARENTS_MAX:
        raise TooLarge(f"there are {range_count} parents and ranges of groups", f"give at most {PARENTS_MAX}")

    # The remaining arguments become fields of the command as they are.
    fields = {name: value for name, value in args.items() if name not in (*DETAILS, INCARNATION, "admins")}
    id_length = 4 if bounds.state.protocol >= KEEPING_PROTOCOL else 3  # Earlier protocols store no tenant with an id.
    fields["ids"] += tuple([row[:id_length] for row in fields.pop("tenant_ids")])
    fields |= {"messages": tuple(messages), "ended": tuple(ended), "details": details}
    command = cmd.Restore(**fields, total=total, plain=headers is None)
    return Proposal(command, raw)


def _check_ended_jobs(ended: Sequence[cmd.EndedJobs], kept_properties: Mapping[int, Any]) -> None:
    """Raise InvalidArgument unless the bodies, dead letters and kept properties of finished jobs fit their statuses.

    `kept_properties` maps the offset of each cancelled job whose message was kept to that message's properties.
    """
    for jobs in ended:
        if jobs.first in kept_properties and (jobs.status, jobs.count, jobs.bodies) != (JobStatus.CANCELLED, 1, 1):
            raise InvalidArgument(f"kept has the finished job {jobs.first}", "name one cancelled job that has a body")

        # Jobs that are done have one result each. Other jobs share one body, and jobs with an unknown status have none.
        body_count = jobs.count if jobs.status == JobStatus.DONE else int(jobs.status is not None)
        if jobs.bodies not in (0, body_count):
            raise InvalidArgument(
                f"{jobs.count} jobs that are {jobs.status} have {jobs.bodies} bodies",
                "give a result for each that is done, or one error, or none",
            )
        if (jobs.status == JobStatus.DEAD) != (jobs.dead_offset >= 0):
            raise InvalidArgument(
                f"dead_offset is {jobs.dead_offset} for a job that is {jobs.status}", "give it for dead jobs, else -1"
            )


def _check_payload_headers(
    queue: str, headers: list[dict[str, Any] | None], message_count: int, ended: Sequence[cmd.EndedJobs]
) -> None:
    """Check the headers of the messages, of the results and errors, and of the saved values, which come in this order.

    Raises InvalidArgument. The header of a result may contain a copy of its job, which needs a separate check.
    """
    remaining = iter(headers)
    unchecked = [*islice(remaining, message_count)]
    for jobs in ended:
        for header in islice(remaining, jobs.bodies):
            if jobs.status == JobStatus.DONE:
                unchecked += _check_result_header(queue, header)
            else:
                unchecked.append(header)
    check_headers([*unchecked, *remaining], None)  # None allows the headers to name any parent jobs.


def _build_stored_messages(
    args: Args, bodies: Sequence[bytes], headers: Headers, state: State
) -> tuple[list[cmd.StoredMessages], int]:
    """Check and return the batches of messages, and the number of ranges of parents that they name."""
    messages = []
    parent_count = 0
    position = 0
    queue = state.queues.get(args["queue"])

    for row in args["messages"]:
        # A row starts with the batch's first offset and count, and ends with the broker's headers and the properties.
        count = row[1]
        added_headers, properties = row[-2:]
        check_added_headers(added_headers)
        if FIRST_INCARNATION in added_headers or ZONE in added_headers:
            _check_upgraded(state)
        if relative_times := {"ttl_ms", "delay_ms"} & properties.keys():
            raise InvalidArgument(
                f"{min(relative_times)} is given for a stored message", "use absolute times: expires_ms, due_ms"
            )

        # Validate the properties in the same way as the properties of a newly published batch.
        checked_properties = None
        if properties:
            checked_properties = properties_of(batch_args(args["queue"], count, properties), count, is_stored=True)
        parent_count += len((checked_properties or {}).get("after", ()))

        # `position` is the index of the batch's first message in the payload.
        size = sum(map(len, bodies[position : position + count]))
        batch_headers = headers and headers[position : position + count]
        keys, kinds = keys_and_kinds(queue, batch_headers)
        # Keep the row's other fields, replace its properties with the checked ones, and append the computed fields.
        messages.append(cmd.StoredMessages._make((*row[:-1], checked_properties, size, keys, kinds)))
        position += count
    return messages, parent_count


def _propose_restore_answers(args: Args, payload: bytes | None, bounds: Bounds) -> Proposal:
    raw, answers, _ = check_payload(payload, len(args["answers"]), bounds)
    for answer in answers:
        check_answer(answer)
    return Proposal(cmd.RestoreAnswers(args["answers"]), raw)


def _check_details(args: Args) -> tuple[Any, ...]:
    """Check and return the field `details` of a `Restore` command, which is empty if the request has no details.

    The details are the arguments in DETAILS: where and when jobs ran (`runs`), their earlier `attempts`, the properties
    that are `kept` for running them again, and the ranges of `acked` jobs. They are followed by the queue's incarnation
    if it is given, which is a string that tells a queue from an earlier queue with the same name. Raises
    InvalidArgument.
    """
    runs, attempts, kept_properties, acked = details = tuple([args.get(name, ()) for name in DETAILS])
    if INCARNATION in args:
        details += (args[INCARNATION],)
    if not any(details):
        return ()

    # Each run starts with its first offset and its count.
    if any(run[0] + run[1] > next_run[0] for run, next_run in pairwise(runs)):
        raise InvalidArgument("runs overlap, or are not sorted", "give at most one run for each job, in order")
    if any(len(job_runs) != len(holders) for _, _, job_runs, holders in attempts):
        raise InvalidArgument("attempts has runs without holders", "give one holder for each run")
    if any(first + count > args["end"] for first, count in acked):
        raise InvalidArgument("acked has jobs that do not exist", f"the jobs end at {args['end']}")
    for _, properties in kept_properties:
        _check_kept_properties(args["queue"], properties)
    return details


def _check_kept_properties(queue: str, properties: Mapping[str, Any]) -> None:
    """Check the properties that a job keeps for its next run."""
    if unknown := properties.keys() - {*STORED_PROPERTIES, SAVED_VALUES, "after", "on_failure", INCARNATIONS}:
        raise InvalidArgument(
            f"a job has kept the property {shown(unknown.pop())}", f"give some of {', '.join(STORED_PROPERTIES)}"
        )
    if INCARNATIONS in properties and not INCARNATIONS_KIND.fits(properties[INCARNATIONS]):
        raise INCARNATIONS_KIND.wrong(properties[INCARNATIONS], INCARNATIONS)
    batch_args(queue, 1, {name: value for name, value in properties.items() if name != INCARNATIONS})


def _check_result_header(queue: str, header: dict[str, Any] | None) -> list[dict[str, Any] | None]:
    """Check the copy of a job's message in the header of its result. Raises InvalidArgument.

    Returns the two headers that the caller still has to check: the result's header without the copy, and the copied
    job's own header.
    """
    result_header = {**(header or {})}
    # Take the three parts of the copy out of the header, and check their types: the job's whole body, the small values
    # of its body, and the pair [properties, headers]. Each part may be missing.
    match (
        result_header.pop(ARGUMENTS, b""),
        result_header.pop(SOME_ARGUMENTS, None),
        result_header.pop(OPTIONS, None) or [None, None],
    ):
        case bytes(), bytes() | None, [dict() | None as properties, dict() | None as job_header] if all(
            type(name) is str for name in job_header or ()
        ):
            if properties:
                # Packing and unpacking turns lists into tuples, as they are in the arguments of a request.
                _check_kept_properties(queue, unpackb(packb(properties), use_list=False, strict_map_key=False))
            return [result_header, job_header]
    raise InvalidArgument("a result has an invalid copy of its job", "repeat the export")


def _check_upgraded(state: State) -> None:
    """Raise InvalidArgument unless all nodes can store what only the exports of protocol 8 contain."""
    if state.protocol < KEEPING_PROTOCOL:
        release = PROTOCOLS[KEEPING_PROTOCOL].release
        raise InvalidArgument(
            f"the export needs version {release}, which some nodes do not have",
            "delete what was created, upgrade all nodes, and repeat the import",
        )


def _propose_restore_other(args: Args, payload: bytes | None, bounds: Bounds) -> Proposal:
    """Build the command that imports a notice, a pool's period, a watch, task options or a schedule's finished times.

    A watch is a user's request to be sent a notice when jobs finish or die. A period is a time during which a pool ran.
    The request must have exactly one of the five. Raises InvalidArgument.
    """
    state = bounds.state
    parts = [name for name in ("tasks", "watch", "notice", "pool", "finished") if args.get(name)]
    # There must be exactly one part, and a queue must be given if and only if that part belongs to a queue.
    if len(parts) != 1 or ("queue" in args) != (parts[0] in ("tasks", "watch")):
        raise InvalidArgument(
            "the arguments do not go together", "give notice, pool, finished, or queue with tasks or watch"
        )

    if "notice" in args:
        # A notice is a (key, value) pair. `SetWatch` stores it, because notices and watches share a table.
        return Proposal(cmd.SetWatch(args["notice"][0], True), pack_payload([args["notice"][1]]))

    if "finished" in args:
        _check_upgraded(state)
        FinishedTimes(*args["finished"][1:]).check()  # The first field is the schedule's name.
        return Proposal(cmd.RestoreFinishedTimes(*args["finished"]), NO_PAYLOAD)

    if "pool" in args:
        # The last field of a period has the pool's default tasks. Replace their queue names by this broker's ids.
        *period, defaults = args["pool"]
        by_id = tuple([(job_queue(state, name).id, task) for name, task in defaults])
        return Proposal(cmd.RestorePool((*period, by_id)), NO_PAYLOAD)

    if "watch" in args:
        # Build the command as for a new watch of the user `name`, but store the exported fields as its value.
        name, fields = args["watch"]
        queue = job_queue(state, args["queue"])
        watch_args = {"queue": queue.name, **{key: fields[key] for key in ("to", "jobs") if key in fields}}
        watch_args = OPERATIONS["job_notify" if "jobs" in fields else "queue_notify"].check(watch_args)
        user = next((id for id, user in state.access.users.items() if user.name == name), 0)
        value = {**fields, "queue": queue.name, "id": queue.id}
        return notices.watch(state, watch_args, user, [watch_args["to"]])._replace(payload=pack_payload([packb(value)]))

    for task, properties in args["tasks"]:
        # What a pool has declared about its code is stored among the task options, and has other options.
        if task.startswith(DECLARED_CODE) and properties.keys() == CODE_OPTIONS.keys():
            check_task_options(properties, CODE_OPTIONS)
        else:
            check_task_row(task, properties)
    return Proposal(cmd.DeclareTasks(args["queue"], args["tasks"]), NO_PAYLOAD)


IMPORTS: Final[Mapping[str, MakeProposal]] = {
    "restore": _propose_restore, "restore_answers": _propose_restore_answers, "restore_other": _propose_restore_other,
}  # fmt: skip
