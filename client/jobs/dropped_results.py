"""Says why a queue no longer has a result, and which option keeps more."""

from collections.abc import Mapping
from typing import Any

from ...common.errors import NotFound, PermissionDenied
from ...common.units import duration_text, moment_text, size_text
from ...protocol.queue_options import BY_DISK, KEEP_RESULTS
from ..connection.steps import Steps
from ..session.request import Request
from .keeping import suggest_longer_ttl


def explain_dropped(queue: str) -> Steps[str | None]:
    """Return why a finished job of this queue has no outcome, or None if the broker does not tell."""
    try:
        info = (yield Request("describe", {"name": queue})).body
    except NotFound, PermissionDenied:  # The queue was just deleted, or the user may only read their own jobs.
        return None
    return _describe_rule(queue, info["options"], info.get("dropped_results"))


def _describe_rule(queue: str, options: Mapping[str, Any], dropped: Mapping[str, Any] | None) -> str:
    size = options.get(KEEP_RESULTS)
    if size is None:
        ttl_ms = options["result_ttl_ms"]
        return (
            f"it was forgotten or purged, or is older than the queue's result_ttl of {duration_text(ttl_ms)}. "
            f"To keep future results longer: {suggest_longer_ttl(queue, ttl_ms)}"
        )
    if dropped is None:
        return "it was forgotten or purged, or expired before the queue had the option keep_results"

    what = f"the queue has dropped the results up to {moment_text(dropped['until_ms'])}"
    if dropped["cause"] == BY_DISK:
        return (
            f"{what}, because the broker's disk ran short. Free some of it, or give a larger [storage] map_size. "
            f"To keep future results in any case: {suggest_longer_ttl(queue)}"
        )
    return (
        f"{what}, because it keeps only {size_text(size)} of older results. "
        f"To keep more: penstock queue configure {queue} --keep-results {max(1, 4 * size >> 30)}GiB"
    )
