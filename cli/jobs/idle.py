"""Tells somebody who waits for jobs why nothing happens: no pool runs them."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from ...peers.errors import PenstockError
from ..common import output
from ..common.options import Options

if TYPE_CHECKING:
    from ...client import Client, Job

LOOK_AGAIN: Final = 10  # each look comes this many times later than the one before: a pool may also leave


@contextmanager
def told_if_idle(client: Client, waiting: Callable[[], Iterable[Job]], options: Options) -> Iterator[None]:
    """While the context lasts, say once on stderr why no pool takes the jobs, if that is so. `waiting`: some that have
    not ended. With --json, say nothing: programs read the error there."""
    from ...client.jobs.idle import PATIENCE_S, why_not_taken

    stopping, log = threading.Event(), logging.getLogger("penstock.idle")

    def look() -> None:
        pause_s, reasons = PATIENCE_S, dict[str, None]()
        while not reasons and not stopping.wait(pause_s):
            pause_s *= LOOK_AGAIN
            with suppress(PenstockError):  # whoever waits for the jobs gets the same error
                reasons = dict.fromkeys(client._run(why_not_taken(job.queue, job.offset)) for job in waiting())
                reasons.pop("", None)
        if not stopping.is_set():
            for why in reasons:
                output.note(why)

    if not options.json:
        threading.Thread(target=look, name="penstock-idle-jobs", daemon=True).start()
    log.disabled = True  # the client would say the same
    try:
        yield
    finally:
        stopping.set()
        log.disabled = False


def queued(client: Client, queue: str, own: bool = False) -> Iterable[Job]:
    """The latest job of a queue that waits for a pool, if there is one. `own`: that this client has submitted."""
    submitter = client._connection.name if own else None
    found = client.search_jobs(queue, status="queued", submitter=submitter, limit=1)
    return [client.job(row.id) for row in found.jobs]
