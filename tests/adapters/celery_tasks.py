"""The tasks of the worker in test_celery.py."""

import os
import signal
from pathlib import Path
from typing import Any

from celery import Celery

app = Celery("tests", broker=os.environ["CELERY_URL"], backend=os.environ["CELERY_URL"])
app.conf.update(
    task_acks_late=True,
    task_track_started=True,
    broker_connection_retry_on_startup=True,
    accept_content=["json", "penstock"],
)


@app.task
def add(x: int, y: int) -> int:
    return x + y


@app.task
def echo(*values: Any) -> list[Any]:
    return [*values]


@app.task
def total(numbers: Any) -> int:
    return int(sum(numbers))


@app.task(bind=True, max_retries=3)
def third_time(self: Any) -> int:
    """Succeeds at the third attempt."""
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return int(self.request.retries)


@app.task
def kill_worker_once(marker: str) -> str:
    """The whole worker dies by kill -9 while it works on this, but only once."""
    path = Path(marker)
    if not path.exists():
        path.write_text("killed")
        os.killpg(os.getpgid(0), signal.SIGKILL)
    return path.read_text()
