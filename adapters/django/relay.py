"""Submits each job in the outbox exactly once, however often and however late the submission is attempted.

The outbox is a database table that holds the jobs enqueued inside a transaction. Each job has a random token. To relay
a job is to submit it to the broker, and to sweep an outbox is to relay the jobs that are left in it.

One broker transaction submits the job and creates a row for its token in the table TABLE. A second attempt finds that
row and submits nothing. The row does not expire until the job has been deleted from the outbox. Its value is first the
job's deduplication id, and later its offset.

A queue's incarnation is a string that tells it from an earlier queue with the same name.
"""

import logging
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final, NamedTuple

from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db import Error as DatabaseError
from django.utils import timezone

from ...client import Client, Job, default_client
from ...client.connection.clock import monotonic
from ...client.connection.operations import create_queue, find_jobs
from ...client.connection.queue_ref import QueueRef
from ...client.jobs.inputs import replace_instances
from ...client.jobs.spec import JobSpec
from ...client.jobs.taken_ids import check_same_task
from ...client.tables.rows import get_rows
from ...client.types.job_ids import Parent, parse_id
from ...common.errors import AlreadyExists, Conflict, NoQuorum, NotFound, PenstockError, SessionExpired, Timeout
from ...protocol import values
from ...protocol.access import OUTBOX_TABLE
from ...protocol.headers import TASK
from ...protocol.queue_options import pack_options
from ...protocol.values import ParentValue
from .connections import close_stale_connections, is_allowed
from .models import OutboxJob
from .older_jobs import find_older_job, record_if_late

log = logging.getLogger("penstock")

TABLE: Final = OUTBOX_TABLE
# Until a parent is submitted, its children name the only job of a queue whose name is this prefix and its token.
STAND_IN: Final = "still-in-the-outbox."
# Seconds for which the broker remembers that an outbox job was submitted, counted from the job's due time.
RETENTION_S: Final = 30 * 86_400
SWEEP_INTERVAL_S: Final = 1.0
SWEEP_ROWS: Final = 200
REFUSAL_DELAY: Final = timedelta(seconds=30)  # The delay before retrying a job that the broker has refused.
# The process that waits for further commits before it submits a row counts as dead after this time. See `commits.py`.
SILENCE_MAX: Final = timedelta(seconds=10)
WAITING: Final = "it waits for the commit of another database"
# After the broker was unreachable, web requests do not contact it for this many seconds. Their jobs stay in the outbox
# for `manage.py penstock_pool` to submit.
OUTAGE_PAUSE_S: Final = 10.0
_UNREACHABLE: Final = (Timeout, NoQuorum, SessionExpired)

_down_until_s = 0.0


class Call(NamedTuple):
    """A job in the outbox. `options` are those of `Client.submit`.

    `waits` names other databases that had not committed yet. `is_ahead` says that the row was committed before them.
    """

    task: str
    args: Any
    options: dict[str, Any]
    waits: Sequence[str] = ()
    is_ahead: bool = False

    def pack(self) -> bytes:
        return values.pack(self._asdict())


def is_stand_in(id: str) -> bool:
    return id.startswith(STAND_IN)


def call_of(row: OutboxJob) -> Call:
    return Call(**values.unpack_marked(bytes(row.call)))


def relay_after_commit(row: OutboxJob) -> None:
    """Submit a job right after the commit. Errors are only logged, because the transaction has already committed."""
    global _down_until_s
    if monotonic() < _down_until_s:  # The broker was unreachable a moment ago, so leave the job to the sweeper.
        return
    try:
        rows = OutboxJob.objects.using(row._state.db)
        if not rows.filter(token=row.token).exists():  # `savepoint_rollback` removes the row but not this callback.
            return
        # First submit older outbox jobs with the same id. Otherwise one of them could be submitted later and replace
        # this job.
        # `replaces` is the deduplication id of a job that replaces any earlier job with that id.
        if row.replaces:
            for older in rows.filter(queue=row.queue, replaces=row.replaces, pk__lt=row.pk).order_by("pk"):
                if call_of(older).options.get("tenant") == call_of(row).options.get("tenant"):
                    relay(older)
        relay(row)
    except (PenstockError, DatabaseError) as error:
        if isinstance(error, _UNREACHABLE):
            _down_until_s = monotonic() + OUTAGE_PAUSE_S
        log.warning("%s stays in the outbox, from where `manage.py penstock_pool` will submit it: %s", row, error)


