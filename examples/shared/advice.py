"""Keeps the broker's advice to start a pool away from the users of an application.

When a request waits for a few seconds, the client logs a warning that no pool runs it, and a timeout error has the
same advice in its hint. Here it only means that a service is being restarted, and there is no pool for you to start.
"""

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import click

import penstock

POOL = re.compile(r"\b(a|no|its|penstock) pools?\b")


def drop_pool_advice(error: penstock.PenstockError) -> None:
    """Replace the error's hint if it is about pools. The message still says what went wrong."""
    if POOL.search(error.hint):
        error.hint = "the service that handles this request is not running"


@contextmanager
def without_pool_advice() -> Iterator[None]:
    """Suppress the warning within the block, and remove the advice from an error that leaves the block."""

    def reject(_record: logging.LogRecord) -> bool:
        return False

    log = logging.getLogger("penstock.idle")
    log.addFilter(reject)
    try:
        yield
    except penstock.PenstockError as error:
        drop_pool_advice(error)
        raise
    finally:
        log.removeFilter(reject)


class Application(click.Group):
    """The command line of an application. None of its commands advises starting a pool."""

    def invoke(self, ctx: click.Context) -> Any:
        with without_pool_advice():
            return super().invoke(ctx)
