"""The Celery result backend. Results are rows in a table, and waiting for a result watches its row.

A chord is a group of tasks (its header) with a callback (its body), which runs once all header tasks have finished.
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, NamedTuple

from celery import states
from celery.app.task import Context
from celery.backends.base import BaseKeyValueStoreBackend, SyncBackendMixin
from celery.canvas import maybe_signature
from celery.exceptions import ChordError, WorkerLostError
from celery.result import GroupResult, allow_join_result
from celery.utils.functional import _regen
from kombu.message import Message
from kombu.utils.encoding import bytes_to_str
from kombu.utils.url import sanitize_url

from ...client import Client, Table
from ...common.errors import Conflict, PenstockError, PermissionDenied
from ...protocol.job_status import JobStatus
from ...protocol.limits import CHANGES_MAX, ROWS_MAX, VALUE_MAX
from .clients import Target, client_of_any, list_sent_tasks
from .patience import Unreachable, as_operational_error, choose_timeout_s, limit_wait
from .waiting import Callbacks, Waiting

# The names of the broker tables for task results and for the state of chords.
RESULTS = "celery.results"
CHORDS = "celery.chords"
CHORD_TTL: Final = "30d"  # How long the rows of a chord that never finishes are kept.
# The key suffixes of a chord's rows: two counters, and the outcomes of its header tasks.
ENDED = "/ended"
SIZE = "/size"
TASKS = "/task/"

log = logging.getLogger("penstock")


class Unstored(NamedTuple):
    """The result of a chord's header task that has not been stored yet.

    It is written in one transaction with the chord's counters. `row` holds the key, the value and the expected row
    version. Calling `store_alone` stores the result separately, which is needed if the row has another version.
    """

    row: tuple[str, Any, int]
    ttl: Any
    store_alone: Callable[[], object]


class ResultBackend(Waiting, BaseKeyValueStoreBackend, SyncBackendMixin):
    """Celery's result backend on Penstock. Celery creates one per thread, and they share the process's client."""

    key_t = staticmethod(bytes_to_str)
    supports_autoexpire = supports_failure_expires = True
    supports_native_join = True
    supports_result_compression = True

    def __init__(self, *args: Any, url: str = "penstock://", **options: Any) -> None:
        self._callbacks = Callbacks(partial(self.get_many, max_iterations=1))
        super().__init__(*args, url=url, **options)
        self._targets = [Target.parse(node_url) for node_url in url.split(";")]
        self._tables: dict[tuple[Client, str], Table] = {}
        self._unstored: dict[str, Unstored | None] = {}  # The results that `mark_as_done` is currently storing, by key.
        self._latest = ("", 0)  # The key and row version of the last result that this backend stored.

    @property
    def _client(self) -> Client:
        return client_of_any(self._targets)

    def _table(self, name: str, **options: Any) -> Table:
        client = self._client
        name = self._targets[0].name(name)
        if (client, name) not in self._tables:
            with suppress(PermissionDenied):  # A user who may not create the table can still use an existing table.
                client.create_table(name, exist_ok=True, **options)
            self._tables[client, name] = client.table(name)
        return self._tables[client, name]

    @property
    def _results(self) -> Table:
        return self._table(RESULTS, max_value=VALUE_MAX)

    @property
    def _chords(self) -> Table:
        return self._table(CHORDS, ttl=CHORD_TTL, max_value=VALUE_MAX)

    def as_uri(self, include_password: bool = False) -> str:
        return ";".join(node_url if include_password else sanitize_url(node_url) for node_url in self.url.split(";"))

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return isinstance(exc, Unreachable) or (isinstance(exc, PenstockError) and exc.retryable)

    @contextmanager
    def _limit_wait(self) -> Iterator[None]:
        """Raise kombu's OperationalError if the broker does not answer within the time that sending a task may take."""
        with limit_wait(choose_timeout_s(self.app.conf.broker_connection_timeout, self.app)), as_operational_error():
            yield

    # -- results ---------------------------------------------------------------------------------------------------

    def get(self, key: str) -> Any:
        with self._limit_wait():
            row = self._results.get(key)
        return None if row is None else row.value

    def mget(self, keys: Iterable[str]) -> list[Any]:
        keys = [*keys]
        table = self._results
        rows = [
            row for start in range(0, len(keys), ROWS_MAX) for row in table.get_many(keys[start : start + ROWS_MAX])
        ]
        return [None if row is None else row.value for row in rows]

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any = None, request: Any = None, **options: Any
    ) -> Any:
        """Store a result, usually with a single conditional write.

        On a conflict, fall back to the base class, which reads the row first so that it never overwrites a success.
        """
        meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
        meta["task_id"] = bytes_to_str(task_id)
        key = self.get_key_for_task(task_id)
        # Expect the row version that this backend wrote last for the key, or else version 0, which means no row yet.
        latest_key, version = self._latest
        row = key, self.encode(meta), version if key == latest_key else 0
        store_alone = partial(super()._store_result, task_id, result, state, traceback, request, **options)

        # For a chord's header task, `mark_as_done` has put the key into `_unstored`. Only keep the row there, because
        # `on_chord_part_return` stores it together with the chord's counters.
        if key in self._unstored:
            self._unstored[key] = Unstored(row, self._ttl(state), store_alone)
            return result

        try:
            version = self._results.put(*row, ttl=self._ttl(state))
        except Conflict:
            return store_alone()
        # After a success, expect version 0, so that another write conflicts instead of overwriting the success.
        self._latest = key, version if state != states.SUCCESS else 0
        return result

    def mark_as_done(self, task_id: str, result: Any, request: Any = None, *args: Any, **options: Any) -> None:
        """Store a successful result. For a chord's header task, this shares one request with `on_chord_part_return`."""
        key = self.get_key_for_task(task_id)
        if _is_in_chord(request):
            self._unstored[key] = None
        try:
            super().mark_as_done(task_id, result, request, *args, **options)
        finally:
            self._unstored.pop(key, None)

    def _get_task_meta_for(self, task_id: str) -> Any:
        meta = super()._get_task_meta_for(task_id)
        if meta["status"] in states.READY_STATES or not self._report_ended():
            return meta
        return super()._get_task_meta_for(task_id)

    def _report_ended(self) -> bool:
        """Store results for sent tasks that no worker will report, because they were cancelled or kept crashing.

        Return whether there were any.
        """
        ended_tasks = [task for sent_tasks in list_sent_tasks() for task in sent_tasks.poll_ended()]
        for message, outcome in ended_tasks:
            request = _request_of(message)
            if super()._get_task_meta_for(request.id)["status"] in states.READY_STATES:
                continue  # A worker rejected the task and has already stored the reason.
            if outcome.status == JobStatus.DEAD:
                self.mark_as_failure(request.id, WorkerLostError(outcome.reason), request=request)
            else:
                self.mark_as_revoked(request.id, outcome.reason, request=request)
        return bool(ended_tasks)

    def _set_with_state(self, key: str, value: Any, state: str) -> None:
        self._results.put(key, value, ttl=self._ttl(state))

    def _ttl(self, state: str) -> Any:
        """Return how long to keep a result with this state, or None to keep it forever."""
        failure_ttl = self.app.conf.get("result_failure_expires") if state == states.FAILURE else None
        return (self.expires if failure_ttl is None else failure_ttl) or None

    def delete(self, key: str) -> None:
        with self._limit_wait():
            self._results.delete(key)

    # -- chords ----------------------------------------------------------------------------------------------------

    def apply_chord(self, header_result_args: Any, body: Any, **options: Any) -> None:
        """Prepare a chord. Celery calls this before it sends the header tasks."""
        # Clear old rows, because a frozen chord can be applied again with the same id.
        with self._limit_wait():
            self._forget_chord(self.get_key_for_chord(header_result_args[0]))
        if not isinstance(header_result_args[1], _regen):  # A lazy generator of results must not be consumed yet.
            header = self.app.GroupResult(*header_result_args)
            if any(isinstance(result, GroupResult) for result in header.results):
                header.save(backend=self)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        """Store the number of header tasks. Celery calls this before it sends the last header task."""
        with self._limit_wait():
            self._chords.put(self.get_key_for_chord(group_id) + SIZE, chord_size)

    def add_to_chord(self, group_id: str, result: Any) -> None:
        """Increase a chord's size, because a header task has added another task."""
        self._chords.add(self.get_key_for_chord(group_id) + SIZE, 1)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **options: Any) -> None:
        """Record that a chord's header task has finished, and send the chord's body after the last one."""
        if not _is_in_chord(request):
            return

        chord = self.get_key_for_chord(request.group)
        # The position makes the rows sort in the order of the header. "~" sorts after all digits.
        position = "~" if request.group_index is None else f"{request.group_index:010d}"
        unstored = self._unstored.pop(self.get_key_for_task(request.id), None)
        is_last = self.task_ended(
            chord, f"{position}/{request.id}", [state, self.encode_result(result, state)], unstored
        )
        if not is_last:
            return

        # Send the body with the results of the header. If that fails, report the error as the chord's error.
        body = maybe_signature(request.chord, app=self.app)
        try:
            body.delay(self._header_results(request.group, chord))
        except Exception as error:
            log.exception("the body of chord %s cannot run", request.group)
            is_known = isinstance(error, ChordError)
            self.chord_error_from_stack(body, error if is_known else ChordError(f"The body cannot run: {error!r}"))
        self._forget_chord(chord)

    def task_ended(self, chord: str, task: str, outcome: Any, unstored: Unstored | None = None) -> bool:
        """Record that a header task of a chord has finished, and return whether all header tasks have finished.

        If `unstored` is given, the task's result is stored in the same transaction.
        """
        table = self._chords
        try:
            with self._client.transaction() as transaction:
                if unstored is not None:
                    transaction.put(self._results.name, *unstored.row, ttl=unstored.ttl)
                # `version=0` raises Conflict if the outcome is already recorded, so that a task counts only once.
                transaction.put(table.name, f"{chord}{TASKS}{task}", self.encode(outcome), version=0)
                transaction.add(table.name, chord + ENDED, 1)
                transaction.add(table.name, chord + SIZE, 0)  # Adding 0 reads the size within the transaction.
            ended, size = transaction.sums
        except Conflict:
            # The conflict may come from the result's row. Store the result separately, and try again without it.
            if unstored is not None:
                unstored.store_alone()
                return self.task_ended(chord, task, outcome)
            # This header task has run before and is already counted. Its worker died before the ack, and perhaps before
            # sending the chord's body.
            rows = table.get_many([chord + ENDED, chord + SIZE])
            ended, size = (0 if row is None else row.value for row in rows)
        return 0 < size <= ended  # The size is 0 until Celery has stored it.

    def _header_results(self, group_id: str, chord: str) -> list[Any]:
        """Return the results of a chord's header tasks. Raise ChordError if one of them failed."""
        header = GroupResult.restore(group_id, backend=self, app=self.app)
        if header is not None:  # `apply_chord` saved the header because it contains nested groups.
            with allow_join_result():
                joined: list[Any] = header.join_native(timeout=self.app.conf.result_chord_join_timeout, propagate=True)
                return joined

        # Otherwise read the outcomes that `task_ended` has recorded. Each row's key ends with the task's id.
        results = []
        for row in self._chords.scan(chord + TASKS):
            state, value = self.decode(row.value)
            if state in states.EXCEPTION_STATES:
                value = self.exception_to_python(value)
            if state in states.PROPAGATE_STATES:
                raise ChordError(f"Dependency {row.key.rpartition('/')[2]} raised {value!r}") from value
            results.append(value)
        return results

    def _forget_chord(self, chord: str) -> None:
        table = self._chords
        keys = [row.key for row in table.scan(f"{chord}/")]
        for start in range(0, len(keys), CHANGES_MAX):
            with self._client.transaction() as transaction:
                for key in keys[start : start + CHANGES_MAX]:
                    transaction.delete(table.name, key)


def _request_of(message: Any) -> Context:
    """Rebuild a task's request context, including its chord and callbacks, from its message."""
    headers = message["headers"]
    kind = message["content-type"]
    kombu_message = Message(
        message["body"], None, kind, message["content-encoding"], headers=headers, accept=[kind], postencode="utf-8"
    )
    _, _, links = kombu_message.payload
    return Context(headers, **links)


def _is_in_chord(request: Any) -> bool:
    """Return whether `request` is for a task in the header of a chord."""
    return request is not None and bool(request.chord and request.group and request.id)
