"""Records the files that `around_worker` hooks read, so that a restart knows whether they could read them again."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from ...common.audit_hook import listen
from ...sources.modules import stamp_of

MODULE_SUFFIXES: Final = (".py", ".pyc")  # The pool keeps the old modules itself.
KERNEL_DIRECTORIES: Final = ("/proc/", "/sys/")


@contextmanager
def record_inputs(list_file: Path) -> Iterator[None]:
    """Add the files that the block opens for reading to `list_file`."""
    paths: set[str] = set()
    is_recording = True

    def on_open(event: str, arguments: tuple[Any, ...]) -> None:
        path, _, flags = arguments
        if is_recording and not isinstance(path, int) and flags & os.O_ACCMODE == os.O_RDONLY:
            paths.add(os.path.abspath(os.fsdecode(path)))

    listen(["open"], on_open)
    try:
        yield
    finally:
        is_recording = False

    inputs = [path for path in paths if not path.endswith(MODULE_SUFFIXES) and not path.startswith(KERNEL_DIRECTORIES)]
    lines = [f"{json.dumps(stamp_of(path))}\n" for path in inputs if os.path.isfile(path)]
    # The pool's directory is missing on another host, whose files the pool could not check anyway.
    with suppress(FileNotFoundError), list_file.open("ab", buffering=0) as file:
        file.write("".join(lines).encode())
