"""Plays the life of a schedule on the test broker, beside the model."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from zoneinfo import ZoneInfo

from penstock.testing import Broker

from .plan import DAYS, HOURS, MINUTES, WEEKDAYS, Plan

MINUTE = timedelta(minutes=1)


def matches(line: str, wall: datetime) -> bool:
    minute, hour, day, _, weekday = line.split()
    days = wall.day in DAYS[day], wall.isoweekday() % 7 in WEEKDAYS[weekday]
    return wall.minute in MINUTES[minute] and wall.hour in HOURS[hour] and (all if "*" in (day, weekday) else any)(days)


def list_due_times(plan: Plan, end: datetime, catches_up: bool) -> Iterator[datetime]:
    """Yield the due times. A fixed time runs once, if need be right after a gap. A star follows the wall clock.

    The manual leaves open whether a line with a star `catches_up` on a time in a gap.
    """
    if plan.every_hours:
        yield from (plan.start + timedelta(hours=plan.every_hours * count) for count in range(1, 200))
        return
    zone, is_fixed = ZoneInfo(plan.tz), not any(field.startswith("*") for field in plan.cron.split()[:2])
    at = plan.start.replace(second=0)
    while (at := at + MINUTE) <= end:
        before, wall = (moment.astimezone(zone).replace(tzinfo=None) for moment in (at - MINUTE, at))
        passed = [before + (count + 1) * MINUTE for count in range((wall - before) // MINUTE)]
        is_due = not wall.fold and any(matches(plan.cron, it) for it in passed)
        if is_due if is_fixed else matches(plan.cron, wall) or (is_due and catches_up):
            yield at


def play(plan: Plan) -> dict[str, list[str]]:
    """Play a plan, and return the first violation of the law."""
    return _play(plan, catches_up=False) and _play(plan, catches_up=True)


def _play(plan: Plan, catches_up: bool) -> dict[str, list[str]]:
    times = [*list_due_times(plan, plan.start + sum(minutes for _, minutes in plan.steps) * MINUTE, catches_up)]
    with Broker(start=plan.start) as broker:
        client, version = broker.connect(), 0
        client.create_queue("q")
        client.schedules.add("s", "q", {"version": version}, **plan.options)
        for number, (event, minutes) in enumerate(plan.steps):
            right = [it for it in times if broker.now < it <= broker.now + minutes * MINUTE]
            version += "edit" in event
            deploy = partial(client.schedules.add, "s", "q", {"version": version}, replace=True, **plan.options)
            _live(broker, client, event, minutes, deploy)
            if event in ("down", "pause", "edit_in_pause"):
                recent = [it for it in right[-1:] if broker.now - it <= MINUTE]
                right = {"all": right, "once": right[-1:], "skip": recent}[plan.missed]
            right = right if plan.overlap else right[:1]  # The jobs stay unfinished until the end of the step.
            dues_ms = [message.all_headers["penstock-due"] for message in client.peek("q", limit=1000)]
            seen = [datetime.fromtimestamp(due_ms / 1000, UTC) for due_ms in dues_ms]
            client.purge("q")
            if seen != right:
                return {"times": [f"step {number} has {[*map(str, seen)]}, not {[*map(str, right)]}"]}
    return {}


def _live(broker: Broker, client, event: str, minutes: int, deploy) -> None:
    if event in ("deploy", "edit"):
        deploy()
    elif event == "down":
        broker.crash()
    elif event == "restart":
        broker.crash_primary()
    elif "pause" in event:
        client.schedules.pause("s")
    broker.advance(minutes * MINUTE)
    if event == "edit_in_pause":
        deploy()
    if event == "down":
        broker.restart()
    elif "pause" in event:
        client.schedules.resume("s")
    broker.advance(0)
