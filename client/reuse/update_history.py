"""Keeps track of the files that the jobs of a study update in place, since no single record shows what such a file has.

The history reads the record of each finished job once, and keeps an `UpdatedFile` for each output in a file of the
study. Files are compared only while no job is unfinished: before the first job of a run, and whenever a lookup meets
one that has changed since. In between, changes count as the work of the running jobs.
"""

import os
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import batched
from pathlib import Path
from typing import Final, NamedTuple

import msgpack

from ...capture.inputs.checks import InputCheck, Viewpoint
from ...capture.inputs.record import OUTPUTS, WHOLE_OUTPUTS, WRITTEN, Record, status_of
from ...capture.inputs.updated_file import UPDATES, UpdatedFile, Version
from ...common.durable_file import write_durably
from ...common.system import system
from ...common.warnings import warn, warn_once
from ...protocol.job_status import UNFINISHED, JobStatus
from ...protocol.reuse import LOOKUPS_MAX
from ..connection.operations import describe
from ..connection.queue_ref import QueueRef
from ..connection.steps import Steps
from ..jobs.array_reading import fetch_ranges

HISTORY_FILE: Final = "updated-files"

FetchRecords = Callable[[Sequence[int]], Steps[dict[int, bytes]]]


class Closing(NamedTuple):
    """The offset of the queue's next job when a run last ended without being killed, and the time of that."""

    offset: int
    time_ms: float


