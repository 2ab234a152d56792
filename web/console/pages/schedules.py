"""The console pages for the list of schedules and for one schedule."""

import time
from datetime import datetime
from itertools import islice
from typing import Any, Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError
from starlette.datastructures import FormData

from ....client.jobs.written import mark_as_text
from ....client.types.info import ScheduleInfo
from ....client.types.job_details import mask_environment, value_of
from ....common.errors import InvalidArgument, ProtocolError
from ....common.units import duration_text
from ....protocol import values
from ....protocol.digits import restore_digits
from ....protocol.headers import COMMAND, DIGITS, FROM, TASK
from ....protocol.named_classes import keep_unknown_classes
from ..bodies import body_text, json_text
from ..copies import mark_origin, options_of, to_client_options
from ..page import Done, action, confirm, page
from ..selection import part_of
from ..view import View
from .job import read_arguments

UPCOMING: Final = 5
# What each `missed` setting does about missed runs.
MISSED: Final = {"once": "create one job in total", "all": "create one job for each", "skip": "skip them"}


@page("/schedules", "schedules.html")
async def schedules(view: View) -> dict[str, Any]:
    """Return the template values for one page of the schedules whose name or queue contains the argument `match`."""
    infos = await view.sampler.fetch_cached("schedules", view.client.schedules.list)
    search = view.arg("match").lower()
    current_page = part_of(
        [info for info in infos if search in info.name.lower() or search in info.queue.lower()], view.number("start")
    )
    return {
        "part": current_page,
        "size": len(infos),
        "when": _format_timing,
        "words": _explain_cron,
        "now_ms": time.time() * 1000,
    }


@page("/schedules/{name}", "schedule.html")
async def schedule(view: View, name: str) -> dict[str, Any]:
    """Return the template values for a schedule's page: its timing, its past and next runs, and its job's arguments."""
    info = await view.client.schedules.get(name)
    masked_body = _mask_body(info)
    return {
        "it": info,
        "when": _format_timing(info),
        "words": _explain_cron(info),
        "upcoming": _list_due_times(info),
        "body": body_text(masked_body or info.body or b"", 4000),
        "task": info.headers.get(TASK),
        # Arguments with masked environment variables cannot be edited.
        "editable": None if masked_body else _format_editable(info),
        "missed": MISSED,
        "now_ms": time.time() * 1000,
    }


def _mask_body(info: ScheduleInfo) -> bytes | None:
    """Return the body of a schedule's job with its environment variables masked, or None if it has none."""
    arguments = value_of(info.body) if info.headers.get(TASK) == COMMAND else None
    return (
        None
        if (masked_arguments := mask_environment(COMMAND, arguments)) == arguments
        else values.pack(masked_arguments)
    )


def _format_editable(info: ScheduleInfo) -> str | None:
    """Return a schedule's job arguments as JSON for editing, or None if JSON cannot represent them exactly."""
    try:
        with keep_unknown_classes():
            return json_text(restore_digits(values.unpack(info.body or b""), info.headers.get(DIGITS)))
    except ProtocolError:  # The body is not a packed value.
        return None


def _format_timing(info: ScheduleInfo) -> str:
    return f"every {duration_text(info.every_ms or 0)}" if info.cron is None else info.cron


def _explain_cron(info: ScheduleInfo) -> str:
    """Describe a cron expression in English. Return "" for intervals and for shortcuts such as @daily."""
    if info.cron is None or info.cron.startswith("@"):
        return ""
    try:
        return CronSim(info.cron, datetime(2026, 1, 1)).explain()
    except CronSimError:  # A newer broker may accept syntax that this parser does not.
        return ""


