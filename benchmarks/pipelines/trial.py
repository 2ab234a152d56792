"""Runs the graphs on one system, and prints their seconds as JSON. A wrong result raises RuntimeError."""

import json
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from operator import add
from time import perf_counter
from typing import Any

import numpy as np
from job_systems.measure import WORKERS

import penstock

Submit = Callable[..., Any]


def tree(submit: Submit, count: int) -> bool:
    """Add the numbers below `count` in pairs, and then the sums in pairs."""
    level: list[Any] = [*range(count)]
    while len(level) > 1:
        level = [
            submit(add, *level[at : at + 2]) if at + 1 < len(level) else level[at] for at in range(0, len(level), 2)
        ]
    return bool(level[0].result() == sum(range(count)))


def chain(submit: Submit, count: int) -> bool:
    value: Any = 0
    for _ in range(count):
        value = submit(add, value, 1)
    return bool(value.result() == count)


def arrays(submit: Submit, steps: int) -> bool:
    """Run four chains, in which each call adds 1 to an array of 20 MB."""
    size, sums = (20 << 20) // 8, []
    for start in range(4):
        array = submit(np.full, size, float(start))
        for _ in range(steps):
            array = submit(add, array, 1)
        sums.append(submit(np.sum, array))
    return [each.result() for each in sums] == [size * (start + steps) for start in range(4)]


def wide(submit: Submit, count: int) -> float:
    """Return the seconds that one call takes, from `submit` to its result, if it has `count` finished parents."""
    parents = [submit(abs, number) for number in range(count)]
    first = submit(len, parents)  # This keeps the results of the parents in the broker.
    first.result()
    began_s = perf_counter()
    if submit(sum, parents).result() != sum(range(count)):
        raise RuntimeError("the sum is wrong")
    return perf_counter() - began_s


GRAPHS: dict[str, tuple[str, Callable[[Submit, int], bool], int]] = {
    "tree": ("A tree that adds 10,000 numbers", tree, 10_000),
    "chain": ("A chain of 500 calls", chain, 500),
    "arrays": ("Four chains of ten arrays of 20 MB", arrays, 10),
}


def measure(system: str, scale: float) -> dict[str, float]:
    with ExitStack() as stack:
        if system == "dask":
            from job_systems.dask_cluster import dask_client

            submit: Submit = partial(stack.enter_context(dask_client()).submit, pure=False)
        else:
            submit = stack.enter_context(penstock.Executor.local(max_workers=WORKERS)).submit
        arrays(submit, 1)
        found = {}
        for name, (_, graph, size) in GRAPHS.items():
            began_s = perf_counter()
            if not graph(submit, max(2, int(size * scale))):
                raise RuntimeError(f"the result of {name} is wrong")
            found[name] = perf_counter() - began_s
        if system != "dask":
            found |= {"narrow": wide(submit, int(10_000 * scale)), "wide": wide(submit, int(100_000 * scale))}
    return found


if __name__ == "__main__":
    sys.stdout.write(f"\n{json.dumps(measure(sys.argv[1], float(sys.argv[2])))}\n")
