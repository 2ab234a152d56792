"""Fetches the bundle and the large arguments that an executor has stored for a job."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

from ...client.code import rows
from ...client.large import parts
from ...client.large.files import files_of, private_buffer
from ...peers.bundles import Reference
from ...peers.errors import InvalidArgument, NotFound
from ...peers.large_values import FILES, listed_in
from .job_metadata import JobMetadata
from .saved_values import JobOrigin

CACHE_BYTES: Final = 4 << 30  # The most bytes of large arguments that are cached on disk for one bundle.
SEEN_MAX: Final = 10_000

_seen: Final[set[str]] = set()  # the files of a private executor that this process has read


def buffer_of(origin: JobOrigin, reference: Reference, job: JobMetadata | None, name: str, cache: Path | None) -> Any:
    """Return a stored argument as a private buffer that the call may change. `cache` is a directory, or None."""
    if (path := _path_of(origin, reference, name)) is not None:
        is_shared = name in _seen
        if len(_seen) >= SEEN_MAX:
            _seen.clear()
        _seen.add(name)
        return private_buffer(path, is_shared)
    if cache is None:
        download(origin, reference, job, name, (data := bytearray()).extend)
        return data
    while True:
        with suppress(FileNotFoundError):
            os.utime(cache / name)
            return private_buffer(cache / name, is_shared=True)
        _add_to_cache(cache, name, lambda write: download(origin, reference, job, name, write))


def download(
    origin: JobOrigin, reference: Reference, job: JobMetadata | None, name: str, write: Callable[[bytes], object]
) -> None:
    """Pass a stored value to `write` in parts. Raises InvalidArgument if it is gone, or does not match its hash."""
    connection, id, found = origin.client._connection, f"{reference.user}/{name}", sha256()
    if (path := _path_of(origin, reference, name)) is not None:
        write(Path(path).read_bytes())
        return
    if job is None or id not in listed_in(job.headers):  # An earlier release has stored the value in a table.
        connection.run(rows.fetch(connection, reference, name, write))
        return

    def take(part: bytes) -> None:
        found.update(part)
        write(part)

    try:
        connection.run(parts.read(job.queue, job.offset, id, None, take))
    except NotFound as error:
        raise InvalidArgument(f"the code or data of this job is gone: {error.message}", "submit it again") from error
    if reference.user != FILES and not found.hexdigest().startswith(name):  # The name of a file is not its hash.
        raise InvalidArgument("the code or data of this job does not match its digest", "submit the job again")


def _path_of(origin: JobOrigin, reference: Reference, name: str) -> str | None:
    """Return the path of a private executor's value, or None for any other value. Raises InvalidArgument."""
    if reference.user != FILES or (files := files_of(origin.client._connection)) is None:
        return None
    if not os.path.exists(path := files.path_of(name)):
        raise InvalidArgument(f"the code or data of this job is no longer in {files.directory}", "submit it again")
    return path


def _add_to_cache(directory: Path, name: str, fetch: Callable[[Callable[[bytes], object]], None]) -> None:
    import fcntl  # Windows lacks this module, and `penstock.testing` does not call this function.

    directory.mkdir(parents=True, exist_ok=True)
    with (directory.parent / "lock").open("wb") as lock:  # One process downloads for all ranks.
        with suppress(OSError):  # Some network file systems have no locks.
            fcntl.flock(lock, fcntl.LOCK_EX)
        if (directory / name).exists():
            return
        size = 0
        for entry in sorted(os.scandir(directory), key=lambda entry: -entry.stat().st_mtime):
            if (size := size + entry.stat().st_size) > CACHE_BYTES:
                os.unlink(entry.path)  # Existing mappings stay valid.
        draft = directory.parent / f"draft-{os.getpid()}"
        with draft.open("wb") as file:
            fetch(file.write)
        draft.rename(directory / name)
