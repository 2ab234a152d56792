"""Builds the commands with which `penstock import` stores the data of another broker."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice, pairwise
from typing import Any, Final

from msgpack import packb, unpackb

from ...common.errors import InvalidArgument, TooLarge, shown
from ...peers import commands as cmd
from ...protocol.bundles import DECLARED_CODE
from ...protocol.headers import ARGUMENTS, OPTIONS, SOME_ARGUMENTS
from ...protocol.incarnations import INCARNATION, INCARNATIONS
from ...protocol.job_status import JobStatus
from ...protocol.kinds import Integer, Text
from ...protocol.limits import DIGESTS_MAX, PARENTS_MAX
from ...protocol.message_options import OF_TASKS
from ...protocol.operations import INCARNATIONS_KIND, OPERATIONS
from ...protocol.reuse import SAVED_VALUES
from ...protocol.version import LONG_LIFE_PROTOCOL, RESULTS_PROTOCOL, TASKS_PROTOCOL
from ...protocol.wire import pack_payload
from ..commands.publish import KEPT
from ..state.job_status import job_queue
from ..state.once import check_answer
from ..state.state import State
from . import notices
from .message_properties import check_added, check_headers, properties_of
from .proposals import (
    NO_PAYLOAD,
    Args,
    Bounds,
    MakeProposal,
    Proposal,
    batch_args,
    bodies,
    check_protocol,
    check_task_options,
    keys_and_kinds,
    unpacked,
)

DETAILS: Final = ("runs", "attempts", "kept", "acked")
OF_CODE: Final = {"default": Text(), "modules": Text(DIGESTS_MAX), "number": Integer(0)}


def _restore(args: Args, payload: bytes | None, bounds: Bounds) -> Proposal:
    """Build a `Restore` command. The payload holds the messages, then results and errors, then saved values."""
    check_protocol(bounds.state, "can restore jobs")
    counts = [row[1] for row in args["messages"]]
    ended = [cmd.EndedJobs(*row) for row in args["ended"]]
    details = _details(args, bounds.state)
    kept = dict(args["kept"])
    for some in ended:
        if some.first in kept and (some.status, some.count, some.bodies) != (JobStatus.CANCELLED, 1, 1):
            raise InvalidArgument(f"kept has the finished job {some.first}", "name one cancelled job that has a body")
        if some.bodies not in (0, some.count if some.status == JobStatus.DONE else int(some.status is not None)):
            raise InvalidArgument(
                f"{some.count} jobs that are {some.status} have {some.bodies} bodies",
                "give a result for each that is done, or one error, or none",
            )
        if (some.status == JobStatus.DEAD) != (some.dead_offset >= 0):
            raise InvalidArgument(
                f"dead_offset is {some.dead_offset} for a job that is {some.status}", "give it for dead jobs, else -1"
            )
    if any(again is not None and again[0] is None for *_, again, _, _, _ in args["records"]):
        check_protocol(bounds.state, "can restore finished jobs that were run again", TASKS_PROTOCOL)
    total = sum(counts) + sum([some.bodies for some in ended]) + len(args["saved"])
    raw, some_bodies, headers = unpacked(payload, total, bounds)
    if headers is not None:
        rest = iter(headers)
        plain = [*islice(rest, sum(counts))]
        for some in ended:
            for own in islice(rest, some.bodies):
                plain += _of_result(args["queue"], own) if some.status == JobStatus.DONE else [own]
        check_headers([*plain, *rest], None)
    messages = []
    at = 0
    queue = bounds.state.queues.get(args["queue"])
    ranges = sum([len(done) + len(tried) for *_, done, tried in args["groups"]])
    for row, count in zip(args["messages"], counts, strict=True):
        added, properties = row[-2:]
        check_added(added)
        if unfit := {"ttl_ms", "delay_ms"} & properties.keys():
            raise InvalidArgument(
                f"{min(unfit)} is given for a stored message", "use absolute times: expires_ms, due_ms"
            )
        asked = properties_of(batch_args(args["queue"], count, properties), count, True) if properties else None
        if "tenant" in properties:
            check_protocol(bounds.state, "has tenants", TASKS_PROTOCOL)
        ranges += len((asked or {}).get("after", ()))
        size = sum(map(len, some_bodies[at : at + count]))
        header = headers and headers[at : at + count]
        keys, kinds = keys_and_kinds(bounds.state, queue, header)
        messages.append(cmd.StoredMessages._make((*row[:-1], asked, size, keys, kinds)))
        at += count
    if ranges > PARENTS_MAX:
        raise TooLarge(f"there are {ranges} parents and ranges of groups", f"give at most {PARENTS_MAX}")
    stored = {name: value for name, value in args.items() if name not in (*DETAILS, INCARNATION)}
    stored |= {"messages": tuple(messages), "ended": tuple(ended), "details": details}
    command = cmd.Restore(**stored, total=total, plain=headers is None)
    return Proposal(command, raw)


def _restore_answers(args: Args, payload: bytes | None, bounds: Bounds) -> Proposal:
    check_protocol(bounds.state, "can restore jobs")
    raw, answers, _ = bodies(payload, len(args["answers"]), bounds)
    for answer in answers:
        check_answer(answer)
    return Proposal(cmd.RestoreAnswers(args["answers"]), raw)


def _details(args: Args, state: State) -> tuple[Any, ...]:
    """Check and return the field `details` of a `Restore` command."""
    runs, attempts, kept, acked = details = tuple([args.get(name, ()) for name in DETAILS])
    if INCARNATION in args:
        check_protocol(state, "can restore references to queues", LONG_LIFE_PROTOCOL)
        details += (args[INCARNATION],)
    if not any(details):
        return ()
    check_protocol(state, "can restore the arguments and records of finished jobs", RESULTS_PROTOCOL)
    if any(one[0] + one[1] > other[0] for one, other in pairwise(runs)):
        raise InvalidArgument("runs overlap, or are not sorted", "give at most one run for each job, in order")
    if any(len(some) != len(holders) for _, _, some, holders in attempts):
        raise InvalidArgument("attempts has runs without holders", "give one holder for each run")
    if any(first + count > args["end"] for first, count in acked):
        raise InvalidArgument("acked has jobs that do not exist", f"the jobs end at {args['end']}")
    for _, properties in kept:
        _check_kept(args["queue"], properties)
    return details


def _check_kept(queue: str, properties: Mapping[str, Any]) -> None:
    """Check the properties that a job keeps for its next run."""
    if unknown := properties.keys() - {*KEPT, SAVED_VALUES, "after", "on_failure", INCARNATIONS}:
        raise InvalidArgument(f"a job has kept the property {shown(unknown.pop())}", f"give some of {', '.join(KEPT)}")
    if INCARNATIONS in properties and not INCARNATIONS_KIND.fits(properties[INCARNATIONS]):
        raise INCARNATIONS_KIND.wrong(properties[INCARNATIONS], INCARNATIONS)
    batch_args(queue, 1, {name: value for name, value in properties.items() if name != INCARNATIONS})


def _of_result(queue: str, header: dict[str, Any] | None) -> list[dict[str, Any] | None]:
    """Check the copy of a job's message in the header of its result. Return the headers that are left to check."""
    rest = {**(header or {})}
    match rest.pop(ARGUMENTS, b""), rest.pop(SOME_ARGUMENTS, None), rest.pop(OPTIONS, None) or [None, None]:
        case bytes(), bytes() | None, [dict() | None as properties, dict() | None as own] if all(
            type(name) is str for name in own or ()
        ):
            if properties:
                _check_kept(queue, unpackb(packb(properties), use_list=False, strict_map_key=False))
            return [rest, own]
    raise InvalidArgument("a result has an invalid copy of its job", "repeat the export")


