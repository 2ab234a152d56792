"""The task that the pool of the scenario runs."""

import time

from penstock import current_job, task


@task(queue="sums")
def add(numbers: list[int]) -> dict[str, int]:
    job = current_job()
    assert job is not None
    job.log("adding")
    job.progress(0.5, "half")
    time.sleep(0.02)  # A pool measures the CPU time and memory only of jobs that take more than 5 ms.
    if not numbers:
        raise ValueError("there are no numbers")
    return {"sum": sum(numbers)}
