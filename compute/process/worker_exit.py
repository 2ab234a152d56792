"""What a worker does with exit handlers, open files and its tasks' process pools when it exits.

A program with a private executor runs the handlers that its modules register on import. If each worker repeated them,
they could overwrite the program's output. So its workers run only what the initializer and the calls have registered.
"""

import atexit
import gc
import io
import os
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ...common.system import system
from ...sources.modules import is_own
from .process_table import kill_family

UNFINISHED: Final = "a worker process did not finish its hooks and exit handlers"
PRIVATE_END_S: Final = 3.0  # The parent of a private pool kills its processes soon after this time.
# The modules that define a `ProcessPoolExecutor`.
EXECUTOR_MODULES: Final = (
    "concurrent.futures.process",
    "loky.process_executor",
    "joblib.externals.loky.process_executor",
)
BROKEN_S: Final = 1.0  # How long an executor gets to notice that its processes have been killed.


class OwnHandlers:
    """Collects the exit handlers that the user's code registers outside of imports, once `watch` has been called."""

    def __init__(self) -> None:
        self.is_watching = False
        self._handlers: list[partial[Any]] = []
        self._register = atexit.register
        self._unregister = atexit.unregister

    def watch(self) -> None:
        self.is_watching = True
        vars(atexit).update(register=_register, unregister=_unregister)

    def run(self) -> None:
        """Run these handlers, and the finalizers of `multiprocessing` as its workers do."""
        atexit._clear()
        if (util := sys.modules.get("multiprocessing.util")) is not None:
            self._register(util._run_finalizers)
        for handler in self._handlers:
            self._register(handler)
        atexit._run_exitfuncs()


own_handlers: Final = OwnHandlers()


def kill_busy_executors() -> None:
    """Kill the processes of each `ProcessPoolExecutor` with unfinished calls, since hooks would wait for them."""
    for name in EXECUTOR_MODULES:
        for manager in _busy_managers(name):
            for pid in [*manager.processes]:
                kill_family(pid)
            manager.join(BROKEN_S)


def stop_idle_executors() -> None:
    """Shut down executors as Python does, since the exit handler of `multiprocessing` waits for their processes."""
    for name in EXECUTOR_MODULES:
        if hasattr(sys.modules.get(name), "_python_exit") and not _busy_managers(name):
            sys.modules[name]._python_exit()


def _busy_managers(module: str) -> list[Any]:
    """Return the threads that manage the executors of this module that have unfinished calls."""
    managers = [*getattr(sys.modules.get(module), "_threads_wakeups", ())]
    return [manager for manager in managers if manager.is_alive() and manager.pending_work_items]


def close_files() -> None:
    """Close the files that are open for writing, as the end of Python would. Errors are printed."""
    # Searching all objects is slow, so skip it unless a file is open. The descriptors 0 to 2 are the standard streams.
    if not any(os.path.isfile(descriptor) for descriptor in system.descriptors() if descriptor > 2):
        return

    # Find the classes of all file objects, including the files of h5py, but not the unbuffered `FileIO`.
    objects = gc.get_objects()
    hdf5_class = getattr(sys.modules.get("h5py"), "File", None)
    file_classes = {kind for kind in {*map(type, objects)} if kind is hdf5_class or issubclass(kind, io.IOBase)} - {
        io.FileIO
    }

    # A wrapper must be closed before the file to which it writes.
    # So text files come first, then other classes such as compressed files, and binary buffers last.
    closing_order: dict[type, int] = {io.TextIOWrapper: 0, io.BufferedWriter: 2, io.BufferedRandom: 2}
    for file in sorted(
        (candidate for candidate in objects if type(candidate) in file_classes),
        key=lambda candidate: closing_order.get(type(candidate), 1),
    ):
        try:
            with suppress(AttributeError, ValueError):  # The file is closed or detached, or has no descriptor.
                # Close all HDF5 files. Of the others, close only regular files that are open for writing.
                if type(file) is hdf5_class or (
                    file.writable() and file.fileno() > 2 and os.path.isfile(file.fileno())
                ):
                    file.close()
        except Exception as error:  # A subclass can raise anything.
            os.write(2, f"penstock: a worker could not close a file: {error!r}\n".encode())


def _register(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Register an exit handler. This function replaces `atexit.register`.

    If the user's own code calls it outside of an import, also add the handler to `own_handlers`.
    """
    caller = sys._getframe(1)
    module_name = caller.f_globals.get("__name__", "")
    module_path = caller.f_globals.get("__file__") or ""
    is_import = any(
        frame.f_code.co_filename.startswith("<frozen importlib") for frame, _ in traceback.walk_stack(caller)
    )
    if not is_import and (module_name == "__main__" or is_own(module_name, module_path, "")):
        own_handlers._handlers.append(partial(function, *args, **kwargs))
    return own_handlers._register(function, *args, **kwargs)


def _unregister(function: Callable[..., Any], /) -> None:
    own_handlers._handlers = [handler for handler in own_handlers._handlers if handler.func != function]
    own_handlers._unregister(function)
