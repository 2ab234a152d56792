"""Plays the seeds of a generated script, and records their calls and results.

The script imports this module as an installed library, and its files are beside it. So they are neither inputs nor
outputs of the calls.
"""

import fcntl
import json
import os
import signal
import traceback
from contextlib import contextmanager
from pathlib import Path

CALLS = Path(__file__).with_name("calls.jsonl")
RESULTS = Path(__file__).with_name("results.json")


def count(seed, function_name, point):
    """Record that a call really runs."""
    with CALLS.open("a") as file:
        file.write(json.dumps([seed, function_name, point]) + "\n")


@contextmanager
def lock():
    """Keep other workers from updating a file at the same time."""
    descriptor = os.open(CALLS, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def play(executor, drivers, renewing_seeds):
    """Call the driver of each seed with its points, and save its results or its traceback. Then stop, if requested."""
    points_by_seed = json.loads(os.environ["LAWS_POINTS"])
    results = {}
    for seed, driver in drivers.items():
        try:
            results[seed] = driver(executor, points_by_seed[str(seed)])
        except Exception:
            results[seed] = traceback.format_exc()

        # Calls inherit the inputs that earlier calls of their worker have kept, which must not concern other seeds.
        if seed in renewing_seeds:
            executor._submitter._maker.renew_workers()
    RESULTS.write_text(json.dumps(results))

    match os.environ.get("LAWS_INTERRUPTION"):
        case "kill":
            signal.raise_signal(signal.SIGKILL)
        case "ctrl_c":
            signal.signal(signal.SIGINT, signal.default_int_handler)  # The script may have inherited SIG_IGN.
            signal.raise_signal(signal.SIGINT)
        case "exception":
            raise RuntimeError("the script is meant to fail here")
