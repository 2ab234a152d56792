"""The tasks of the generated pipelines. Files record the calls, and say which jobs are broken or edited."""

import asyncio
import hashlib
import os

import penstock

QUEUES = {"a": {}, "b": {"fair_by": "tenant"}, "keyed": {"ordered_by": "key"}}


def compute(directory, name, given, size):
    """Return a string that depends on all inputs of a job."""
    is_edited = os.path.exists(f"{directory}/edited-{name}")
    return hashlib.sha256(repr((name, given, is_edited)).encode()).hexdigest() * (1 + size // 64)


def work(directory, name, given=None, size=0, ballast=b"", reads=False, saves=False):
    with open(f"{directory}/calls", "a") as file:
        file.write(f"{name}\n")

    def run():
        return compute(directory, name, penstock.current_job().parent_results() if reads else given, size)

    saved = penstock.current_job().step("compute", run) if saves else None
    if os.path.exists(f"{directory}/broken-{name}"):
        raise ValueError(f"{name} is broken")
    return saved or run()


def declare(name, queue, function=work, **options):
    return penstock.task(name=name, queue=queue, max_failures=2, **options)(function)


async def work_later(**job):
    await asyncio.sleep(0.002)
    return work(**job)


def submit_and_work(inner, **job):
    with penstock.connect() as client:
        same = {"directory": job["directory"], "name": "inner"}
        first = plain.submit(client, **same)
        if inner == "array":
            plain.submit_many(client, [same] * 3).results()
        if inner == "pipeline":
            plain.submit(client, **same, given=other.submit(client, **same, given=first)).result()
        if inner != "leave":
            first.result()
        if inner == "two_queues":
            other.submit(client, **same).result()
    return work(**job)


plain = declare("plain", "a")
other = declare("other", "b")
keyed = declare("keyed", "keyed")
threads = declare("threads", "a", concurrency=3)
coroutine = declare("coroutine", "a", work_later, concurrency=3)
reused = declare("reused", "b", reuse="1d")
outer = declare("outer", "a", submit_and_work)
batch = declare("batch", "b", lambda jobs: [work(**job) for job in jobs], batch=True)
mpi_batch = declare("mpi_batch", "a", lambda comm, jobs: [work(**job) for job in jobs], batch=True, ranks="all")
mpi = declare("mpi", "b", lambda comm, **job: None if comm.rank else work(**job), ranks="all")
