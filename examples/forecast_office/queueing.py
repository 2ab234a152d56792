"""The service that manages the job queues. A queue holds only job ids, and the jobs are rows in the jobs table."""

from datetime import date
from typing import Any

from shared.requests import Refused, Request, answering, serve

import penstock

from .masterdata import forecast_job, new_job
from .names import ADMINISTRATION, JOBS, JOBS_MAX, NUMBERS, QUEUEING, RESULTS, WAITING


def add_job(
    request: Request, queue: int, assets: list[int], first_day: date | None = None, last_day: date | None = None
) -> str:
    """Store a new job, add it to a queue, and return its id."""
    request.say(NotFound=no_queue(queue), QueueFull=f"queue {queue} is full: pull some of its jobs first")
    job = new_job(request, queue, assets, first_day, last_day)
    request.t.send(f"{WAITING}{queue}", job["id"])
    return str(job["id"])


def pull_job(request: Request, queue: int) -> dict[str, Any] | None:
    """Send the oldest job in a queue to the MPI ranks and return it. Return None if the queue is empty."""
    request.say(NotFound=no_queue(queue))
    while (entry := request.receive(f"{WAITING}{queue}")) is not None:
        request.t.ack(entry)
        row = request.t.get(JOBS, entry.arguments)
        if row is not None and row.value["status"] != "cancelled":  # Skip jobs that were deleted or cancelled.
            job = {"id": row.key, **row.value}
            forecast_job(request, job)
            return job
    return None


def get_queues(request: Request) -> dict[int, list[dict[str, Any]]]:
    """Return the waiting jobs of each queue, keyed by queue index, in the order in which they will be pulled."""
    found = {}
    for queue in request.client.list_queues():
        if queue.name.startswith(WAITING):
            ids = [entry.arguments for entry in request.client.peek(queue.name, JOBS_MAX)]
            rows = request.client.table(JOBS).get_many(ids) if ids else []
            found[int(queue.name.removeprefix(WAITING))] = [
                {"id": row.key, **row.value} for row in rows if row and row.value["status"] != "cancelled"
            ]
    return dict(sorted(found.items()))


def create_queue(request: Request) -> int:
    """Create a queue and return its index. An index is never reused."""
    last = request.t.get(NUMBERS, "queues")
    index: int = 1 if last is None else last.value + 1
    # Creating a queue cannot be part of a transaction, so the queue may exist if an earlier attempt was killed.
    request.client.create_queue(f"{WAITING}{index}", exist_ok=True, max_messages=JOBS_MAX)
    request.t.put(NUMBERS, "queues", index)
    return index


def delete_queue(request: Request, queue: int) -> None:
    """Delete a queue, together with all of its jobs and their results."""
    try:
        request.client.delete(f"{WAITING}{queue}")
    except penstock.NotFound:
        # On a retry, an earlier attempt may have deleted the queue before it was killed.
        if request.message.attempt == 1:
            raise Refused(no_queue(queue), code=404) from None
    for table in map(request.client.table, (JOBS, RESULTS)):
        for row in table.scan(f"{queue}/"):
            table.delete(row.key)


def no_queue(queue: int) -> str:
    return f"there is no queue {queue}"


def run(client: penstock.Client) -> None:
    serve(
        client,
        {ADMINISTRATION: answering(create_queue, delete_queue), QUEUEING: answering(add_job, pull_job, get_queues)},
    )