def _restore_other(args: Args, payload: bytes | None, bounds: Bounds) -> Proposal:
    """Build the command for the options of a queue's tasks, a watch, an unsent notice or a period of a pool."""
    check_protocol(state := bounds.state, "can restore notices, tasks and pools", RESULTS_PROTOCOL)
    given = [name for name in ("tasks", "watch", "notice", "pool") if args.get(name)]
    if len(given) != 1 or ("queue" in args) != (given[0] in ("tasks", "watch")):
        raise InvalidArgument("the arguments do not go together", "give notice, pool, or queue with tasks or watch")
    if "notice" in args:
        return Proposal(cmd.SetWatch(args["notice"][0], True), pack_payload([args["notice"][1]]))
    if "pool" in args:
        *period, defaults = args["pool"]
        by_id = tuple([(job_queue(state, name).id, task) for name, task in defaults])
        return Proposal(cmd.RestorePool((*period, by_id)), NO_PAYLOAD)
    if "watch" in args:
        (name, fields), queue = args["watch"], job_queue(state, args["queue"])
        asked = {"queue": queue.name, **{key: fields[key] for key in ("to", "jobs") if key in fields}}
        asked = OPERATIONS["job_notify" if "jobs" in fields else "queue_notify"].check(asked)
        user = next((id for id, user in state.access.users.items() if user.name == name), 0)
        value = {**fields, "queue": queue.name, "id": queue.id}
        return notices.watch(state, asked, user, [asked["to"]])._replace(payload=pack_payload([packb(value)]))
    for task, properties in args["tasks"]:
        is_code = task.startswith(DECLARED_CODE) and properties.keys() == OF_CODE.keys()
        check_task_options(properties, OF_CODE if is_code else OF_TASKS)
    return Proposal(cmd.DeclareTasks(args["queue"], args["tasks"]), NO_PAYLOAD)


IMPORTS: Final[Mapping[str, MakeProposal]] = {
    "restore": _restore, "restore_answers": _restore_answers, "restore_other": _restore_other,
}  # fmt: skip
