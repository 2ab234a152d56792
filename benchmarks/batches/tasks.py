"""The tasks that Penstock's ranks run."""

import os
from typing import Any

from penstock import task

from .works import WORKS, Job

WORK_VARIABLE = "BATCHES_WORK"


@task(queue="without_ranks", batch=True)
def without_ranks(jobs: list[Job]) -> list[Any]:
    return WORKS[os.environ[WORK_VARIABLE]].call(jobs)


@task(queue="with_ranks", batch=True, ranks="all")
def with_ranks(comm: Any, jobs: list[Job]) -> list[Any]:
    return WORKS[os.environ[WORK_VARIABLE]].call(jobs)
