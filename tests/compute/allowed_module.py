"""A module whose functions a pool may run. What it imports must not become callable with it."""

import os
import subprocess
from os import system
from typing import Any

import penstock
from penstock.compute.tasks.task import task

shell = subprocess.run
alias = system


def swap(pair: tuple[Any, Any], times: int = 1) -> tuple[Any, Any]:
    return pair if times % 2 == 0 else (pair[1], pair[0])


def fail(message: str) -> None:
    raise LookupError(message, len(message))


def nested(levels: int) -> int:
    """Each level waits for the next one."""
    if not levels:
        return 0
    with penstock.Executor() as executor:
        below: int = executor.submit(nested, levels - 1).result()
        return below + 1


class Model:
    rate = 2

    @classmethod
    def grow(cls, x: float) -> float:
        return cls.rate * x

    @staticmethod
    def shrink(x: float) -> float:
        return x / 2


class Shell(subprocess.Popen):  # type: ignore[type-arg]
    """Its constructor is that of another module."""


@task
def square(x: float) -> float:
    return x * x


folder = os.getcwd
