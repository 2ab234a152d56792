"""A simulation that checks that each write is executed once and is visible to reads, whichever process crashes.

Run it with `penstock simulate data_service/simulation.py`. It uses the real workers and their databases, but not the
HTTP service. Instead, `rider` submits the jobs that the service would submit. Like an HTTP client, it retries each
write with the same id until it gets a response.
"""

from typing import Any

import penstock
from penstock.testing import invariant, process, setup

from . import worker

TRIPS = 4
LATER = penstock.Timeout, penstock.SessionExpired, penstock.NoQuorum, penstock.JobFailed


@setup
def create() -> None:
    with penstock.connect() as client:
        worker.create(client)


@process(copies=2)
def work() -> None:
    while True:  # This loop stands in for `workforce.py`, which replaces each worker that exits.
        worker.run()


def until_answered(queue: str, sql: str, request: str | None = None) -> dict[str, Any]:
    while True:
        try:
            with penstock.connect() as client:
                found: dict[str, Any] = client.submit(queue, {"sql": sql}, id=request, if_exists="return").result("20s")
                return found
        except LATER:
            pass


@process
def rider() -> None:
    until_answered(worker.WRITES, "INSERT INTO riders (id, name) VALUES (1, 'Ana')", "new")
    for trip in range(1, TRIPS + 1):
        until_answered(worker.WRITES, "UPDATE riders SET trips = trips + 1", f"trip {trip}")
        found = until_answered(worker.READS, "SELECT trips FROM riders")
        assert found["rows"][0]["trips"] >= trip, "a read shows an older state than the last write"


@invariant
def each_write_was_carried_out_once() -> None:
    with penstock.connect() as client:
        riders = [row.value for row in client.table(worker.ROWS).scan()]
        assert [(each["name"], each["trips"]) for each in riders] == [("Ana", TRIPS)]
