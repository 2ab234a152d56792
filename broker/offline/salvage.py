"""Gets a single node with damaged data running again, by discarding that data. THIS LOSES DATA.

A node in a cluster fetches intact copies from the other nodes. A single node has no other copy, so its damaged messages
and results are discarded:

- A `DiscardEntries` entry appended to the log finishes the messages and jobs that the damaged entries contain. Because
  it is a log entry, it has the same effect whenever the log is replayed.
- If a damaged entry is newer than the checkpoint, the log is truncated there, because the entry's effect is unknown and
  later entries depend on it.
- A topic's message is replaced by an empty message with the header `penstock-lost`, because readers rely on offsets.

The order matters for safety. Everything that will be lost is first copied to a file and synced, then discarded from the
state, and only then deleted. A crash at any point loses no copy, and the command can be repeated.
"""

import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

from ...common.durable_file import write_durably
from ...common.errors import InvalidArgument
from ...peers.commands import AppendMessages, Call, DiscardEntries, Noop
from ...peers.entry import CorruptEntry, Entry, HardState, decode, encode
from ...protocol.headers import LOST
from ...protocol.queue_options import TOPIC
from ...protocol.wire import pack_payload
from ..config import Config
from ..node.checkpoint import Writes
from ..queues.message_ranges import Extent
from ..storage.damaged_entries import is_sound
from ..storage.data_folder import StartError, rejoin_hint
from ..storage.rows import INDEX, CorruptRow, SavedState, put, unseal
from ..storage.store import Store
from .check import Damaged, check_directory
from .force_new_cluster import LogEnd

LOST_REASON = "the data of this message was damaged, and given up"


class SalvageReport(NamedTuple):
    """A summary of what a salvage has discarded."""

    file: Path  # The file that holds a copy of all discarded data.
    given_up: list[Damaged]
    cut: int | None  # The index of the first truncated log entry, or None if the log was not truncated.
    # The number of intact entries that were lost because the log was truncated at a damaged entry before them.
    behind: int


class _Lost(NamedTuple):
    """The log entries that a salvage discards."""

    damaged: list[int]  # The indexes of the entries whose messages and results are discarded.
    cut: list[tuple[int, bytes]]  # The entries that are cut off the end of the log, as (index, raw bytes).


def salvage(config: Config) -> SalvageReport | None:
    """Discard the damaged data in a stopped broker's data directory. Return None if nothing is damaged.

    Raises StartError if the broker is running, or if rows other than log entries are damaged. Raises InvalidArgument if
    the node belongs to a cluster.
    """
    directory = Path(config.node.data)
    if config.cluster.peers:
        raise InvalidArgument(
            f"node {config.node.id} belongs to a cluster, and the other nodes have intact copies",
            f"start it, and it repairs itself from them. If it does not start: {rejoin_hint(config.node.id)}",
        )

    report = check_directory(directory, in_cluster=False)
    for damage in report.damaged:
        if damage.entry is None:
            raise StartError(
                f"{directory}: {damage.why}; this row describes the state of queues or jobs, and cannot be discarded",
                "restore the data directory from a backup; nothing was changed",
            )

    store = Store(directory, config.storage.map_size_bytes, config.storage.durability)
    try:
        return _Salvage(store, config, report.damaged).run()
    except (CorruptEntry, CorruptRow) as error:
        raise StartError(f"{directory}: {error}", "restore the data directory from a backup") from error
    finally:
        store.close()


