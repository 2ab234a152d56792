"""Quotas, copy-on-write disks, and data directories that several hosts can see."""

import errno
import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import Mock

import pytest

from penstock.broker.daemon import bus_error
from penstock.broker.node.checkpoint import Writes
from penstock.broker.offline.backup import back_up
from penstock.broker.offline.stored_data import StoredData
from penstock.broker.storage import owning_host
from penstock.broker.storage.data_folder import FolderLock, StartError
from penstock.broker.storage.owning_host import HOST
from penstock.broker.storage.store import Store
from penstock.common.system import linux
from penstock.peers import commands
from penstock.peers.entry import Entry

MIB = 1 << 20


@pytest.mark.slow
def test_a_quota_limits_the_room_until_it_is_raised(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # The stand-in follows quotactl(2) and write(2): beyond the limit, allocations fail with EDQUOT. For a user's quota,
    # statvfs still reports the whole disk.
    quota = 40 * MIB
    monkeypatch.setattr(linux, "preallocate", lambda _, start, size: errno.EDQUOT * (start + size > quota))
    store = Store(tmp_path / "data", 1024 * MIB)
    for index in range(1, 50):
        if store.room_bytes(MIB) < MIB:
            break
        store.commit(Writes(None, [Entry(index, 1, 1000, 0, 0, commands.UseSequence(), bytes(MIB))], None, None))
    assert 20 * MIB < store.measure_used_bytes() < quota - 8 * MIB
    assert store.is_over_quota
    store.close()
    store = Store(tmp_path / "data", 1024 * MIB)
    assert store.room_bytes(4 * MIB) < 4 * MIB
    quota = 200 * MIB
    assert store.room_bytes() > 16 * MIB
    store.close()


def test_a_start_on_a_full_disk_uses_the_reserve_and_keeps_the_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("data.mdb", "reserve"):
        (tmp_path / name).touch()
    full = OSError(errno.ENOSPC, "No space left on device")
    monkeypatch.setattr(os, "pwrite", Mock(side_effect=[full, 1, full]))
    FolderLock(tmp_path).close()
    assert not (tmp_path / "reserve").exists()
    with pytest.raises(StartError, match="No space left") as refused:
        FolderLock(tmp_path)
    assert refused.value.hint.startswith("keep the data directory")


BUS_ERROR = """
import mmap, pathlib, resource, sys, tempfile
from penstock.broker.daemon import bus_error
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
bus_error.is_full = lambda folder: sys.argv[1] == "True"
with tempfile.TemporaryFile() as file, bus_error.explaining_bus_errors(pathlib.Path("data")):
    file.truncate(4096)
    mapped = mmap.mmap(file.fileno(), 4096)
    file.truncate(0)
    mapped[0] = 1
"""


@pytest.mark.slow
@pytest.mark.parametrize(("is_full", "code", "text"), [(True, 1, "is full"), (False, -signal.SIGBUS, "Bus error")])
def test_a_bus_error_is_blamed_on_the_disk_only_if_that_is_full(is_full: bool, code: int, text: str) -> None:
    words = [sys.executable, "-P", "-c", BUS_ERROR, str(is_full)]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=60)
    assert (ended.returncode, text in ended.stderr) == (code, True)


def test_the_handler_of_bus_errors_is_removed_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install = Mock(return_value=7)
    monkeypatch.setattr(bus_error.ctypes, "CDLL", lambda _: Mock(signal=install))
    with bus_error.explaining_bus_errors(tmp_path):
        pass
    install.assert_called_with(signal.SIGBUS, 7)


def left_by_login1(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mount: str) -> Path:
    """Return a data directory as another machine sees it while login1 uses it, or after login1 has crashed."""
    data = tmp_path / "my home" / "data"
    point = str(data.parent.resolve()).replace(" ", r"\040")
    (tmp_path / "mounts").write_text(f"a / ext4 rw 0 0\nb {point} autofs rw 0 0\nc {point} {mount} 0 0\n")
    monkeypatch.setattr(linux, "_MOUNTS", tmp_path / "mounts")
    with monkeypatch.context() as there:
        there.setattr(owning_host.socket, "gethostname", lambda: "login1")
        there.setattr(linux, "namespace", lambda _: ("another", 1))
        there.setattr(owning_host.HostRecord, "remove", lambda _: None)
        Store(data, 64 * MIB).close()
    return data


@pytest.mark.parametrize("mount", ["nfs rw,nolock", "lustre rw,localflock", "gpfs rw", "fuse.sshfs rw"])
def test_another_host_is_refused_until_the_user_decides(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mount: str
) -> None:
    data = left_by_login1(tmp_path, monkeypatch, mount)
    for use in (FolderLock, StoredData, lambda folder: back_up(folder, tmp_path / "copy")):
        with pytest.raises(StartError, match="in use on the host login1"):
            use(data)
    (data / HOST).unlink()
    FolderLock(data).close()
    assert not (data / HOST).exists()


@pytest.mark.parametrize("mount", ["ext4 rw", "fuseblk rw", "fuse.gocryptfs rw", "nfs4 rw", "lustre rw,flock"])
def test_a_reliable_lock_allows_a_new_host_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mount: str) -> None:
    FolderLock(left_by_login1(tmp_path, monkeypatch, mount)).close()


