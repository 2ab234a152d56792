"""The callback with which a waiting job asks its worker process for help.

A running job that waits for other jobs may occupy the rank (worker slot) that they need. Worker processes set the
callback. It has a module of its own, so that they need not import the client for that.
"""

from collections.abc import Callable

# The callback takes the queue and the task of another job, and whether that job asks for MPI ranks. It returns "" if
# this process has lent its rank, the reason if it cannot, and None if the job belongs to other pools.
lend_rank: Callable[[str, str | None, bool], str | None] | None = None
