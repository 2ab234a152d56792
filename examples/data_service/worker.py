"""A worker answers reads until it is the master. Then it carries out all writes.

It has nothing to lose: whatever goes wrong, it ends, and `workforce.py` starts another one.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import penstock

from .database import Database, Refused

ROWS, WORKERS, LOCKS = "data.rows", "data.workers", "data.locks"  # tables
WANTED = "wanted"  # a row of WORKERS; the keys of all others are process ids
READS, WRITES = "data.reads", "data.writes"  # queues; also the roles of workers

LEASE = "10s"  # a worker that hangs is replaced after this time; one that dies, as soon as its connection breaks
IDLE = "1s"
READS_MAX = 10  # that a worker takes at once
TOO_MUCH = {  # what the broker does not take in one transaction
    penstock.LimitReached: "a statement makes at most 1000 changes",
    penstock.TooLarge: "the changed rows are too large together",
    penstock.QueueFull: "there is no room for more rows",
}


def create(client: penstock.Client) -> None:
    """Make what is missing of the tables and queues."""
    for table in (ROWS, WORKERS, LOCKS):
        client.create_table(table, exist_ok=True)
    for queue in (READS, WRITES):
        client.create_queue(queue, exist_ok=True)


def running(table: Mapping[str, Any]) -> dict[int, str]:
    """The workers in WORKERS that live, by process id: the queue that each one serves.

    If the whole machine has stopped, the table may still name processes whose ids others have now.
    """
    return {int(key): queue for key, queue in sorted(table.items()) if key != WANTED and _is_worker(key)}


def _is_worker(pid: str) -> bool:
    try:
        return b"data_service\0worker" in Path(f"/proc/{int(pid)}/cmdline").read_bytes()
    except OSError:
        return False


def run() -> None:
    """Work until this process is told to end."""
    with (
        ThreadPoolExecutor(1) as thread,  # it waits for the lock, until the client is closed
        penstock.connect() as client,
        client.hold(LEASE) as hold,
        client.table(ROWS).watch() as watch,
    ):
        database, workers, pid = Database(watch), client.table(WORKERS), f"{os.getpid():08}"
        database.follow()
        workers.put(pid, READS, lease=hold)
        lock = thread.submit(client.table(LOCKS).lock, "master", lease=LEASE)
        answer_reads(client, database, hold, lock)
        if hold.lost:  # others believe that this worker is gone
            return
        workers.put(pid, WRITES, lease=lock.result())
        carry_out_writes(client, database, lock.result())


def answer_reads(client: penstock.Client, database: Database, hold: penstock.Hold, lock: Future[penstock.Lock]) -> None:
    """Until this worker has the lock."""
    # A lease is lost if the caller did not wait: that is no fault.
    with suppress(penstock.LeaseLost), client.consumer(READS, prefetch=0, lease=LEASE) as reads:
        lock.add_done_callback(lambda _: reads.stop())
        while not lock.done() and not hold.lost:
            jobs = reads.receive_many(READS_MAX, IDLE)
            database.follow()  # so no answer is older than its question
            for job in jobs:
                with refusing(job):
                    job.complete({"rows": database.read(**job.arguments)})


def carry_out_writes(client: penstock.Client, database: Database, lock: penstock.Lock) -> None:
    """Until the lock is lost. If another worker has it already, the broker refuses the transaction: Conflict."""
    with client.consumer(WRITES, prefetch=0, lease=LEASE) as writes:
        while not lock.lost:
            job = writes.receive(IDLE)
            database.follow()  # nobody else writes, so the database stays exact until the transaction
            if job is None:
                continue
            with suppress(penstock.LeaseLost), refusing(job):  # lost: the job was cancelled, or it comes again
                found, changed = database.write(**job.arguments)
                with client.transaction() as t:
                    t.expect(lock)
                    for key, row in changed.items():
                        t.delete(ROWS, key) if row is None else t.put(ROWS, key, row)
                    t.complete(job, {"rows": found, "changed": len(changed)})


@contextmanager
def refusing(job: penstock.Message) -> Iterator[None]:
    """If the job cannot be carried out, this is its result."""
    try:
        yield
    except Refused as error:
        job.complete({"code": error.code, "message": str(error)})
    except (*TOO_MUCH,) as error:
        job.complete({"code": 413, "message": TOO_MUCH[type(error)]})
    except (TypeError, penstock.ProtocolError) as error:  # a job that came past the service may have any arguments
        job.complete({"code": 400, "message": str(error)})
