"""Keeps a worker that imports a module again from emptying a file to which the program is writing.

The program lists the names of its open output files in its bundle. The worker's audit hook runs before a file is
opened, so a refused import leaves the file as it is. An empty file, such as a lock file, may be opened, for as long as
the worker writes nothing to it.
"""

import gc
import io
import os
import sys
from contextlib import suppress
from types import FrameType
from typing import Any, Final

from ...common.audit_hook import listen
from ...common.errors import InvalidArgument

FILE_TYPES: Final = io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom, io.FileIO
STDERR: Final = 2  # The standard streams have names such as "<stdout>", which are no paths.


def list_output_files() -> tuple[str, ...]:
    """Return the names of the files that this process has open for writing, other than for appending.

    The names have no directories, because a pool may run in another directory than the program.
    """
    files = [referrer for referrer in gc.get_referrers(io.FileIO) if type(referrer) is io.FileIO]
    outputs = [file for file in files if not file.closed and file.mode in ("wb", "rb+", "wb+")]
    paths = [getattr(file, "name", None) for file in outputs if file.fileno() > STDERR]
    names = {os.path.basename(os.fsdecode(path)) for path in paths if isinstance(path, str | bytes | os.PathLike)}
    return tuple(sorted(names))


class OutputGuard:
    """Refuses imports that would empty a protected file, and calls that write to one that an import has opened."""

    def __init__(self) -> None:
        self.names: set[str] = set()  # the names of the protected files
        self._new_importers: dict[str, str] = {}  # for each empty file that was just opened, the importing module
        self._watched: list[tuple[io.IOBase, str, str]] = []  # each open object of such a file, its path and its module
        listen(["open"], self._refuse_truncation)

    def _refuse_truncation(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Raise InvalidArgument if this audit event shows that an import is about to empty a protected file."""
        file, flags = arguments[0], arguments[2]
        if not flags & os.O_TRUNC or isinstance(file, int):
            return
        path = os.fsdecode(file)
        if os.path.basename(path) not in self.names or not os.path.isfile(path):
            return
        opener = sys._getframe(1).f_back  # The frame in between is that of the audit hook.
        if opener is None or (module := _find_importing_module(opener)) is None:
            return
        from .receiving import is_on_ranks  # Few workers get this far.

        if os.path.getsize(path):
            raise _make_refusal(module, path)
        # The program has created the file of the first MPI rank, which is the rank's to write, as under mpiexec.
        if is_on_ranks():
            return
        # Other workers may append to a log at any moment, through the handlers that they get from the program.
        if opener.f_globals.get("__name__") == "logging":
            raise _make_refusal(module, path)
        self._new_importers[path] = module

    def find_refusal(self) -> InvalidArgument | None:
        """Return an error if this process has written to a file that was empty when its import opened it."""
        if self._new_importers:
            self._watch_new_files()
        for file, path, module in self._watched:
            with suppress(ValueError):  # The file has been closed.
                file.flush()
                if os.lseek(file.fileno(), 0, os.SEEK_CUR):
                    return _make_refusal(module, path)
        return None

    def _watch_new_files(self) -> None:
        """Find the open objects of the empty files that imports have just opened, and add them to `_watched`."""
        import fcntl  # Programs on Windows import this module too.

        importers = self._new_importers
        self._new_importers = {}
        for file in gc.get_referrers(*FILE_TYPES):
            if type(file) not in FILE_TYPES:
                continue
            with suppress(AttributeError, TypeError, ValueError):  # The file is closed, detached, or has no path.
                if (path := os.fsdecode(file.name)) in importers and file.writable():
                    # A write is noticed only afterwards, so it must not replace what other processes have written.
                    fcntl.fcntl(file, fcntl.F_SETFL, fcntl.fcntl(file, fcntl.F_GETFL) | os.O_APPEND)
                    self._watched.append((file, path, importers[path]))


def _make_refusal(module: str, path: str) -> InvalidArgument:
    return InvalidArgument(
        f"the module {module} opens {path} for writing when it is imported, so each worker would empty that file again",
        f'open it for appending, as in `open({os.path.basename(path)!r}, "a", buffering=1)`, or return the values and '
        "write them in the script",
    )


def _find_importing_module(frame: FrameType | None) -> str | None:
    """Return the name of the innermost module whose import has led to this frame, or None."""
    while frame is not None:
        spec = frame.f_globals.get("__spec__")
        if frame.f_code.co_name == "<module>" and getattr(spec, "_initializing", False):
            return str(frame.f_globals["__name__"])
        frame = frame.f_back
    return None
