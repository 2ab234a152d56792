"""Remembers the runs of a study that have not finished, so that the next run keeps even their unchecked results.

A *run* is one process of a script, or one execution of a notebook's cell. At its first call, it leaves a file in the
study that has the offset of the queue's next job. A run that finishes deletes that file. If the file is still there,
the same script has been interrupted, and the jobs from that offset on belong to the run that is now continued.

A run finishes if it ends without an uncaught exception, and none of its executors was stopped by a signal.
"""

import atexit
import json
import os
import sys
import threading
import time
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path
from typing import Any, Final, NamedTuple

from ..client.connection.forks import after_fork_in_child
from ..common.warnings import warn_once

UNFINISHED: Final = "unfinished"  # the study's directory for these files. Studies of earlier releases lack it.
_IMPORTING_PID: Final = os.getpid()


class Position(NamedTuple):
    """Where and when a run has started. `incarnation` tells its queue from an earlier queue with the same name."""

    incarnation: str | None
    offset: int
    started_s: float


class Jobs(NamedTuple):
    """The incarnation of a study's queue, the offset of its next job, and that offset when a record was last closed."""

    incarnation: str | None
    next: int
    closed: int


class ScriptRun:
    """The present run in one study. It says which of the stored jobs belong to the run that it continues."""

    def __init__(self, study: Path, jobs: Jobs) -> None:
        """Continue the unfinished run of this script or cell, or else start a run."""
        self.is_stopped = False
        self._path = study / UNFINISHED / sha256(os.fsencode(_name_script(study))).hexdigest()[:32]
        self._end = jobs.next
        self._taken: set[int] = set()

        # Earlier releases have left no such files, but have not closed the record of a run that was killed.
        first_offset = jobs.next if self._path.parent.exists() else jobs.closed
        self._start = Position(jobs.incarnation, first_offset, time.time())
        if (earlier := _read_position(self._path)) and earlier.incarnation == jobs.incarnation:
            self._start = earlier
            return

        try:
            self._path.parent.mkdir(exist_ok=True)
            self._path.write_text(json.dumps(self._start))
        except OSError as error:  # Stored results can be read even on a full disk.
            warn_once(f"if this run is interrupted, its unchecked calls will run again: {error}")

    @property
    def started_s(self) -> float:
        return self._start.started_s

    def has_result(self, offset: int) -> bool:
        """Return whether a job is one of the interrupted run whose result this run has not taken yet."""
        return self._start.offset <= offset < self._end and offset not in self._taken

    def take_result(self, offset: int) -> None:
        """Note that a call has got this result. If the script repeats the call, it wants a new one."""
        self._taken.add(offset)

    def has_checkpoint(self, offset: int) -> bool:
        """Return whether a job belongs to this run, or to the one that it continues."""
        return self._start.offset <= offset

    def end(self, has_failed: bool) -> None:
        if not has_failed and not self.is_stopped:
            self._path.unlink(missing_ok=True)


_runs: Final[dict[Path, ScriptRun]] = {}  # by study
_lock: Final = threading.Lock()


def join_run(study: Path, read_jobs: Callable[[], Jobs]) -> ScriptRun:
    """Return the present run in a study, and start it if this is its first call there. `study` is a resolved path."""
    with _lock:
        if study not in _runs:
            is_first = not _runs
            _runs[study] = ScriptRun(study, read_jobs())
            if is_first and os.getpid() != _IMPORTING_PID:  # `multiprocessing` drops the exit functions of the parent.
                atexit.register(_end_script)
            if is_first and (shell := _get_shell()) is not None:
                shell.events.register("post_run_cell", _end_cell)
        return _runs[study]


def mark_stopped() -> None:
    """Keep the present runs from finishing, because Ctrl-C or SIGTERM has stopped an executor."""
    for run in [*_runs.values()]:
        run.is_stopped = True


def _end_cell(result: Any) -> None:
    _get_shell().events.unregister("post_run_cell", _end_cell)
    _end_runs(has_failed=result is None or not result.success)


def _end_script() -> None:
    is_interactive = hasattr(sys, "ps1")  # There, `last_exc` may be any earlier mistake.
    _end_runs(has_failed=hasattr(sys, "last_exc") and not is_interactive)


def _end_runs(has_failed: bool) -> None:
    while _runs:
        _, run = _runs.popitem()
        run.end(has_failed)


def _get_shell() -> Any:
    """Return IPython's shell, or None in a script. The built-in `get_ipython` exists only while a cell runs."""
    get_ipython = getattr(sys.modules.get("IPython"), "get_ipython", None)
    return get_ipython and get_ipython()


def _name_script(study: Path) -> str:
    """Return what tells this script from others: the cell, the path from the study, or else the command line."""
    from ..capture.code.script import list_cells  # Imported late, so that a private broker starts sooner.

    if cells := list_cells():
        return cells[-1]
    if path := getattr(sys.modules.get("__main__"), "__file__", None):
        return os.path.relpath(os.path.realpath(path), study)
    return "\0".join(sys.orig_argv[1:])


def _read_position(path: Path) -> Position | None:
    try:
        return Position(*json.loads(path.read_bytes()))
    except FileNotFoundError, ValueError:  # A run that was killed while it wrote the file had no jobs yet.
        return None


atexit.register(_end_script)
after_fork_in_child(_runs.clear)
