"""The workloads that are timed. The receiver of a value reads all of it, and a wrong value raises RuntimeError."""

import zlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from time import sleep
from typing import Any

import numpy as np
from job_systems.measure import add
from numpy.typing import NDArray

from penstock import task

MB = 1 << 20
Array = NDArray[np.int64]


@dataclass(frozen=True, slots=True)
class Runner:
    """A running system. `map` is like `Executor.map`, and `share` prepares an input that several calls will use."""

    map: Callable[..., Iterable[Any]]
    share: Callable[[Array], object] = lambda array: array
    broker: tuple[str, int] = ("", 0)  # The endpoint and the process id of a shared broker.


def ramp(start: int, mb: int) -> Array:
    """Return an array of consecutive numbers. Each case has its own starts, so that a study reuses no result."""
    return np.arange(start, start + mb * MB // 8, dtype=np.int64)


@task(queue="ramps")
def ramp_task(start: int, mb: int) -> Array:
    return ramp(start, mb)


def warm_up(start: int, mb: int) -> Array:
    sleep(0.1)  # The pause makes every worker take some of the calls.
    return ramp(start, mb)


def digest(array: Array, extra: int = 0) -> list[int]:
    """Return the size, the sum plus `extra`, and 16 evenly spaced items, which show whether the parts are in order."""
    return [array.size, int(array.sum()) + extra, *array[:: array.size // 16].tolist()]


def ramp_digest(start: int, mb: int, extra: int = 0) -> list[int]:
    """Return the digest of a ramp without creating the array."""
    items = range(start, start + mb * MB // 8)
    return [len(items), (start + items[-1]) * len(items) // 2 + extra, *items[:: len(items) // 16]]


def check(found: Iterable[object], expected: Iterable[object]) -> None:
    if list(found) != list(expected):
        raise RuntimeError("a value is wrong or missing")


def shift(array: Array) -> Array:
    array += 1
    return array


def blob(number: int) -> tuple[int, bytes, int]:
    content = bytes([number]) * (5 * MB)
    return number, content, zlib.crc32(content)


def results(runner: Runner, starts: range, mb: int) -> None:
    check(map(digest, runner.map(ramp, starts, [mb] * len(starts))), (ramp_digest(n, mb) for n in starts))


def blobs(runner: Runner) -> None:
    found = ((n, zlib.crc32(content) == crc) for n, content, crc in runner.map(blob, range(30)))
    check(found, ((n, True) for n in range(30)))


def inputs(runner: Runner) -> None:
    starts = range(1000, 1015)
    check(runner.map(digest, (ramp(n, 20) for n in starts)), (ramp_digest(n, 20) for n in starts))


def both_ways(runner: Runner) -> None:
    """Change each array in the worker and again in the client, which fails unless it arrives writable."""
    starts = range(2000, 2012)
    found = runner.map(shift, (ramp(n, 10) for n in starts))
    check((digest(shift(array)) for array in found), (ramp_digest(n + 2, 10) for n in starts))


def shared_input(runner: Runner) -> None:
    """Pass one array to 20 calls. One item changes after ten calls, so a stale copy gives a wrong sum."""
    array = ramp(3000, 20)
    for change in (0, 1):
        array[777_777] += change
        found = runner.map(digest, [runner.share(array)] * 10, range(10))
        check(found, (ramp_digest(3000, 20, extra + change) for extra in range(10)))


def tiny_calls(runner: Runner) -> None:
    check(runner.map(add, range(60_000), chunksize=2000), range(1, 60_001))


CASES: dict[str, tuple[str, Callable[[Runner], None]]] = {
    "results": ("200 results of 1 MB", lambda runner: results(runner, range(200), 1)),
    "result": ("One result of 200 MB", lambda runner: results(runner, range(1), 200)),
    "bytes": ("30 `bytes` results of 5 MB", blobs),
    "inputs": ("15 inputs of 20 MB", inputs),
    "both": ("12 arrays of 10 MB, changed and returned", both_ways),
    "shared": ("20 calls share an input of 20 MB", shared_input),
    "tiny": ("60,000 tiny calls with `chunksize`", tiny_calls),
}
