"""Waits for the results of tasks, and runs the callbacks of `AsyncResult.then`.

Each task's state is a row in a table. In Celery, `_cache` has the metadata of a result whose task has finished, and
`_maybe_set_cache` stores that metadata and runs the result's callbacks.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from importlib import import_module
from typing import Any, Final
from weakref import WeakValueDictionary

from celery import states
from celery.exceptions import TimeoutError
from celery.result import ResultSet, barrier
from kombu.utils.compat import detect_environment

from ...client import Table
from ...client.connection.steps import Deadline, Steps
from ...client.session.request import Request
from ...client.tables.rows import PackedRow, check_key, read_rows, rows_of
from ...protocol.limits import ROWS_MAX
from .patience import Unreachable, as_operational_error, limit_wait

INTERVAL_S: Final = 0.5  # Seconds between calls of `on_interval` while the application waits for a result.
PAUSE_S: Final = 0.1  # Seconds between attempts to reach a broker that is down.

log = logging.getLogger("penstock")


class Rows:
    """Follows some rows of a table. Unlike `Table.watch`, it never scans the other rows."""

    def __init__(self, keys: Iterable[str]) -> None:
        self.versions = dict.fromkeys(map(check_key, keys), 0)  # The last reported version of each followed row.
        self.unread = [*self.versions]  # The keys whose current rows have yet to be read.
        self._prefix = _find_common_prefix(self.unread)
        self._position = 0  # The log position after which changes are requested, or 0 before the first read.

    def read_changes(self, table: Table, wait_ms: int) -> Steps[list[PackedRow]]:
        """Return the next rows that exist or have changed. Each call sends one request, so an error loses nothing."""
        # First read the current rows, one page at a time. After that, wait for changes.
        if self.unread:
            keys = self.unread[:ROWS_MAX]
            request = Request("rows_get", {"rows": [[table.name, key] for key in keys]})
            reply = yield from read_rows(table._connection, request)
            del self.unread[:ROWS_MAX]
            self._position = self._position or reply.body["at"]
            entries = [*zip(keys, reply.body["rows"], strict=True)]
        else:
            selection = {"key": next(iter(self.versions))} if len(self.versions) == 1 else {"prefix": self._prefix}
            args = {"table": table.name, "after": self._position, "limit": ROWS_MAX, "wait_ms": wait_ms, **selection}
            reply = yield from read_rows(table._connection, Request("rows_changes", args, wait_ms=wait_ms))
            if reply.body["reset"]:  # The node has forgotten some of the changes.
                self.unread = [*self.versions]
                self._position = 0
                return []
            self._position = reply.body["next"]
            entries = [(key, row) for key, _, row in reply.body["changes"]]

        # Keep only the rows that are followed and have a newer version. Other rows may have the same prefix. Such a row
        # is compared with its own version, so it never counts as newer.
        rows = rows_of([None if row is None else (key, *row) for key, row in entries], reply.data)
        changed_rows = [
            row for row in rows if row is not None and self.versions.get(row.key, row.version) < row.version
        ]
        self.versions.update((row.key, row.version) for row in changed_rows)
        return changed_rows


class Callbacks:
    """The results that have callbacks. `fetch` yields the id and metadata of the finished tasks among some ids.

    As with Redis, callbacks run while the application waits for any result, or in the background under gevent. Celery's
    promises are not thread-safe, so a real thread must not run them.
    """

    def __init__(self, fetch: Callable[[list[str]], Iterable[tuple[str, Any]]]) -> None:
        self._fetch = fetch
        # The results that have callbacks, by `id`.
        self._results: WeakValueDictionary[int, Any] = WeakValueDictionary()
        # The results whose callbacks run even if the application drops the result.
        self._strong_results: dict[int, Any] = {}
        # The result that was added last, with its flag `weak`, until its callbacks have been looked at.
        self._latest: list[tuple[Any, bool]] = []
        self._lock = threading.RLock()
        self._due_s = 0.0  # The monotonic time of the next poll.
        self._greenlet: Any = None  # Under gevent, this polls in the background.

    def add(self, result: Any, weak: bool) -> None:
        with self._lock:
            self._register_latest()
            self._latest.append((result, weak))
        if not self._greenlet and detect_environment() == "gevent":
            self._greenlet = import_module("gevent").spawn(self._run)

    def remove(self, result: Any) -> None:
        self._strong_results.pop(id(result), None)
        self._results.pop(id(result), None)

    def _register_latest(self) -> None:
        """Register the latest result if it has callbacks, which Celery attaches only after it has called `add`.

        Every group attaches a barrier to its results. A result with only such callbacks gets a weak reference, because
        a strong one would leak each unread group.
        """
        while self._latest:
            result, weak = self._latest.pop()
            listeners = result.on_ready.listeners
            # Skip a result that has finished already, or has no callbacks.
            if result._cache is None and any(listener is not None for listener in listeners):
                self._results[id(result)] = result
                if not weak and not all(isinstance(listener, barrier) for listener in listeners):
                    self._strong_results[id(result)] = result

    def poll(self) -> None:
        """Run the callbacks of the tasks that have finished. Polling takes at most a tenth of the time."""
        if (start_s := time.monotonic()) < self._due_s:
            return
        with self._lock:
            self._register_latest()
            results = [*self._results.values()]
        if not results:
            return

        metas = dict(self._fetch([result.id for result in results]))
        # Pause for ten times as long as the fetch has taken, and for at least INTERVAL_S.
        self._due_s = start_s + max(INTERVAL_S, 10 * (time.monotonic() - start_s))
        for result in results:
            if result.id in metas and result._cache is None:
                result._maybe_set_cache(metas[result.id])

    def _run(self) -> None:
        while self._latest or self._results:
            time.sleep(INTERVAL_S)
            try:
                self.poll()
            except Exception:
                log.exception("the callbacks of Celery results could not run")


class _Wait:
    """One call of `get_many`: its rows, its deadline, and the two steps that need the broker.

    A step returns an outage of the broker instead of raising it if there is a `timeout`, so that the wait goes on.
    """

    def __init__(self, backend: Any, rows: Rows, timeout: float | None, interval_s: float) -> None:
        self.deadline = Deadline(None if timeout is None else max(0, timeout))
        self._backend = backend
        self._rows = rows
        self._has_timeout = timeout is not None
        self._interval_s = interval_s
        self._tick = Deadline(interval_s)  # The time at which periodic work is due next.

    def read_changes(self) -> tuple[list[PackedRow], Unreachable | None]:
        """Wait until periodic work is due at most, and return the changed rows and the outage, if there is one.

        An outage is the error for an unreachable broker. Without a timeout, it is raised instead.
        """
        try:
            # Reading what is already there does not count as waiting, so each page gets its own short grace.
            with limit_wait(self.deadline.remaining_s), as_operational_error():
                table = self._backend._results
                wait_ms = self.deadline.wait_ms(self._tick.wait_ms(round(self._interval_s * 1000)))
                return table._run(self._rows.read_changes(table, wait_ms)), None
        except Unreachable as error:
            if not self._has_timeout:
                raise
            return [], error

    def run_periodic_work(
        self, on_interval: Callable[[], object] | None, outage: Unreachable | None
    ) -> Unreachable | None:
        """Do the work that is due between two reads, and return the latest outage, which may be the given one.

        The work is to run callbacks, to store results for tasks that no worker will report, and to call `on_interval`.
        """
        rows = self._rows
        try:
            with limit_wait(self.deadline.remaining_s):
                if outage is None:
                    self._backend._callbacks.poll()
                if rows.versions and self._tick.over:  # `versions` has the rows that are still awaited.
                    self._tick = Deadline(self._interval_s)
                    with as_operational_error():
                        self._backend._report_ended()
                if on_interval and rows.versions:  # This callback raises if a parent task has failed.
                    on_interval()
        except Unreachable as error:
            if not self._has_timeout and rows.versions:
                raise
            return error
        return outage


class Waiting:
    """The methods of `ResultBackend` that wait for results."""

    is_async = True  # Celery runs the callbacks of a group only if this is true.

    def add_pending_result(self: Any, result: Any, weak: bool = False) -> Any:
        self._callbacks.add(result, weak)
        return result

    def remove_pending_result(self: Any, result: Any) -> Any:
        self._callbacks.remove(result)
        return result

    def wait_for_pending(self: Any, result: Any, callback: Any = None, propagate: bool = True, **options: Any) -> Any:
        result._maybe_set_cache(meta := self.wait_for(result.id, **options))
        # As with Redis, let `get` raise the exception of a failed parent instead of the ChordError that it has caused.
        if meta["status"] in states.PROPAGATE_STATES and (on_interval := options.get("on_interval")) is not None:
            on_interval()
        return result.maybe_throw(propagate=propagate, callback=callback)

    def wait_for(self: Any, task_id: str, *args: Any, **options: Any) -> Any:
        """Wait for a task to finish and return its result metadata. The options are those of `get_many`."""
        if self.is_cached(task_id) and self._cache[task_id]["status"] in states.READY_STATES:
            return self._cache[task_id]
        ((_, meta),) = self.get_many([task_id], *args, **options)
        return meta

    def iter_native(self: Any, result: Any, **options: Any) -> Iterator[tuple[str, Any]]:
        """Yield the results of a group as they arrive, and run their callbacks."""
        members: dict[str, list[Any]] = {}
        for member in result.results:
            if isinstance(member, ResultSet):  # A nested group is yielded at once, with its unresolved results.
                yield member.id, member.results
            else:
                members.setdefault(member.id, []).append(member)
        for id, meta in self.get_many(members, **options):
            for member in members[id]:
                member._maybe_set_cache(meta)
            yield id, meta

    def get_many(
        self: Any,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = INTERVAL_S,
        no_ack: bool = True,
        on_message: Callable[[Any], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        max_iterations: int | None = None,
        READY_STATES: Any = states.READY_STATES,
    ) -> Iterator[tuple[str, Any]]:
        """Yield the id and metadata of each task as it finishes. Raise Celery's TimeoutError after `timeout`.

        `on_message` gets every state that is seen. If `max_iterations` is given, do not wait.
        """
        self._ensure_not_eager()
        ids = {self.get_key_for_task(id): id for id in task_ids}
        rows = Rows(ids)
        wait = _Wait(self, rows, timeout, interval or INTERVAL_S)

        while rows.versions:  # A task's row is removed from `versions` once its result has been yielded.
            changed_rows, outage = wait.read_changes()
            for row in changed_rows:
                meta = self.decode_result(row.unpacked().value)
                if on_message is not None:
                    on_message(meta)
                # Stop following the row of a finished task. `pop` gives 0 for a task that has been yielded already.
                if meta["status"] in READY_STATES and rows.versions.pop(row.key, 0):
                    yield ids[row.key], meta

            # Read all current rows before giving up or doing anything else. `outage` is the error of an unreachable
            # broker.
            if rows.unread and outage is None:
                continue
            if max_iterations and outage is None:
                return
            if rows.versions and wait.deadline.over:
                raise TimeoutError("The operation timed out.") from outage

            outage = wait.run_periodic_work(on_interval, outage)
            if outage is not None:
                log.debug("no results for Celery: %s", outage)
                time.sleep(PAUSE_S)


def _find_common_prefix(keys: Sequence[str]) -> str:
    """Return the longest string with which all keys start."""
    prefix = min(keys, default="")
    last_key = max(keys, default="")
    while not last_key.startswith(prefix):
        prefix = prefix[:-1]
    return prefix
