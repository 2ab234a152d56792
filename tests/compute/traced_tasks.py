"""Tasks whose spans a test reads."""

import os
import signal
import time
from typing import Any

from opentelemetry import trace

from penstock import connect, current_job, task

QUEUE = "traced"
tracer = trace.get_tracer("tasks")


@task(queue=QUEUE, name="parent")
def parent() -> str:
    with tracer.start_as_current_span("think"), connect() as client:
        return client.submit(QUEUE, {}, task="flaky").id


@task(queue=QUEUE, name="flaky")
def flaky() -> int:
    if current_job().saved is None:
        current_job().save("failed")
        raise ValueError("not yet")
    return 1


@task(queue=QUEUE, name="batch", batch=True)
def batch(jobs: list[dict[str, Any]]) -> list[int]:
    return [len(jobs)] * len(jobs)


@task(queue=QUEUE, name="spread", batch=True, ranks=2)
def spread(comm: Any, jobs: list[dict[str, Any]]) -> list[int]:
    return [comm.size] * len(jobs)


@task(queue=QUEUE, name="pair", ranks=2)
def pair(comm: Any) -> int:
    with tracer.start_as_current_span(f"part {comm.rank}"):
        return int(comm.allreduce(1))


@task(queue=QUEUE, name="crash")
def crash() -> None:
    time.sleep(0.05)
    os.kill(os.getpid(), signal.SIGSEGV)


@task(queue=QUEUE, name="crash_pair", ranks=2)
def crash_pair(comm: Any) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


@task(queue=QUEUE, name="nap")
def nap() -> None:
    current_job().progress(0.5)
    time.sleep(600)
