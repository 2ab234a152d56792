"""Builds the commands with which users ask to be told about jobs, and lists the watches and unsent notices.

A *watch* is a request to send a *notice* to a destination, such as an email address, when some jobs have finished or a
queue has dead jobs. Watches and unsent notices are rows of the table NOTICES, with keys that start with WATCHES and
OUTBOX.
"""

import hashlib
from collections.abc import Collection
from itertools import islice
from typing import Any, Final

from msgpack import packb, unpackb

from ...common.errors import LimitReached, NotFound, TooLarge
from ...peers import commands as cmd
from ...protocol.access import SEE
from ...protocol.notices import NOTICES, OUTBOX, RANGES_MAX, TRIED, WATCHES, check_destination
from ...protocol.wire import pack_payload
from ..state.access import Caller
from ..state.job_status import job_queue
from ..state.state import State
from .permissions import only_visible_user
from .proposals import NO_PAYLOAD, Args, Proposal

USER_WATCHES_MAX: Final = 1_000
ROWS_MAX: Final = 20_000  # The most watches and unsent notices of all users together.
LIST_WORK: Final = 8_000  # The most work for one page of the list, in the units of `State.work`.
LATE_MS: Final = 600_000  # A notice that is still unsent after this time has a problem, even if no attempt has failed.


def watch(state: State, args: Args, user: int, destinations: Collection[str]) -> Proposal:
    """Build the command that adds or removes a watch. Without `jobs`, the watch is for the dead jobs of the queue."""
    queue = job_queue(state, args["queue"])
    jobs = args.get("jobs")
    destination = args["to"]
    prefix = f"{WATCHES}{user if jobs else 'queues'}/"  # Anyone who manages a queue may remove the queue's watch.
    # The same request always gives the same key, so that `off` can find the watch.
    key = f"{prefix}{destination}/{hashlib.sha256(packb([queue.id, jobs])).hexdigest()[:32]}"
    table = state.tables.get(NOTICES)

    if args["off"]:
        if table is None or table.get_stored(key) is None:
            raise NotFound(
                f"{destination} is not waiting for notices about {'these jobs' if jobs else queue.name}",
                "give the same names as before; once the jobs have ended, their notice can no longer be stopped",
            )
        return Proposal(cmd.SetWatch(key, False), NO_PAYLOAD)

    check_destination(destination, destinations)
    if jobs and len(jobs) > RANGES_MAX:
        raise TooLarge(f"jobs has {len(jobs)} ranges", f"give at most {RANGES_MAX}")
    # Each range is (first, count), so its sum is its end.
    if jobs and (end := max(map(sum, jobs))) > queue.next:
        raise NotFound(f"job {queue.name}/{end - 1} does not exist", "submit the jobs first")
    # The limits apply only to a new watch.
    if table is not None and table.get_stored(key) is None:
        watch_count = sum(1 for _ in islice(table.scan(prefix, ""), USER_WATCHES_MAX))
        if watch_count >= USER_WATCHES_MAX or table.rows >= ROWS_MAX:
            raise LimitReached(
                f"{watch_count if watch_count >= USER_WATCHES_MAX else table.rows} notices are still pending",
                "ask for one notice about a whole range of jobs, and look at `penstock job notify --list`",
            )

    value: dict[str, Any] = {
        "queue": queue.name,
        "id": queue.id,
        "to": destination,
        "asked_ms": state.clock.at(state.stamp_ms),
    }
    # A watch for dead jobs starts from the queue's current number of dead jobs.
    value |= {"jobs": jobs} if jobs else {"dead": queue.groups[""].dead}
    return Proposal(cmd.SetWatch(key, True), pack_payload([packb(value)]))


def list_notices(
    state: State, after: str, now_ms: int, caller: Caller | None, destinations: Collection[str]
) -> dict[str, Any]:
    """Return a page of the unsent notices and the watches that the caller may see, each with its problem, if any.

    The node finds the problems itself, because a node without destinations runs no sender that could report them.
    """
    items: list[dict[str, Any]] = []
    work_max = state.work + LIST_WORK
    table = state.tables.get(NOTICES)
    may_see_all = caller is None or SEE in caller.on("*")

    for key, row in () if table is None else table.scan("", after):
        state.work += 8 + len(row.value) // 32  # Charge a fixed cost per row, plus the cost of unpacking it.
        item = None
        if key.startswith(WATCHES):
            item = _describe_watch(state, key, unpackb(row.value), None if may_see_all else caller)
        elif key.startswith(OUTBOX) and may_see_all:
            item = _describe_notice(state, unpackb(row.value), now_ms)
        if item is not None:
            if item["to"] not in destinations:
                item["problem"] = f"the node's configuration has no [notify.{item['to']}]"
            items.append({"key": key, **item})
        if state.work > work_max:
            return {"items": items, "next": key}
    return {"items": items, "next": None}


def _describe_watch(state: State, key: str, value: Args, caller: Caller | None) -> dict[str, Any] | None:
    owner = key.split("/")[1]
    if caller is not None and only_visible_user(caller, value["queue"]) is not None and owner != str(caller.user):
        return None
    user = state.access.users.get(int(owner)) if owner.isdecimal() else None
    fields = {name: value.get(name) for name in ("to", "queue", "jobs")}
    return fields | {"user": user and user.name, "since_ms": value["asked_ms"], "problem": None}


def _describe_notice(state: State, value: list[Any], now_ms: int) -> dict[str, Any]:
    """Describe an unsent notice, given its row. `problem` is the errors of its recipients, a delay, or None."""
    id, destination, subject, _, written_s = value
    # The row under TRIED maps each recipient to the error of the attempt to send the notice, if any.
    attempts_row = state.tables[NOTICES].get_stored(TRIED + id)
    since_ms = round(1000 * written_s)
    # Join the errors into one text. Recipients without an error are left out.
    errors = {} if attempts_row is None else unpackb(attempts_row.value)
    problem = "; ".join(f"{recipient}: {error}" if recipient else error for recipient, error in errors.items() if error)
    state.work += len(problem) // 32  # Long error messages count towards the work limit of the page.
    if not problem and state.clock.at(now_ms) > since_ms + LATE_MS:
        problem = "the sender is behind or is not running; see the broker's log"
    return {"to": destination, "subject": subject, "since_ms": since_ms, "problem": problem or None}
