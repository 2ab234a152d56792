"""For programs at which people sit. The client of the broker logs what it waits for, with addresses: that is not for
them."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Timer

import click

SLOW_S = 4.0  # a login takes half a second of computing


@contextmanager
def silent_client() -> Iterator[None]:
    """The client logs nothing here."""
    log = logging.getLogger("penstock")
    before = log.level
    log.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        log.setLevel(before)


@contextmanager
def patience(text: str) -> Iterator[None]:
    """Say this if it takes longer than people expect."""
    timer = Timer(SLOW_S, click.echo, [text], {"err": True})
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
