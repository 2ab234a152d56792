"""Tells a user who is waiting for jobs why no pool is running them."""

import logging
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from ...common.errors import PenstockError
from ..common import output
from ..common.options import Options

if TYPE_CHECKING:
    from ...client import Client, Job

# Each pause before checking again why jobs are not running is this many times longer than the previous pause.
BACKOFF_FACTOR: Final = 10


@contextmanager
def explain_if_idle(client: Client, list_waiting: Callable[[], Iterable[Job]], options: Options) -> Iterator[None]:
    """While the block runs, print once on stderr why no pool takes the jobs, if that is the case.

    `list_waiting` returns some of the unfinished jobs. With --json nothing is printed, because programs parse stderr
    for errors. Unless --timeout is given, this also makes the client wait through elections, even after the block.
    """
    from ...client.jobs.idle import WARN_AFTER_S, explain_not_taken

    options.outlast_elections(client)
    stopping = threading.Event()
    log = logging.getLogger("penstock.idle")

    def report_reasons() -> None:
        """Check at growing intervals until there are reasons why no pool takes the jobs, and print them once."""
        pause_s = WARN_AFTER_S
        reasons = dict[str, None]()  # An ordered set.
        while not reasons and not stopping.wait(pause_s):
            pause_s *= BACKOFF_FACTOR
            with suppress(PenstockError):  # The thread that waits for the jobs gets the same error and reports it.
                reasons = dict.fromkeys(client._run(explain_not_taken(job.queue, job.offset)) for job in list_waiting())
                reasons.pop("", None)  # "" means that there is nothing to explain about a job.
        if not stopping.is_set():
            for reason in reasons:
                output.print_note(reason)

    if not options.json:
        threading.Thread(target=report_reasons, name="penstock-idle-jobs", daemon=True).start()
    log.disabled = True  # The client would log the same explanation a second time.
    try:
        yield
    finally:
        stopping.set()
        log.disabled = False


def find_queued_job(client: Client, queue: str, only_submitted_here: bool = False) -> Iterable[Job]:
    """Return a list with the newest job in `queue` that is waiting for a pool, or an empty list.

    With `only_submitted_here`, consider only the jobs that this client has submitted.
    """
    submitter = client._connection.name if only_submitted_here else None
    page = client.search_jobs(queue, status="queued", submitter=submitter, limit=1)
    return [client.job(row.id) for row in page.jobs]
