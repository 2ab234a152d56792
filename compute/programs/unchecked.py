"""Notices that this process has used something *unchecked*: a source of data whose changes Penstock cannot see.

That is a server, a subprocess, or compiled code that may read files by itself, such as SQLite.
"""

import sys
from typing import Any, Final

from ...capture.inputs.libraries import find_compiled_files, find_unwatched_libraries
from ...capture.inputs.origins import Origin, origin_of
from ...common.audit_hook import listen
from ...sources import modules

UNCHECKED_EVENTS: Final = (
    "socket.connect", "subprocess.Popen", "os.system", "os.posix_spawn", "os.fork", "_posixsubprocess.fork_exec",
    "sqlite3.connect", "ctypes.dlopen",
)  # fmt: skip
# Libraries import these modules without using them. An event shows their use.
_SEEN_BY_EVENTS: Final = frozenset({"sqlite3", "ctypes"})


class UncheckedUse:
    """Watches this process from now on."""

    def __init__(self) -> None:
        self._has_event = False
        self._worker_modules = frozenset(sys.modules)
        listen(UNCHECKED_EVENTS, self._on_event)

    def has_happened(self) -> bool:
        """Return whether the user's code has used something unchecked. Importing unknown compiled code counts."""
        if self._has_event or find_compiled_files([], False):
            return True
        imported = frozenset(sys.modules.keys() - self._worker_modules - modules.frozen.keys())
        return not _SEEN_BY_EVENTS.issuperset(find_unwatched_libraries(imported, len(sys.modules)))

    def _on_event(self, event: str, event_args: tuple[Any, ...]) -> None:
        if not self._has_event:
            actor = sys._getframe(1).f_back  # The frame in between is that of the audit hook.
            self._has_event = origin_of(actor) is not Origin.NOBODY
