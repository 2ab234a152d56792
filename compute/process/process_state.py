"""Restores the process state that a job may change: working directory, umask, environment, locale and signal handlers.

The next job may belong to another user, so every job should start in the same state. An audit hook detects when a job
changes the directory or an environment variable. Everything else is restored after the jobs of a frame have finished.
"""

import locale
import os
import signal
import sys
from _signal import getsignal  # type: ignore[import-not-found]  # The public function is slow: it converts to an enum.
from contextlib import suppress
from typing import Any, Final

from ...common.audit_hook import listen

EVENTS: Final = frozenset({"os.chdir", "os.putenv", "os.unsetenv"})
IMPORTER: Final = "<frozen importlib._bootstrap>"
SIGNALS: Final = (
    signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM, signal.SIGCHLD,
    signal.SIGPIPE,
)  # fmt: skip


class ProcessState:
    """A snapshot of this process's state, which `restore` brings back. Use it only in the main thread.

    `is_touched` is true if a job has changed the working directory or an environment variable since the last `restore`.
    If `is_private` is true, all jobs belong to one program, so their environment, umask and locale are not restored.
    """

    def __init__(self) -> None:
        self._directory_fd = -1
        self.is_private = False
        self.save()

    def watch(self) -> None:
        """Start noticing changes. Call this once in a process, because an audit hook cannot be removed."""
        listen(EVENTS, self._on_audit_event)

    def save(self) -> None:
        """Save the current process state, such as the working directory and the environment, for `restore`."""
        if self._directory_fd >= 0:
            os.close(self._directory_fd)
        self._directory_fd = os.open(".", os.O_RDONLY | os.O_DIRECTORY)
        self._umask = os.umask(0o077)  # The umask can be read only by setting it, so it is set back at once.
        os.umask(self._umask)
        self._locale = locale.setlocale(locale.LC_ALL)
        self._handlers = [*map(getsignal, SIGNALS)]
        self._variables = dict(os.environ)
        self.is_touched = False

    def _on_audit_event(self, event: str, event_args: tuple[Any, ...]) -> None:
        self.is_touched = True
        # Keep environment variables that a module sets on import, because the module will not set them again.
        if event != "os.chdir" and is_importing():
            name, *value = map(os.fsdecode, event_args)
            self._variables.pop(name, None)
            self._variables.update(dict.fromkeys([name], *value) if value else {})

    def restore(self) -> None:
        """Bring back the saved signal handlers, umask, locale, environment and working directory."""
        signal.setitimer(signal.ITIMER_REAL, 0)  # Cancel any alarm that a job has set.
        if [*map(getsignal, SIGNALS)] != self._handlers:
            for number, handler in zip(SIGNALS, self._handlers, strict=True):
                if getsignal(number) != handler:
                    signal.signal(number, handler)

        if not self.is_private:
            os.umask(self._umask)
            if locale.setlocale(locale.LC_ALL) != self._locale:
                locale.setlocale(locale.LC_ALL, self._locale)
            if self.is_touched:
                self._restore_variables()

        with suppress(OSError):  # The permission to enter the directory may have been removed.
            # Restore the working directory even if no change was seen, because the audit hook misses a chdir in C code.
            os.fchdir(self._directory_fd)
        self.is_touched = False

    def _restore_variables(self) -> None:
        current = dict(os.environ)
        for name in current.keys() - self._variables.keys():
            del os.environ[name]
        for name, value in self._variables.items() - current.items():
            os.environ[name] = value


def is_importing() -> bool:
    frame = sys._getframe(1)
    while frame is not None and frame.f_code.co_filename != IMPORTER:
        frame = frame.f_back  # type: ignore[assignment]
    return frame is not None
