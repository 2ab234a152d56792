"""Tasks with `reuse`. They are outside all packages, because a fingerprint parses the whole package of its task."""

from penstock import task

FACTOR = 2


@task(queue="reused", reuse="30d", max_failures=1)
def price(sigma, seed=0):
    if sigma == "bad":
        raise ValueError(sigma)
    return [sigma] * FACTOR


@task(queue="reused-by-version", reuse=True, version="1")
def versioned(x):
    return x * FACTOR
