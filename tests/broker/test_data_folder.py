"""The data directory: who may use it, what a power cut may leave in it, and what LMDB must not be given to read."""

import errno
import fcntl
import os
import shutil
import signal
import stat
import struct
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from unittest.mock import ANY, Mock

import lmdb
import pytest
from kit.world import Client, World

from penstock.broker.offline.backup import back_up
from penstock.broker.offline.check import check_directory
from penstock.broker.storage import data_file, data_folder
from penstock.broker.storage.data_folder import StartError
from penstock.broker.storage.disk_reserve import DiskReserve
from penstock.broker.storage.rows import TABLES
from penstock.broker.storage.store import Store
from penstock.common.durable_file import write_durably

MIB = 1 << 20
PAGE = 4096
LEAF = 2  # a flag of LMDB's pages


def open_and_close(folder: Path) -> None:
    Store(folder, 64 * MIB).close()


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of a stopped node with some dozens of pages."""
    folder = tmp_path_factory.mktemp("original") / "data"
    store = Store(folder, 64 * MIB)
    world = World(store)
    client = Client(world, "ana")
    for number in range(50):
        client.do("create", name=f"q{number}", kind="queue")
        client.append(f"q{number}", *[b"%d" % number * 300] * 10)
    store.commit(world.node.close(world.now_ms).writes)
    client.append("q0", b"behind the checkpoint")
    store.close()
    return folder


@pytest.fixture
def data(original: Path, tmp_path: Path) -> Path:
    return shutil.copytree(original, tmp_path / "data")


def modes(folder: Path) -> dict[str, int]:
    found = {it.name: stat.S_IMODE(it.stat().st_mode) for it in folder.iterdir()}
    return {".": stat.S_IMODE(folder.stat().st_mode), **found}


# -- who may use it ---------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_second_process_is_refused_although_all_other_files_were_deleted(data: Path) -> None:
    store = Store(data, 64 * MIB)
    for name in ("daemon.lock", "lock.mdb"):
        (data / name).unlink()
    for use in (open_and_close, lambda folder: check_directory(folder, in_cluster=False)):
        with pytest.raises(StartError, match="in use by another broker"):
            use(data)
    store.close()
    open_and_close(data)


def test_a_file_system_that_locks_files_only_is_good_enough(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As NFS, which wants a file that is open for writing."""
    lock = fcntl.flock

    def lock_files(descriptor: int, how: int) -> None:
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(errno.EBADF, "Bad file descriptor")
        lock(descriptor, how)

    monkeypatch.setattr(data_folder.fcntl, "flock", lock_files)
    store = Store(data, 64 * MIB)
    with pytest.raises(StartError, match="in use by another broker"):
        open_and_close(data)
    store.close()
    monkeypatch.setattr(data_folder.fcntl, "flock", lambda *_: lock_files(os.open(data, os.O_RDONLY), 0))
    with pytest.raises(StartError, match="cannot be used: the file system does not support locks"):
        open_and_close(data)


@pytest.mark.slow
@pytest.mark.parametrize(
    "harm",
    [
        lambda data: data.rename(data.with_name("moved")),
        lambda data: (data / "data.mdb").unlink(),
        lambda data: write_durably(data / "data.mdb", (data / "data.mdb").read_bytes()),
    ],
    ids=["moved", "deleted", "replaced"],
)
def test_a_daemon_notices_that_its_data_is_no_longer_in_its_place(data: Path, harm: Callable[[Path], object]) -> None:
    store = Store(data, 64 * MIB)
    store.check_in_place()
    harm(data)
    with pytest.raises(StartError, match="was removed or replaced, or its directory was moved"):
        store.check_in_place()
    store.close()


@pytest.fixture
def open_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    os.umask(before)


@pytest.mark.usefixtures("open_umask")
def test_only_the_owner_may_read_the_data_whatever_the_umask_is(tmp_path: Path) -> None:
    store = Store(tmp_path / "data", 64 * MIB)
    write_durably(store.directory / "endpoint", b"tcp://127.0.0.1:7470\n")
    found = modes(store.directory)
    store.close()
    assert {"data.mdb", "lock.mdb", "daemon.lock", "endpoint"} < found.keys()
    assert found.pop(".") == 0o700
    assert set(found.values()) == {0o600}


@pytest.mark.slow
def test_a_folder_that_others_could_read_is_closed_to_them_and_that_is_logged_once(
    data: Path, caplog: pytest.LogCaptureFixture
) -> None:
    for path in (data, *data.iterdir()):
        path.chmod(0o755 if path.is_dir() else 0o644)
    open_and_close(data)
    open_and_close(data)
    assert set(modes(data).values()) == {0o700, 0o600}
    [line] = [record.message for record in caplog.records if "other users had access" in record.message]
    assert "data.mdb" in line


