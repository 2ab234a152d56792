"""Chooses the directory and the environment in which `up` and `serve` start a pool."""

import json
import logging
import os
import tempfile
import weakref
from contextlib import suppress
from typing import IO, NamedTuple

from ...common.working_directory import HANDOVER_VARIABLE, WorkingDirectory

log = logging.getLogger("penstock")


class _Origin(NamedTuple):
    directory: WorkingDirectory
    environment: dict[str, str]


_origin: _Origin | None = None


def record_origin() -> None:
    """Remember the directory and the environment that the operator has given. Call this before importing the tasks."""
    global _origin
    _origin = _Origin(WorkingDirectory.find(), dict(os.environ))


def restore_origin() -> WorkingDirectory:
    """Undo what the tasks have changed in the environment, and return the operator's directory.

    Each pool imports the tasks itself, and must not inherit the settings of an earlier release. Penstock's own
    variables stay, because the supervisor and its pools must agree on them.
    """
    global _origin
    if _origin is None:
        return WorkingDirectory.find()
    directory, environment = _origin
    _origin = None

    for name in {*os.environ, *environment}:
        if name.startswith("PENSTOCK_") or name == "NOTIFY_SOCKET":
            continue
        if name in environment:
            os.environ[name] = environment[name]
        else:
            del os.environ[name]
    return directory


class ReleaseChoice:
    """Chooses the release in which a pool starts. A release is a directory to which a symbolic link points.

    The pool follows the link, unless it cannot start there. A pool changes its directory when it restarts itself, so it
    writes the directory to a file once it is ready. That file must be hidden from confined jobs, because the
    directory decides which interpreter confines the next pool.
    """

    def __init__(self, directory: WorkingDirectory) -> None:
        self.directory = directory
        self._working = directory  # The release in which the pool has last worked.
        self._chosen = directory
        self._failed: WorkingDirectory | None = None
        self._ready_file: IO[bytes] | None = None
        if directory.links:
            with suppress(OSError):  # For example, the disk is full.
                self._ready_file = tempfile.NamedTemporaryFile(buffering=0, prefix="penstock-")  # noqa: SIM115
                weakref.finalize(self, self._ready_file.close)

    @property
    def ready_path(self) -> str:
        """The file to which the pool writes its directory, or "" if there is none."""
        return self._ready_file.name if self._ready_file else ""

    def choose(self, tasks: str) -> WorkingDirectory:
        """Return the release for the next start of the pool of `tasks`.

        This is normally the link's target. If that is missing or the pool has just failed there, fall back to an
        earlier release, with a warning.
        """
        target = self._chosen = self.directory.follow()
        is_missing = not os.path.isdir(target.real)
        if is_missing or target == self._failed:
            self._chosen = self._find_fallback() or target
        if self._chosen != target:
            log.warning(
                "the pool of %s cannot start in %s, so it runs the earlier code in %s: fix that, and run "
                "`penstock pool restart`",
                tasks,
                target.real,
                self._chosen.real,
            )
        return self._chosen

    def make_variables(self) -> dict[str, str]:
        """Return the environment variables for a pool in the chosen release."""
        handover = {"directory": self._chosen, "ready_file": self.ready_path}
        return {**self.directory.move_variables(os.environ, self._chosen), HANDOVER_VARIABLE: json.dumps(handover)}

    def record_exit(self, has_failed_early: bool) -> None:
        """Find out where the pool that has just exited has worked, if anywhere."""
        ready_directory = self._take_ready_directory()
        self._failed = self._chosen if has_failed_early and ready_directory is None else None
        if self._failed is None:
            self._working = ready_directory or self._chosen

    def close(self) -> None:
        """Remove the file through which the pool names its directory."""
        if self._ready_file is not None:
            with suppress(FileNotFoundError):  # Old temporary files may be cleaned up.
                self._ready_file.close()

    def _take_ready_directory(self) -> WorkingDirectory | None:
        """Return the directory in which the pool has last been ready, or None. Empty the file that names it."""
        if self._ready_file is None:
            return None
        self._ready_file.seek(0)
        text = self._ready_file.read()
        self._ready_file.truncate(0)
        try:
            return WorkingDirectory.from_json(json.loads(text))
        except ValueError, TypeError:  # The pool has never been ready.
            return None

    def _find_fallback(self) -> WorkingDirectory | None:
        if os.path.isdir(self._working.real):
            return self._working
        if self._working.real != self.directory.real:
            return None
        try:
            return self.directory._replace(real=os.getcwd())  # The directory has been renamed.
        except FileNotFoundError:
            return None
