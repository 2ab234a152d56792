"""The exception for a call whose process was lost. Import this module late, because its base class is a slow import."""

from concurrent.futures.process import BrokenProcessPool

from ...common.errors import JobFailed
from ...common.moved import keep_stored_names


class ProcessLost(JobFailed, BrokenProcessPool):
    """A failed job that code written for `ProcessPoolExecutor` also catches."""

    @property
    def code(self) -> str:
        return JobFailed.__name__


keep_stored_names(__name__)
