"""Fetches the bundle and the large arguments that an executor has stored for a job.

`origin` gives access to the job's broker, and `reference` names the job's code bundle and the owner of the values. A
private executor keeps its values in files instead of the broker, and their owner is then FILES.
"""

import errno
import os
import sys
from collections.abc import Callable
from functools import cache, partial
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

from ...client.code import rows
from ...client.large import parts
from ...client.large.files import files_of, load_private_buffer
from ...common.errors import InvalidArgument, NotFound
from ...protocol.bundles import Reference
from ...protocol.large_values import FILES, name_of, read_header_ids
from ..tasks.job_metadata import JobMetadata
from ..tasks.saved_values import JobOrigin
from .value_cache import ValueCache

SEEN_MAX: Final = 10_000

_seen: Final[set[str]] = set()  # the names of the values that this process has read


def buffer_of(
    origin: JobOrigin, reference: Reference, job: JobMetadata | None, name: str, directory: Path | None
) -> Any:
    """Return a stored argument as a private buffer that the call may change. It is cached in `directory`, if any."""
    is_shared = name in _seen  # A value that this process needs twice is probably shared by many calls.
    if len(_seen) >= SEEN_MAX:
        _seen.clear()
    _seen.add(name)

    # Use the executor's own file if there is one, or else the cache. If the disk is full, download into memory.
    if (path := _path_of(origin, reference, name)) is not None:
        return load_private_buffer(path, is_shared)
    fetch = partial(download, origin, reference, job, name)
    if directory is not None:
        # The cache must not delete the other values that this job needs.
        needed = () if job is None else {*map(name_of, read_header_ids(job.headers))}
        try:
            return ValueCache(directory, origin.pool_directory, needed).buffer_of(name, is_shared, fetch)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
                raise
            _warn_of_full_disk(origin.pool_directory or str(directory))
    data = bytearray()
    fetch(data.extend)
    return data


@cache
def _warn_of_full_disk(directory: str) -> None:
    sys.stderr.write(
        f"penstock: {directory} has no room for a large argument, so each call downloads its own copy: "
        "set the pool's TMPDIR to a directory on a larger disk\n"
    )


def download(
    origin: JobOrigin, reference: Reference, job: JobMetadata | None, name: str, write: Callable[[bytes], object],
    announce: Callable[[int], object] = lambda size: None,
) -> None:  # fmt: skip
    """Pass a stored value to `write` in parts. Raises InvalidArgument if it is gone, or does not match its hash.

    A download from the broker first calls `announce` with the size of the value, or with 0 if that is unknown. A value
    comes from a private executor's file, from a table if an earlier release has stored it, or else from the broker.
    """
    connection = origin.client._connection
    value_id = f"{reference.user}/{name}"
    digest = sha256()
    if (path := _path_of(origin, reference, name)) is not None:
        write(Path(path).read_bytes())
        return
    if job is None or value_id not in read_header_ids(job.headers):  # The job does not list it, so it is in a table.
        announce(0)
        connection.run(rows.fetch(connection, reference, name, write))
        return

    def write_part(part: bytes) -> None:
        digest.update(part)
        write(part)

    try:
        # The first part comes with the total size. Then read the rest, starting after the first part.
        size, (first,) = connection.run(parts.read_next_parts(job.queue, job.offset, value_id, 0, None))
        announce(size)
        write_part(first)
        connection.run(parts.read(job.queue, job.offset, value_id, size, write_part, len(first)))
    except NotFound as error:
        raise InvalidArgument(f"the code or data of this job is gone: {error.message}", "submit it again") from error
    # The name of a value in the broker is the start of its hash. The name of an executor's file is not.
    if reference.user != FILES and not digest.hexdigest().startswith(name):
        raise InvalidArgument("the code or data of this job does not match its digest", "submit the job again")


def _path_of(origin: JobOrigin, reference: Reference, name: str) -> str | None:
    """Return the path of a private executor's value, or None for any other value. Raises InvalidArgument."""
    if reference.user != FILES or (files := files_of(origin.client._connection)) is None:
        return None
    if not os.path.exists(path := files.path_of(name)):
        raise InvalidArgument(f"the code or data of this job is no longer in {files.directory}", "submit it again")
    return path
