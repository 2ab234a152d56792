"""A worker, which answers reads until it becomes the master, and then executes all writes.

A worker has no state that needs saving. On any error it simply exits, and `workforce.py` starts a replacement.
"""

import os
from collections.abc import Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import penstock

from .database import Database, Refused

ROWS, WORKERS, LOCKS = "data.rows", "data.workers", "data.locks"  # The names of the tables.
WANTED = "wanted"  # The key of a special row in WORKERS. All other keys in that table are process ids.
READS, WRITES = "data.reads", "data.writes"  # The names of the queues, which also identify a worker's role.

# A worker that hangs is replaced after this time. A worker that dies is replaced as soon as its connection closes.
LEASE = "10s"
IDLE = "1s"
READS_MAX = 10  # The maximum number of reads that a worker receives at once.
CHANGES_MAX = 999  # A transaction has at most 1,000 rows, and the lock is one of them.
TOO_MUCH = {  # Error messages for transactions that exceed a limit of the broker.
    penstock.TooLarge: "the changed rows are too large together",
    penstock.QueueFull: "there is no room for more rows",
}


def create(client: penstock.Client) -> None:
    """Create the tables and queues that do not exist yet."""
    for table in (ROWS, WORKERS, LOCKS):
        client.create_table(table, exist_ok=True)
    for queue in (READS, WRITES):
        client.create_queue(queue, exist_ok=True)


def running(table: Mapping[str, Any]) -> dict[int, str]:
    """Return a dictionary that maps the process id of each running worker in WORKERS to the queue that it serves.

    After a reboot, the table may still list process ids that now belong to other programs.
    """
    return {int(key): queue for key, queue in sorted(table.items()) if key != WANTED and _is_worker(key)}


def _is_worker(pid: str) -> bool:
    try:
        return b"data_service\0worker" in Path(f"/proc/{int(pid)}/cmdline").read_bytes()
    except OSError:
        return False


def run() -> None:
    """Run a worker until the process is told to stop or loses its lease."""
    with (
        ThreadPoolExecutor(1) as thread,  # This thread waits for the lock until the client is closed.
        penstock.connect() as client,
        client.hold(LEASE) as hold,
        client.table(ROWS).watch() as watch,
        closing(Database(watch)) as database,
    ):
        workers, pid = client.table(WORKERS), f"{os.getpid():08}"
        database.follow()
        workers.put(pid, READS, lease=hold)
        lock = thread.submit(client.table(LOCKS).lock, "master", lease=LEASE)
        answer_reads(client, database, hold, lock)
        if hold.lost:  # The other processes consider this worker dead.
            return
        workers.put(pid, WRITES, lease=lock.result())
        carry_out_writes(client, database, lock.result())


def answer_reads(client: penstock.Client, database: Database, hold: penstock.Hold, lock: Future[penstock.Lock]) -> None:
    """Answer reads until this worker acquires the master lock."""
    # The lease on a read is lost if the caller stops waiting for it, which is not an error.
    with suppress(penstock.LeaseLost), client.consumer(READS, prefetch=0, lease=LEASE) as reads:
        lock.add_done_callback(lambda _: reads.stop())
        while not lock.done() and not hold.lost:
            jobs = reads.receive_many(READS_MAX, IDLE)
            database.follow()  # Catch up, so that each read sees all writes that came before it.
            for job in jobs:
                with refusing(job):
                    job.complete({"rows": database.read(**job.arguments)})


def carry_out_writes(client: penstock.Client, database: Database, lock: penstock.Lock) -> None:
    """Execute writes until the lock is lost.

    If another worker already holds the lock, the broker rejects the transaction with a Conflict error.
    """
    with client.consumer(WRITES, prefetch=0, lease=LEASE) as writes:
        while not lock.lost:
            job = writes.receive(IDLE)
            database.follow()  # Only the master writes, so the copy stays current until the transaction.
            if job is None:
                continue
            # If the lease is lost, the job was cancelled or will be delivered again.
            with suppress(penstock.LeaseLost), refusing(job):
                found, changed = database.write(**job.arguments)
                if len(changed) > CHANGES_MAX:
                    raise Refused(413, f"a statement makes at most {CHANGES_MAX} changes")
                with client.transaction() as t:
                    t.expect(lock)
                    for key, row in changed.items():
                        t.delete(ROWS, key) if row is None else t.put(ROWS, key, row)
                    t.complete(job, {"rows": found, "changed": len(changed)})


@contextmanager
def refusing(job: penstock.Message) -> Iterator[None]:
    """Complete the job with an error response if the block cannot execute its statement."""
    try:
        yield
    except Refused as error:
        job.complete({"code": error.code, "message": str(error)})
    except (*TOO_MUCH,) as error:
        job.complete({"code": 413, "message": TOO_MUCH[type(error)]})
    # A job that bypassed the HTTP service may have invalid arguments.
    except (TypeError, penstock.ProtocolError) as error:
        job.complete({"code": 400, "message": str(error)})
