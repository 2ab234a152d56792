"""Fetches the results of the following jobs when a program reads results in order, as in `[j.result() for j in jobs]`.

One request then replaces hundreds. The results are used only briefly, and not after the client has changed anything,
because a job can be forgotten or purged.
"""

from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary

from ...common.errors import NotFound, PermissionDenied
from ...protocol import wire
from ...protocol.job_status import JobStatus
from ...protocol.large_values import is_stub
from ..connection.base_connection import BaseConnection
from ..connection.clock import monotonic
from ..connection.queue_ref import QueueRef
from ..connection.steps import Steps
from ..session.request import Request
from . import other_code
from .outcomes import JobOutcome

# The first request asks for few jobs, and each further one for twice as many.
JOBS_MIN = 8
JOBS_MAX = 1_024
BYTES_MAX: Final = 256 << 10
SMALL_BYTES: Final = 4 << 10  # Reading ahead saves little for larger results.
NO_KEY: Final = "", 0, None
FRESH_S: Final = 0.25
PROMPT_S: Final = 0.005  # If reading a result took longer, the program is probably waiting for jobs that still run.


class ReadAhead:
    """The recent reads of one connection, and the results that were fetched ahead. Threads need no lock for it."""

    def __init__(self) -> None:
        self._next = "", -1  # The queue and offset of the job after the one that was read last.
        self._streak = 0  # How many results were read in order, without waiting and without a change in between.
        self._count = JOBS_MIN  # How many outcomes the next request asks for.
        self._changes = 0  # The client's count of changing requests at the last read.
        # The fetched outcomes as (key, expiry time, outcomes by offset). The key is (queue, count of changing requests,
        # incarnation). The incarnation tells a queue from an earlier queue of the same name.
        self._fetched: tuple[tuple[str, int, str | None], float, dict[int, JobOutcome]] = NO_KEY, 0.0, {}

    def take(self, connection: BaseConnection, ref: QueueRef, offset: int) -> JobOutcome | None:
        """Remove and return the job's outcome if it was fetched recently, and return None otherwise.

        All fetched outcomes are discarded if they are too old, belong to another queue, or may have changed.
        """
        key, until_s, outcomes = self._fetched
        if not outcomes:
            return None
        # The key is (queue, count of changing requests, incarnation). All three must still match, except that a
        # handle may not know its incarnation yet.
        is_stale = key[:2] != (ref.name, _count_changes(connection)) or ref.incarnation not in (None, key[2])
        if is_stale or monotonic() > until_s or connection.dead is not None:
            self._fetched = NO_KEY, 0.0, {}
            return None

        self._next = (ref.name, offset + 1)
        # A handle that does not know its queue's incarnation yet learns it with the outcome.
        ref.incarnation = key[2] if offset in outcomes else ref.incarnation
        return outcomes.pop(offset, None)

    def record_read(self, connection: BaseConnection, outcome: JobOutcome, took_s: float) -> bool:
        """Record that an outcome was read on its own, and return whether to fetch the following outcomes."""
        changes = _count_changes(connection)
        is_in_order = self._next == (outcome.queue, outcome.offset) and self._changes == changes
        is_cheap = took_s < PROMPT_S and len(outcome.data or b"") < SMALL_BYTES
        self._streak = self._streak + 1 if is_in_order and is_cheap else 0
        self._next = (outcome.queue, outcome.offset + 1)
        self._changes = changes
        return self._streak >= 2 and not self._fetched[2]

    def fetch(self, connection: BaseConnection, ref: QueueRef, first: int) -> Steps[None]:
        """Fetch the outcomes of the jobs from the offset `first` on, and keep them for `take`.

        Only the small results of successful jobs are kept. The request does not wait for unfinished jobs.
        """
        queue = ref.name
        key = (queue, _count_changes(connection), ref.incarnation)
        until_s = monotonic() + FRESH_S
        outcomes = {}
        args = {"queue": queue, "after": 0, "limit": self._count, "bytes": BYTES_MAX, "jobs": [(first, self._count)]}

        # The user may lack the right, or the queue may be gone. Each job is then read on its own.
        with suppress(NotFound, PermissionDenied):
            reply = yield Request("outcomes", args | {"wait_ms": 0})
            # The payload has one body for each outcome, in order. A large result is only a stub, and is not kept.
            bodies = iter(wire.unpack_payload(reply.data)[0] if reply.data else ())
            for start, count, status, reason in reply.body["outcomes"]:
                for offset, body in zip(range(start, start + count), bodies, strict=False):
                    if status == JobStatus.DONE and body and not reason and not is_stub(body):
                        outcomes[offset] = JobOutcome(queue, offset, status, body, None)
            # Prepare the warning for results that another version of the code has computed.
            yield from other_code.mark(queue, reply.body, [*outcomes.values()])

        self._fetched = key, until_s, outcomes
        # Next time, ask for twice as many outcomes as were useful.
        self._count = min(JOBS_MAX, max(JOBS_MIN, 2 * len(outcomes)))
        if not outcomes:
            self._streak = -JOBS_MIN  # Reading ahead was useless, so require more reads in order before the next try.


def _count_changes(connection: BaseConnection) -> int:
    return connection.session._window.next_counted


_by_connection: Final = WeakKeyDictionary[BaseConnection, ReadAhead]()


def read_ahead_of(connection: BaseConnection) -> ReadAhead:
    return _by_connection.get(connection) or _by_connection.setdefault(connection, ReadAhead())
