"""A simulation that checks that no record is lost or pulled twice, whichever process crashes.

Run it with `penstock simulate job_results/simulation.py`. It leaves out the HTTP service. Like the service's clients,
`pusher` and `worker` retry each request with the same id until they get a response.
"""

import time
from collections.abc import Callable
from typing import Any

import penstock
from penstock.testing import invariant, process, setup

from .record_queue import RecordQueue

RECORDS = [f"job-{number}" for number in range(4)]
LATER = penstock.Timeout, penstock.SessionExpired, penstock.LeaseLost, penstock.NoQuorum
pulled: dict[str, Any] = {}  # The records that the worker has received, keyed by request id.


def until_answered(request: Callable[[RecordQueue], Any]) -> Any:
    """Retry a request until it returns a result. Each attempt reconnects, as if it reached another service process."""
    while True:
        try:
            with penstock.connect() as client:
                answer = request(RecordQueue(client, "jobs", "night"))
                if answer is not None:
                    return answer
        except LATER:
            pass
        time.sleep(5)


@setup
def create() -> None:
    with penstock.connect() as client:
        RecordQueue(client, "jobs", "night").create(100)


@process
def pusher() -> None:
    for id in RECORDS:

        def push(queue: RecordQueue, id: str = id) -> bool:
            queue.push(id, {"job_id": id}, f"push {id}")
            return True

        until_answered(push)


@process
def worker() -> None:
    for number, _ in enumerate(RECORDS):
        request = f"pull {number}"
        pulled[request] = until_answered(lambda queue, request=request: queue.pull(request))


@invariant
def each_record_is_pulled_once() -> None:
    assert sorted(record["job_id"] for record in pulled.values()) == RECORDS
    with penstock.connect() as client:
        assert client.describe("jobs.night.ids").ready == 0
