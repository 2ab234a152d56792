"""Damaged log entries: where the log begins behind them, and how EntryRepair replaces them by copies."""

from pathlib import Path
from random import Random

import pytest

from penstock.broker.replication.entry_repair import RETRY_MS, EntryRepair
from penstock.broker.storage.damaged_entries import DamagedEntries, record_damage
from penstock.peers.commands import Noop
from penstock.peers.entry import CorruptEntry, Entry, HardState, decode, encode, encode_thinned
from penstock.peers.raft.core import Raft, Timing
from penstock.peers.raft.log import RaftLog
from penstock.peers.raft.messages import Members
from penstock.peers.transport.messages import EntryCopy, RequestEntry, ThinnedCopy

LAST = 9


def sound(index: int) -> bytes:
    return encode(Entry(index, 1 + index // 5, 0, 0, 0, Noop(), b"body of %d" % index))


class MemoryLog:
    """The log entries of a disk, all of them sound at first."""

    def __init__(self, folder: Path) -> None:
        self.rows = {index: sound(index) for index in range(1, LAST + 1)}
        self.damage = DamagedEntries(folder, self)

    def raw_entry(self, index: int) -> bytes | None:
        return self.rows.get(index)

    def replace_entry(self, index: int, raw: bytes) -> None:
        self.rows[index] = raw

    def spoil(self, *indexes: int) -> None:
        for index in indexes:
            self.rows[index] = self.rows[index][:-1] + b"?"

    def replay(self, after: int) -> list[Entry]:
        return [decode(index, self.rows.get(index, b"")) for index in range(after + 1, LAST + 1)]

    def load(self, applied: int) -> RaftLog:
        return self.damage.load_log(RaftLog(0, 0, lambda first, last, bytes_max: []), self.replay, applied)


@pytest.fixture
def disk(tmp_path: Path) -> MemoryLog:
    return MemoryLog(tmp_path)


def repair(disk: MemoryLog, commit: int = LAST) -> EntryRepair:
    log = disk.load(commit)
    log.commit = commit
    raft = Raft(1, HardState(2, 0), log, Members((1, 2, 3)), Timing(), Random(1), 0)
    return EntryRepair(raft, disk.damage, lambda index, thinned_at: not thinned_at)


def test_a_sound_log_is_loaded_completely(disk: MemoryLog) -> None:
    made = repair(disk)
    assert (made.raft.log.floor, made.raft.log.last) == (0, LAST)
    assert made.raft.may_campaign
    assert made.next_messages(0) == []


def test_the_log_begins_behind_damaged_entries_that_the_checkpoint_contains(disk: MemoryLog) -> None:
    disk.spoil(3, 4, 6)
    log = disk.load(applied=8)
    assert (log.floor, log.last, log.term_at(7)) == (7, LAST, 2)
    assert disk.damage.list_damaged() == [3, 4, 6]


@pytest.mark.parametrize("spoilt", [8, 9])
def test_a_damaged_entry_with_no_applied_one_behind_it_stops_the_node(disk: MemoryLog, spoilt: int) -> None:
    disk.spoil(spoilt)
    with pytest.raises(CorruptEntry, match=f"entry {spoilt}"):
        disk.load(applied=8)


def test_a_missing_entry_stops_the_node(disk: MemoryLog) -> None:
    del disk.rows[3]
    with pytest.raises(CorruptEntry, match="entry 3"):
        disk.load(applied=8)


def test_an_entry_stays_listed_until_it_is_repaired_or_deleted(disk: MemoryLog, tmp_path: Path) -> None:
    disk.spoil(2, 5)
    record_damage(tmp_path, [5])
    record_damage(tmp_path, [2])
    again = DamagedEntries(tmp_path, disk)
    assert again.list_damaged() == [2, 5]
    disk.replace_entry(2, sound(2))
    assert again.list_damaged() == [5]
    del disk.rows[5]
    assert again.list_damaged() == []
    assert list(tmp_path.iterdir()) == []


def test_rule_24_a_node_with_a_damaged_entry_cannot_campaign_until_it_has_a_sound_copy(
    disk: MemoryLog,
) -> None:
    disk.spoil(3)
    made = repair(disk)
    raft = made.raft
    raft.tick(raft.next_ms())
    assert raft.take_ready(0).messages == []
    ask = RequestEntry(2, 1, 3)
    assert made.next_messages(0) == [(2, ask)]
    assert made.wait_ms(0) == RETRY_MS
    assert made.next_messages(RETRY_MS - 1) == []
    assert made.next_messages(RETRY_MS) == [(3, ask)]
    made.handle([EntryCopy(2, 3, 3, disk.rows[3]), EntryCopy(2, 3, 4, sound(4)), EntryCopy(2, 3, 3, sound(4))])
    assert not raft.may_campaign
    made.handle([EntryCopy(2, 2, 3, sound(3))])
    assert disk.rows[3] == sound(3)
    assert raft.may_campaign
    assert made.next_messages(2 * RETRY_MS) == []


def test_rule_24_only_committed_and_sound_entries_are_copied(disk: MemoryLog) -> None:
    made = repair(disk, commit=6)
    disk.spoil(2)
    made.handle([RequestEntry(2, 3, index) for index in (1, 2, 6, 7, 100)])
    assert made.next_messages(0) == [(3, EntryCopy(2, 1, index, sound(index))) for index in (1, 6)]


def test_a_thinned_entry_is_sent_in_a_message_that_earlier_releases_drop(disk: MemoryLog) -> None:
    made = repair(disk, commit=6)
    disk.rows[2] = encode_thinned(2, sound(2), b"less", 5)
    made.handle([RequestEntry(2, 3, 2)])
    assert made.next_messages(0) == [(3, ThinnedCopy(2, 1, 2, 6, 2, disk.rows[2]))]


@pytest.mark.parametrize(("term", "commit"), [(2, 8), (3, 5)])
def test_a_thinned_copy_lets_a_node_with_the_same_log_catch_up_without_a_primary(
    disk: MemoryLog, term: int, commit: int
) -> None:
    disk.spoil(3)
    made = repair(disk, commit=5)
    made.handle([ThinnedCopy(3, 2, 3, 8, term, encode_thinned(3, sound(3), b"less", 7))])
    assert (made.raft.log.commit, disk.damage.list_damaged()) == (commit, [3])