def test_the_folder_of_another_user_is_refused_and_gets_no_file(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Files of root in it would keep the broker from starting."""
    (data / "lock.mdb").unlink()
    before = sorted(data.iterdir())
    monkeypatch.setattr(data_folder.os, "geteuid", lambda: os.getuid() + 1)
    copy = data.with_name("copy")
    for use in (open_and_close, lambda folder: check_directory(folder, False), lambda folder: back_up(folder, copy)):
        with pytest.raises(StartError, match=r"belongs to .*, and this process runs as"):
            use(data)
    assert sorted(data.iterdir()) == before


def test_a_folder_with_other_files_is_not_taken_for_a_new_data_folder(tmp_path: Path) -> None:
    """It could be `/etc`, and would be closed to everybody."""
    tmp_path.chmod(0o755)
    (tmp_path / "passwd").touch()
    with pytest.raises(StartError, match=r"has other files \(passwd\), but no data"):
        open_and_close(tmp_path)
    assert modes(tmp_path)["."] == 0o755


@pytest.mark.parametrize("name", ["endpoint.new", "daemon.lock"])
def test_a_symbolic_link_in_the_folder_is_not_followed(data: Path, name: str) -> None:
    victim = data.with_name("victim")
    victim.write_text("precious")
    (data / name).unlink(missing_ok=True)
    (data / name).symlink_to(victim)
    if name == "daemon.lock":
        with pytest.raises(StartError, match="cannot be used"):
            open_and_close(data)
    else:
        write_durably(data / "endpoint", b"tcp://127.0.0.1:7470\n")
        assert (data / "endpoint").read_bytes() == b"tcp://127.0.0.1:7470\n"
    assert victim.read_text() == "precious"


# -- the reserve ------------------------------------------------------------------------------------------------------


def test_space_that_the_system_refuses_to_reserve_is_logged_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A disk quota does so. The broker looks at its disk every second."""
    monkeypatch.setattr(os, "posix_fallocate", Mock(side_effect=OSError(errno.EDQUOT, "Disk quota exceeded")))
    reserve = DiskReserve(tmp_path)
    for _ in range(3):
        reserve.maintain()
    assert [record.getMessage() for record in caplog.records if "cannot reserve" in record.getMessage()] == [ANY]
    assert list(tmp_path.iterdir()) == []


# -- what versions up to 0.1.0 have left ------------------------------------------------------------------------------


@pytest.mark.slow
def test_the_file_that_counted_starts_is_removed_whatever_a_power_cut_has_left_of_it(data: Path) -> None:
    """It could be empty; then no start succeeded any more."""
    open_and_close(data)
    (data / "incarnation").write_text("")
    open_and_close(data)
    assert not (data / "incarnation").exists()


# -- data that LMDB cannot read ---------------------------------------------------------------------------------------


def uses(folder: Path) -> dict[str, Callable[[], object]]:
    return {
        "start": lambda: open_and_close(folder),
        "check": lambda: check_directory(folder, in_cluster=False),
        "backup": lambda: back_up(folder, folder.with_name("copy")),
    }


@pytest.mark.long_except("100-start")
@pytest.mark.slow
@pytest.mark.parametrize("use", ["start", "check", "backup"])
@pytest.mark.parametrize("left", [0, 100, PAGE, 2 * PAGE, 0.5, 0.9])
def test_a_file_that_was_copied_by_half_is_an_error_and_not_a_signal(data: Path, left: float, use: str) -> None:
    file = data / "data.mdb"
    os.truncate(file, left if isinstance(left, int) else int(file.stat().st_size * left) // PAGE * PAGE)
    with pytest.raises(StartError, match=r"data\.mdb is damaged: it|cannot be copied"):
        uses(data)[use]()


@pytest.mark.slow
def test_overwritten_pages_are_an_error_and_not_a_signal(data: Path) -> None:
    """A signal would end this process, too."""
    sound = (data / "data.mdb").read_bytes()
    leaves = [at for at in range(2 * PAGE, len(sound), PAGE) if sound[at + 10] == LEAF]
    hints = []
    for number, at in enumerate(leaves):
        raw = bytearray(sound)
        raw[at : at + PAGE] = bytes(PAGE) if number % 2 else Random(number).randbytes(PAGE)
        (data / "data.mdb").write_bytes(raw)
        for use in ("start", "check"):
            try:
                uses(data)[use]()
            except StartError as fault:
                hints.append(fault.hint)
    assert len(hints) > len(leaves) / 2, "some of the pages are free, or not needed for a start"
    assert all("restore a backup" in hint and "penstock cluster add" in hint for hint in hints)


@pytest.mark.slow
def test_without_memory_the_hint_keeps_the_data(data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It once advised to clear the data directory when storage.map_size was larger than the address space."""
    with pytest.raises(StartError, match="the operating system does not let this process open") as too_large:
        Store(data, 1 << 60)
    assert "clear" not in too_large.value.hint
    assert "storage.map_size" in too_large.value.hint
    for fault in (Mock(side_effect=MemoryError), lambda _: os.kill(os.getpid(), signal.SIGKILL)):
        monkeypatch.setattr(data_file, "_read_rows", fault)  # in the child process
        with pytest.raises(StartError, match="the operating system does not let this process open") as ended:
            open_and_close(data)
        assert "keep the data" in ended.value.hint


@pytest.mark.slow
@pytest.mark.parametrize("use", ["start", "check"])
@pytest.mark.parametrize(
    "fault",
    [
        Mock(side_effect=lmdb.Error("Attempt to operate on closed/deleted/dropped object.")),
        Mock(side_effect=TypeError("a bug")),
        Mock(side_effect=KeyboardInterrupt),
        lambda _: os.kill(os.getpid(), signal.SIGHUP),
    ],
)
def test_an_unexpected_error_is_not_reported_as_damage(
    data: Path, use: str, fault: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(data_file, "_read_rows", fault)  # in the child process
    hangup = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # `nohup` ignores it
    try:
        with pytest.raises(StartError) as refused:
            uses(data)[use]()
    finally:
        signal.signal(signal.SIGHUP, hangup)
    assert "damaged" not in refused.value.message
    assert refused.value.hint.startswith("keep the data")


def test_a_sound_file_may_be_shorter_than_lmdb_counts(tmp_path: Path) -> None:
    """LMDB does not write pages at the end that a transaction has used and freed again."""
    open_and_close(tmp_path / "data")
    file = tmp_path / "data" / "data.mdb"
    with lmdb.open(str(file.parent), map_size=64 * MIB, max_dbs=16) as env:
        db = env.open_db(b"cells")
        for size in (MIB, 0, 1, 2 * MIB):  # the free pages of the first value are too few for the last one
            with env.begin(write=True) as txn:
                txn.put(b"key", bytes(size), db=db)
                if size > MIB:
                    txn.delete(b"key", db=db)
        assert file.stat().st_size < (env.info()["last_pgno"] + 1) * PAGE
    open_and_close(tmp_path / "data")


def test_a_power_cut_may_leave_a_part_of_a_page_at_the_end(data: Path) -> None:
    with (data / "data.mdb").open("ab") as file:
        file.write(b"x" * 512)
    open_and_close(data)


@pytest.mark.long
@pytest.mark.slow
def test_new_files_have_the_format_that_all_versions_read(tmp_path: Path) -> None:
    """Whatever the environment of the process prefers."""
    code = "import sys; from pathlib import Path; from penstock.broker.storage.store import Store; "
    code += "[Store(Path(sys.argv[1]), 1 << 24).close() for _ in range(2)]"
    environment = os.environ | {"LMDB_DEFAULT_LIB_VERSION": "1"}
    subprocess.run([sys.executable, "-c", code, str(tmp_path / "data")], env=environment, check=True)
    with (tmp_path / "data" / "data.mdb").open("rb") as raw:
        assert data_file._read_metas(raw)[0] == 1


@pytest.mark.slow
@pytest.mark.skipif(data_file.engines() != (0, 1), reason="this py-lmdb has no LMDB 1.0")
def test_a_file_in_the_format_of_lmdb_1_opens_and_one_of_an_unknown_format_is_not_called_damaged(
    data: Path, tmp_path: Path
) -> None:
    newer = tmp_path / "newer"
    with (
        lmdb.open(str(data), max_dbs=16, readonly=True) as source,
        lmdb.open(str(newer), max_dbs=16, map_size=64 * MIB, lib_version=1) as target,
    ):
        for table in TABLES:
            rows, copy = source.open_db(table, create=False), target.open_db(table)
            with source.begin(db=rows) as reading, target.begin(write=True, db=copy) as writing:
                writing.cursor().putmulti([*reading.cursor()])
    open_and_close(newer)
    raw = bytearray((newer / "data.mdb").read_bytes())
    assert raw[24:32] == struct.pack("=II", data_file.MAGIC, 3)
    raw[28] = 4
    (newer / "data.mdb").write_bytes(raw)
    with pytest.raises(StartError, match="format 4 of LMDB") as unknown:
        open_and_close(newer)
    assert "restore" not in unknown.value.hint
