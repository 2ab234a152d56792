"""The journal: what a crash leaves in it is found by a start, a backup and everybody else who reads the directory."""

import errno
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from shutil import copy, copytree

import lmdb
import pytest
from kit.peers import report

from penstock.broker.node.checkpoint import Writes
from penstock.broker.offline.backup import back_up
from penstock.broker.offline.check import check_directory
from penstock.broker.offline.stored_data import StoredData
from penstock.broker.storage import journal
from penstock.broker.storage.data_folder import DATA, JOURNAL, StartError
from penstock.broker.storage.journal import BLOCK_BYTES, JOURNAL_BYTES, RECORD_BYTES
from penstock.broker.storage.journal_file import FILE_BYTES, NUMBER_POSITIONS, content_of
from penstock.broker.storage.store import Store
from penstock.peers.commands import Noop, SetProtocol
from penstock.peers.entry import CorruptEntry, Entry, HardState
from penstock.protocol.version import PROTOCOL

MIB = 1 << 20


class Node:
    """A store whose format has a journal, and the payloads that it has confirmed."""

    def __init__(self, folder: Path, protocol: int = PROTOCOL, durability: str = "fsync") -> None:
        self.store = Store(folder, 64 * MIB, durability)
        self.store.commit(Writes(None, [Entry(1, 1, 0, 0, 0, SetProtocol(protocol), b"")], None, None))
        self.confirmed = [b""]
        self._crashes = 0

    def write(self, *payloads: bytes) -> None:
        """One turn for each."""
        for payload in payloads:
            index = len(self.confirmed) + 1
            self.store.commit(Writes(None, [Entry(index, 1, index, 0, 0, Noop(1), payload)], None, None))
            self.confirmed.append(payload)

    def crashed(self) -> Path:
        """The directory as a crash would leave it now."""
        self._crashes += 1
        return copytree(self.store.directory, self.store.directory.with_name(f"crash{self._crashes}"))


def payloads(folder: Path) -> list[bytes]:
    store = Store(folder, 64 * MIB)
    try:
        return [entry.payload for entry in store.replay()]
    finally:
        store.close()


def in_lmdb(folder: Path) -> int:
    with lmdb.open(str(folder), readonly=True, lock=False, max_dbs=16) as env:
        log = env.open_db(b"log", create=False)
        with env.begin() as txn:
            return int(txn.stat(log)["entries"])


def flip(file: Path, pattern: bytes) -> None:
    content = file.read_bytes()
    assert content.count(pattern) == 1
    file.write_bytes(content.replace(pattern, pattern.swapcase()))


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    made = Node(tmp_path / "data")
    yield made
    made.store.close()


