"""Rebuilds a recorded directory as it could be after a power cut.

Until a file is synced, each of its sectors has the old or the new contents, whatever was written first. Until a
directory
is synced, each name in it may be the old or the new one; only a rename is done as a whole. To sync a file does not make
its name durable. Most file systems keep more than that.
"""

import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import NamedTuple

EVENT = struct.Struct("=4Q4I")  # `struct event` of recorder.c
CREATE, WRITE, SYNCED_WRITE, TRUNCATE, SYNC, RENAME, LINK, REMOVE, FOLDER = range(1, 10)
SECTOR = 512  # what a disk writes as a whole


class Event(NamedTuple):
    """`size`: of `data`, which was written at `offset`; a truncated file ends there."""

    at_ns: int
    inode: int
    offset: int
    size: int
    kind: int
    name: Path
    other: Path
    data: bytes
    is_background: bool  # Whether a thread other than the main one did it.


def read_events(notes: Path) -> Iterator[Event]:
    with notes.open("rb") as file:
        while head := file.read(EVENT.size):
            at_ns, inode, offset, size, kind, name_size, other_size, is_background = EVENT.unpack(head)
            names = [Path(file.read(length).decode()) for length in (name_size, other_size)]
            yield Event(at_ns, inode, offset, size, kind, names[0], names[1], file.read(size), bool(is_background))


@dataclass
class File:
    """`synced`: what is on disk for certain. `written`: later writes, as (offset, data); without data, a new size."""

    is_folder: bool = False
    synced: bytearray = field(default_factory=bytearray)
    written: list[tuple[int, bytes | None]] = field(default_factory=list)

    def sync(self) -> None:
        for offset, data in self.written:
            put(self.synced, offset, data)
        self.written.clear()

    def after_cut(self, random: Random, kept: float) -> bytes:
        """The contents if each sector that was not synced has reached the disk with the probability `kept`."""
        found = bytearray(self.synced)
        for offset, data in self.written:
            if data is None:
                if random.random() < kept:
                    put(found, offset, None)
                continue
            at = 0
            while at < len(data):
                end = min(len(data), at + SECTOR - (offset + at) % SECTOR)
                if random.random() < kept:
                    put(found, offset + at, data[at:end])
                at = end
        return bytes(found)


def put(content: bytearray, offset: int, data: bytes | None) -> None:
    if len(content) < offset:
        content.extend(bytes(offset - len(content)))
    if data is None:
        del content[offset:]
    else:
        content[offset : offset + len(data)] = data


Names = dict[Path, File | None]  # None: nothing has this name


class Disk:
    """The files of one directory, at one moment of the recording."""

    def __init__(self, folder: Path, notes: Path) -> None:
        self._folder = folder
        self._events = list(read_events(notes))
        self._next = 0
        self._files: dict[int, File] = {}  # by inode; the system gives the number of a deleted file to a new one
        self._folders: dict[int, Path] = {}
        self._names: Names = {}  # as the processes see them
        self._synced: Names = {}
        self._changes: list[Names] = []  # of names, in order, not yet synced

    @property
    def written_ns(self) -> list[int]:
        """When something was written or synced."""
        return [event.at_ns for event in self._events if event.kind in (WRITE, SYNCED_WRITE, TRUNCATE, SYNC)]

    @property
    def renamed_ns(self) -> list[int]:
        """When a name was made, changed or deleted: at starts, and when a snapshot is installed."""
        return [event.at_ns for event in self._events if event.kind in (CREATE, FOLDER, RENAME, LINK, REMOVE)]

    @property
    def next_ns(self) -> int:
        """When the next thing happens."""
        return self._events[self._next].at_ns if self._next < len(self._events) else 2**63

    def advance(self, until_ns: int) -> None:
        while self._next < len(self._events) and self._events[self._next].at_ns <= until_ns:
            self._apply(self._events[self._next])
            self._next += 1

    def _apply(self, event: Event) -> None:
        kind, name, other = event.kind, event.name, event.other
        if kind in (CREATE, FOLDER):
            self._files[event.inode] = file = File(is_folder=kind == FOLDER)
            self._folders.pop(event.inode, None)
            if kind == FOLDER:
                self._folders[event.inode] = name
            self._change({name: file})
        elif kind == WRITE:
            self._files[event.inode].written.append((event.offset, event.data))
        elif kind == SYNCED_WRITE:
            put(self._files[event.inode].synced, event.offset, event.data)
        elif kind == TRUNCATE:
            self._files[event.inode].written.append((event.offset, None))
        elif kind == SYNC and event.inode in self._folders:
            self._sync_names(self._folders[event.inode])
        elif kind == SYNC:
            self._files[event.inode].sync()
        elif kind == RENAME:
            self._change({name: None, other: self._names[name]})
        elif kind == LINK:
            self._change({other: self._names[name]})
        elif kind == REMOVE:
            self._change({name: None})

    def _change(self, names: Names) -> None:
        self._names |= names
        self._changes.append(names)

    def _sync_names(self, folder: Path) -> None:
        due = [any(name.parent == folder for name in change) for change in self._changes]
        left: list[Names] = []
        settled: set[Path] = set()
        for change, is_due in reversed([*zip(self._changes, due, strict=True)]):
            fresh = {name: file for name, file in change.items() if name not in settled}
            if is_due:
                self._synced = fresh | {name: it for name, it in self._synced.items() if name not in fresh}
                settled |= change.keys()
            elif fresh:
                left.insert(0, fresh)
        self._changes = left

    def check(self, folder: Path) -> None:
        """The recorder has missed nothing: the directory is as the notes say. LMDB changes its lock file unseen."""
        expected = {name.relative_to(self._folder): file for name, file in self._names.items() if file is not None}
        assert {path.relative_to(folder) for path in folder.rglob("*")} == expected.keys() - {Path()}
        for name, file in expected.items():
            if not file.is_folder and name.name != "lock.mdb":
                assert (folder / name).read_bytes() == file.after_cut(Random(0), 1.0), name

    # -- images -------------------------------------------------------------------------------------------------------

    def write_now(self, target: Path) -> None:
        """Write the directory as it is, without a power cut."""
        _write(self._folder, self._names, target, lambda file: file.after_cut(Random(0), 1.0))

    def write_after_cut(self, target: Path, random: Random, is_writing: bool) -> None:
        """Write the directory as it could be after a power cut at this moment. `is_writing`: or during the next
        write."""
        kept = random.choice((0.0, 0.5, random.random()))
        names, lost = dict(self._synced), set[Path]()
        for change in self._changes:
            if lost.isdisjoint(change) and random.random() < kept:
                names |= change
            else:
                lost |= change.keys()  # what happened later to these names needs this change
        begun = next(iter(self._events[self._next : self._next + 1]), None)
        file = None
        if is_writing and begun is not None and begun.kind in (WRITE, SYNCED_WRITE):
            file = self._files[begun.inode]
            file.written.append((begun.offset, begun.data))
        _write(self._folder, names, target, lambda file: file.after_cut(random, kept))
        if file is not None:
            file.written.pop()


def _write(folder: Path, names: Names, target: Path, content: Callable[[File], bytes]) -> None:
    target.mkdir(mode=0o700)
    for name in sorted(names):
        file, place = names[name], target / name.relative_to(folder)
        if file is None or place == target or not place.parent.is_dir():
            continue
        if file.is_folder:
            place.mkdir(mode=0o700)
        else:
            place.write_bytes(content(file))
            place.chmod(0o600)
