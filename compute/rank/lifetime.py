"""The setup of worker processes and MPI ranks after they import their tasks, and their teardown before they exit."""

import atexit
import ctypes
import logging
import os
import threading
from typing import NoReturn

from ..process.garbage import garbage
from ..process.printing import flush_output
from ..process.runners import runners
from ..process.worker_exit import PRIVATE_END_S, UNFINISHED, close_files, own_handlers, stop_idle_executors
from ..protocol.pool_settings import END_S, PoolSettings
from ..tasks.failure_log import FailureLog
from ..tasks.hooks import Hooks, registered
from ..tasks.saved_values import JobOrigin
from .calling import Calling
from .shown_logs import show_records

log = logging.getLogger("penstock")


def start_calling(settings: PoolSettings, origin: JobOrigin) -> Calling:
    """Start the `around_worker` hooks, and return the object that calls tasks.

    Failures in a local executor's pool are not logged, because its futures carry the errors.
    """
    garbage.clears_frames = True
    origin.saves_output = settings.logs_prints
    calling = Calling(origin, Hooks(), FailureLog() if settings.logs_prints else None)
    if any(hook.is_worker_hook for hook in registered):
        from .hook_inputs import record_inputs  # Most pools have no such hooks.

        with record_inputs(settings.hook_inputs_file):
            adopt(calling, settings)
    else:
        adopt(calling, settings)
    return calling


def adopt(calling: Calling, settings: PoolSettings) -> None:
    """Pick up the hooks and the logging configuration of the modules that were imported since the last call."""
    show_records(settings.log_level)
    calling.hooks.adopt()
    show_records(settings.log_level)


def stop_calling(calling: Calling) -> None:
    """Finish the `around_worker` hooks."""
    if calling.failures is not None:
        calling.failures.flush()
    try:
        calling.hooks.close()
    except Exception:
        log.exception("an around_worker hook has failed")


def exit_worker(calling: Calling, status: int) -> NoReturn:
    """Finish the hooks, run the `atexit` handlers (which flush the logs), and exit with `status`, all within END_S.

    The worker of a private executor (`own_handlers.is_watching`) also closes its open files. If it exits normally, it
    has less time, and runs only the exit handlers that the user's code has registered outside of imports.
    """
    end_s = PRIVATE_END_S if own_handlers.is_watching and not status else END_S

    def give_up() -> None:
        os.write(2, f"{UNFINISHED} within {end_s:g} s\n".encode())
        os._exit(status)

    timer = threading.Timer(end_s, give_up)
    timer.daemon = True
    timer.start()

    try:
        runners.close()
        stop_calling(calling)
        if calling.origin.tracing is not None:
            calling.origin.tracing.flush()
        if own_handlers.is_watching and not status:
            own_handlers.run()
        else:
            stop_idle_executors()
            atexit._run_exitfuncs()  # `sys.exit` would first wait for all threads that tasks have started.
        if own_handlers.is_watching:
            close_files()
        ctypes.CDLL(None).fflush(None)  # `os._exit` discards what C code has buffered.
    finally:
        flush_output()
        os._exit(status)
