"""The benchmark `reuse`, which measures a study whose results are all stored already."""

import logging
import time
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec
from tempfile import TemporaryDirectory
from typing import Any, Final

from ...client.jobs.functions import FUNCTIONS_QUEUE
from ...client.reuse.reports import log
from ...executor.executor import Executor, submitter_of
from ..common.exit_codes import Refused
from .cases import Row, Setting

CALLS: Final = 100_000
JOBLIB_CALLS: Final = 2_000  # joblib writes a directory for each call, so it gets only a sample of the calls.
COLUMNS: Final = {"reuse": ("jobs", "read_rate", "over_reading", "joblib_rate", "over_joblib")}


def price(number: int) -> dict[str, float]:
    return {"mean": number / 2, "error": 1 / (number + 1)}


def measure_reuse(setting: Setting) -> Row:
    """Compute the calls once. Then time a `map` of the same calls, reading their results by job id, and joblib."""
    calls = setting.messages or CALLS
    saved_log_level = log.level
    expected = [*map(price, range(calls))]

    def measure_rate(run: Callable[[], list[Any]], expected_results: list[Any] = expected) -> float:
        started_s = time.perf_counter()
        results = run()
        took_s = time.perf_counter() - started_s
        if results != expected_results:
            raise Refused("the stored results differ from the computed results")
        return len(results) / took_s

    log.setLevel(logging.WARNING)
    try:
        with (
            TemporaryDirectory() as directory,
            Executor.local(directory, max_workers=2, pickled_results=False) as study,
        ):
            # The first run computes and stores the results. Only the second run, which reuses them, counts.
            measure_rate(lambda: [*study.map(price, range(calls))])
            reuse_rate = measure_rate(lambda: [*study.map(price, range(calls))])
            client = submitter_of(study).client
            # `next` is the queue's next offset, and so the number of jobs that were ever submitted.
            if client.describe(FUNCTIONS_QUEUE).next != calls:
                raise Refused("the second run has submitted jobs")
            read_rate = measure_rate(client.job_array(f"{FUNCTIONS_QUEUE}/0-{calls - 1}").results)
    finally:
        log.setLevel(saved_log_level)

    row: Row = {"case": "reuse", "nodes": 1, "jobs": calls, "rate": round(reuse_rate), "read_rate": round(read_rate)}
    row["over_reading"] = round(read_rate / reuse_rate, 2)

    if find_spec("joblib") is not None:
        with TemporaryDirectory() as directory:
            cached = import_module("joblib").Memory(directory, verbose=0).cache(price)
            sample = expected[:JOBLIB_CALLS]
            # Again, the first run fills the cache and only the second run counts.
            joblib_rates = [measure_rate(lambda: [*map(cached, range(len(sample)))], sample) for _ in range(2)]
        row |= {"joblib_rate": round(joblib_rates[1]), "over_joblib": round(reuse_rate / joblib_rates[1], 2)}
    return row
