"""Keeps the settings for your own broker away from an application, which has a broker of its own."""

import os
from collections.abc import Iterator
from contextlib import contextmanager

# Every option of `penstock` has an environment variable, so it is easier to list the harmless variables, which do not
# select or configure a broker.
KEPT = frozenset({"PENSTOCK_TRACING", "PENSTOCK_STATE_DIR"})


@contextmanager
def without_penstock_variables() -> Iterator[None]:
    """Hide the PENSTOCK_* variables from this process, and from the processes that it starts, within the block."""
    names = [name for name in os.environ if name.startswith("PENSTOCK_") and name not in KEPT]
    hidden = {name: os.environ.pop(name) for name in names}
    try:
        yield
    finally:
        os.environ.update(hidden)
