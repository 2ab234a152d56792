"""A simulation that checks that each job is either waiting or has its forecast, whichever process crashes.

Run it with `penstock simulate forecast_office/simulation.py`. It uses the real services, requests and task. A single
rank stands in for the MPI pool.
"""

from contextlib import suppress

from shared.requests import ask

import penstock
from penstock.testing import invariant, process, setup

from . import masterdata, queueing
from .forecasts import forecast
from .names import ADMINISTRATION, FORECASTS, FORECASTS_DONE, JOBS, MASTERDATA, NUMBERS, QUEUEING, RESULTS, WAITING

__all__ = ["forecast"]  # The simulation runs the tasks that it finds in this module.


@setup
def open_office() -> None:
    with penstock.connect() as client:
        for queue in (MASTERDATA, QUEUEING, ADMINISTRATION):
            client.create_queue(queue)
        client.create_queue(FORECASTS, result_queue=FORECASTS_DONE, max_failures=None, retry_delay="100ms")
        client.create_queue(FORECASTS_DONE, max_failures=None, retry_delay="100ms")
        client.create_queue(f"{WAITING}1")
        for table in (JOBS, RESULTS, NUMBERS):
            client.create_table(table)


@process
def service_of_masterdata() -> None:
    with penstock.connect() as client:
        masterdata.run(client)


@process
def service_of_queues() -> None:
    with penstock.connect() as client:
        queueing.run(client)


@process
def manager() -> None:
    with penstock.connect() as client:
        for number in range(3):
            # If there is no response, the job may or may not have been added. The manager moves on to the next job.
            with suppress(penstock.Timeout, penstock.JobFailed, penstock.SessionExpired):
                ask(client, QUEUEING, "add_job", queue=1, assets=[number])
                if number:
                    ask(client, QUEUEING, "pull_job", queue=1)


@invariant
def each_job_waits_or_has_its_forecast() -> None:
    with penstock.connect() as client:
        jobs = {row.key: row.value["status"] for row in client.table(JOBS).scan()}
        waiting = [entry.arguments for entry in client.peek(f"{WAITING}1")]
        done = [row.key for row in client.table(RESULTS).scan()]
        assert sorted(waiting + done) == sorted(jobs)
        assert {jobs[id] for id in done} <= {"done"}
