"""Writes a job that is enqueued inside a transaction into the outbox table, so that it exists only after a commit."""

from __future__ import annotations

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
    open_connections = _list_open_connections()
    if not open_connections and not any(is_stand_in(parent.id) for parent in parents_of(spec.options.get("after"))):
        return None

    call = _call_of(spec, args)
    usable = databases()
    preferred = router.db_for_write(OutboxJob)
    if not usable:
        raise ImproperlyConfigured("The database routers must let one database migrate the application 'penstock'.")
    outbox_connection = min(
        (connection for connection in open_connections if connection.alias in usable),
        key=lambda connection: connection.alias != preferred,
        default=None,
    )
    if outbox_connection is not None:
        alias = outbox_connection.alias
    elif preferred in usable:
        alias = preferred
    else:
        alias = usable[0]

    # Without autocommit, Django has no on_commit hook, so `manage.py penstock_pool` submits the job later.
    waiting = (
        [connection for connection in open_connections if _has_hooks(connection)]
        if outbox_connection is None or _has_hooks(outbox_connection)
        else []
    )
    if other_aliases := [connection.alias for connection in waiting if connection is not outbox_connection]:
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

    if other_aliases:
        Commits(row, waiting)
    elif outbox_connection is not None and outbox_connection.in_atomic_block:
        outbox_connection.on_commit(partial(relay_after_commit, row))
    return PendingJob(row, spec.unpack)


async def astore(spec: JobSpec, args: Any) -> tuple[JobSpec, AsyncPendingJob | None]:
    """Call `store` from a coroutine. A coroutine is in a transaction if synchronous code called it from one.

    The `on_enqueue` hooks run in the same thread, where they see the database connections of the request.
    """

    def run_hooks_and_store() -> tuple[JobSpec, AsyncPendingJob | None]:
        pending = store(full_spec := with_context(spec), args)
        return full_spec, None if pending is None else AsyncPendingJob(pending)

    return await await_in_request(run_hooks_and_store)


def _list_open_connections() -> list[Any]:
    """Return the connections that have an open transaction. The transaction of a `TestCase` does not count."""
    return [
        connection
        for connection in sorted(
            connections.all(initialized_only=True), key=lambda connection: connection.alias != DEFAULT_DB_ALIAS
        )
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
    properties = spec.pack(body).args
    if "tenant" in properties:
        options["tenant"] = properties["tenant"]
    options.pop("delay", None)
    if "delay_ms" in properties or "due_ms" in properties:
        now_s = defaults.test_clocks[-1]() if defaults.test_clocks else time.time()
        options["due"] = properties.get("due_ms", 1000 * now_s + properties.get("delay_ms", 0)) / 1000
    if "after" in properties:
        options["after"] = [
            [*parent] if parent.incarnation is not None else parent.id for parent in parents_of(spec.options["after"])
        ]
    return Call(str(spec.task), args, options)
