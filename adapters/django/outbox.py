"""Writes a job that is enqueued inside a transaction into the outbox table, so that it exists only after a commit."""

import secrets
import time
from datetime import timedelta
from functools import partial
from typing import Any, Final

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.utils import timezone

from ...client.jobs.spec import JobSpec, job_for, with_context
from ...client.jobs.submit import REPLACE, if_exists_of
from ...client.jobs.support import OUTBOX
from ...client.process_client import defaults
from ...client.types.headers import with_headers
from ...client.types.message_options import parents_of
from .commits import Commits
from .event_loop import await_in_request, in_request
from .handles import AsyncPendingJob, PendingJob
from .models import OutboxJob
from .relay import Call, databases, is_stand_in, relay_after_commit

TOKEN_LENGTH: Final = 24
# The background thread that submits leftover jobs waits this long, because the committing process usually submits a job
# itself.
FIRST_SWEEP: Final = timedelta(seconds=2)


def new_token() -> str:
    return secrets.token_hex(TOKEN_LENGTH // 2)


def store(spec: JobSpec, args: Any, token: str = "") -> PendingJob | None:
    """Store a job in the current transactions, and return its handle. Return None if it can be submitted at once.

    That is so outside a transaction, unless a parent of the job is still in the outbox.
    """
    return in_request(partial(_store, spec, args, token), is_optional=True)


def _store(spec: JobSpec, args: Any, token: str) -> PendingJob | None:
    """Do the work of `store`, in the thread that has the caller's database connections."""
    open_connections = _list_open_connections()
    # Outside a transaction, a job is stored only if a parent is still in the outbox, and so has a stand-in id.
    if not open_connections and not any(is_stand_in(parent.id) for parent in parents_of(spec.options.get("after"))):
        return None

    call = _call_of(spec, args)

    # Choose the database for the row: one with an open transaction if possible, and preferably the router's choice.
    usable_aliases = databases()
    preferred_alias = router.db_for_write(OutboxJob)
    if not usable_aliases:
        raise ImproperlyConfigured("The database routers must let one database migrate the application 'penstock'.")
    # False sorts first, so `min` picks the preferred database if it has an open transaction.
    outbox_connection = min(
        (connection for connection in open_connections if connection.alias in usable_aliases),
        key=lambda connection: connection.alias != preferred_alias,
        default=None,
    )
    if outbox_connection is not None:
        alias = outbox_connection.alias
    elif preferred_alias in usable_aliases:
        alias = preferred_alias
    else:
        alias = usable_aliases[0]

    # List the transactions whose commits the job waits for. Without autocommit, Django has no on_commit hook, so
    # `manage.py penstock_pool` submits the job later.
    waiting = (
        [connection for connection in open_connections if _has_hooks(connection)]
        if outbox_connection is None or _has_hooks(outbox_connection)
        else []
    )
    other_aliases = [connection.alias for connection in waiting if connection is not outbox_connection]
    if other_aliases:
        # The job also waits for other databases. `is_ahead` means that its row is committed before them.
        call = call._replace(waits=other_aliases, is_ahead=outbox_connection is None)
    elif outbox_connection is None and open_connections:
        raise ImproperlyConfigured(
            f"The database {open_connections[0].alias!r} has no autocommit, so it needs the outbox table."
        )

    row = OutboxJob.objects.using(alias).create(
        token=token or new_token(),
        queue=spec.queue,
        call=call.pack(),
        replaces=call.options["id"] if if_exists_of(call.options) == REPLACE else "",
        sweep_at=timezone.now() + FIRST_SWEEP,
    )

    # Arrange to submit the job after the commit. `Commits` registers its own callbacks with all the databases.
    if other_aliases:
        Commits(row, waiting)
    elif outbox_connection is not None and outbox_connection.in_atomic_block:
        outbox_connection.on_commit(partial(relay_after_commit, row))
    return PendingJob(row, spec.unpack)


async def astore(spec: JobSpec, args: Any) -> tuple[JobSpec, AsyncPendingJob | None]:
    """Run the `on_enqueue` hooks and `store` from a coroutine. Return the spec after the hooks, and the handle.

    The handle is None if the job can be submitted at once. A coroutine is in a transaction if synchronous code called
    it from one. The hooks run in the same thread as `store`, where they see the database connections of the request.
    """

    def run_hooks_and_store() -> tuple[JobSpec, AsyncPendingJob | None]:
        full_spec = with_context(spec)
        pending = store(full_spec, args)
        return full_spec, None if pending is None else AsyncPendingJob(pending)

    return await await_in_request(run_hooks_and_store)


def _list_open_connections() -> list[Any]:
    """Return the connections that have an open transaction, with the default database first.

    The transaction of a `TestCase` does not count.
    """
    return [
        connection
        for connection in sorted(
            connections.all(initialized_only=True), key=lambda connection: connection.alias != DEFAULT_DB_ALIAS
        )
        # A transaction is open inside an `atomic` block, and on a live connection without autocommit.
        if (
            not all(block._from_testcase for block in connection.atomic_blocks)
            if connection.in_atomic_block
            else connection.connection is not None and not connection.autocommit
        )
    ]


def _has_hooks(connection: Any) -> bool:
    """Return whether an `atomic` block will commit the transaction of this connection."""
    return bool(connection.in_atomic_block and connection.commit_on_exit)


def _call_of(spec: JobSpec, args: Any) -> Call:
    """Validate a job as submitting it would, and return it in a form that can be stored.

    A relative delay becomes an absolute due time, so that it does not depend on when the job is relayed.
    """
    spec, body = job_for(OUTBOX, spec.queue, args, spec, spec.options)
    options = with_headers(spec.options, spec.headers)
    # Packing validates the options, and returns them as the broker would receive them.
    properties = spec.pack(body).args
    if "tenant" in properties:
        options["tenant"] = properties["tenant"]
    options.pop("delay", None)
    if "delay_ms" in properties or "due_ms" in properties:
        now_s = defaults.test_clocks[-1]() if defaults.test_clocks else time.time()
        # The due time is the given one, or else now plus the delay. The option is in seconds.
        options["due"] = properties.get("due_ms", 1000 * now_s + properties.get("delay_ms", 0)) / 1000
    if "after" in properties:
        # A parent is stored as [id, incarnation], or as its id alone. The incarnation tells a queue from an earlier
        # queue with the same name.
        options["after"] = [
            [*parent] if parent.incarnation is not None else parent.id for parent in parents_of(spec.options["after"])
        ]
    return Call(str(spec.task), args, options)
