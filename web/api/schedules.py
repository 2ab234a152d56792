"""The API routes for schedules."""

from typing import Annotated, Any, Final

from fastapi import Request

from ...client.jobs.schedules import ScheduleOptions
from ...client.jobs.written import mark_as_text
from ...client.types.info import ScheduleInfo
from ...protocol.digits import parse_exactly
from ...protocol.kinds import ListOf, Text
from ...protocol.operations import OPERATIONS
from ..access import Caller
from .answers import Api, Page, page_of
from .bodies import Once
from .jobs import JOB_OPTIONS
from .kinds import JSON_VALUE, After, Fields, Limit, Name, for_client
from .messages import Sent

api = Api("schedules")

_ADD_KINDS: Final = OPERATIONS["schedule_add"].kinds
FIELDS: Final = {
    **{name: _ADD_KINDS[name] for name in ("queue", "cron", "every_ms", "tz", "missed", "overlap")},
    **{name: kind for name, kind in JOB_OPTIONS.items() if name.removesuffix("_ms") in ScheduleOptions.__annotations__},
    "args": JSON_VALUE,
    "task": JOB_OPTIONS["task"],
    "literal": ListOf(Text(), 100, 0),
}


@api.get("/schedules")
async def list_schedules(client: Caller, limit: Limit = 100, after: After = "") -> Page[ScheduleInfo]:
    """List schedules, sorted by name."""
    return page_of(await client.schedules.list(), limit, after)


@api.get("/schedules/{name}")
async def describe_schedule(name: Name, client: Caller) -> ScheduleInfo:
    """Return a schedule, with its recent runs."""
    return await client.schedules.get(name)


@api.put("/schedules/{name}")
async def put_schedule(
    name: Name, request: Request, client: Caller, schedule: Annotated[dict[str, Any], Fields(FIELDS, ["queue"])]
) -> ScheduleInfo:
    """Create or replace a schedule.

    The broker creates a job with the arguments `args` each time the schedule is due. Give either a `cron` expression,
    which uses the time zone `tz`, or an interval `every_ms`. A placeholder for a time in `args`, such as `{date}`, is
    refused unless the list `literal` has it.
    """
    options = for_client(schedule)
    options["args"] = parse_exactly(await request.body()).get("args")  # FastAPI has read the numbers as floats.
    options = mark_as_text(options["queue"], options["args"], options)
    return await client.schedules.add(name, **options, replace=True)


@api.delete("/schedules/{name}", status_code=204)
async def remove_schedule(name: Name, client: Caller) -> None:
    """Delete a schedule. Jobs that it has already created are kept."""
    await client.schedules.remove(name)


@api.post("/schedules/{name}/pause")
async def pause_schedule(name: Name, client: Caller) -> ScheduleInfo:
    """Pause a schedule. It creates no jobs until it is resumed."""
    return await client.schedules.pause(name)


@api.post("/schedules/{name}/resume")
async def resume_schedule(name: Name, client: Caller) -> ScheduleInfo:
    """Resume a paused schedule."""
    return await client.schedules.resume(name)


@api.post("/schedules/{name}/run", status_code=201)
async def run_schedule(name: Name, client: Caller, once: Once) -> Sent:
    """Submit a schedule's job now."""
    return Sent([(await client.schedules.run(name, once=once)).id])
