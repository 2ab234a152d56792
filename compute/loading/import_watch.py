"""A warning for a tasks module that blocks on Penstock while a pool imports it.

The usual cause is a script without `if __name__ == "__main__":` that submits jobs to its own tasks. The import waits
for the pool, and the pool waits for the import. This is not always a mistake, since another pool may run the jobs, so
the import continues and the log shows where it waits.
"""

import logging
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import CodeType, FrameType

from ..calls.import_faults import MAIN_GUARD, root_of

log = logging.getLogger("penstock")

# The seconds between checks of a running import. A warning is logged if two checks find it on the same line.
POLL_INTERVAL_S = 1.0
_PACKAGE = __name__.partition(".")[0]
_CLIENT = (f"{_PACKAGE}.client.", f"{_PACKAGE}.executor.")
# The packages whose code is on the stack while a program waits for a future or a coroutine.
_FUTURES = ("asyncio", "concurrent")


@contextmanager
def watch_import(module_name: str) -> Iterator[None]:
    """Log a warning if this thread blocks on a Penstock client inside the `with` block."""
    finished = threading.Event()
    caller = sys._getframe(2).f_code  # skip the frame of `contextmanager`
    arguments = (module_name, threading.get_ident(), caller, finished)
    threading.Thread(target=_watch, args=arguments, name="penstock import", daemon=True).start()
    try:
        yield
    finally:
        finished.set()


def _watch(module_name: str, thread: int, caller: CodeType, finished: threading.Event) -> None:
    """Poll the stack of the importing thread until `finished`, and warn once if it stays in one client call."""
    previous = None
    while not finished.wait(POLL_INTERVAL_S):
        frame = sys._current_frames().get(thread)
        location = None if frame is None else _find_waiting_line(frame, caller)
        if location is not None and location == previous:
            log.warning(
                "%s, line %d waits for Penstock while the tasks of %r are imported, and this pool starts only after "
                "that: put this line under %s",
                *location,
                module_name,
                MAIN_GUARD,
            )
            return
        previous = location


def _find_waiting_line(frame: FrameType | None, caller: CodeType) -> tuple[str, int] | None:
    """Return the file and line of the user's code that is calling a client, or None if no client is being called.

    Walk outwards from `frame` to `caller`, and take the first frame of the user's code above a client's frame.
    """
    in_client = False
    while frame is not None and frame.f_code is not caller:
        package = root_of(frame)
        if package in ("importlib", "_frozen_importlib", "_frozen_importlib_external"):
            return None  # The innermost module is still loading, and none of its lines is calling a client.
        if package in _FUTURES:
            # This import is late because it loads zmq, which workers do not need.
            from ...client.connection.base_connection import has_connections

            in_client = in_client or has_connections()  # Without a client, the program waits for something else.
        elif package == _PACKAGE:
            in_client = in_client or str(frame.f_globals["__name__"]).startswith(_CLIENT)
        elif in_client:
            return frame.f_code.co_filename, frame.f_lineno
        frame = frame.f_back
    return None