def test_rule_38_a_small_turn_takes_one_flush_and_a_start_finds_it(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    flushes, flush = [], os.fdatasync
    monkeypatch.setattr(os, "fdatasync", lambda descriptor: flushes.append(flush(descriptor)))
    node.write(b"one", b"two", b"three")
    crashed = node.crashed()
    assert (len(flushes), in_lmdb(crashed), node.store.payload(3)) == (3, 1, b"two")
    assert payloads(crashed) == node.confirmed
    assert (in_lmdb(crashed), (crashed / JOURNAL).exists()) == (4, False)


@pytest.mark.slow
def test_rule_38_old_records_do_not_count_and_the_file_stays_small(node: Node) -> None:
    node.write(*[b"%d" % number * 30_000 for number in range(80)], b"short", bytes(RECORD_BYTES), b"last")
    assert (node.store.directory / JOURNAL).stat().st_size == FILE_BYTES
    assert payloads(node.crashed()) == node.confirmed


@pytest.mark.slow
def test_entries_that_were_truncated_do_not_come_back(node: Node) -> None:
    node.write(b"one", b"never", b"committed")
    node.store.commit(Writes(3, [], HardState(2, 0), None))
    assert payloads(node.crashed()) == [b"", b"one"]


@pytest.mark.slow
def test_rule_38_a_torn_last_record_is_left_out(node: Node) -> None:
    node.write(b"one", b"torn")
    flip((crashed := node.crashed()) / JOURNAL, b"torn")
    assert check_directory(crashed, in_cluster=False).damaged == []
    assert payloads(crashed) == [b"", b"one"]


@pytest.mark.slow
@pytest.mark.parametrize(("payload", "index"), [(b"first", 2), (b"second", 3)])
def test_rule_24_a_damaged_record_before_others_is_a_damaged_entry(node: Node, payload: bytes, index: int) -> None:
    node.write(b"first", b"second", b"third")
    flip((crashed := node.crashed()) / JOURNAL, payload)
    assert [it.entry for it in check_directory(crashed, in_cluster=False).damaged] == [index]
    with pytest.raises(CorruptEntry, match=f"log entry {index} "):
        payloads(crashed)


@pytest.mark.slow
def test_a_message_cannot_pass_for_a_record(node: Node) -> None:
    """Here it is the journal of another node, at all places at which a block may begin."""
    other = Node(node.store.directory.with_name("other"))
    other.write(b"one", b"two", b"planted")
    records = (other.store.directory / JOURNAL).read_bytes()[BLOCK_BYTES : 4 * BLOCK_BYTES]
    other.store.close()
    for padding in range(BLOCK_BYTES - 98, BLOCK_BYTES - 48):
        node.write(bytes(padding) + records)
    assert payloads(node.crashed()) == node.confirmed


@pytest.mark.slow
def test_the_journal_of_later_data_is_not_put_behind_a_restored_backup(node: Node, tmp_path: Path) -> None:
    node.write(b"one")
    back_up(node.crashed(), tmp_path / "backup")
    node.write(b"two")
    copy(tmp_path / "backup" / DATA, crashed := node.crashed())
    kept = (crashed / JOURNAL).read_bytes()
    assert payloads(crashed) == [b"", b"one"]
    assert (crashed / f"{JOURNAL}.unused").read_bytes() == kept


@pytest.mark.long
@pytest.mark.slow
def test_a_missing_journal_is_named_and_can_be_given_up(node: Node, tmp_path: Path) -> None:
    node.write(b"one")
    ((crashed := node.crashed()) / JOURNAL).rename(tmp_path / "moved")
    for use in (payloads, StoredData, lambda it: check_directory(it, False), lambda it: back_up(it, tmp_path / "copy")):
        with pytest.raises(StartError, match=f"^{crashed / JOURNAL} is missing") as refused:
            use(crashed)
        assert refused.value.hint.startswith("put it back")
    given_up = copytree(crashed, tmp_path / "it's given up")
    with pytest.raises(StartError) as refused:
        payloads(given_up)
    subprocess.run(["sh", "-c", refused.value.hint.split(" if you run: ")[1]], check=True)
    (tmp_path / "moved").rename(crashed / JOURNAL)
    assert (payloads(crashed), payloads(given_up)) == ([b"", b"one"], [b""])


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("whose", ["other", "data"], ids=["belongs to another broker", "of an earlier start"])
def test_a_foreign_journal_is_refused_and_nothing_changes(node: Node, tmp_path: Path, whose: str) -> None:
    if whose == "other":
        other = Node(tmp_path / whose)
        other.write(b"foreign")
        foreign = content_of(other.store.directory)
        other.store.close()
    else:
        node.write(b"earlier")
        foreign = content_of(node.store.directory)
        node.store.close()
        node.store = Store(tmp_path / whose, 64 * MIB)
    node.write(b"one", b"two")
    own = ((crashed := node.crashed()) / JOURNAL).read_bytes()
    (crashed / JOURNAL).write_bytes(foreign)
    for use in (payloads, StoredData, lambda it: check_directory(it, False), lambda it: back_up(it, tmp_path / "copy")):
        with pytest.raises(StartError, match=f"^{crashed / JOURNAL} .* belongs to another broker"):
            use(crashed)
    assert content_of(crashed) == foreign
    (crashed / JOURNAL).write_bytes(own)
    assert payloads(crashed) == node.confirmed


SPOILED = {
    "emptied": lambda own: b"",
    "cut in a record": lambda own: own[: 2 * BLOCK_BYTES + 30],
    "cut between records": lambda own: own[: 2 * BLOCK_BYTES],
    "copied in part into a file of its size": lambda own: own[: 2 * BLOCK_BYTES].ljust(len(own), b"\0"),
    "overwritten from its start": lambda own: bytes(JOURNAL_BYTES) + own[JOURNAL_BYTES:],
    "cut behind its records": lambda own: own[:JOURNAL_BYTES],
    "a line of text": lambda own: b"rotated\n",
    "text of its size": lambda own: b"x" * len(own),
    "zeros of its size": lambda own: bytes(len(own)),
}


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("how", SPOILED)
def test_a_journal_that_is_not_whole_is_refused_and_nothing_changes(node: Node, tmp_path: Path, how: str) -> None:
    node.write(b"one", b"two", b"three")
    own = (file := (crashed := node.crashed()) / JOURNAL).read_bytes()
    file.write_bytes(SPOILED[how](own))
    for use in (payloads, StoredData, lambda it: check_directory(it, False), lambda it: back_up(it, tmp_path / "copy")):
        with pytest.raises(StartError, match=f"^{file} was cut short or overwritten"):
            use(crashed)
    assert file.read_bytes() == SPOILED[how](own)
    file.write_bytes(own)
    assert payloads(crashed) == node.confirmed


@pytest.mark.slow
def test_a_backup_says_that_the_journal_was_given_up(node: Node, tmp_path: Path) -> None:
    node.write(b"one")
    ((crashed := node.crashed()) / JOURNAL).write_text("lost\n")
    words = ["backup", str(tmp_path / "copy"), "--data", str(crashed)]
    done = subprocess.run([sys.executable, "-m", "penstock.cli", *words], check=True, capture_output=True, text=True)
    assert done.stderr.count("was given up: the changes that were only in this journal are lost") == 1


@pytest.mark.long
@pytest.mark.slow
def test_the_hint_for_damage_leads_to_this_folder(node: Node, tmp_path: Path) -> None:
    node.write(b"first", b"second")
    flip((damaged := node.crashed().rename(tmp_path / "my data")) / JOURNAL, b"first")
    penstock = [sys.executable, "-m", "penstock.cli"]
    found = subprocess.run([*penstock, "check", "--data", damaged], check=False, capture_output=True, text=True)
    hinted = shlex.split(found.stderr.rpartition(": penstock ")[2])
    subprocess.run([*penstock, *hinted, "--yes"], check=True, capture_output=True, cwd=tmp_path)
    assert check_directory(damaged, in_cluster=False).damaged == []


@pytest.mark.slow
def test_the_data_file_says_how_large_its_journal_has_to_be(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """A later release may give the file another size."""
    node.write(b"one")
    monkeypatch.setattr("penstock.broker.storage.journal_file.NUMBER_POSITIONS", (0, 2 * NUMBER_POSITIONS[-1]))
    assert payloads(node.crashed()) == node.confirmed


@pytest.mark.slow
def test_a_journal_without_records_is_whole_and_not_worth_keeping(node: Node) -> None:
    crashed = node.crashed()
    node.store.close()
    copy(crashed / JOURNAL, node.store.directory)  # as after a crash just before the data file named the first run
    assert payloads(crashed) == payloads(node.store.directory) == node.confirmed
    assert not list(node.store.directory.glob(f"{JOURNAL}*"))


@pytest.mark.slow
def test_without_room_for_its_number_there_is_no_journal_until_there_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", lambda descriptor, data, at: 0)
        node = Node(tmp_path / "data")
        node.write(b"one")
        assert not (node.store.directory / JOURNAL).exists()
        assert payloads(node.crashed()) == node.confirmed
    node.write(b"two", b"three")
    assert in_lmdb(crashed := node.crashed()) == 3
    assert payloads(crashed) == node.confirmed
    node.store.close()


@pytest.mark.slow
def test_a_journal_with_only_old_records_is_not_foreign(node: Node, caplog: pytest.LogCaptureFixture) -> None:
    node.write(b"one", bytes(RECORD_BYTES))
    with caplog.at_level("INFO", "penstock.store"):
        assert payloads(node.crashed()) == node.confirmed
    assert caplog.messages == ["the broker was not stopped cleanly: log entries in its journal: 0"]


@pytest.mark.parametrize("spoil", [Path.unlink, lambda file: os.truncate(file, 0)], ids=["deleted", "emptied"])
def test_a_journal_that_is_spoiled_under_a_daemon_stops_it_and_loses_nothing(node: Node, spoil) -> None:
    node.write(b"one")
    spoil(node.store.directory / JOURNAL)
    node.write(b"two")
    with pytest.raises(StartError, match=f"{JOURNAL} was removed"):
        node.store.check_in_place()
    node.store.close()
    assert payloads(node.store.directory) == node.confirmed
    assert not list(node.store.directory.glob(f"{JOURNAL}*"))


def test_after_a_clean_stop_the_data_file_has_everything(node: Node, tmp_path: Path) -> None:
    node.write(b"one")
    node.store.close()
    assert not (node.store.directory / JOURNAL).exists()
    assert payloads(node.store.directory) == node.confirmed


@pytest.mark.slow
def test_those_who_only_read_see_the_journal_and_change_nothing(node: Node) -> None:
    node.write(b"one", b"two")
    crashed = node.crashed()
    data = StoredData(crashed)
    assert ([entry.payload for entry in data.replay(0)], data.moment_ms) == (node.confirmed, 3)
    assert [entry.index for entry in data.replay(2)] == [3]
    data.close()
    assert (check_directory(crashed, in_cluster=False).entries, in_lmdb(crashed)) == (3, 1)


@pytest.mark.slow
def test_a_backup_of_a_running_node_has_all_that_was_confirmed(node: Node, tmp_path: Path) -> None:
    node.write(b"one", b"two")
    words = ["backup", str(tmp_path / "copy"), "--data", str(node.store.directory)]
    subprocess.run([sys.executable, "-m", "penstock.cli", *words], check=True, capture_output=True)
    assert in_lmdb(tmp_path / "copy") == 3
    assert payloads(tmp_path / "copy") == node.confirmed


@pytest.mark.slow
def test_rule_7_each_record_counts_as_a_write_and_no_start_does(node: Node) -> None:
    before = node.store.write_number
    node.write(b"one", b"two")
    crashed = node.crashed()
    node.store.flush()
    assert node.store.write_number == before + 2
    for _ in range(2):
        store = Store(crashed, 64 * MIB)
        assert store.opened == store.write_number == before + 2
        store.close()


@pytest.mark.parametrize(("protocol", "durability"), [(2, "fsync"), (PROTOCOL, "interval")])
def test_there_is_no_journal_while_an_earlier_version_may_open_the_folder_or_nothing_is_flushed(
    tmp_path: Path, protocol: int, durability: str
) -> None:
    node = Node(tmp_path / "data", protocol, durability)
    node.write(b"one", b"two")
    node.store.flush()
    node.write(b"three")
    assert not (node.store.directory / JOURNAL).exists()
    node.store.close()


@pytest.mark.slow
@pytest.mark.parametrize("written", [None, 10])
def test_a_journal_without_room_leaves_the_turn_to_the_data_file(
    node: Node, monkeypatch: pytest.MonkeyPatch, written: int | None
) -> None:
    write = os.pwrite

    def full(descriptor: int, data: bytes, at: int) -> int:
        if written is None:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(descriptor, data[:written], at)

    node.write(b"one")
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", full)
        node.write(b"two", b"three")
    node.write(b"four")
    assert payloads(node.crashed()) == node.confirmed


def test_rule_23_a_flush_that_fails_stops_the_node_and_loses_nothing_confirmed(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    def failing(descriptor: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    node.write(b"one")
    monkeypatch.setattr(os, "fdatasync", failing)
    with pytest.raises(OSError, match="Input/output"):
        node.write(b"two")
    node.store.close()
    assert payloads(node.store.directory)[:2] == node.confirmed


def test_zeros_are_no_record() -> None:
    run = b"12345678abcdefgh"
    assert journal.read(run + bytes(BLOCK_BYTES), run) == (0, {})


@pytest.mark.slow
def test_a_backup_begins_anew_if_a_daemon_has_started_meanwhile(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.write(b"one")
    crashed = node.crashed()
    found = [None, content_of(crashed)]
    monkeypatch.setattr("penstock.broker.offline.backup.content_of", lambda folder: found.pop(0))
    back_up(crashed, tmp_path / "copy")
    assert payloads(tmp_path / "copy") == node.confirmed


@pytest.mark.slow
def test_a_look_at_damaged_data_is_refused_and_one_at_sound_data_is_named_by_a_start(node: Node) -> None:
    node.write(b"first", b"second")
    flip((damaged := node.crashed()) / JOURNAL, b"first")
    with pytest.raises(StartError, match="log entry 2 is corrupt: its record in the journal"):
        StoredData(damaged)
    data = StoredData(crashed := node.crashed())
    with pytest.raises(StartError, match="is being read by `penstock look`"):
        Store(crashed, 64 * MIB)
    data.close()


def test_a_record_as_disk_format_8_has_it_is_read() -> None:
    """A broker of any later release may be started on the directory of one that has crashed."""
    record = bytes.fromhex("3132333435363738616263646566676860dc749d0000000f9401070792c4036f6e65c40374776f")
    assert journal.read(record, b"12345678abcdefgh") == (1, {7: b"one", 8: b"two"})


def test_a_new_protocol_and_the_reports_of_other_nodes_bypass_the_journal(tmp_path: Path) -> None:
    """A journal record has only the entries, and would lose what is written along with them."""
    node = Node(tmp_path / "node")
    node.write(b"journaled")
    old_commits = node.store._env.info()["last_txnid"]
    node.store.keep_reports({2: report(200, written=50)})
    node.write(b"with a report")
    assert node.store._env.info()["last_txnid"] == old_commits + 1
    node.store.commit(Writes(None, [Entry(4, 1, 0, 0, 0, SetProtocol(PROTOCOL), b"")], None, None))
    assert node.store._env.info()["last_txnid"] == old_commits + 2
    node.store.close()
