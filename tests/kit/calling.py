"""What the processes of a pool are made with, for tests that run them in a thread."""

from penstock.compute.protocol.pool_settings import PoolSettings
from penstock.compute.rank.calling import Calling
from penstock.compute.tasks.hooks import Hooks
from penstock.compute.tasks.saved_values import JobOrigin

SETTINGS = PoolSettings("", (), "", [], (), 1 << 20)


def plain_calling() -> Calling:
    """Return a `Calling` without hooks that logs no failures."""
    return Calling(JobOrigin(()), Hooks(), None)