def test_copies_reboots_and_power_cuts_need_no_help(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data = left_by_login1(tmp_path, monkeypatch, "gpfs rw")
    record = (data / HOST).read_text()
    for copy in (tmp_path / "local", data.with_name("shared")):
        FolderLock(shutil.copytree(data, copy, ignore=shutil.ignore_patterns("reserve"))).close()
    for left in ("", "\0" * 100, record[:20]):
        (data / HOST).write_text(left)
        FolderLock(data).close()
    (data / HOST).write_text(record)
    monkeypatch.setattr(owning_host.socket, "gethostname", lambda: "login1")
    FolderLock(data).close()


def test_a_broker_stops_when_another_host_takes_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data = left_by_login1(tmp_path, monkeypatch, "nfs4 rw")
    store = Store(data, 64 * MIB)
    store.check_in_place()
    (data / HOST).write_text(json.dumps(json.loads((data / HOST).read_text()) | {"host": "login2"}))
    with pytest.raises(StartError, match="another host may be using"):
        store.check_in_place()
    store.close()
    assert "login2" in (data / HOST).read_text()


def mount(stack: ExitStack, point: Path, *words: str | Path) -> Path:
    point.mkdir()
    subprocess.run([*words, point], check=True)
    stack.callback(subprocess.run, ["umount", "--lazy", point], check=True)
    return point


@pytest.mark.long
def test_two_login_nodes_whose_locks_do_not_meet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Each bindfs mount has locks of its own, as each machine has with the option `nolock` of nfs(5).
    (tmp_path / "home").mkdir()
    with ExitStack() as stack:
        one, two = (mount(stack, tmp_path / name, "bindfs", tmp_path / "home") for name in ("one", "two"))
        monkeypatch.setattr(owning_host.socket, "gethostname", lambda: "login1")
        with FolderLock(one / "data"):
            monkeypatch.setattr(owning_host.socket, "gethostname", lambda: "login2")
            with pytest.raises(StartError, match="login1"):
                FolderLock(two / "data")


ON_FULL_BTRFS = """
import os, pathlib, subprocess, sys
from penstock.broker.daemon.bus_error import explaining_bus_errors
from penstock.broker.storage.store import Store
data = pathlib.Path(sys.argv[1])
store = Store(data, 64 << 20)
store.keep_disks({1: 7})
for number, size in enumerate(("64k", "4k") * 3):
    subprocess.run(["dd", "if=/dev/zero", f"of={data.parent}/fill{number}", f"bs={size}"], capture_output=True)
    subprocess.run(["sync", "-f", data], check=True)
with explaining_bus_errors(data):
    store.read_saved_state()
os._exit(0)
"""


@pytest.mark.long
def test_a_full_btrfs_does_not_kill_with_a_signal(tmp_path: Path) -> None:
    with (image := tmp_path / "image").open("wb") as file:
        file.truncate(200 * MIB)
    subprocess.run(["mkfs.btrfs", "-q", image], check=True)
    with ExitStack() as stack:
        disk = mount(stack, tmp_path / "disk", "mount", "-o", "loop", image)
        words = [sys.executable, "-P", "-c", ON_FULL_BTRFS, str(disk / "data")]
        ended = subprocess.run(words, capture_output=True, text=True, timeout=120)
        assert ended.returncode == 0 or (ended.returncode == 1 and "is full" in ended.stderr), ended.stderr
        for file_path in disk.glob("fill*"):
            file_path.unlink()
        subprocess.run(["sync", "-f", disk], check=True)
        store = Store(disk / "data", 64 * MIB)
        assert store.read_saved_state().disks == {1: 7}
        store.close()


@pytest.mark.parametrize(
    ("cluster", "state", "opens"),
    [
        ("hpc", "TIMEOUT", True),
        ("hpc", "Invalid job id", True),
        ("hpc", "RUNNING", False),
        ("other", "TIMEOUT", False),
        ("hpc", "8 7_1 COMPLETED\n7 7_2 RUNNING", False),
        ("hpc", "8 7_1 RUNNING\n7 7_2 FAILED", True),
        ("hpc", "7 7+0 COMPLETED\n8 7+1 RUNNING", False),
        ("hpc", "", False),
    ],
)
def test_data_that_a_batch_job_has_left_opens_once_that_job_has_ended(tmp_path, monkeypatch, cluster, state, opens):
    with monkeypatch.context() as in_job:
        for name, value in (("SLURM_JOB_ID", "7"), ("SLURMD_NODENAME", "n1"), ("SLURM_CLUSTER_NAME", "hpc")):
            in_job.setenv(name, value)
        data = left_by_login1(tmp_path, monkeypatch, "gpfs rw")
    for name, text in (("squeue", state), ("scontrol", f"ClusterName = {cluster}")):
        (tmp_path / name).write_text(f"#!/bin/sh\necho '{text}'\n")
        (tmp_path / name).chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    with ExitStack() as stack:
        if not opens:
            stack.enter_context(pytest.raises(StartError, match="in use on the host login1"))
        FolderLock(data).close()
