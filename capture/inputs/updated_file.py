"""Works out which updates a file still has that many calls or commands change in place, as they do a database.

A *version* is the state in which one job has left the file. If the file equals a version, it has the update of that job
and of the earlier ones, except those that were lost in between. A lost update stays lost once another job has changed
the file.
"""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from . import record as inputs
from .record import APPENDED, EDITED, UPDATED, Stamp, State

UPDATES: Final = frozenset({UPDATED, EDITED})
_NO_JOB: Final = -1  # This takes the place of an offset for a version that was accepted without a record.


class Version(NamedTuple):
    """The kind and the state of an output in a record."""

    kind: int
    state: State

    @property
    def time_ns(self) -> int:
        """When the job has left the file, or 0 if that is unknown."""
        stamp, _ = self.state
        if stamp is None or self.kind == APPENDED:
            return 0
        _, time_ns, ctime_ns, _ = stamp
        # A file that had not settled has the exact time of the record. Any other had stayed unchanged for a whole tick.
        return time_ns + round(inputs.clock_tick_s(ctime_ns) * 10**9) if ctime_ns else time_ns

    @property
    def size(self) -> int:
        stamp, _ = self.state
        if stamp is None:
            return 0
        return stamp[1] if self.kind == APPENDED else stamp[0]

    def equals(self, path: str) -> bool:
        has_same_end = self.kind != APPENDED or self.size == inputs.size_of(path)
        return has_same_end and inputs.is_unchanged(self.kind, path, self.state)

    def is_contained_in(self, path: str) -> bool:
        """Return whether others have at most appended to the file since."""
        if self.kind == APPENDED:
            return inputs.is_unchanged(self.kind, path, self.state)
        return self.kind == UPDATED and inputs.has_only_grown(path, self.state)


@dataclass(slots=True)
class UpdatedFile:
    """The versions of one file by the offsets of their jobs, and the offsets of the jobs whose updates it lacks.

    `doubted` has the jobs after which somebody else has changed the file, so that their updates may or may not be
    there. `stamp` is the file's stamp at the last comparison.
    """

    versions: dict[int, Version] = field(default_factory=dict)
    lost: set[int] = field(default_factory=set)
    doubted: set[int] = field(default_factory=set)
    stamp: Stamp | None = None

    def add(self, versions: dict[int, Version]) -> None:
        """Add the versions of jobs that have run since the file was last compared."""
        self.versions = self._list_kept() | versions
        self.stamp = None

    def has_shrunk(self, versions: dict[int, Version]) -> bool:
        """Return whether one of these newer versions is smaller, as when a library has created the file again."""
        old_size = max((version.size for version in self._list_kept().values()), default=0)
        return any(version.kind == UPDATED and version.size < old_size for version in versions.values())

    def is_compared(self, path: str) -> bool:
        return self.stamp is not None and self.stamp == _read_settled_stamp(path)

    def compare(self, path: str, has_unknown_writer: bool, may_doubt: bool) -> None:
        """Find out which updates the file has now. No job may be running.

        `has_unknown_writer` means that a job has ended without a record. It counts as the cause of a change, unless the
        file has shrunk. Any other change loses the updates, or with `may_doubt`, puts them in doubt.
        """
        self.stamp = _read_settled_stamp(path)
        size = inputs.size_of(path)
        newest_first = sorted(self.versions.items(), key=lambda item: item[1].time_ns, reverse=True)
        match = next((offset for offset, version in newest_first if version.equals(path)), None)
        if match is not None:
            self.lost = (self.lost - self.versions.keys()) | self._find_later(self.versions[match], path)
            if match in self.doubted:
                self.doubted.clear()
            return

        present_versions = self._list_kept()
        if not size:
            self.lost |= self.versions.keys()
            self.doubted.clear()
        elif has_unknown_writer and size >= max((version.size for version in present_versions.values()), default=0):
            self._add_present_version(path)
        else:
            missing = {offset for offset, version in present_versions.items() if not version.is_contained_in(path)}
            is_log = all(present_versions[offset].kind == APPENDED for offset in missing)
            (self.doubted if may_doubt and not is_log else self.lost).update(missing)

    def accept(self, path: str) -> None:
        """Take it that the file has the updates that are in doubt."""
        self.doubted.clear()
        self._add_present_version(path)

    def _list_kept(self) -> dict[int, Version]:
        return {offset: version for offset, version in self.versions.items() if offset not in self.lost}

    def _find_later(self, match: Version, path: str) -> set[int]:
        """Return the offsets of the versions that have come after the one that the file equals."""
        size = inputs.size_of(path)
        return {
            offset
            for offset, version in self.versions.items()
            if (version.time_ns > match.time_ns if version.time_ns and match.time_ns else version.size > size)
        }

    def _add_present_version(self, path: str) -> None:
        self.add({_NO_JOB: Version(UPDATED, inputs.state_of_output(UPDATED, path))})
        self.lost.discard(_NO_JOB)


def _read_settled_stamp(path: str) -> Stamp | None:
    """Return the stamp of a file, or None if it is missing or could still change without getting another stamp."""
    status = inputs.status_of(path)
    return None if status is None or inputs.time_to_settle_s(status) else inputs.stamp_in(status)
