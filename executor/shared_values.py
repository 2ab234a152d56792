"""Stores each large value of an executor's calls once, and releases the values that no call needs any more.

A value is stored in the broker under its hash, or in a file if this process can use the broker's `Files`. Files are
found by a *sample*, which is a cheap checksum of parts of the data. Different values may have the same sample.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from ..capture.code.bundle import digest_of
from ..client.code.kept import CodeStore
from ..client.connection.connection import Connection
from ..client.large.files import STUDY_BYTES, Files, checksum_of, files_of, sample_of
from ..protocol.buffers import Buffer
from ..protocol.large_values import INLINE_BYTES, LARGE_BYTES

if TYPE_CHECKING:
    from ..capture.objects.pickling import Pickled

log = logging.getLogger("penstock")

IDLE_BYTES: Final = 256 << 20  # Up to this many bytes of values that several calls have used are kept for later calls.
SEEN_MAX: Final = 10_000
CANDIDATES_MAX: Final = 2  # The most files with the same sample that a value is compared with.
DISK_POLL_S = 0.02
WARN_AFTER_S = 10.0


@dataclass(slots=True)
class _Stored:
    size: int
    is_repeated: bool
    users: int = 0


class SharedValues:
    """The large values that one executor has stored. Any thread may call `release`, and one at a time the rest."""

    def __init__(self, connection: Connection, store: CodeStore, may_wait: Callable[[], bool]) -> None:
        self._connection = connection
        self._store = store
        self._files = files_of(connection)  # None if the values have to be sent to the broker
        self._may_wait = may_wait  # returns whether waiting for running calls can free disk space
        self._stored: dict[str, _Stored] = {}  # by name
        self._idle: dict[str, int] = {}  # the sizes of the stored values without users, the oldest first
        self._used_bytes = 0  # the size of the stored values that have users
        # For each hash or sample that was seen lately, the names under which such values were stored.
        self._seen: dict[str, list[str]] = {}
        self._lock = threading.RLock()  # It is never held while this thread waits.

    def pack(self, pickled: Pickled, used_values: list[str], at_once: bool = False, is_code: bool = False) -> list[Any]:
        """Return a pickle in the form that `unpickling.load` reads, with names in place of the stored values.

        A large value is stored when it is used for the second time, or immediately if `at_once` is true. Its name is
        added to `used_values`, and the value is kept until that name is passed to `release`. The result has the form
        [data, buffers, nested pickles]. `is_code` tells the broker that the stored values are code.
        """
        if not pickled.is_large:
            return [pickled.data, [], []]

        quarter_message = self._connection.session.max_message // 4
        files = self._files
        # Values that are used for the first time are sent inside the job, up to this many bytes together.
        if at_once:
            inline_bytes = 0
        elif files:
            inline_bytes = STUDY_BYTES if files.is_durable else 0  # Only the files of a study are durable.
        else:
            inline_bytes = min(INLINE_BYTES, quarter_message)

        def pack_buffer(data: Buffer) -> bytes | str:
            """Return the bytes of a buffer that is sent inside the job, or store the buffer and return its name."""
            nonlocal inline_bytes
            if len(data) < min(LARGE_BYTES, quarter_message):
                return bytes(data)

            # A new value is sent inside the job while there is room.
            content_key = sample_of(data) if files else digest_of(data)
            was_seen = self._mark_as_seen(content_key)
            if not was_seen and content_key not in self._stored and len(data) <= inline_bytes:
                inline_bytes -= len(data)
                return bytes(data)
            if files:
                return self._use_file(files, content_key, data, used_values, is_code)

            # Store the value in the broker under its hash.
            self._use(content_key, len(data), was_seen, used_values)
            if is_code or not self._store.has(content_key):
                self._connection.run(self._store.add(content_key, data, is_code))
            return content_key

        def pack_part(part: Pickled) -> list[Any]:
            return [pack_buffer(part.data), [*map(pack_buffer, part.buffers)], [*map(pack_part, part.parts)]]

        return pack_part(pickled)

    def _mark_as_seen(self, content_key: str) -> bool:
        """Make a hash or a sample the newest entry of `_seen`, and return whether it was already there."""
        names = self._seen.pop(content_key, None)
        self._seen[content_key] = names or []
        if len(self._seen) > SEEN_MAX:
            oldest_key = next(iter(self._seen))
            del self._seen[oldest_key]
        return names is not None

    def _use_file(self, files: Files, sample: str, data: Buffer, used_values: list[str], is_code: bool) -> str:
        """Return the name of a file with exactly these bytes, and add that name to `used_values`.

        An existing file with the same sample is used if its contents match. Otherwise, a new file is written.
        """
        names = self._seen[sample]
        for name in names[::-1]:
            if self._use_if_equal(files, name, data, used_values):
                return name

        self._wait_for_room(files, len(data))
        # In a study (`is_durable`), the name comes from the contents, so that an earlier run's file is used again.
        if files.is_durable:
            name = checksum_of([data]) + sample
            is_repeated = name in names
        else:
            name = files.new_name([data])
            is_repeated = bool(names)

        # Store the file. If a file of that name has other contents, try again with a new name.
        while True:
            self._use(name, len(data), is_repeated, used_values)
            if self._connection.run(self._store.add(name, data, is_code)):
                # Remember the name as the newest candidate for this sample.
                other_names = [other_name for other_name in names if other_name != name]
                names[:] = [*other_names, name][-CANDIDATES_MAX:]
                return name
            self.release([used_values.pop()])
            name = files.new_name([data])

    def _use_if_equal(self, files: Files, name: str, data: Buffer, used_values: list[str]) -> bool:
        """Use the file `name` if it is still stored and has exactly these bytes, and return whether it does."""
        # Count this call as a user first, so that the file cannot be deleted after the comparison.
        if not self._use(name, size=None, is_repeated=True, used_values=used_values):
            return False
        if self._store.has(name) and files.has_contents(name, data):
            return True
        self.release([used_values.pop()])
        return False

    def _wait_for_room(self, files: Files, size: int) -> None:
        """Wait for earlier calls to finish while their arguments take more space than is left on the disk.

        `size` is the size of the next value. Unused values are deleted first. The wait ends early if `_may_wait` is
        false.
        """
        warn_s = time.monotonic() + WARN_AFTER_S
        # The free space must cover the new value, and as much again as the values in use already take.
        while (missing_bytes := size + self._used_bytes - files.free_bytes()) > 0:
            self._drop_idle(0)
            if not self._may_wait():
                return
            if time.monotonic() > warn_s:
                log.warning("waiting for running calls, because %s lacks %d MiB", files.directory, missing_bytes >> 20)
                warn_s = float("inf")  # Warn only once.
            self._connection.check()
            time.sleep(DISK_POLL_S)

    def _use(self, name: str, size: int | None, is_repeated: bool, used_values: list[str]) -> bool:
        """Count one more user of a value, add its name to `used_values`, and return True.

        An unknown value is registered with its `size`. If `size` is None, return False for it instead. `is_repeated`
        says that the value was used before, so it is kept for later calls when it has no users.
        """
        with self._lock:
            if name not in self._stored:
                if size is None:
                    return False
                self._stored[name] = _Stored(size, is_repeated)
            self._stored[name].is_repeated |= is_repeated
            self.hold([name])
        used_values.append(name)
        return True

    def hold(self, names: Iterable[str]) -> None:
        """Count one more call that uses these stored values."""
        with self._lock:
            for name in names:
                stored = self._stored[name]
                self._idle.pop(name, None)
                if not stored.users:
                    self._used_bytes += stored.size
                stored.users += 1

    def release(self, names: Iterable[str]) -> None:
        """Record that a call has finished using the stored values with these names.

        A value without users is dropped, unless several calls have used it. Up to IDLE_BYTES of those values are kept.
        """
        with self._lock:
            for name in names:
                stored = self._stored[name]
                stored.users -= 1
                if not stored.users:
                    self._used_bytes -= stored.size
                    if stored.is_repeated:
                        self._idle[name] = stored.size
                    else:
                        self._drop(name)
            self._drop_idle(IDLE_BYTES)

    def _drop_idle(self, max_bytes: int) -> None:
        """Drop the oldest values without users, until the others take at most `max_bytes`."""
        with self._lock:
            excess = sum(self._idle.values()) - max_bytes
            while excess > 0:
                name = next(iter(self._idle))
                excess -= self._idle.pop(name)
                self._drop(name)

    def _drop(self, name: str) -> None:
        del self._stored[name]
        self._store.release([name])