class UpdateHistory:
    """The outputs of the jobs in a study's queue. Relative paths in their records start at `directory`.

    The record of a command does not show for sure whether it has replaced a file, updated it or appended to it. So with
    `has_commands`, one update makes all of them count as updates. Otherwise, a file that a call has replaced is left to
    the records, because that call has to run again if others have changed its file.
    """

    def __init__(
        self, study: Path, queue: str, directory: str, fetch_records: FetchRecords, closing: Closing,
        has_commands: bool,
    ) -> None:  # fmt: skip
        self.reviewed_run: object = None  # The caller notes here for which run it has called `review`.
        self._path = study / f"{HISTORY_FILE}-{'commands' if has_commands else 'calls'}"
        self._queue = QueueRef(queue)
        self._project = str(study.resolve().parent.parent)  # the directory that holds the study
        self._resolve = InputCheck(Viewpoint(directory=directory), warn, {}).resolve_output
        self._fetch_records = fetch_records
        self._closing = closing
        self._has_commands = has_commands
        self._end = 0  # The records of the jobs before this offset have been read.
        self._awaited: int | None = None  # the offset of a job that was unfinished at the last attempt to read more
        self._files = defaultdict[str, UpdatedFile](UpdatedFile)  # by path
        self._tracked: set[str] = set()  # the paths for which the history decides

    def review(self) -> Steps[None]:
        """Compare all files, unless jobs are unfinished. Call this before the first job of a run is submitted."""
        if self._queue.incarnation is None:
            yield from self._queue.ask()
            self._load()
        if (yield from self._catch_up()) and self._end:
            for path in self._files.keys() - self._tracked:
                if not os.path.exists(path):
                    del self._files[path]
            self._compare(self._tracked)
            self._save()

    def find_updates(self, offsets: Sequence[int], packed: Sequence[bytes]) -> Steps[list[dict[str, bool]]]:
        """Return for each job whether the files still have its updates, by the names in its record.

        A file is left out if the history does not decide for it. An update that is in doubt counts as present.
        """
        outputs_by_data = {data: [*self._list_outputs(data)] for data in {*packed}}
        updated_paths = {
            path for outputs in outputs_by_data.values() for _, path, version in outputs if version.kind in UPDATES
        }
        changed_paths = [path for path in updated_paths if not self._is_settled(path)]
        if changed_paths and (yield from self._catch_up()) and self._compare(self._tracked.intersection(changed_paths)):
            self._save()

        return [
            {
                name: offset not in self._files[path].lost and os.path.exists(path)
                for name, path, _ in outputs_by_data[data]
                if self._has_job(path, offset)
            }
            for offset, data in zip(offsets, packed, strict=True)
        ]

    def list_doubted(self, offsets: Collection[int]) -> list[str]:
        """Return the paths of the files that may or may not have the updates of these jobs."""
        return sorted(path for path in self._tracked if any(offset in offsets for offset in self._files[path].doubted))

    def accept(self, paths: Sequence[str]) -> None:
        """Take it that these files have the updates that are in doubt."""
        for path in paths:
            self._files[path].accept(path)
        if paths:
            self._save()

    def _has_job(self, path: str, offset: int) -> bool:
        return path in self._tracked and (offset in self._files[path].versions or offset in self._files[path].lost)

    def _is_settled(self, path: str) -> bool:
        """Return whether newer records cannot change what the history says about a file."""
        if path not in self._tracked:
            return path in self._files
        system.refresh_status(path)
        return self._files[path].is_compared(path)

    def _list_outputs(self, packed: bytes) -> Iterator[tuple[str, str, Version]]:
        """Yield the recorded name, the path and the version of each output in a record."""
        record = Record.unpack(packed)
        for kind, name, state in record.inputs:
            if kind in (OUTPUTS if self._has_commands else WHOLE_OUTPUTS):
                yield name, os.path.normpath(self._resolve(record, name)), Version(kind, state)

    def _catch_up(self) -> Steps[bool]:
        """Read the records of the new jobs and return True, or return False if a job is unfinished."""
        if self._awaited is not None:
            (awaited,) = yield from fetch_ranges(self._queue.name, [(self._awaited, 1)])
            if awaited.status in UNFINISHED:
                return False
        start = self._end
        end = (yield from describe(self._queue.name)).next
        ranges = yield from fetch_ranges(self._queue.name, [(start, end - start)] if end > start else [])
        self._awaited = max((jobs.first + jobs.count - 1 for jobs in ranges if jobs.status in UNFINISHED), default=None)
        if self._awaited is not None:
            return False

        done = [jobs for jobs in ranges if jobs.status == JobStatus.DONE and jobs.is_kept]
        offsets = [offset for jobs in done for offset in range(jobs.first, jobs.first + jobs.count)]
        versions_by_path = defaultdict[str, dict[int, Version]](dict)
        for chunk in batched(offsets, LOOKUPS_MAX, strict=False):
            for offset, packed in (yield from self._fetch_records(chunk)).items():
                for _, path, version in self._list_outputs(packed):
                    versions_by_path[path][offset] = version
        if self._end != start:  # Another thread has been faster.
            return False

        self._end = end
        for path, versions in versions_by_path.items():
            self._add(path, versions)
        if len(offsets) < end - start:
            self._compare([*filter(self._may_have_unknown_writer, self._tracked)], has_unknown_writer=True)
        return True

    def _may_have_unknown_writer(self, path: str) -> bool:
        """Return whether a job that has failed or was stopped, and so has no record, may have changed a file last."""
        is_shared = self._has_commands or len(self._files[path].versions) > 1
        status = status_of(path)
        if status is None or not is_shared:
            return False
        return self._closing.offset < self._end or status.st_ctime * 1000 <= self._closing.time_ms

    def _add(self, path: str, versions: dict[int, Version]) -> None:
        file = self._files[path]
        if not self._has_commands and file.has_shrunk(versions):
            file.lost |= file.versions.keys()
        file.add(versions)
        self._classify(path)

    def _classify(self, path: str) -> None:
        """Decide whether the history or the records judge a file."""
        file = self._files[path]
        kinds = {version.kind for version in file.versions.values()}
        if WRITTEN in kinds and not self._has_commands:
            self._tracked.discard(path)
            file.versions = {0: Version(WRITTEN, (None, b""))}  # Only the fact matters.
        elif kinds & UPDATES:
            self._tracked.add(path)

    def _compare(self, paths: Iterable[str], has_unknown_writer: bool = False) -> bool:
        """Compare the files that have changed, and return whether that has affected a file of several jobs."""
        is_affected = False
        for path in paths:
            if not self._is_settled(path):
                file = self._files[path]
                lost_count = len(file.lost)
                file.compare(path, has_unknown_writer, may_doubt=self._has_commands and len(file.versions) > 1)
                is_affected |= len(file.versions) > 1 and len(file.lost) != lost_count
        return is_affected

    def _load(self) -> None:
        if not self._path.exists():
            return
        data = self._path.read_bytes()
        incarnation, end, rows = msgpack.unpackb(data, use_list=False, unicode_errors="surrogateescape")
        if incarnation != self._queue.incarnation:
            return

        self._end = end
        for name, entries, lost, doubted, stamp in rows:
            path = os.path.normpath(os.path.join(self._project, name))
            versions = {offset: Version(*version) for offset, version in entries}
            self._files[path] = UpdatedFile(versions, {*lost}, {*doubted}, stamp)
            self._classify(path)

    def _save(self) -> None:
        """Write the history. Paths within the project are relative, so that it can be moved."""
        prefix = self._project + os.sep
        rows = [
            (path.removeprefix(prefix), [*file.versions.items()], [*file.lost], [*file.doubted], file.stamp)
            for path, file in self._files.items()
        ]
        data = msgpack.packb((self._queue.incarnation, self._end, rows), unicode_errors="surrogateescape")
        try:
            write_durably(self._path, data)
        except OSError as error:  # Stored results can be read even on a full disk.
            warn_once(f"the study cannot note which updates its output files have lost: {error}")
