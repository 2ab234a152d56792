"""Finds out whether other machines may share a directory's file system, and whether its locks reach them."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from ...common.system import system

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


def file_system_of(folder: Path) -> FileSystem:
    """Return the file system that holds `folder`. If its type is unknown, it counts as local."""
    folder, found, longest = folder.resolve(), FileSystem(""), 0
    for point, kind, options in system.mounts():
        # A later mount hides an earlier one at the same place.
        if len(point) >= longest and folder.is_relative_to(point):
            found, longest = FileSystem(kind, frozenset(options.split(","))), len(point)
    return found
