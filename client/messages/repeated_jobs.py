"""Tells whether the code that sends a message belongs to a job that has run before, and so may repeat its sends."""

import os
from collections.abc import Callable

# Returns whether the calling code may belong to a task whose job has run before. A process that runs jobs replaces it.
is_in_repeated_task: Callable[[], bool] = bool


def is_in_repeated_job() -> bool:
    """Return whether the calling code may belong to a task or a command whose job has run before."""
    first_id = os.environ.get("PENSTOCK_JOB_KEY", "").partition("@")[0]
    is_retry = first_id != os.environ.get("PENSTOCK_JOB_ID", "")
    return is_retry or os.environ.get("PENSTOCK_JOB_ATTEMPT", "1") != "1" or is_in_repeated_task()