def relay(row: OutboxJob) -> None:
    """Submit a job unless it has already been submitted, and delete it from the outbox.

    Parents that are still in the outbox are submitted first. If a parent will never exist, the job is dropped.
    """
    client = default_client()
    call = call_of(row)
    if call.options.get("after"):
        if (linked_call := _with_parents(client, call)) is None:
            log.error("%s is dropped, because the transaction of a job that it waits for was rolled back", row)
            OutboxJob.objects.using(row._state.db).filter(token=row.token).delete()
            return
        call = linked_call

    try:
        job = _submit(client, row, call)
    except NotFound:
        # The queue or TABLE is missing. The option `create` is False, True, or the options for the new queue.
        create = call.options.get("create", False)
        if create is not False:
            with suppress(AlreadyExists):
                # The last two arguments are `exist_ok` and `lease`.
                client._run(create_queue(row.queue, pack_options({} if create is True else create), False, None))
        client.create_table(TABLE, exist_ok=True)
        job = _submit(client, row, call)

    record_if_late(client, row.queue, row.token)
    # Delete the job from the outbox first. Only then does `remember` give the token's row a time to expire.
    OutboxJob.objects.using(row._state.db).filter(token=row.token).delete()
    remember(client, row.token, job, call.options.get("due"))


def _with_parents(client: Client, call: Call) -> Call | None:
    """Return `call` with real ids in place of the stand-ins among its parents, and in its arguments.

    Parents that are still in the outbox are submitted first. Return None if a parent will never exist, and raise
    Conflict if a parent still waits for a commit.
    """
    parent_by_stand_in: dict[str, Parent] = {}
    after = [Parent(entry, None) if isinstance(entry, str) else Parent(*entry) for entry in call.options["after"]]
    for stand_in in filter(is_stand_in, (entry.id for entry in after)):
        # A stand-in has the form STAND_IN + "QUEUE.TOKEN/0".
        queue, _, token = stand_in.removeprefix(STAND_IN).partition("/")[0].rpartition(".")
        for parent in filter(None, (waiting_row(alias, queue, token) for alias in databases())):
            if call_of(parent).waits:
                raise Conflict(f"its parent, {parent}, is not committed yet")
            relay(parent)
        if (job := job_of(client, queue, token)) is None:
            return None
        parent_by_stand_in[stand_in] = job._as_parent()

    # A `ParentValue` is an argument that stands for a parent's result.
    def resolve_parent(value: ParentValue) -> ParentValue:
        return ParentValue.of(parent_by_stand_in.get(value.id, value).id, value.place, value.number, value.is_pickled)

    after = [parent_by_stand_in.get(entry.id, entry) for entry in after]
    return call._replace(
        args=replace_instances(call.args, ParentValue, resolve_parent), options={**call.options, "after": after}
    )


