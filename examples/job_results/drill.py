"""A crash test in which jobs are pushed and pulled while the services and the primary node are killed in turn.

Afterwards, each job must either have been handed out exactly once, or still be in the queue and have a record.
"""

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from itertools import cycle

from shared.local import Local, Program

from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_cluster import wait_until

from .client import JobResults
from .record_queue import WAITING, RecordQueue
from .run import MASTERDATA, PEOPLE, start

QUEUE = "jobs/drill"
CALLERS = 3  # The number of planners, and also the number of workers.
PATIENCE_S = 120
USER = PEOPLE[1]


def run(jobs: int, kill_every: int = 100, left: int = 50) -> str:
    """Run the drill and return a one-line summary.

    A process is killed each time another `kill_every` jobs have been handed out. `left` is the number of jobs that
    remain in the queue at the end.
    """
    with closing(ReservedPorts()) as ports, Local([USER, MASTERDATA], {}, nodes=3) as local:
        port = int(ports.endpoint().rpartition(":")[2])
        queues, masterdata = start(local, port)
        programs = {"the queues": queues, "the masterdata": masterdata}
        RecordQueue(local.admin, *QUEUE.split("/")).create(limit=100)
        service_at = f"http://127.0.0.1:{port}", local.token(USER.name), PATIENCE_S
        handed: list[str] = []
        with ThreadPoolExecutor(2 * CALLERS) as threads:
            planners = [
                threads.submit(plan, JobResults(*service_at), range(first, jobs, CALLERS)) for first in range(CALLERS)
            ]
            shares = [len(range(first, jobs - left, CALLERS)) for first in range(CALLERS)]
            workers = [threads.submit(work, JobResults(*service_at), share, handed) for share in shares]
            try:  # Restart nodes from this thread, because a node exits when the thread that started it exits.
                kill_in_turn(local, programs, handed, range(kill_every, jobs - left, kill_every))
            finally:
                for each in planners + workers:
                    each.result()
        waiting = check(local, jobs, handed)
    return f"{jobs} jobs: {len(handed)} were handed out once, {waiting} are in the queue with their records"


def plan(caller: JobResults, numbers: range) -> None:
    for number in numbers:
        day = datetime.now(UTC)
        job = {"job_id": f"job-{number}", "username": USER.name, "timestamp": day.isoformat(), "status": "new"}
        caller.push(QUEUE, job | {"date_range": [str(day.date())] * 2, "assets": [number]})


def work(caller: JobResults, share: int, handed: list[str]) -> None:
    for _ in range(share):
        while (job := caller.pull(QUEUE)) is None:
            pass
        handed.append(job["job_id"])


def kill_in_turn(local: Local, programs: Mapping[str, Program], handed: list[str], marks: range) -> None:
    """Kill and restart the next process each time the number of jobs handed out reaches one of the `marks`."""
    for mark, victim in zip(marks, cycle((*programs, "the primary"))):
        wait_until(lambda mark=mark: len(handed) >= mark, f"{mark} jobs were not handed out", PATIENCE_S)
        print(f"{len(handed)} jobs were handed out: kill -9 of {victim}")
        if victim in programs:
            programs[victim].kill()
            programs[victim].start()
        else:
            node = local.cluster.nodes[local.cluster.settle()]
            node.kill()
            node.start()


def check(local: Local, jobs: int, handed: list[str]) -> int:
    """Check that no job was lost or duplicated, and return the number of jobs that are still in the queue."""
    table, ids = QUEUE.replace("/", "."), QUEUE.replace("/", ".") + ".ids"
    wait_until(lambda: local.admin.describe(ids).leased == 0, "a killed service still has a job", PATIENCE_S)
    waiting = [entry.body.decode() for entry in local.admin.peek(ids, 1000)]
    records = [row.key.removeprefix(WAITING) for row in local.admin.table(table).scan(WAITING)]
    assert sorted(waiting) == sorted(records), f"queue {waiting} and records {records} differ"
    assert sorted(handed + waiting) == sorted(f"job-{number}" for number in range(jobs)), "jobs are lost or doubled"
    return len(waiting)
