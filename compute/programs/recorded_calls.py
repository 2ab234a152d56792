"""Decides which calls are recorded. A process loads the recorder only for a call whose result may be reused."""

import threading
from typing import TYPE_CHECKING, Final

from ...protocol.headers import RECORDED
from ..tasks.current_job import Running

if TYPE_CHECKING:
    from .call_record import CallRecorder, RecordedCall


_recorders: list[CallRecorder] = []  # This process has at most one.
_lock: Final = threading.Lock()


def start_recorder(pool_directory: str) -> CallRecorder:
    """Start watching this process, unless that has already happened, and return its recorder."""
    from .call_record import CallRecorder  # Imported late to keep startup fast.

    with _lock:
        if not _recorders:
            _recorders.append(CallRecorder(pool_directory))
        return _recorders[0]


def is_recording() -> bool:
    return bool(_recorders)


def holds_old_inputs() -> bool:
    """Return whether this process must be replaced, because a file whose contents it may have kept has changed."""
    return bool(_recorders) and _recorders[0].is_stale()


def record_unobserved_call(running: Running) -> bytes:
    """Return the record for a call outside a pool, as in `penstock.testing`, or b"" if its jobs ask for none."""
    from ...capture.inputs.record import pack_unobserved  # Imported late to keep startup fast.

    is_requested = any(RECORDED in (job.headers or ()) for job in running.metadata)
    return pack_unobserved() if is_requested else b""


def start_recorded_call(running: Running | None) -> RecordedCall | None:
    """Start recording the running call if it runs in a pool, and the result of one of its jobs may be reused."""
    if running is None or not running.origin.pool_directory:
        return None
    for job in running.metadata:
        if job.headers and type(key := job.headers.get(RECORDED)) is str:
            if not _recorders:
                start_recorder(running.origin.pool_directory)
            return _recorders[0].start_call(running, key)
    return None
