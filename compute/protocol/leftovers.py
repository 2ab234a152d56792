"""What a call can leave behind in an MPI world. `rank/leftover_check.py` looks for it."""

from enum import IntFlag, auto


class Leftovers(IntFlag):
    NONE = 0
    MESSAGES = auto()
    UNKNOWN = auto()
    COMMUNICATORS = auto()
    WINDOWS = auto()
    SETTINGS = auto()
    PROCESS = auto()
    FINALIZED = auto()
    LAST_CALL = auto()  # The world has reached `jobs_per_process`.
    # A call on all ranks of a shared world has used COMM_WORLD, and may have remembered its rank or size.
    WORLD_SIZE = auto()
    OLD_INPUTS = auto()  # The call was not started, because a rank may hold the old contents of a file.
    FAILURES = auto()  # A last retry was not started, because another job may have broken a rank.

    @property
    def ends_world(self) -> bool:
        """Return whether the world must not run any further call."""
        return self not in (Leftovers.NONE, Leftovers.WORLD_SIZE)

    @property
    def text(self) -> str:
        """Return what the task has done, for the pool's log, or "" if that is not worth a line."""
        return next((text for flag, text in _TEXTS.items() if flag in self), "")


_TEXTS = {
    Leftovers.MESSAGES: "has left an unread message or an unfinished MPI call",
    Leftovers.UNKNOWN: "has failed, and its compiled code may have left unread messages",
    Leftovers.COMMUNICATORS: "has created many communicators without freeing them",
    Leftovers.SETTINGS: "has changed a setting of MPI, such as an error handler or the attached buffer",
    Leftovers.WINDOWS: "has allocated windows without freeing them",
    Leftovers.PROCESS: "has registered an exit handler, or has left its output or its logging redirected",
    Leftovers.FINALIZED: "has finalized MPI in compiled code",
}
