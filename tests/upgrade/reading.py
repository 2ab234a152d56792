"""Reads everything that a client can see of a node, as JSON. It uses what every release offers."""

import dataclasses
from collections.abc import Mapping
from typing import Any

import penstock

PASSING = {"oldest_ms", "age_ms"}  # they grow from one moment to the next


def read_everything(client: Any) -> dict[str, Any]:
    """What there is, by name."""
    seen: dict[str, Any] = {}
    for queue in client.list_queues():
        seen[f"queue {queue.name}"] = plain(queue)
        seen[f"next of {queue.name}"] = [_message(each) for each in client.peek(queue.name, 1000)]
        for offset in range(queue.next):
            job = client.job(f"{queue.name}/{offset}")
            seen[f"job {job.id}"] = _job(job)
    for topic in client.list_topics():
        seen[f"topic {topic.name}"] = plain(topic)
        seen[f"messages of {topic.name}"] = [_message(each) for each in client.replay(topic.name)]
        for group in topic.groups:
            seen[f"next of {topic.name}/{group.name}"] = [
                _message(each) for each in client.peek(topic.name, 1000, group.name)
            ]
    for schedule in client.schedules.list():
        seen[f"schedule {schedule.name}"] = plain(client.schedules.get(schedule.name))
    if hasattr(client, "list_tables"):
        for table in client.list_tables():
            seen[f"table {table.name}"] = plain(table)
            if not table.name.startswith("penstock."):  # the broker's own
                seen[f"rows of {table.name}"] = [plain(row) for row in client.table(table.name).scan()]
        seen["answer of transaction 1"] = plain(client.answered("transaction 1"))
    return seen


def read_users(client: Any) -> dict[str, Any]:
    """What an admin sees of users."""
    return {
        "users": plain(client.users.list()),
        "roles": plain(client.users.roles()),
        "tokens": plain(client.users.tokens()),
        "audit": [plain(record) for record in client.audit()],
    }


def plain(value: Any) -> Any:
    """`value` as JSON has it."""
    if dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    elif hasattr(value, "_asdict"):
        value = value._asdict()
    if isinstance(value, Mapping):
        return {str(name): plain(item) for name, item in value.items() if name not in PASSING}
    if isinstance(value, (list, tuple, set, frozenset)):
        return [plain(item) for item in value]
    if isinstance(value, bytes):
        return {"bytes": value.decode("latin-1")}
    return value if isinstance(value, (int, float, str, type(None))) else repr(value)


def _job(job: Any) -> dict[str, Any]:
    """All that is known of a job, with its result and what it has saved."""
    try:
        details = plain(job.describe())
    except penstock.NotFound:
        return {"status": "unknown"}
    found = {**details, "status by itself": job.status()}
    if details["status"] in {"done", "dead", "cancelled", "expired"}:
        try:
            found["result"] = plain(job.result(timeout=30))
        except penstock.PenstockError as fault:
            found["result"] = f"{type(fault).__name__}: {fault.message}"
    for name in details.get("saved") or ():
        found[f"saved {name}"] = plain(job.saved(name))
    return found


def _message(message: Any) -> dict[str, Any]:
    names = ("id", "body", "all_headers", "attempt", "failures", "timestamp")
    return {name: plain(getattr(message, name)) for name in names}
