"""While the journal is flushed in the background, the store neither counts that flush nor writes anything else."""

import errno
import os
import select
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from shutil import copytree

import pytest
from kit.waiting import LIMIT_S

from penstock.broker.commands.state_machine import StateMachine
from penstock.broker.node import checkpoint
from penstock.broker.node.checkpoint import Writes
from penstock.broker.node.flush_overlap import NO_WRITES
from penstock.broker.storage.commit_stats import OVERLAP_COMMITS, OVERLAP_MIN_MS
from penstock.broker.storage.data_folder import JOURNAL
from penstock.broker.storage.flusher import Flusher
from penstock.broker.storage.journal import RECORD_BYTES
from penstock.broker.storage.journal_file import JournalFile
from penstock.broker.storage.store import Store
from penstock.peers.commands import Noop, SetProtocol
from penstock.peers.entry import Entry, HardState
from penstock.protocol.version import PROTOCOL

pytestmark = pytest.mark.slow

MAP_BYTES = 64 << 20
CONFIRMED = [b"", b"confirmed"]  # The payloads that are durable before each test.
FLUSHING_INDEX = len(CONFIRMED) + 1
SLOW_DISK_MS = (OVERLAP_MIN_MS,) * OVERLAP_COMMITS


def append(index: int, payload: bytes) -> Writes:
    return Writes(None, [Entry(index, 1, index, 0, 0, Noop(1), payload)], None, None)


class GatedFlusher(Flusher):
    """A flusher whose flush ends only once the test calls `finish`, or the store waits for it."""

    def __init__(self) -> None:
        super().__init__()
        self.has_begun = threading.Event()
        self.may_end = threading.Event()
        self.error: OSError | None = None
        self.before_wait: Callable[[], None] = lambda: None

    def pass_gate(self) -> None:
        self.has_begun.set()
        assert self.may_end.wait(LIMIT_S), "nothing waited for the flush"
        if self.error is not None:
            raise self.error

    def finish(self) -> None:
        self.may_end.set()
        assert select.select([self], [], [], LIMIT_S)[0], "the end of the flush would not wake the main loop"

    def wait(self) -> float:
        self.before_wait()
        self.may_end.set()
        return super().wait()


class Node:
    """A real store with a gated flusher."""

    def __init__(self, folder: Path) -> None:
        self.flusher = GatedFlusher()
        self.store = Store(folder, MAP_BYTES)
        self.store.use_flusher(self.flusher)
        self.store.commit(Writes(None, [Entry(1, 1, 0, 0, 0, SetProtocol(PROTOCOL), b"")], None, None))
        self.write_checkpoint()  # Only a store with a checkpoint can be exported.
        self.store.commit(append(2, b"confirmed"))
        self._is_closed = False

    def commit_after(self, earlier_commits_ms: tuple[float, ...], may_flush_later: bool) -> bool:
        """Append an entry as if the latest commits had taken these times. Return whether it is durable."""
        for commit_ms in earlier_commits_ms:
            self.store.commits.count(commit_ms)
        return self.store.commit(append(FLUSHING_INDEX, b"flushing"), may_flush_later)

    def begin_flush(self) -> None:
        assert not self.commit_after(SLOW_DISK_MS, may_flush_later=True)
        assert self.flusher.has_begun.wait(LIMIT_S), "no flush ran in a second thread"

    def write_checkpoint(self) -> None:
        state_machine = StateMachine(self.store)
        state_machine.state.protocol = PROTOCOL
        made = checkpoint.take(state_machine, checkpoint.Consensus(0, 0, []))
        self.store.commit(Writes(None, [], None, made), may_flush_later=True)

    def read_disk(self) -> tuple[int, bytes]:
        """Return the id of LMDB's last commit, and the contents of the journal."""
        return self.store._env.info()["last_txnid"], (self.store.directory / JOURNAL).read_bytes()

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self.store.close()


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    def sync_behind_gate(file: JournalFile) -> None:
        if threading.current_thread() is not test_thread:
            made.flusher.pass_gate()
        sync(file)

    sync = JournalFile.sync
    test_thread = threading.current_thread()
    made = Node(tmp_path / "data")
    monkeypatch.setattr(JournalFile, "sync", sync_behind_gate)
    yield made
    made.flusher.may_end.set()
    made.close()


def open_transaction(node: Node) -> None:
    with node.store.transaction():
        assert node.flusher.may_end.is_set()


