"""The callback with which a waiting job asks its worker process for help.

A running job that waits for other jobs may occupy the rank (worker slot) that they need. Worker processes set the
callback. It has a module of its own, so that they need not import the client for that.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple


class AwaitedJob(NamedTuple):
    """A job that has not started, and that may lack only a rank."""

    queue: str
    task: str | None
    needs: Mapping[str, int]  # The needs that the job itself has, as in `JobDetails`.
    is_leased: bool


# The callback returns "" if this process has lent its rank, the reason if it cannot, and None if it is not concerned.
lend_rank: Callable[[AwaitedJob], str | None] | None = None
