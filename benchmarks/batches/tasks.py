"""The task that Penstock's ranks run."""

from __future__ import annotations

import os
from typing import Any

from penstock import task

from .works import WORKS, Job

WORK_VARIABLE = "BATCHES_WORK"


@task(queue="batches", batch=True, ranks="all")
def run_batch(comm: Any, jobs: list[Job]) -> list[Any]:
    return WORKS[os.environ[WORK_VARIABLE]].call(jobs)
