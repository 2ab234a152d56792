"""A disk that keeps what was synced, and loses or tears the rest; what it keeps may rot.

A turn is one transaction, so a crash leaves all of it or nothing, except on a disk that tears: there a part of it is
found at the next start, and has to be recognised by its checksum. Small turns go through the real journal.
"""

from random import Random
from typing import Any

import msgpack

from penstock.broker.node.checkpoint import Writes, has_only_entries, unpack_consensus
from penstock.broker.storage.rows import FORMAT
from penstock.broker.storage.snapshot_export import chain
from penstock.broker.storage.snapshot_import import BadSnapshot
from penstock.embedded.memory_disk import MemoryDisk
from penstock.peers.commands import SetMembers
from penstock.peers.entry import CorruptEntry, decode, encode, verify
from penstock.peers.raft.messages import Members
from penstock.peers.transport.messages import DiskReport

from .journal import SimulatedJournal

PIECE_BYTES = 3000


class Disk(MemoryDisk):
    """What one node has. Beside it, for the checks and never for the node: the terms of all that it ever held."""

    def __init__(self) -> None:
        super().__init__()
        self.terms: dict[int, int] = {0: 0}
        self.changes: list[tuple[int, Members]] = []  # of the members, as in the log
        self.last = 0
        self.directory = Folder()
        self.write_number = 0
        self.is_full = False  # nearly: a replica takes no more entries
        self.reports: dict[int, DiskReport] = {}
        self._new_reports: dict[int, DiskReport] = {}  # to be written with the next commit
        self.damaged: set[int] = set()  # entries that were not as they were written, and must never be believed
        self.repaired: list[int] = []  # The repaired entries that have not been checked yet.
        self.journal = SimulatedJournal()
        self.flushing: Writes | None = None  # What is being flushed in the background. It is not in `log` yet.

    def term_at(self, index: int) -> int | None:
        """The term of an entry that is held, also of one that is in the checkpoint by now."""
        return self.terms.get(index) if index <= self.last else None

    @property
    def is_broken(self) -> bool:
        """Some entry on it is not what was written."""
        self.damaged = {index for index in self.damaged if index in self.log and not self.is_sound(index)}
        return bool(self.damaged)

    def is_sound(self, index: int) -> bool:
        try:
            verify(index, self.log[index])
        except CorruptEntry:
            return False
        return True

    # -- what a node does with it -------------------------------------------------------------------------------------

    def commit(self, writes: Writes) -> None:
        self.end_flush()
        self._store(writes)
        if writes.entries or not has_only_entries(writes):
            self.journal.commit(writes, [self.log.get(entry.index, b"") for entry in writes.entries])

    def start_flush(self, writes: Writes) -> bool:
        """Start to flush these entries in the background. Return False if they do not fit into the journal."""
        if not self.journal.start_flush(writes.entries[0].index, [*map(encode, writes.entries)]):
            return False
        self.flushing = writes
        return True

    def end_flush(self) -> None:
        """Complete the flush in the background, if there is one. As in `Store`, every other write does this first."""
        writes = self.flushing
        if writes is not None:
            self.flushing = None
            self._store(writes)
            self.journal.end_flush(writes.entries[0].index, [*map(encode, writes.entries)])

    def _store(self, writes: Writes) -> None:
        if writes.truncate_from is not None:
            assert writes.truncate_from > self.floor, (writes.truncate_from, self.floor)
            self.last = writes.truncate_from - 1
            self.changes = [change for change in self.changes if change[0] <= self.last]
        if writes.hard is not None:
            assert writes.hard.term >= self.hard.term, (writes.hard, self.hard)
        super().commit(writes)
        if writes.entries or not has_only_entries(writes):
            self.write_number += 1
            self.reports |= self._new_reports
        for entry in writes.entries:
            assert entry.index == self.last + 1, (entry.index, self.last)
            self.last = entry.index
            self.terms[entry.index] = entry.term
            if type(entry.command) is SetMembers:
                self.changes.append((entry.index, Members(entry.command.voters, entry.command.learners)))

    def keep_members(self, consensus: bytes) -> None:
        super().keep_members(consensus)
        self.write_number += 1

    def replace_entry(self, index: int, raw: bytes) -> None:
        self.end_flush()
        super().replace_entry(index, raw)
        self.repaired.append(index)

    def keep_disks(self, disks: dict[int, int]) -> None:
        self.end_flush()
        self.disks = dict(disks)
        self.write_number += 1

    def has_room_for_log(self, size: int, had_room: bool) -> bool:
        return not self.is_full

    def keep_reports(self, reports: dict[int, DiskReport]) -> None:
        self._new_reports = dict(reports)

    def export(self) -> Export:
        self.end_flush()
        return Export(self)

    def open_import(self, size_bytes: int) -> Incoming:
        return Incoming()

    def install_snapshot(self, incoming: Incoming) -> None:
        """The snapshot takes the place of everything but the node's own term and vote."""
        found = incoming.content()
        hard, disks = self.hard, self.disks
        MemoryDisk.__init__(self, self.room)
        self.hard, self.disks, self.damaged = hard, disks, set()
        self.journal.begin_run()
        self.write_number += 1
        for name in KEPT:
            setattr(self, name, found[name])
        self.last, self.terms = found["last"], found["terms"]
        self.changes = [(index, Members(*members)) for index, members in found["changes"]]

    # -- what befalls it ----------------------------------------------------------------------------------------------

    def tear(self, writes: Writes, random: Random) -> None:
        """The power went while a turn was written, and what is there of it now is no whole transaction."""
        entries = list(writes.entries)
        whole = random.randrange(len(entries))
        if writes.truncate_from is None:
            self.log |= {entry.index: encode(entry) for entry in entries[:whole]}
            raw = encode(entries[whole])
            self.log[entries[whole].index] = _damaged(raw, random) if random.random() < 0.5 else raw[: len(raw) // 2]
            self.damaged.add(entries[whole].index)

    def rot(self, random: Random, index: int = 0) -> int | None:
        """A bit flips somewhere in the log. Returns in which entry."""
        if not self.log:
            return None
        index = index or random.choice(list(self.log))
        self.log[index] = _damaged(self.log[index], random)
        self.damaged.add(index)
        return index


OWN = {"room", "hard", "disks", "_sorted"}  # what is not part of a snapshot
KEPT = {name: type(value) for name, value in vars(MemoryDisk()).items() if name not in OWN}  # whatever is kept there


def _damaged(raw: bytes, random: Random) -> bytes:
    # Behind the checksum, or it would be the checksum that is wrong and the entry that is right.
    at = random.randrange(4, len(raw))
    return raw[:at] + bytes([raw[at] ^ (1 << random.randrange(8))]) + raw[at + 1 :]


class Folder:
    """The files beside the data: those that are written and renamed are there whole, or not at all."""

    def __init__(self) -> None:
        self.files: dict[str, str] = {}

    def __truediv__(self, name: str) -> File:
        return File(self, name)


class File:
    """One of them, as `Path` offers it."""

    def __init__(self, folder: Folder, name: str) -> None:
        self._folder = folder
        self._name = name

    def read_text(self, encoding: str = "", errors: str = "") -> str:
        if self._name not in self._folder.files:
            raise FileNotFoundError(self._name)
        return self._folder.files[self._name]

    def write(self, *parts: bytes) -> None:
        """In place of `write_durably`."""
        self._folder.files[self._name] = b"".join(parts).decode()

    def unlink(self, missing_ok: bool = False) -> None:
        self._folder.files.pop(self._name, None)


class Export:
    """The last checkpoint of a disk and the entries up to it, in pieces that are the same each time."""

    def __init__(self, disk: Disk) -> None:
        saved = disk.read_saved_state()
        assert saved.meta is not None, "there is no checkpoint yet, so nothing is gone that anybody could lack"
        assert saved.consensus is not None
        self.index = int(msgpack.unpackb(saved.meta)["applied"])
        known = unpack_consensus(saved.consensus)
        self.index_term = known.term
        for index, raw in disk.log.items():
            if index <= self.index:
                entry = decode(index, raw)  # what rotted is not handed on
                if index == self.index:
                    self.index_term = entry.term
        content = {name: _packed(getattr(disk, name)) for name in KEPT}
        content["log"] = [(index, raw) for index, raw in disk.log.items() if index <= self.index]
        content["last"] = self.index
        content["terms"] = [(index, term) for index, term in disk.terms.items() if index <= self.index]
        content["changes"] = [change for change in disk.changes if change[0] <= self.index]
        packed: bytes = msgpack.packb(content)
        self._pieces = [msgpack.packb((FORMAT, len(packed)))]
        self._pieces += [packed[at : at + PIECE_BYTES] for at in range(0, len(packed), PIECE_BYTES)]
        digest = b""
        for piece in self._pieces:
            digest = chain(digest, piece)
        self._pieces.append(msgpack.packb((len(self._pieces) - 1, digest)))
        self.is_open = True
        self.highest_piece = len(self._pieces) - 1

    def piece(self, number: int) -> tuple[bytes, bool]:
        return self._pieces[number], number == len(self._pieces) - 1

    def close(self) -> None:
        self.is_open = False


class Incoming:
    """A snapshot that comes in."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []

    def write(self, payload: bytes) -> int:
        self._parts.append(payload)
        return 1

    def discard(self) -> None:
        self._parts.clear()

    def content(self) -> dict[str, Any]:
        found: dict[str, Any] = msgpack.unpackb(b"".join(self._parts), use_list=False)
        for name, kind in (*KEPT.items(), ("terms", dict)):
            if kind in (dict, set):
                found[name] = kind(found[name])
        found["changes"] = list(found["changes"])
        return found

    def members(self, index: int) -> Members:
        found = self.content()
        state = found["tables"]["state"]
        if msgpack.unpackb(state[b"meta"])["applied"] != index:
            raise BadSnapshot(f"it is not of entry {index}")
        return unpack_consensus(state[b"consensus"]).history[-1][1]


def _packed(value: Any) -> Any:
    if isinstance(value, dict):
        return list(value.items())
    return sorted(value) if isinstance(value, set) else value
