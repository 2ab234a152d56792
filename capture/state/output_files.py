"""Keeps a worker that imports a module again from emptying a file to which the program is writing.

The program lists the names of its open output files in its bundle. The worker's audit hook runs before a file is
opened, so a refused import leaves the file as it is.
"""

import gc
import io
import os
import sys
from collections.abc import Iterable
from types import FrameType
from typing import Any, Final

from ...common.errors import InvalidArgument

_protected_names: Final[set[str]] = set()


def list_output_files() -> tuple[str, ...]:
    """Return the names of the files that this process has open for writing, other than for appending.

    The names have no directories, because a pool may run in another directory than the program.
    """
    files = [referrer for referrer in gc.get_referrers(io.FileIO) if type(referrer) is io.FileIO]
    paths = [getattr(file, "name", None) for file in files if not file.closed and file.mode in ("wb", "rb+", "wb+")]
    names = {os.path.basename(os.fsdecode(path)) for path in paths if isinstance(path, str | bytes | os.PathLike)}
    return tuple(sorted(names))


def protect(names: Iterable[str]) -> None:
    """Make each later import raise InvalidArgument instead of emptying an existing file with one of these names."""
    had_names = bool(_protected_names)
    _protected_names.update(names)
    if _protected_names and not had_names:
        sys.addaudithook(_refuse_truncation)


def _refuse_truncation(event: str, arguments: tuple[Any, ...]) -> None:
    # The arguments of the event are the path, the mode and the flags.
    if event != "open" or not arguments[2] & os.O_TRUNC or isinstance(arguments[0], int):
        return
    path = os.fsdecode(arguments[0])
    name = os.path.basename(path)
    if name not in _protected_names or not os.path.isfile(path):
        return
    if (module := _find_importing_module(sys._getframe().f_back)) is None:
        return
    from .receiving import is_on_ranks  # Few workers get this far.

    # The program has created the file of the first MPI rank, which is the rank's to write, as under mpiexec.
    if is_on_ranks() and not os.path.getsize(path):
        return
    raise InvalidArgument(
        f"the module {module} opens {path} for writing when it is imported, so each worker would empty that file again",
        f'open it for appending, as in `open({name!r}, "a", buffering=1)`, or return the values and write them in '
        "the script",
    )


def _find_importing_module(frame: FrameType | None) -> str | None:
    """Return the name of the innermost module whose import has led to this frame, or None."""
    while frame is not None:
        spec = frame.f_globals.get("__spec__")
        if frame.f_code.co_name == "<module>" and getattr(spec, "_initializing", False):
            return str(frame.f_globals["__name__"])
        frame = frame.f_back
    return None
