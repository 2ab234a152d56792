"""Watches the configuration file, and the passwords for notices that it names, on behalf of confined jobs."""

import os
from contextlib import suppress
from pathlib import Path

from ...broker import config_file
from ...common.errors import InvalidArgument


class SecretFiles:
    """The configuration file `source` and its password files. They are secret if there are destinations for notices."""

    def __init__(self, source: str | None) -> None:
        self.programs: list[str] = []  # The files that the commands of the destinations name.
        self._source = None if source is None else Path(source).absolute()
        self._changed_ns = 0  # The change time of `source` when it was last read.
        self._inode = 0  # The inode of `source` at that time.
        self._secret_fds: dict[Path, int | None] = {}  # The secret files stay open, so their inodes are not reused.
        self._replaced_fds: list[int] = []  # The replaced files, which an editor may have renamed to backups.
        self.refresh()

    @property
    def paths(self) -> list[str]:
        """The secret files, under their present names and under the names to which they were renamed."""
        fd_paths = (Path(f"/dev/fd/{fd}") for fd in (*self._secret_fds.values(), *self._replaced_fds) if fd is not None)
        return [*dict.fromkeys(str(path.resolve()) for path in (*fd_paths, *self._secret_fds))]

    def refresh(self) -> list[str]:
        """Return the files that are new or replaced since the last call. A running pool can read or change them.

        Many editors save a file by replacing it, and Linux then removes the mount that has covered the old file.
        """
        old_inode = self._inode
        # Add new secret files with None for their descriptor. Known files keep theirs, because the right side of `|`
        # wins.
        self._secret_fds = dict.fromkeys(self._read_secret_paths()) | self._secret_fds
        new_paths = [str(self._source)] if self._inode != old_inode else []
        # Open each file that is new, or whose path no longer leads to the file that we hold open.
        for path, old_fd in self._secret_fds.items():
            with suppress(FileNotFoundError, PermissionError):  # The pool cannot read such a file either.
                if old_fd is None or not os.path.samestat(os.fstat(old_fd), path.stat()):
                    self._secret_fds[path] = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
                    new_paths.append(str(path))
                    self._replaced_fds += [] if old_fd is None else [old_fd]

        # Close the replaced files that no longer have a name, since nobody can open them.
        for deleted_fd in [fd for fd in self._replaced_fds if not os.fstat(fd).st_nlink]:
            self._replaced_fds.remove(deleted_fd)
            os.close(deleted_fd)
        return [*dict.fromkeys(new_paths)]

    def _read_secret_paths(self) -> list[Path]:
        """Return the configuration file and its password files, if it has destinations for notifications.

        Return [] if it has none, cannot be read, or is unchanged since the last call. If it has changed, also record
        its change time and inode, and update `programs`.
        """
        source = self._source
        if source is None:
            return []

        with suppress(OSError, InvalidArgument):  # The user is still editing the file.
            status = source.stat()
            if status.st_ctime_ns == self._changed_ns:
                return []
            self._changed_ns = status.st_ctime_ns
            self._inode = status.st_ino

            destinations = config_file.load(source).notify.destinations
            executables = [destination.command[0] for destination in destinations if destination.command]
            self.programs = [os.path.abspath(path) for path in executables if os.path.isfile(path)]

            if destinations:
                password_files = (destination.password_file for destination in destinations)
                return [source, *(source.parent / name for name in password_files if name)]
        return []
