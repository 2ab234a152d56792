"""The callback with which a waiting job asks its worker process for help.

A running job that waits for other jobs may occupy the rank (worker slot) that they need. Worker processes set the
callback. It has a module of its own, so that they need not import the client for that.
"""

from collections.abc import Callable

# The callback takes the queue of the other jobs, and returns whether this process has lent its rank to them.
lend_rank: Callable[[str], bool] | None = None
