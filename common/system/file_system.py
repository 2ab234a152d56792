"""Finds out whether other machines may share a directory's file system, and whether its locks reach them."""

import os
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from . import system

NETWORK = {
    "nfs", "nfs4", "cifs", "smb3", "lustre", "gpfs", "beegfs", "ceph", "panfs", "afs", "wekafs", "pvfs2", "gfs2",
    "ocfs2", "smbfs", "afpfs", "webdav",
}  # fmt: skip
# Any other FUSE file system may be shared.
LOCAL_FUSE = {"gocryptfs", "encfs", "cryfs", "mergerfs", "shfs", "fuse-overlayfs", "grpcfuse", "osxfs"}


class FileSystem(NamedTuple):
    """The type and the options of a mount. The type is empty if it is unknown."""

    kind: str
    options: frozenset[str] = frozenset()

    @property
    def is_fuse(self) -> bool:
        return self.kind.partition(".")[0] == "fuse"

    @property
    def is_shared(self) -> bool:
        """Whether other machines may use the same files."""
        return self.kind in NETWORK or (self.is_fuse and self.kind.partition(".")[2] not in LOCAL_FUSE)

    @property
    def has_global_locks(self) -> bool:
        """Whether flock(2) is known to exclude processes on other machines."""
        if self.kind in ("nfs", "nfs4", "cifs", "smb3"):
            return not self.options & {"nolock", "local_lock=all", "local_lock=flock", "nobrl"}
        if self.kind == "gfs2":
            return "localflocks" not in self.options
        return self.kind == "ceph" or (self.kind == "lustre" and "flock" in self.options)


def file_system_of(directory: Path) -> FileSystem:
    """Return the file system that holds `directory`. If its type is unknown, it counts as local."""
    directory = directory.resolve()
    file_system = FileSystem("")
    longest_prefix = 0
    # Find the mount with the longest path that contains the directory.
    for mount_point, kind, options in system.mounts():
        # A later mount hides an earlier one at the same place.
        if len(mount_point) >= longest_prefix and directory.is_relative_to(mount_point):
            file_system = FileSystem(kind, frozenset(options.split(",")))
            longest_prefix = len(mount_point)
    return file_system


def identify_disk(path: str) -> tuple[str, str, int, bool]:
    """Return what `is_same_disk` needs elsewhere: the host, its kernel, the device, and whether that is shared."""
    return socket.gethostname(), system.namespace("pid")[0], os.stat(path).st_dev, file_system_of(Path(path)).is_shared


def is_same_disk(path: str, other_disk: Sequence[Any]) -> bool:
    """Return whether `path` may be on the disk that `identify_disk` has described in another process.

    `other_disk` is that description. Equal inode numbers do not prove that the disk is the same, because hosts that
    were made from one image have them too.
    """
    host, kernel, device, is_shared = other_disk
    our_host, our_kernel, our_device, is_ours_shared = identify_disk(path)

    # Device numbers can be compared only within one running kernel.
    if kernel == our_kernel and device == our_device:
        return True

    # If either side sees a shared disk, it may be the same, because a file server sees a local disk where its clients
    # see a shared one. Another kernel under the same host name means that this host has rebooted.
    return bool(is_shared or is_ours_shared or (kernel != our_kernel and host == our_host))
