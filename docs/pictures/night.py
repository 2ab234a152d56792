"""The task of the study in the picture of the timeline. It has stragglers, retries and two jobs that always fail."""

import random
import time

from penstock import current_job, task


@task(queue="study", max_failures=2)
def simulate(index: int) -> float:
    time.sleep({150: 5, 371: 7}.get(index, random.Random(index).lognormvariate(-1.3, 0.5)))
    if index in (77, 240) or (index % 61 == 5 and not current_job().failures):
        raise ValueError(f"diverged at step {index * 3}")
    return 1.0
