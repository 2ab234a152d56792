"""Reads the watches and the unsent notices, for `job notify --list`, `health`, `user delete` and the metrics."""

from collections import Counter
from typing import TYPE_CHECKING, Any

from ...client.connection.operations import ask
from ...client.types.job_ids import array_id
from ..common import output

if TYPE_CHECKING:
    from ...client import Client


def list_pending_notices(client: Client) -> list[dict[str, Any]]:
    """Return a row for each unsent notice and each watch.

    A watch is a user's request to be notified about a queue or some of its jobs.
    """
    rows: list[dict[str, Any]] = []
    page: dict[str, Any] = {"next": ""}
    while page["next"] is not None:
        page = client._run(ask("notices", after=page["next"]))
        rows += map(_make_row, page["items"])
    return rows


def _make_row(item: dict[str, Any]) -> dict[str, Any]:
    subject = array_id(item["queue"], item["jobs"]) if item.get("jobs") else item.get("queue") or item["subject"]
    return {
        "kind": "watch" if "queue" in item else "unsent", "about": subject, "to": item["to"], "user": item.get("user"),
        "since": output.time_of(item["since_ms"]), "problem": item["problem"], "key": item["key"],
    }  # fmt: skip


def list_delivery_problems(client: Client) -> list[str]:
    """Return a line for each destination that does not get its notices."""
    failing = [row for row in list_pending_notices(client) if row["problem"]]
    reasons = {row["to"]: row["problem"] for row in failing}
    return [
        f"Notices for {to}: {count:,} cannot be delivered: {reasons[to]} (penstock job notify --list)"
        for to, count in Counter(row["to"] for row in failing).items()
    ]
