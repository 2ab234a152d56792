"""Forks a pool's first worker processes before it has threads, sockets or tasks, so that Penstock is imported once.

Each worker imports the tasks itself, so the workers share no random state. Later workers are new interpreters.
"""

import ctypes
import importlib
import io
import os
import socket
import sys
import tempfile
from collections.abc import Sequence
from importlib.util import module_from_spec

from ...common.own_main import lasting_imports
from ...common.sockets.open_files import raise_file_limit
from ..process.forked import can_fork, fork_ahead
from ..process.resources import cores_of

TITLE = "worker"
SPARE_RANKS = 16  # The number of ranks has not been checked yet, so only this many beyond the cores are forked.
_UNBUFFERED = 2  # This is _IONBF of the C library.
_WORKER = "..rank.worker_process"
# These are the modules that the first call of an executor would import.
_CALL_MODULES = (
    "..tasks.large_results", "..programs.support", "..programs.call_record", "..programs.program_state",
    "...capture.code.bundle", "...capture.objects.pickling", "...client.client", "...client.connection.connection",
)  # fmt: skip


def fork_workers(count: int, is_for_calls: bool = False, closes: Sequence[int] = ()) -> None:
    """Fork processes for `start_worker`. They close the descriptors in `closes`."""
    if count and can_fork():
        raise_file_limit()
        with lasting_imports():
            for name in (_WORKER, *_CALL_MODULES * is_for_calls):
                importlib.import_module(name, __package__)
        for _ in range(min(count, cores_of() + SPARE_RANKS)):
            fork_ahead(TITLE, lambda: _run_worker, closes)


def _run_worker(stream: socket.socket, arguments: list[str]) -> None:
    """Give this forked process the state of a newly started interpreter, and then run the worker in it.

    `stream` is the socket to the supervisor. `arguments` is not empty if the worker runs a code bundle.
    """
    from ..rank import worker_process

    # Make the C library's stdout unbuffered, as PYTHONUNBUFFERED does.
    libc = ctypes.CDLL(None)
    libc.setvbuf(ctypes.c_void_p.in_dll(libc, "stdout"), None, _UNBUFFERED, ctypes.c_size_t(0))

    # Create new standard streams, because the old objects still assume the earlier kind of file. Descriptor 0 is stdin,
    # which is buffered and read. The other two are written without a buffer.
    for descriptor, name in enumerate(("stdin", "stdout", "stderr")):
        old_stream = getattr(sys, name)
        mode = "w" if descriptor else "r"
        raw = io.FileIO(descriptor, mode, closefd=False)
        raw.name = f"<{name}>"
        # The last three arguments are `newline`, `line_buffering` and `write_through`.
        new_stream = io.TextIOWrapper(
            raw if descriptor else io.BufferedReader(raw), old_stream.encoding, old_stream.errors, "\n", False, True
        )
        # Keep a reference to the old stream, which could close the descriptor when it is dropped.
        vars(new_stream).update(mode=mode, _replaced=old_stream)
        vars(sys).update({name: new_stream, f"__{name}__": new_stream})

    tempfile.tempdir = None  # The pool may have chosen its own directory.

    # Set `__main__` and `sys.argv` as if the worker had been started with `python -m`.
    assert worker_process.__spec__ is not None
    sys.modules["__main__"] = main = module_from_spec(worker_process.__spec__)
    main.__name__ = "__main__"
    sys.argv[:] = [worker_process.__file__]
    worker_process.main(stream.detach(), os.getppid(), bool(arguments))
