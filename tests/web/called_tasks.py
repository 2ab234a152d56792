"""The tasks that the tests of HTTP calls run."""

import os
from pathlib import Path

import numpy as np
from kit.waiting import wait_until

from penstock import InvalidArgument, task


def check(text: str):
    if not text:
        raise ValueError("the text is empty")


@task(batch=32, validate=check)
def measure(jobs):
    texts = [job["text"] for job in jobs]
    if "boom" in texts:
        raise RuntimeError("a private detail")
    if "rude" in texts:
        raise InvalidArgument("the text is rude")
    return np.array([[len(text), os.getpid()] for text in texts])


@task
def hold(gate: str):
    """Create the file GATE.started, wait until the file GATE exists, and return the id of the process."""
    Path(f"{gate}.started").touch()
    wait_until(Path(gate).exists, "the gate to open")
    return os.getpid()
