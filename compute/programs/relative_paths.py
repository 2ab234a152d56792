"""Fails a call that runs in the pool's directory, and opens a path that is another file in the program's directory."""

import filecmp
import os
import sys
from typing import Any, Final

from ...capture.inputs.origins import Origin, origin_of
from ...common.audit_hook import listen
from ...common.errors import InvalidArgument

REMEDY: Final = (
    "pass an absolute path, or write Executor(bundle=True), whose calls run in the program's directory on a pool with "
    "--allow '*'"
)


class RelativePaths:
    """Checks the files that Python code and SQLite open between `begin` and `end`."""

    def __init__(self) -> None:
        self._program_directory = ""  # This is empty between calls.
        self._pool_directory = ""
        self._refusal: InvalidArgument | None = None
        listen(["open", "sqlite3.connect"], self._on_open)

    def begin(self, program_directory: str) -> None:
        self._pool_directory = os.getcwd()
        self._program_directory = program_directory
        self._refusal = None

    def end(self) -> InvalidArgument | None:
        """Stop checking. Return the error that an `open` has raised, because the call may have caught it."""
        self._program_directory = ""
        return self._refusal

    def _on_open(self, event: str, event_args: tuple[Any, ...]) -> None:
        """Raise InvalidArgument before the wrong file is opened, so that no call changes it or caches its contents."""
        if not self._program_directory or not isinstance(event_args[0], str | bytes | os.PathLike):
            return
        name = os.fsdecode(event_args[0])
        program_path = os.path.join(self._program_directory, name)
        if os.path.isabs(name) or not os.path.isfile(program_path):
            return

        opener = sys._getframe(1).f_back  # The frame in between is that of the audit hook.
        has_changed_directory = os.getcwd() != self._pool_directory
        if has_changed_directory or origin_of(opener) is Origin.NOBODY:
            return

        # The arguments of the event "open" are the path, the mode and the flags. SQLite does not say whether it writes.
        is_writing = event == "open" and event_args[2] & os.O_ACCMODE != os.O_RDONLY
        pool_path = os.path.join(self._pool_directory, name)
        if not _is_equivalent(pool_path, program_path, is_writing):
            message = f"the call opens {name!r}, which is {pool_path} in the pool, but {program_path} in the program"
            self._refusal = InvalidArgument(message, REMEDY)
            raise self._refusal


def _is_equivalent(pool_path: str, program_path: str, is_writing: bool) -> bool:
    """Return whether two paths are the same file. For reading, a copy is as good."""
    try:
        if os.path.samefile(pool_path, program_path):
            return True
        return not is_writing and filecmp.cmp(pool_path, program_path, shallow=False)
    except OSError:  # The pool lacks the file, or may not read the program's.
        return False
