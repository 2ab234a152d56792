"""The console page that shows the broker's nodes."""

from typing import Any

from starlette.datastructures import FormData

from ....client.alerts import LOW_DISK_BYTES
from ....client.types.cluster_info import ClusterInfo
from ....client.types.histogram import Histogram
from ....common.errors import PenstockError, PermissionDenied
from ....protocol.access import EVERYTHING, SEE
from ..page import Done, action, confirm, page
from ..templates import counted
from ..view import View
from .overview import cluster_of


@page("/cluster", "cluster.html")
async def cluster(view: View) -> dict[str, Any]:
    """Return the template values for the page of nodes. Raise PermissionDenied if the user may not see the nodes."""
    info = await cluster_of(view)
    if info is None:
        hint = view.identity._explain_denial(SEE, EVERYTHING, "ask an admin for the role monitor")
        raise PermissionDenied("you may not see the nodes", hint)
    status = await view.sampler.fetch_cached("status", view.client.status)
    return {
        "info": info,
        "status": status,
        "commits": Histogram.from_body(status["commit_seconds"]),
        "verdict": _assess_majority(info),
        "low_room": LOW_DISK_BYTES,
    }


def _assess_majority(info: ClusterInfo) -> tuple[str, str]:
    """Return a sentence on how many more nodes can fail, and its severity: "quiet", "good", "warn" or "bad"."""
    # `spare` is how many more voters can fail before the majority is lost. It is negative if that has happened.
    voters, answering, spare = info.majority
    if voters == 1:
        return "Single node: while it is down, clients cannot publish or receive.", "quiet"
    summary = f"{answering} of {voters} voters answer."
    if spare < 0:
        return f"{summary} That is not a majority: nothing can be confirmed until another node is back.", "bad"
    if spare == 0:
        return f"{summary} If one more node fails, all writes stop.", "bad"
    severity = "good" if answering == voters else "warn"
    return f"{summary} The broker can survive the loss of {spare} more.", severity


@action("/cluster/{node:int}/transfer")
async def transfer(view: View, form: FormData, node: int) -> Done:
    primary = await view.client.cluster_transfer(node)
    if primary != node:
        raise PenstockError(
            f"node {node} has not taken over: node {primary} is the primary", "check that it is running"
        )
    return Done(f"Node {node} is the primary now.")


@action("/cluster/{node:int}/remove")
async def remove(view: View, form: FormData, node: int) -> Done:
    confirm(form, f"node {node}")
    await view.client.cluster_remove(node)
    return Done(f"Node {node} was removed permanently.")


@action("/cluster/snapshot")
async def snapshot(view: View, form: FormData) -> Done:
    checkpoint = await view.client.snapshot_node()
    entries = counted(checkpoint.entries, "log entry was", "log entries were")
    return Done(f"Node {checkpoint.node} has written a checkpoint, and {entries} deleted.")
