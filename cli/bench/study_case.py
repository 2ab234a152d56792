"""The `study` benchmark of `penstock bench`, which runs a large parameter study from submission to CSV export.

The workers complete jobs in the same pattern as a pool, so each log entry mixes results from all ranks. One job in a
thousand fails. For each step, the benchmark reports the CPU time per job of the broker and of the client. It also
reports the peak memory of both, excluding memory-mapped files.
"""

import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Event, Thread
from time import process_time
from typing import Final

from ...client import Client, connect
from ..common.exit_codes import Refused
from ..jobs.table import save_csv
from ..local.private_daemon import PrivateDaemon
from .cases import TIMEOUT_S, Row, Setting, rss_anon_bytes
from .clients import IDLE_TIMEOUT_S
from .processes import Ready, run_processes
from .scale_cases import read_cpu_s

JOBS: Final = 300_000
RESULT_BYTES: Final = 20_000
WORKERS: Final = 2
RANKS: Final = 8  # Each benchmark worker imitates a pool with this many ranks, by returning results out of order.
LEASE_SIZE: Final = 400  # The number of jobs that a worker leases at once.
RESULTS_PER_REQUEST: Final = 50  # The number of results in one request.
FAIL_EVERY: Final = 1_000  # One in this many jobs fails.
QUEUE: Final = "bench-study"
SAMPLE_INTERVAL_S: Final = 0.2  # Seconds between memory samples.
STEPS: Final = ("submit", "wait", "read", "retry", "csv")
COLUMNS: Final = {
    "study": (
        "jobs", "failed", *(f"{step}_{who}_ms" for step in STEPS for who in ("daemon", "client")), "daemon_mb",
        "client_mb",
    )
}  # fmt: skip


def measure_study(setting: Setting) -> Row:
    """Measure each step of a study: submit, wait, read all results, retry the failed jobs, and save a CSV file."""
    jobs = setting.messages or JOBS
    row: Row = {"case": "study", "nodes": 1, "size": RESULT_BYTES, "durability": setting.durability, "jobs": jobs}
    with PrivateDaemon() as daemon, connect(daemon.endpoint) as client, _track_peak_memory(daemon.pid, row):

        def measure(step: str, action: Callable[[], object]) -> None:
            """Run `action`, and store the CPU time per job of the broker and of this process in `row`."""
            daemon_s = read_cpu_s(daemon.pid)
            client_s = process_time()
            action()
            row[f"{step}_daemon_ms"] = round((read_cpu_s(daemon.pid) - daemon_s) / jobs * 1000, 4)
            row[f"{step}_client_ms"] = round((process_time() - client_s) / jobs * 1000, 4)

        client.create_queue(QUEUE, max_failures=1)
        measure("submit", lambda: client.submit_many(QUEUE, ({"n": number} for number in range(jobs))))
        _run_workers(daemon.endpoint, jobs)
        array = client.job_array(f"{QUEUE}/0-{jobs - 1}")
        measure("wait", array.wait)
        # Read all outcomes, and count the successes. Only a successful job has data that is longer than RESULT_BYTES.
        measure(
            "read",
            lambda: _record_failed_count(
                row, sum(len(outcome.data or b"") > RESULT_BYTES for outcome in array.iter_outcomes())
            ),
        )
        measure("retry", lambda: _check_retried(row, len(array.retry())))
        _run_workers(daemon.endpoint, row["failed"])
        measure("csv", lambda: _export_csv(client, jobs))
    return row


def _record_failed_count(row: Row, done: int) -> None:
    """Store the number of failed jobs in `row`. Raise Refused unless it is one in FAIL_EVERY, rounded up."""
    row["failed"] = row["jobs"] - done
    if row["failed"] != -(-row["jobs"] // FAIL_EVERY):
        raise Refused(f"{done} of {row['jobs']} results were read")


def _check_retried(row: Row, retried: int) -> None:
    if retried != row["failed"]:
        raise Refused(f"{retried} of {row['failed']} failed jobs were retried")


def _export_csv(client: Client, jobs: int) -> None:
    with tempfile.TemporaryDirectory() as directory:
        save_csv(client.job_array(f"{QUEUE}/0-{jobs - 1}"), str(Path(directory, "study.csv")))


@contextmanager
def _track_peak_memory(daemon_pid: int, row: Row) -> Iterator[None]:
    """Record the peak memory of the broker and of this process in `row` while the block runs."""
    stop_event = Event()
    peaks_mb = {"daemon_mb": 0.0, "client_mb": 0.0}

    def sample_memory() -> None:
        while not stop_event.wait(SAMPLE_INTERVAL_S):
            for name, pid in (("daemon_mb", daemon_pid), ("client_mb", os.getpid())):
                peaks_mb[name] = max(peaks_mb[name], round(rss_anon_bytes(pid) / 1e6, 1))

    thread = Thread(target=sample_memory, name="memory")
    thread.start()
    try:
        yield
    finally:
        stop_event.set()
        thread.join()
        row |= peaks_mb


def _run_workers(endpoint: str, jobs: int) -> None:
    """Run worker processes until they have finished `jobs` jobs."""
    shares = [jobs * (number + 1) // WORKERS - jobs * number // WORKERS for number in range(WORKERS)]
    run_processes([(finish_jobs, ([endpoint], share)) for share in shares], TIMEOUT_S + jobs / 100)


def finish_jobs(ready: Ready, endpoints: list[str], jobs: int) -> None:
    """Complete or reject `jobs` jobs, returning the results out of order as a pool with several ranks does."""
    result = os.urandom(RESULT_BYTES)
    with connect(endpoints) as client, client.consumer(QUEUE, prefetch=0) as consumer:
        ready()
        while jobs:
            messages = consumer.receive_many(min(jobs, LEASE_SIZE), timeout=IDLE_TIMEOUT_S)
            if not messages:
                raise ValueError(f"{jobs} jobs did not come")
            jobs -= len(messages)

            # One job in FAIL_EVERY fails.
            consumer.reject_many([message for message in messages if message.offset % FAIL_EVERY == 0], error="no disk")
            successes = [message for message in messages if message.offset % FAIL_EVERY]
            # Order the results as if each rank had received every RANKS-th run of RANKS consecutive jobs.
            successes.sort(key=lambda message: (message.offset // RANKS % RANKS, message.offset))
            for first in range(0, len(successes), RESULTS_PER_REQUEST):
                chunk = successes[first : first + RESULTS_PER_REQUEST]
                consumer.complete_many(chunk, [result] * len(chunk))
