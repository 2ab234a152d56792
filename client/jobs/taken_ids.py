"""Checks that the job that has an id or a key of `once` belongs to the same task as the job that repeats it."""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import Any

from ...common.errors import AlreadyExists, InvalidArgument, PermissionDenied
from ...protocol.bundles import SCRIPT_MODULE
from ...protocol.headers import BUNDLED, COMMAND, TARGET, TASK, pool_option, without_suffix
from ...protocol.job_status import UNFINISHED
from ...protocol.limits import ITEMS_MAX
from ..connection.steps import AllOf, Steps
from ..session.request import Request


def check_same_task(
    queue: str, header: Mapping[str, Any] | None, ids: Sequence[str], offsets: Sequence[int | None],
    only_unfinished: bool = False,
) -> Steps[None]:  # fmt: skip
    """Raise AlreadyExists if an existing job belongs to another task than the new jobs, which have this `header`.

    `offsets` has the existing job for each of the `ids`, or None. A job that names no task may belong to any task, and
    so may a job that the broker has forgotten. With `only_unfinished`, finished jobs do not count.
    """
    task = _name_task(header.get(TASK), header) if header else None
    if not task:
        return

    id_by_offset = {offset: id for id, offset in zip(ids, offsets, strict=True) if offset is not None}
    for offset, other_task in (yield from _fetch_tasks(queue, sorted(id_by_offset), only_unfinished)).items():
        if other_task and not _is_same_task(task, other_task):
            id = id_by_offset[offset]
            raise AlreadyExists(
                f"the id {id!r} is taken by job {queue}/{offset}, whose task is {other_task} and not {task}",
                f"the tasks of a queue share its ids, so put the task into the id, as in {f'{task}-{id}'!r}",
                f"{queue}/{offset}",
            )


def check_same_task_of_key(queue: str, header: Mapping[str, Any] | None, offset: int) -> Steps[None]:
    """Raise InvalidArgument if a repeated `once` has returned a job of another task than the one in `header`."""
    task = _name_task(header.get(TASK), header) if header else None
    if not task:
        return

    try:
        other_task = (yield from _fetch_tasks(queue, [offset], only_unfinished=False)).get(offset)
    except PermissionDenied:  # A user who may only push must still be able to repeat a submission.
        return
    if other_task and not _is_same_task(task, other_task):
        raise InvalidArgument(
            f"this key of once has submitted job {queue}/{offset}, whose task is {other_task} and not {task}",
            f"give each job its own key, such as {task}-17",
        )


def _fetch_tasks(queue: str, offsets: Sequence[int], only_unfinished: bool) -> Steps[dict[int, str | None]]:
    """Return the name of the task of each job that the broker still knows. `offsets` must be sorted."""
    wanted = {*offsets}
    tasks: dict[int, str | None] = {}
    # The jobs are usually neighbours, so one page of the queue's jobs describes many of them.
    position = -1  # the last offset that the pages have covered
    for index, offset in enumerate(offsets):
        while position < offset:
            limit = bisect_left(offsets, offset + ITEMS_MAX) - index  # Scattered jobs get short pages.
            after = max(position, offset - 1)
            page = (yield Request("jobs", {"queue": queue, "order": "oldest", "after": after, "limit": limit})).body
            jobs = [job for job in page["jobs"] if not only_unfinished or job["status"] in UNFINISHED]
            tasks |= {job["offset"]: job.get("task") for job in jobs if job["offset"] in wanted}
            position = page["next"] if page["more"] else offsets[-1]

    # A job with a bundle names its task only in a header.
    bundled = [offset for offset, task in tasks.items() if without_suffix(task) == BUNDLED]
    requests = [Request("job_info", {"queue": queue, "offset": offset}) for offset in bundled]
    if requests:
        yield AllOf(requests)
    for offset, request in zip(bundled, requests, strict=True):
        tasks[offset] = _name_task(BUNDLED, request.body["headers"])
    return tasks


def _name_task(task: str | None, headers: Mapping[str, Any]) -> str | None:
    """Return the name of the user's task for a job with this header TASK, or None if it is unknown."""
    if without_suffix(task) == BUNDLED:
        # A task of a script is the same task when another program imports that script.
        return str(headers.get(TARGET, "")).removeprefix(f"{SCRIPT_MODULE}:").replace(":", ".") or None
    return task


def _is_same_task(first: str, second: str) -> bool:
    """Return whether two names can mean one task. A name may start with the task's module."""
    # The built-in task of a function depends on how the function is sent, and on the version of Python.
    if pool_option(first) and pool_option(second):
        return (first == COMMAND) == (second == COMMAND)
    return first == second or first.endswith(f".{second}") or second.endswith(f".{first}")