def _submit(client: Client, row: OutboxJob, call: Call) -> Job | str:
    """Submit the job at most once and return it, or its deduplication id if the broker no longer knows the offset."""
    options = {name: value for name, value in call.options.items() if name not in ("create", "if_exists", "once")}
    id = options["id"] = options.get("id") or row.token
    task: Any = JobSpec(row.queue, call.task, {}, has_context=True)  # The hooks ran when the job was enqueued.

    # Usually, submit the job and create the token's row in one transaction. `version=0` requires a new row.
    if call.options.get("once") is None and call.options.get("if_exists", "error") in ("error", "return"):
        try:
            with client.transaction() as transaction:
                transaction.put(TABLE, row.token, id, version=0)
                transaction.send(row.queue, call.args, task=task, **options)
            return client.job(transaction.sent[0])
        except Conflict:  # The token's row exists, so an earlier attempt has submitted the job.
            pass
        except AlreadyExists as error:
            if error.job is None:  # The id is another user's or tenant's, so the job is no duplicate.
                raise
            if call.options.get("if_exists") == "return":
                client._run(check_same_task(row.queue, {TASK: call.task}, [id], [parse_id(error.job)[1]]))
            elif id != row.token:
                log.warning("%s was not submitted: %s", row, error.message)
            # A job with this id already exists. Record it as this row's job, because the id could be free again at the
            # next attempt.
            with suppress(Conflict):
                client.table(TABLE).put(row.token, parse_id(error.job)[1], version=0)
    # A broker transaction cannot replace or join a job, so submit it separately.
    elif client.table(TABLE).get(row.token) is None:
        job = client.submit(row.queue, call.args, task=task, **{"once": row.token, **call.options})
        client.table(TABLE).put(row.token, job.offset)
    # Look the job up through the token's row, which now exists.
    return job_of(client, row.queue, row.token) or id


def remember(client: Client, token: str, job: Job | str, due_s: float | None) -> None:
    """Record in the broker which job (by offset or id) was submitted for an outbox token.

    The record is kept until `RETENTION_S` after the job is due. The incarnation of the job's queue has its own row.
    """
    ttl = RETENTION_S + max(0.0, (due_s or 0.0) - time.time())
    with client.transaction() as transaction:
        transaction.put(TABLE, token, job if isinstance(job, str) else job.offset, ttl=ttl)
        if not isinstance(job, str):
            if job._ref.incarnation is None:
                client._run(job._ref.ask())  # Ask the broker for the incarnation.
            transaction.put(TABLE, f"{token}/queue", job._ref.incarnation, ttl=ttl)


def job_of(client: Client, queue: str, token: str) -> Job | None:
    """Return the job with this token, or None if the broker does not know it."""
    # The token's row has the job's offset or deduplication id. Without a row, the token itself is that id.
    offset_or_id: int | str | None = token
    ref = QueueRef(queue)
    with suppress(NotFound):
        row, queue_row = client._run(get_rows(client._connection, TABLE, [token, f"{token}/queue"]))
        offset_or_id = token if row is None else row.value
        ref.incarnation = queue_row and queue_row.value

    # Look up the offset for a deduplication id. `tie` raises NotFound if the queue was deleted or recreated.
    if isinstance(offset_or_id, str):
        with suppress(NotFound):
            offset_or_id = client._run(ref.tie(find_jobs(queue, [offset_or_id])))[
                0
            ]  # The reply has one offset or None.
    if isinstance(offset_or_id, int):
        return client._one_job(ref, offset_or_id)
    return find_older_job(client, queue, token)


def databases() -> list[str]:
    """Return the aliases of the databases that may have an outbox."""
    engines = {alias: connections.settings[alias]["ENGINE"] for alias in connections}
    real = [alias for alias, engine in engines.items() if engine != "django.db.backends.dummy"]
    routed = [alias for alias in real if router.allow_migrate_model(alias, OutboxJob)]
    # In the schema of a tenant, the router of django-tenants allows no shared table, although queries reach it.
    routed = routed or [alias for alias in real if alias == router.db_for_write(OutboxJob)]
    return [*filter(is_allowed, routed)]


def has_outbox(alias: str) -> bool:
    connection = connections[alias]
    table = OutboxJob._meta.db_table
    if connection.vendor != "postgresql":
        return table in connection.introspection.table_names()
    with connection.cursor() as cursor:  # With django-tenants, introspection sees only the first schema of the path.
        cursor.execute("select to_regclass(%s)", [table])
        return cursor.fetchone()[0] is not None


