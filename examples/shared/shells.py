"""Helpers for interactive programs.

The Penstock client logs what it is waiting for, including addresses, which would only confuse their users.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Timer

import click

SLOW_S = 4.0  # Seconds before `patience` prints its message. A login alone takes half a second of CPU time.


@contextmanager
def silent_client() -> Iterator[None]:
    """Suppress the Penstock client's log messages within the block."""
    log = logging.getLogger("penstock")
    before = log.level
    log.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        log.setLevel(before)


@contextmanager
def patience(text: str) -> Iterator[None]:
    """Print `text` if the block takes longer than SLOW_S seconds."""
    timer = Timer(SLOW_S, click.echo, [text], {"err": True})
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
