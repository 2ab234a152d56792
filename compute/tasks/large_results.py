"""Stores a job's large result or saved value before the request that names it."""

import os
import sys
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from ...client.connection.steps import Deadline, ProgressTimeout, Steps, within
from ...client.large import parts
from ...client.large.files import Files, files_of
from ...common.errors import NoQuorum, NotFound, SessionExpired, StorageFull, Timeout
from ...protocol.buffers import Buffer
from ...protocol.large_values import MISSING, Ref, make_too_large_error
from .job_metadata import JobMetadata

if TYPE_CHECKING:
    from ...client.connection.connection import Connection

RETRY_DELAY_S: Final = 1.0
STORE_TIMEOUT_S: Final = 10.0  # How long a value that could also be sent inline waits for a broker that takes no data.
DRAIN_S: Final = 10.0  # How long a temporary executor's disk may stay full while no result is being read.
POLL_INTERVAL_S: Final = 0.02


def store(connection: Connection, job: JobMetadata, buffers: Sequence[Buffer], may_give_up: bool) -> Ref | None:
    """Store a value for a running job, and return its reference. Raises TooLarge, LeaseLost or StorageFull.

    Wait through an outage or a full disk, because the value may have taken hours to compute. With `may_give_up`, return
    None instead, unless the broker is private. A "private" broker belongs to a local executor, and its values are
    written directly into a directory.
    """
    size = parts.size_of(buffers)
    files = files_of(connection)  # The directory for large values if the broker is private, and otherwise None.
    has_warned = False

    if files is None and size > connection.session.max_body:
        raise make_too_large_error("the value", size, connection.session.max_body)
    if files is not None and not files.is_durable:  # The executor is temporary, and is not a study.
        _wait_for_reader(files, size)

    gives_up = may_give_up and files is None
    while True:
        try:
            deadline = ProgressTimeout(STORE_TIMEOUT_S) if gives_up else Deadline(None)
            return connection.run(within(deadline, store_once(connection, job, buffers, size, files)))
        except (StorageFull, Timeout, NoQuorum, SessionExpired, NotFound) as error:
            if gives_up:
                return None
            # Raise if a temporary executor's disk is still full, or if something other than the value is missing. An
            # error whose message starts with MISSING is about the value itself, which can be stored again.
            is_hopeless = isinstance(error, StorageFull) and files is not None and not files.is_durable
            if is_hopeless or (isinstance(error, NotFound) and not error.message.startswith(MISSING)):
                raise

            if not has_warned:
                sys.stderr.write(f"penstock: job {job.queue}/{job.offset} waits to store its value: {error}\n")
                has_warned = True
            time.sleep(RETRY_DELAY_S)


def store_once(
    connection: Connection, job: JobMetadata, buffers: Sequence[Buffer], size: int, files: Files | None
) -> Steps[Ref]:
    """Try once to store a value for a running job, and return its reference. Raises the broker's errors.

    The value is sent to the broker, or written into the directory `files` if the broker is private.
    """
    # Each attempt has its own id, because a worker that has lost its lease may still be writing.
    owner = yield from parts.owner_of(connection)
    name = files.new_name(buffers) if files else os.urandom(16).hex()
    id = f"{owner}/{name}"
    args = {"queue": job.queue, "id": id, "size": size, "job": [job.offset, job.lease]}

    try:
        if files is None:
            yield from parts.send(connection, args, buffers)
        else:
            yield from files.claim_and_write(connection, args, buffers)
    except BaseException:  # A part of a value must not take the space that another value is waiting for.
        parts.count_claim(connection, id)
        parts.release(connection, [id])
        raise
    return Ref(id, size)


def _wait_for_reader(files: Files, size: int) -> None:
    """Wait until the disk has `size` free bytes, while the program keeps freeing space by reading earlier results.

    Give up once the directory's files have stayed the same for DRAIN_S.
    """
    previous_names = None
    deadline_s = 0.0
    while files.free_bytes() < size:
        if (names := {*os.listdir(files.directory)}) != previous_names:
            previous_names = names
            deadline_s = time.monotonic() + DRAIN_S
        if time.monotonic() > deadline_s:
            return
        time.sleep(POLL_INTERVAL_S)
