"""Applies Celery's timeouts to the client that all threads of a process share.

A client waits 25 seconds for a broker that does not answer. That suits a worker, which should outlast a fail-over, but
not a web server that calls `delay`. So a thread can set a shorter limit for its own requests.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

from kombu.exceptions import OperationalError

from ...client import Client
from ...client.connection.steps import Deadline, Steps, within
from ...common.errors import NoQuorum, Timeout

UNANSWERED: Final = (NoQuorum, Timeout)

_deadline: ContextVar[Deadline | None] = ContextVar("deadline", default=None)


class Unreachable(OperationalError):
    """The broker did not answer in time."""


def obey_limits(client: Client) -> None:
    """Make the requests of `client` fail with Timeout at the end of the calling thread's `limit_wait`."""
    connection: Any = client._connection
    # Wrap the method through which the client runs every operation. `steps` is a generator of its requests.
    run = connection.run

    def run_within(steps: Steps[Any]) -> Any:
        deadline = _deadline.get()
        return run(steps if deadline is None else within(deadline, steps))

    connection.run = run_within


@contextmanager
def limit_wait(seconds: float | None) -> Iterator[None]:
    """Limit how long this thread's requests wait for the broker. An enclosing limit still applies."""
    outer_s = get_remaining_s()
    is_shorter = seconds is not None and (outer_s is None or seconds < outer_s)
    token = _deadline.set(Deadline(seconds) if is_shorter else _deadline.get())
    try:
        yield
    finally:
        _deadline.reset(token)


def get_remaining_s() -> float | None:
    """Return the seconds until this thread's limit ends, or None if it has no limit."""
    deadline = _deadline.get()
    return None if deadline is None else deadline.remaining_s


@contextmanager
def as_operational_error() -> Iterator[None]:
    """Raise kombu's OperationalError if the broker does not answer, for requests that kombu does not supervise."""
    try:
        yield
    except (*UNANSWERED, ConnectionError) as error:
        raise Unreachable(str(error)) from error


def choose_timeout_s(timeout_s: float | None, app: Any = None) -> float | None:
    """Return how long to wait for the broker, or None to wait as long as the client does, as a worker should.

    Pass the Celery `app` for a request that kombu does not retry. It then gets the time of all permitted attempts.
    """
    celery = sys.modules.get("celery._state")  # kombu also works without Celery.
    # A worker, and code that runs inside a task, should outlast a fail-over.
    if not timeout_s or (celery is not None and (celery.task_join_will_block() or celery.get_current_task())):
        return None
    if app is None or not app.conf.task_publish_retry:
        return timeout_s
    # `max_retries=None` means that Celery retries forever.
    retries = (app.conf.task_publish_retry_policy or {}).get("max_retries", 3)
    return None if retries is None else float(timeout_s * (1 + retries))
