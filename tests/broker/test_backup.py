"""Backups: a copy shows one moment, is checked, and has a disk number of its own."""

import errno
import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import lmdb
import pytest
from kit.world import World

from penstock.broker.node.checkpoint import Writes
from penstock.broker.offline import backup
from penstock.broker.offline.backup import back_up
from penstock.broker.storage.data_folder import StartError
from penstock.broker.storage.store import Store
from penstock.peers.commands import Noop
from penstock.peers.entry import Entry

pytestmark = pytest.mark.slow

MIB = 1 << 20
DIES = "import lmdb, os, sys; env = lmdb.open(sys.argv[1], readonly=True, max_dbs=16); txn = env.begin(); os._exit(9)"


GROWS = """
import lmdb, sys
with lmdb.open(sys.argv[1], map_size=64 << 20, max_dbs=16) as env, env.begin(write=True) as txn:
    txn.put(b"large", bytes(20 << 20), db=env.open_db(b"cells", txn=txn))
"""


def run_process(*words: str) -> int:
    """The exit code of another process, since one process must not open an LMDB file twice."""
    return subprocess.run([sys.executable, *words], capture_output=True, check=False).returncode


def entry(index: int, payload: bytes = b"") -> Entry:
    return Entry(index, 1, 0, 0, 0, Noop(1), payload)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    made = Store(tmp_path / "data", 16 * MIB)
    made.commit(Writes(None, [entry(1, b"one"), entry(2, b"two")], None, None))
    yield made
    made.close()


@pytest.fixture
def data(tmp_path: Path, store: Store) -> Path:
    """A data directory that is not in use."""
    store.close()
    return tmp_path / "data"


def test_a_copy_of_a_store_in_use_shows_one_moment(store: Store, tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    assert run_process("-m", "penstock.cli", "backup", str(copy), "--data", str(store.directory)) == 0
    store.commit(Writes(None, [entry(3, b"three")], None, None))
    restored = Store(copy, 16 * MIB)
    assert [it.payload for it in restored.replay()] == [b"one", b"two"]
    restored.commit(Writes(None, [entry(3, b"another")], None, None))
    restored.close()
    assert store.payload(3) == b"three"


def test_a_copy_has_its_own_disk_number_and_only_its_owner_may_read_it(data: Path, tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    made = back_up(data, copy)
    assert (made.entries, made.damaged) == (2, [])
    assert made.bytes == (copy / "data.mdb").stat().st_size
    assert [stat.S_IMODE(it.stat().st_mode) for it in (copy, copy / "data.mdb")] == [0o700, 0o600]
    disks = set()
    for folder in (data, copy):
        store = Store(folder, 16 * MIB)
        disks.add(store.read_saved_state().disk)
        store.close()
    assert len(disks) == 2


def test_a_backup_reports_damage(data: Path, tmp_path: Path) -> None:
    raw = bytearray((data / "data.mdb").read_bytes())
    raw[raw.rindex(b"two")] ^= 1
    (data / "data.mdb").write_bytes(raw)
    assert [it.entry for it in back_up(data, tmp_path / "copy").damaged] == [2]


def test_a_backup_needs_data_and_a_new_folder(data: Path, tmp_path: Path) -> None:
    (tmp_path / "copy").mkdir()
    with pytest.raises(StartError, match="exists already"):
        back_up(data, tmp_path / "copy")
    with pytest.raises(StartError, match="there is no data"):
        back_up(tmp_path / "none", tmp_path / "other")
    with pytest.raises(StartError, match="cannot be copied"):
        back_up(data, Path("/proc/none"))
    assert sorted(it.name for it in tmp_path.iterdir()) == ["copy", "data"]


def test_a_backup_deletes_the_rest_of_a_killed_one(data: Path, tmp_path: Path) -> None:
    (tmp_path / "copy.part").mkdir()
    (tmp_path / "copy.part" / "data.mdb").write_bytes(b"half")
    assert back_up(data, tmp_path / "copy").entries == 2
    assert not (tmp_path / "copy.part").exists()


def test_a_killed_reader_does_not_keep_pages_from_being_reused(tmp_path: Path) -> None:
    store = Store(tmp_path / "data", 16 * MIB)
    world = World(store)
    assert run_process("-c", DIES, str(store.directory)) == 9
    noted = len(store._env.readers().splitlines())
    store.commit(world.node.close(world.now_ms).writes)  # with a checkpoint
    assert len(store._env.readers().splitlines()) == noted - 1
    store.close()


def test_a_file_that_grows_when_the_copy_begins_is_copied(
    data: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LMDB refuses a reader that has mapped less than was written since."""
    right = lmdb.open

    def open_and_grow(path: str, **options: Any) -> lmdb.Environment:
        env = right(path, **options)
        if options.get("readonly"):
            assert run_process("-c", GROWS, path) == 0
        return env

    monkeypatch.setattr(lmdb, "open", open_and_grow)
    backup._copy(data, tmp_path, None)
    assert (tmp_path / "data.mdb").stat().st_size > 20 * MIB


def test_a_pid_that_the_daemon_has_in_another_container_is_no_obstacle(
    data: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    right, tried = backup._copy, tmp_path / "tried"

    def copy(source: Path, target: Path, journal: bytes | None) -> None:
        if not tried.exists():  # the copy runs in a child process
            tried.touch()
            raise lmdb.LockError(f"mdb_txn_begin: {os.strerror(errno.EAGAIN)}")
        right(source, target, journal)

    monkeypatch.setattr(backup, "_copy", copy)
    assert back_up(data, tmp_path / "copy").entries == 2
    assert tried.exists()
