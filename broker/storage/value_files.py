"""The files in which a private executor keeps large values. Its processes write them, and the broker deletes them."""

import logging
import os
import shutil
from contextlib import suppress
from pathlib import Path

from ...common.durable_file import make_folder, writing_durably
from ...protocol.large_values import DIRECTORY, DRAFT_SUFFIX, FILES, name_of
from ..state.values import Values

logger = logging.getLogger("penstock.store")


class ValueFiles:
    """The directory of values inside a data directory. Only a private broker's data has one."""

    def __init__(self, data_directory: Path) -> None:
        self.directory = data_directory.absolute() / DIRECTORY

    @classmethod
    def of(cls, data_directory: Path, may_create: bool = False) -> ValueFiles | None:
        """Return the files of a data directory, or None if it has no directory for them."""
        files = cls(data_directory)
        if may_create and not files.directory.is_dir():
            make_folder(files.directory)
        return files if files.directory.is_dir() else None

    def read(self, name: str, start: int, count: int) -> bytes:
        """Return some bytes of a value, or fewer if its file is missing or cannot be read."""
        try:
            with (self.directory / name).open("rb") as file:
                file.seek(start)
                return file.read(count)
        except OSError as error:  # Any other OSError would stop the node.
            logger.warning("cannot read %s: %s", self.directory / name, error.strerror)
            return b""

    def copy_to(self, data_directory: Path) -> None:
        """Durably copy the files that the data directory `data_directory` lacks."""
        make_folder(target := data_directory / DIRECTORY)
        # A draft is a file that is still being written.
        complete_names = {name for name in os.listdir(self.directory) if not name.endswith(DRAFT_SUFFIX)}
        missing_names = complete_names - {*os.listdir(target)}
        for name in missing_names:
            # A running broker may delete the file at any time.
            with (
                suppress(FileNotFoundError),
                (self.directory / name).open("rb") as file,
                writing_durably(target / name) as copy,
            ):
                shutil.copyfileobj(file, copy)

    def delete_freed(self, values: Values) -> None:
        """Delete the files of the values that were deleted since the last call. Commit those deletions first."""
        deleted = values.deleted
        values.deleted = []
        for id in deleted or ():
            if id.startswith(f"{FILES}/") and values.get(id) is None:
                self._delete(name_of(id))
                self._delete(name_of(id) + DRAFT_SUFFIX)  # The writer may have been killed.

    def sweep(self, values: Values) -> None:
        """Delete all files that no job holds. Call this only while no client is writing a value."""
        for name in os.listdir(self.directory):
            if (value := values.get(f"{FILES}/{name}")) is None or not value.holders:
                self._delete(name)

    def _delete(self, name: str) -> None:
        try:
            (self.directory / name).unlink(missing_ok=True)
        except OSError as error:
            logger.warning("cannot delete %s: %s", self.directory / name, error.strerror)