class _Salvage:
    """Discards the damaged log entries of an open store, after saving a copy of them."""

    def __init__(self, store: Store, config: Config, damaged: list[Damaged]) -> None:
        self._store = store
        self._damaged = damaged
        self._saved = store.read_saved_state()
        self._end = LogEnd(config, self._saved)
        self._node = config.node.id

    def run(self) -> SalvageReport | None:
        """Copy the damaged data to a file, discard it from the state, and delete it.

        Return a report, or None if nothing is damaged.
        """
        cut = self._read_log()  # The index at which the log must be truncated, or None.
        self._check_alone()
        if cut is None and not self._damaged:
            return None

        # The entries from `cut` on go with the truncation. Damaged entries before it are discarded one by one.
        indexes = {
            damage.entry for damage in self._damaged if damage.entry is not None and (cut is None or damage.entry < cut)
        }
        lost = _Lost(sorted(indexes), [] if cut is None else list(self._read_raw_entries(cut)))
        # `lost.cut` is empty if `cut` is None, so the 0 is never used.
        given_up = self._damaged + _describe_cut_entries(cut or 0, lost.cut)

        now_s = time.time()
        file = self._copy(now_s, lost, given_up)
        self._give_up(now_s, lost.damaged, cut)
        self._delete(lost.damaged)
        intact = [index for index, raw in lost.cut if is_sound(index, raw)]
        return SalvageReport(file, given_up, cut, len(intact))

    def _read_log(self) -> int | None:
        """Replay the log into `_end`. Return the index of a damaged entry that stops the replay, or None.

        That entry would keep the broker from starting. Raises CorruptEntry or StartError if it cannot be discarded.
        """
        try:
            for entry in self._store.replay():
                self._end.add(entry)
        except CorruptEntry as error:
            raw = self._store.raw_entry(error.index)
            if raw is not None and is_sound(error.index, raw):
                raise  # The entry is intact, but was written by a newer version.
            meta = self._saved.meta
            applied = 0 if meta is None else msgpack.unpackb(meta, use_list=False, strict_map_key=False)["applied"]
            if error.index <= applied:
                raise StartError(
                    f"{self._store.directory}: {error}; the checkpoint is newer than this entry, but the log needs it",
                    "restore the data directory from a backup; nothing was changed",
                ) from error
            return error.index
        return None

    def _check_alone(self) -> None:
        """Raise InvalidArgument unless this node is the only member that its data knows of."""
        node_id = self._node
        saved = self._saved
        # Without a checkpoint, also count the nodes whose disk identities this node has saved.
        nodes = {*self._end.members.everyone} | ({*saved.disks} if saved.meta is None else set())
        if nodes != {node_id}:
            raise InvalidArgument(
                f"node.id is {node_id}, but the members in {self._store.directory} are "
                f"{', '.join(map(str, sorted(nodes)))}",
                "give the configuration of this node with --config; a node of a cluster repairs itself from the others",
            )

    def _read_raw_entries(self, index: int) -> Iterable[tuple[int, bytes]]:
        with self._store.transaction() as (txn, db):
            cursor = txn.cursor(db.log)
            if cursor.set_range(INDEX.pack(index)):
                return [(INDEX.unpack(key)[0], bytes(raw)) for key, raw in cursor]
        return []

    def _copy(self, now_s: float, lost: _Lost, given_up: list[Damaged]) -> Path:
        """Save all discarded data to a new file, and return its path.

        The file is a sequence of msgpack dictionaries: a header, and then one dictionary per log entry.
        """
        directory = self._store.directory
        at_ms = int(now_s * 1000)
        timestamp = time.strftime("%Y%m%dT%H%M%S", time.gmtime(at_ms // 1000))
        file = directory / f"set-aside-{timestamp}.{at_ms % 1000:03d}Z.msgpack"

        # Group the descriptions of the lost messages and results by log entry.
        contents: dict[int, list[tuple[Any, ...]]] = {}
        for damage in given_up:
            contents.setdefault(damage.entry or 0, []).append((damage.holds, damage.queue, damage.first, damage.count))
        # The raw bytes of the damaged entries, and of the entries that are cut off, as (index, bytes).
        raws = [(index, self._store.raw_entry(index) or b"") for index in lost.damaged] + lost.cut
        header = {"penstock": "set-aside", "version": 1, "node": self._node, "at_ms": at_ms}
        rows = (
            {"entry": index, "sound": is_sound(index, raw), "holds": contents.get(index, []), "raw": raw}
            for index, raw in raws
        )
        write_durably(file, *map(msgpack.packb, [header, *rows]), replace=False)
        return file

    def _give_up(self, now_s: float, damaged: list[int], cut: int | None) -> None:
        """Truncate the log at `cut`, if given, and append an entry that discards the `damaged` entries."""
        end = self._end
        term = self._end.term + 1
        timestamp = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(now_s))
        remark = f"set aside at {timestamp}: {damaged}, and all from {cut} on"
        entry = Entry(end.index + 1, term, end.stamp_ms, 0, 0, DiscardEntries(tuple(damaged)), remark.encode())
        self._store.commit(Writes(cut, [entry], HardState(term, self._node), None))
        self._store.flush()

    def _delete(self, damaged: list[int]) -> None:
        """Delete the damaged entries. An entry that holds a topic's messages is replaced by one with empty messages."""
        with self._store.transaction() as (txn, db):
            # Mark the affected messages of topics with the header LOST. An extent says which entry holds a range of
            # messages.
            topic_extents: dict[int, Extent] = {}
            for key, extent in _extents_of_topics(txn, db, self._saved):
                if extent.entry_index in damaged:
                    topic_extents[extent.entry_index] = extent
                    headers = {**(extent.extra_headers or {}), LOST: LOST_REASON}
                    put(txn, db.extents, key, msgpack.packb(extent._replace(extra_headers=headers)))

            # Delete each damaged entry, or replace it if a topic refers to it.
            for index in damaged:
                if (topic_extent := topic_extents.get(index)) is None:
                    txn.delete(INDEX.pack(index), db=db.log)
                    continue
                # The replacement has as many bodies as the original, so that the extent still fits. A `plain` payload
                # has no headers.
                payload = pack_payload(
                    [b""] * topic_extent.total, None if topic_extent.plain else [None] * topic_extent.total
                )
                txn.put(
                    INDEX.pack(index), encode(Entry(index, 0, topic_extent.stamp_ms, 0, 0, Noop(), payload)), db=db.log
                )


def _extents_of_topics(txn: Any, db: Any, saved: SavedState) -> list[tuple[bytes, Extent]]:
    kinds = {fields[0]: fields[2] for fields in (msgpack.unpackb(raw, strict_map_key=False) for raw in saved.queues)}
    return [
        (bytes(key), Extent(*msgpack.unpackb(unseal(key, raw, "extents"), use_list=False)))
        for key, raw in txn.cursor(db.extents)
        if kinds.get(int.from_bytes(key[:4], "big")) == TOPIC
    ]


def _describe_cut_entries(cut: int, raws: list[tuple[int, bytes]]) -> list[Damaged]:
    """Describe the messages that are lost because they are in intact log entries after the damaged entry `cut`."""
    losses: list[Damaged] = []
    for index, raw in raws:
        if index > cut and is_sound(index, raw):
            command = decode(index, raw).command
            append = AppendMessages(*command.append) if isinstance(command, Call) else command
            if isinstance(append, AppendMessages):
                reason = f"it follows log entry {cut}, which is damaged"
                losses.append(Damaged("log", index, "messages", append.queue, None, append.count, reason))
    return losses