WAITING_WRITES: dict[str, Callable[[Node], object]] = {
    "vote": lambda node: node.store.commit(Writes(None, [], HardState(2, 3), None), may_flush_later=True),
    "truncation": lambda node: node.store.commit(Writes(FLUSHING_INDEX, [], None, None), may_flush_later=True),
    "checkpoint": Node.write_checkpoint,
    "record": lambda node: node.store.commit(append(FLUSHING_INDEX + 1, b"next")),
    "overlapping record": lambda node: node.store.commit(append(FLUSHING_INDEX + 1, b"next"), may_flush_later=True),
    "large entry": lambda node: node.store.commit(append(FLUSHING_INDEX + 1, bytes(RECORD_BYTES + 1))),
    "empty turn that needs the disk": lambda node: node.store.commit(NO_WRITES),
    "flush": lambda node: node.store.flush(),
    "transaction": open_transaction,
    "export": lambda node: node.store.export(),
    "close": Node.close,
}


def recover_payloads(folder: Path) -> list[bytes]:
    store = Store(folder, MAP_BYTES)
    try:
        return [entry.payload for entry in store.replay()]
    finally:
        store.close()


def test_a_flush_is_counted_only_once_it_has_ended(node: Node) -> None:
    store = node.store
    number_before = store.write_number

    node.begin_flush()
    assert not store.check_flush()
    assert not store.commit(NO_WRITES, may_flush_later=True)
    assert store.write_number == number_before
    assert store.payload(FLUSHING_INDEX) == b"flushing"

    node.flusher.finish()
    assert store.check_flush()
    assert store.write_number == number_before + 1
    assert not select.select([node.flusher], [], [], 0)[0], "the main loop would never sleep again"
    crashed = copytree(store.directory, store.directory.with_name("crashed"))
    assert recover_payloads(crashed) == [*CONFIRMED, b"flushing"]


@pytest.mark.parametrize("write", WAITING_WRITES)
def test_every_other_write_first_waits_for_the_flush(node: Node, write: str) -> None:
    node.begin_flush()
    disk_before = node.read_disk()
    disks_at_waits = []
    node.flusher.before_wait = lambda: disks_at_waits.append(node.read_disk())

    WAITING_WRITES[write](node)
    assert disks_at_waits == [disk_before]

    node.close()
    payloads = recover_payloads(node.store.directory)
    assert payloads[:FLUSHING_INDEX] == (CONFIRMED if write == "truncation" else [*CONFIRMED, b"flushing"])


def test_a_failed_flush_is_raised_by_the_next_check(node: Node) -> None:
    node.flusher.error = OSError(errno.EIO, os.strerror(errno.EIO))
    node.begin_flush()
    node.flusher.finish()

    with pytest.raises(OSError, match="Input/output error"):
        node.store.check_flush()

    node.close()
    assert recover_payloads(node.store.directory) in (CONFIRMED, [*CONFIRMED, b"flushing"])


@pytest.mark.parametrize("write", WAITING_WRITES)
def test_a_failed_flush_is_raised_by_a_waiting_write_which_then_writes_nothing(node: Node, write: str) -> None:
    node.flusher.error = OSError(errno.EIO, os.strerror(errno.EIO))
    node.begin_flush()
    _, journal_before = node.read_disk()

    with pytest.raises(OSError, match="Input/output error"):
        WAITING_WRITES[write](node)

    node.close()
    assert (node.store.directory / JOURNAL).read_bytes() == journal_before
    assert recover_payloads(node.store.directory) in (CONFIRMED, [*CONFIRMED, b"flushing"])


@pytest.mark.parametrize(
    ("earlier_commits_ms", "may_flush_later"),
    [
        ((*SLOW_DISK_MS, OVERLAP_MIN_MS / 10), True),
        ((OVERLAP_MIN_MS / 10, *SLOW_DISK_MS[1:]), True),
        (SLOW_DISK_MS, False),
        ((*SLOW_DISK_MS, 300), True),
    ],
    ids=["a fast disk", "too few slow commits", "a turn that needs the disk", "a very slow disk"],
)
def test_the_second_thread_is_not_used_where_it_does_not_pay(
    node: Node, earlier_commits_ms: tuple[float, ...], may_flush_later: bool
) -> None:
    number_before = node.store.write_number

    assert node.commit_after(earlier_commits_ms, may_flush_later)
    assert node.store.write_number == number_before + 1
    assert not node.flusher.has_begun.is_set()
