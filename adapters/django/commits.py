"""Holds back a job that is enqueued inside transactions of several databases until all of them have committed.

The job's row is in one database, and names the others in `Call.waits`. Django reports a commit through `on_commit`.
It has no hook for a rollback, but it then drops the callbacks, which a finalizer notices.

A sweeper is a thread that submits the jobs left in the outbox table. It must not submit a committed row while the row's
process is still waiting for another database. So the sweeper first only marks the row in its `error` column, and a
heartbeat thread of the waiting process keeps removing that mark.
"""

import logging
import threading
import weakref
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from django.db import Error as DatabaseError
from django.db import connections

from .models import OutboxJob
from .relay import SILENCE_MAX, Call, call_of, relay_after_commit

log = logging.getLogger("penstock")

HEARTBEAT_S: Final = SILENCE_MAX.total_seconds() / 5


class Commits:
    """Waits for the connections in `waiting` to commit. They may include the row's own database."""

    def __init__(self, row: OutboxJob, waiting: Sequence[Any]) -> None:
        """Register the callbacks that submit `row` once all `waiting` connections have committed."""
        self._row = row
        self._alias = row._state.db  # The database that has the row.
        self._uncommitted = {connection.alias for connection in waiting}
        self._is_over = threading.Event()  # Set once the wait has ended, which stops the heartbeat.
        self._is_dropped = False  # True after a rollback or the submission, when there is nothing left to do.
        # If the row is already committed, a sweeper can see it.
        if self._alias not in self._uncommitted and not connections[self._alias].in_atomic_block:
            self._start_heartbeat()

        for connection in waiting:
            on_commit = partial(self._on_commit, connection.alias)
            connection.on_commit(on_commit)
            # A rollback drops the callback, which runs this finalizer. The exit of the process must not run it.
            weakref.finalize(on_commit, self._on_callback_dropped, connection.alias).atexit = False

            # Move the callback to the front, because an exception in an earlier callback drops the later ones, which
            # must not look like a rollback. In a `TestCase`, leave it in place, because `captureOnCommitCallbacks`
            # relies on the positions of the callbacks.
            if not connection.atomic_blocks[0]._from_testcase:
                connection.run_on_commit.insert(0, connection.run_on_commit.pop())
            # This callback stays at the end. It submits the job only after the last of the databases has committed.
            connection.on_commit(self._submit)

    def _on_commit(self, alias: str) -> None:
        self._uncommitted.discard(alias)
        if not self._uncommitted and not self._is_dropped:
            self._is_over.set()
            self._release()
        elif alias == self._alias and not self._is_dropped and not connections[alias].in_atomic_block:
            self._start_heartbeat()

    def _on_callback_dropped(self, alias: str) -> None:
        """Give up the job if the database `alias` has rolled back. Runs when Django drops the commit callback.

        Django also drops the callback after a commit, in which case this does nothing.
        """
        if alias not in self._uncommitted or self._is_dropped:
            return
        self._is_dropped = True
        self._is_over.set()
        # A rollback of the row's own database removes the row by itself. Otherwise delete the row here.
        if alias != self._alias and not connections[self._alias].needs_rollback:
            try:
                self._query_row().delete()
            except DatabaseError as error:
                log.error("%s was rolled back, but cannot be deleted from the outbox: %s", self._row, error)

    def _release(self) -> None:
        """Let a sweeper submit the row, in case another callback fails before `_submit`."""
        row = self._row
        call = call_of(self._row)
        row.call = Call(*call[:3]).pack()  # Keep the task, arguments and options, and drop `waits` and `is_ahead`.
        try:
            # If no row was updated, a sweeper may have deleted it. That happens only to a row that was committed
            # ahead of the transactions, so insert such a row again.
            if not self._query_row().update(call=row.call, error="") and call.is_ahead:
                row.save(using=self._alias, force_insert=True)
        except DatabaseError as error:
            log.warning("%s cannot be updated in the outbox: %s", row, error)

    def _submit(self) -> None:
        if not self._uncommitted and not self._is_dropped:
            self._is_dropped = True
            relay_after_commit(self._row)

    def _query_row(self) -> Any:
        return OutboxJob.objects.using(self._alias).filter(token=self._row.token)

    def _start_heartbeat(self) -> None:
        threading.Thread(target=self._run_heartbeat, name="penstock outbox", daemon=True).start()

    def _run_heartbeat(self) -> None:
        while not self._is_over.wait(HEARTBEAT_S):
            try:
                self._query_row().update(error="")
            except DatabaseError as error:
                log.warning("%s may be submitted before all its transactions have committed: %s", self._row, error)
            finally:
                connections.close_all()