def _list_due_times(info: ScheduleInfo) -> list[int]:
    """Return a schedule's next due times as Unix timestamps in milliseconds.

    The broker reports the first time, and the later times are computed here.
    """
    if info.next_ms is None:
        return []
    if info.every_ms is not None:
        return [info.next_ms + number * info.every_ms for number in range(UPCOMING)]
    try:
        start = datetime.fromtimestamp(info.next_ms / 1000, ZoneInfo(info.tz))
        times = islice(CronSim(info.cron or "", start), UPCOMING - 1)
        return [info.next_ms, *(round(due_time.timestamp() * 1000) for due_time in times)]
    except CronSimError, ZoneInfoNotFoundError:
        return [info.next_ms]


@action("/schedules/new")
async def add(view: View, form: FormData) -> Done:
    fields = {name: str(form.get(name, "")).strip() for name in ("name", "queue", "cron", "tz", "every", "task")}
    name = fields.pop("name")
    queue = fields.pop("queue")
    options: dict[str, Any] = {key: value for key, value in fields.items() if value}
    arguments = read_arguments(form)
    await view.client.schedules.add(name, queue, arguments, **mark_as_text(queue, arguments, options))
    return Done(f"The schedule {name} was created.", then=f"/schedules/{name}")


@action("/schedules/{name}/change")
async def change(view: View, form: FormData, name: str) -> Done:
    """Update a schedule from the form. Properties that the form lacks, such as the jobs' priority, are kept."""
    info = await view.client.schedules.get(name)
    fields = {field: str(form.get(field, "")).strip() for field in ("queue", "cron", "tz", "every", "task", "missed")}
    if bool(fields["cron"]) == bool(fields["every"]):
        raise InvalidArgument("a schedule has either a cron line or an interval", "fill in one of them")

    # Start with the options of the schedule's jobs, and override them with the form. An empty field unsets an option.
    stored_options = to_client_options(options_of(info.headers, info.properties))
    options: dict[str, Any] = stored_options | {field: value or None for field, value in fields.items()}
    options |= {"tz": fields["tz"] or "UTC", "missed": fields["missed"] or "once", "overlap": "overlap" in form}

    # Use the form's arguments only if the user has edited them. Otherwise keep the stored body.
    # A job's header FROM says whether its arguments come from Python, or are text that the worker has to convert.
    # `mark_origin` marks edited arguments as text, and lets the others keep their origin.
    is_edited = "arguments" in form and str(form["arguments"]).replace("\r\n", "\n").strip() != _format_editable(info)
    if is_edited:
        options["args"] = read_arguments(form)
        options = mark_origin(fields["queue"], options["args"], is_edited, options)
    elif fields["task"] or FROM in info.headers:  # The body holds a job's arguments, so pass them on as a value.
        with keep_unknown_classes():
            options["args"] = values.unpack_marked(info.body or b"")
        options = mark_origin(fields["queue"], options["args"], is_edited, options)
    else:  # Any other body is passed on as bytes.
        options["body"] = info.body or b""

    await view.client.schedules.add(name, **options, replace=True)
    # Keep a manual pause. A schedule that paused itself resumes, since the change may have fixed the cause.
    is_paused = info.paused and not info.reason
    if is_paused:
        await view.client.schedules.pause(name)
    return Done(f"The schedule {name} was changed{', and is still paused' if is_paused else ''}.")


@action("/schedules/{name}/run")
async def run(view: View, form: FormData, name: str) -> Done:
    job = await view.client.schedules.run(name)
    return Done(f"{name} has created {job.id}.", f"/jobs/{job.id}")


@action("/schedules/{name}/pause")
async def pause(view: View, form: FormData, name: str) -> Done:
    await view.client.schedules.pause(name)
    return Done(f"{name} is paused: it creates no jobs.")


@action("/schedules/{name}/resume")
async def resume(view: View, form: FormData, name: str) -> Done:
    await view.client.schedules.resume(name)
    return Done(f"{name} creates jobs again.")


@action("/schedules/{name}/remove")
async def remove(view: View, form: FormData, name: str) -> Done:
    confirm(form, name)
    await view.client.schedules.remove(name)
    return Done(f"The schedule {name} was removed. The jobs that it created are kept.", then="/schedules")
