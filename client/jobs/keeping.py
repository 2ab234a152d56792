"""Asks the broker to keep the results of an array together, and tells the user about results that are missing."""

import logging
import os
import shlex
from collections.abc import Iterable, Mapping

from ...common.errors import PenstockError
from ...common.suggestions import LOOKED_AT
from ...protocol.job_status import JobStatus
from ...protocol.limits import ARRAY_RANGES_MAX
from ..connection.base_connection import BaseConnection
from ..connection.steps import Steps
from ..session.request import Request
from ..types.job_ids import Span, merge_spans

log = logging.getLogger("penstock")


def keep_together(queue: str, spans: Iterable[Span]) -> Steps[None]:
    """Tell the broker that these submitted jobs form one array, so that it keeps their results until all finish.

    Nothing happens for a single job. A failure is only logged, because an error might make the caller submit the jobs
    again.
    """
    jobs = merge_spans(spans)
    args = dict[str, object](queue=queue)
    if sum(count for _, count in jobs) < 2:
        return
    try:
        for start in range(0, len(jobs), ARRAY_RANGES_MAX):
            reply = yield Request("job_keep", {**args, "jobs": jobs[start : start + ARRAY_RANGES_MAX]})
            args["array"] = reply.body["array"]  # Further requests add their jobs to the same array.
    except PenstockError as error:
        log.warning("the jobs were submitted to %s, but results may expire before the last job ends: %s", queue, error)


def stop_after(queue: str, spans: Iterable[Span], max_dead: int) -> Steps[None]:
    """Ask the broker to cancel the rest of these stored jobs once `max_dead` of them are dead."""
    jobs = merge_spans(spans)
    args = dict[str, object](queue=queue, max_dead=max_dead)
    for start in range(0, len(jobs), ARRAY_RANGES_MAX):
        args["array"] = (yield Request("job_keep", {**args, "jobs": jobs[start : start + ARRAY_RANGES_MAX]})).body[
            "array"
        ]


def describe_missing_results(
    connection: BaseConnection, queue: str, missing: Mapping[str, int], total: int, why_gone: str | None = None
) -> str:
    """Return a warning about the jobs without a result, given their number by status, or "" if there are none.

    `why_gone` says why the broker no longer has the outcomes of some of these jobs.
    """
    if not (missing_count := sum(missing.values())):
        return ""
    # A job that is done but has no result was acked by a plain consumer.
    statuses = ", ".join(
        f"{count:,} {'acked' if status == JobStatus.DONE else status}" for status, count in missing.items()
    )
    text = f"{missing_count:,} of {total:,} jobs {'has' if missing_count == 1 else 'have'} no result: {statuses}"

    # Add advice, if there is any. A study is a directory in which an executor keeps its calls and their results.
    if study := _find_study(connection, queue):
        return f"{text}. For one row for each call of the latest run: penstock study results {shlex.quote(study)}"
    return text if why_gone is None else f"{text}. An outcome is no longer kept: {why_gone}"


def _find_study(connection: BaseConnection, queue: str) -> str | None:
    """Return the directory of the study that `penstock look` is showing, if the study's calls are in this queue.

    A study is a directory in which an executor keeps its calls and their results. Return None in any other case.
    """
    directory = os.environ.get(LOOKED_AT)
    # In the shell of `penstock look`, a program may still connect to another broker.
    if not directory or connection.session.endpoint != os.environ.get("PENSTOCK_ENDPOINT"):
        return None

    from ...sources.own_files import OWN  # Imported late to keep startup fast.
    from .commands import COMMANDS_QUEUE
    from .functions import FUNCTIONS_QUEUE

    is_study = os.path.isdir(os.path.join(directory, OWN))  # Penstock keeps its own files in this subdirectory.
    return directory if is_study and queue in (FUNCTIONS_QUEUE, COMMANDS_QUEUE) else None


def suggest_longer_ttl(queue: str, ttl_ms: int = 0) -> str:
    """Return a command that makes a queue keep its results for longer than `ttl_ms`."""
    return f"penstock queue configure {queue} --result-ttl {max(30, 2 * ttl_ms // 86_400_000)}d"