def waiting_row(alias: str, queue: str, token: str) -> OutboxJob | None:
    """Return the job's row if it is still in the outbox of the database `alias`, and otherwise None."""
    if alias != DEFAULT_DB_ALIAS and not has_outbox(alias):
        return None
    row: OutboxJob | None = OutboxJob.objects.using(alias).filter(queue=queue, token=token).first()
    return row


def sweep(alias: str, is_eager: bool = False) -> int:
    """Submit up to `SWEEP_ROWS` jobs that are left in the outbox of a database, and return how many were submitted.

    A job that the broker refuses stays in the outbox, and does not hold up the other jobs. With `is_eager`, as in
    tests, even jobs that were just added are submitted, and a refusal is raised.
    """
    rows = OutboxJob.objects.using(alias)
    count = 0
    for row in (rows.all() if is_eager else rows.filter(sweep_at__lte=timezone.now())).order_by("pk")[:SWEEP_ROWS]:
        try:
            if is_eager or _is_ready(row):
                relay(row)
                count += 1
        except PenstockError as error:
            if is_eager or isinstance(error, _UNREACHABLE):
                raise
            # Try again later. Log only the first refusal, and only if the row still exists.
            updated_count = rows.filter(pk=row.pk).update(sweep_at=timezone.now() + REFUSAL_DELAY, error=str(error))
            if updated_count and not row.error:
                log.error("%s stays in the outbox, because the broker has refused it: %s", row, error)
    return count


def _is_ready(row: OutboxJob) -> bool:
    """Return whether a row may be submitted. A row that waits for other databases is left to its process.

    Such a row is marked with WAITING, and its process keeps removing the mark. If the mark is still there after
    `SILENCE_MAX`, the process counts as dead. The row is then deleted if it was committed ahead of the transactions,
    and is submitted otherwise.
    """
    call = call_of(row)
    same_row = OutboxJob.objects.using(row._state.db).filter(pk=row.pk)
    if not call.waits:
        return True
    if row.error != WAITING:
        same_row.update(error=WAITING, sweep_at=timezone.now() + SILENCE_MAX)
        return False

    reason = f"its process has died before it had seen the commit of {', '.join(map(repr, call.waits))}"
    if call.is_ahead:
        log.error("%s with the task %s is dropped, because %s", row, call.task, reason)
        same_row.filter(error=WAITING).delete()
        return False
    # Claim the row if it is still marked, and keep only its task, arguments and options, so that it no longer waits.
    is_claimed = bool(same_row.filter(error=WAITING).update(call=Call(*call[:3]).pack(), error=""))
    if is_claimed:
        log.warning("%s is submitted, although %s", row, reason)
    return is_claimed


class Sweeper:
    """A thread that submits the jobs left in all outboxes, until `stop` is called.

    It survives outages of the databases and the broker.
    """

    def __init__(self) -> None:
        self._stopping = threading.Event()
        self._with_outbox: set[str] = set()  # The databases that are known to have the outbox table.
        self._failing: set[str] = set()  # The databases whose last sweep failed.
        threading.Thread(target=self._run, name="penstock outbox", daemon=True).start()

    def stop(self) -> None:
        self._stopping.set()

    def _run(self) -> None:
        while not self._stopping.wait(SWEEP_INTERVAL_S):
            for alias in databases():
                self._sweep(alias)

    def _sweep(self, alias: str) -> None:
        """Submit all due jobs in the outbox of a database, if it has one. Log only the first error of a series."""
        try:
            if alias in self._with_outbox or has_outbox(alias):
                self._with_outbox.add(alias)
                # A full batch means that more jobs may be due.
                while sweep(alias) == SWEEP_ROWS and not self._stopping.is_set():
                    pass
            self._failing.discard(alias)
        except Exception as error:  # The sweeper thread must survive any error.
            if alias not in self._failing:
                is_outage = isinstance(error, PenstockError | DatabaseError)
                log.warning("the outbox of the database %r cannot be swept: %s", alias, error, exc_info=not is_outage)
            self._failing.add(alias)
            close_stale_connections()
