"""The task that Penstock's workers import."""

from penstock import task


@task(queue="add")
def add(n: int) -> int:
    return n + 1
