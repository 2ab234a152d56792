"""Writes a job that is enqueued inside a transaction into the outbox table, so that it exists only after a commit."""

from __future__ import annotations

import secrets
import time
from datetime import timedelta
from functools import partial
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.db import DEFAULT_DB_ALIAS, connections
from django.utils import timezone

from ...client.jobs.spec import JobSpec, job_for
from ...client.jobs.submit import REPLACE, if_exists_of
from ...client.jobs.support import OUTBOX
from ...client.types.headers import with_headers
from ...client.types.job_ids import array_id
from ...peers import values
from .handles import AsyncPendingJob, PendingJob
from .models import OutboxJob
from .relay import Call, relay_after_commit

TOKEN_LENGTH: Final = 24
# The background thread that submits leftover jobs waits this long, because the committing process usually submits a job
# itself.
FIRST_SWEEP: Final = timedelta(seconds=2)


def new_token() -> str:
    return secrets.token_hex(TOKEN_LENGTH // 2)


def store(spec: JobSpec, args: Any, token: str = "") -> PendingJob | None:
    """Store a job in the current transaction, and return its handle. Return None outside a transaction."""
    connection = _in_transaction()
    if connection is None:
        return None
    call = _call_of(spec, args)
    row = OutboxJob.objects.using(connection.alias).create(
        token=token or new_token(),
        queue=spec.queue,
        call=values.pack(call._asdict()),
        replaces=call.options["id"] if if_exists_of(call.options) == REPLACE else "",
        sweep_at=timezone.now() + FIRST_SWEEP,
    )
    # Without `atomic`, Django has no on_commit hook, so `manage.py penstock_pool` submits the job later.
    if connection.in_atomic_block:
        connection.on_commit(partial(relay_after_commit, row))
    return PendingJob(row, spec.unpack)


async def astore(spec: JobSpec, args: Any) -> AsyncPendingJob | None:
    """Call `store` from a coroutine. A coroutine is in a transaction if synchronous code called it from one."""
    pending = await sync_to_async(store)(spec, args)
    return None if pending is None else AsyncPendingJob(pending)


def _in_transaction() -> Any:
    """Return the connection that has an open transaction, if any. The transaction of a `TestCase` does not count."""
    for connection in sorted(connections.all(initialized_only=True), key=lambda each: each.alias != DEFAULT_DB_ALIAS):
        if connection.in_atomic_block:
            if not all(block._from_testcase for block in connection.atomic_blocks):
                return connection
        elif connection.connection is not None and not connection.autocommit:
            return connection
    return None


def _call_of(spec: JobSpec, args: Any) -> Call:
    """Validate a job as submitting it would, and return it in a form that can be stored.

    A relative delay becomes an absolute due time, so that it does not depend on when the job is relayed.
    """
    spec, body = job_for(OUTBOX, spec.queue, args, spec, spec.options)
    given, properties = with_headers(spec.options, spec.headers), spec.pack(body).args
    if "tenant" in properties:
        given["tenant"] = properties["tenant"]
    given.pop("delay", None)
    if "delay_ms" in properties or "due_ms" in properties:
        given["due"] = properties.get("due_ms", 1000 * time.time() + properties.get("delay_ms", 0)) / 1000
    if "after" in properties:
        given["after"] = [array_id(name, [(first, count)]) for name, first, count in properties["after"]]
    return Call(str(spec.task), args, given)
