"""Applies log entries to the state, and repairs the state when an entry cannot be applied.

A handler refuses a command by raising PenstockError before it changes anything. Any other exception is a bug, and may
leave the state half changed. `rebuild` then loads the last checkpoint into the same `State` object and replays the log
up to the entry before the bad one. What happens next depends on the situation:

- The primary applies an entry before any other node has it. It withdraws the entry (`TurnContext.propose`), so the log
  never contains it.
- An entry that succeeded on the primary can still fail on a replica, which may run another version or on other
  hardware. A replica must not skip an entry that other nodes have applied. So it keeps copying the log, stops applying
  it, and retries periodically (`failed`).
- A new primary that cannot apply its log lets the other voters try (`Node._become_primary`). If none of them can, it
  skips the entry (`give_up`) and records that with a `SkipEntries` command. Nodes that reach the bad entry later find
  this command in their log. A node that has already applied the entry rebuilds its state without it when it reaches the
  command.

A skipped entry counts as a request that was refused with InternalError. It is listed in `State.skipped` and stays on
disk.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple, Protocol

from ...peers import commands as cmd
from ...peers.entry import Entry
from ...peers.node_address import Address
from ...peers.raft.core import APPLY_BYTES, Raft
from ..commands.state_machine import StateMachine, title_of
from . import checkpoint
from .internal_errors import InternalErrors, StateLost

Addresses = dict[int, Address]
# The interval at which a replica retries a log entry that it could not apply. By then the primary may have skipped the
# entry, or memory may be free again.
RETRY_MS = 10_000


class SavedRows(Protocol):
    """The rows of the last checkpoint."""

    @property
    def meta(self) -> bytes | None: ...

    @property
    def queues(self) -> list[bytes]: ...

    @property
    def sessions(self) -> list[bytes]: ...


class SavedCheckpoint(Protocol):
    """The storage interface from which the last checkpoint is read."""

    def read_saved_state(self) -> SavedRows: ...


class FailedEntry(NamedTuple):
    """A log entry that this node cannot apply.

    `title` names its command and queue, and `error` is the error message.
    """

    index: int  # type: ignore[assignment]
    title: str
    error: str
    retry_ms: int


class Applier:
    """Applies log entries and recovers from entries that raise unexpected exceptions.

    `failed` is the entry after `State.applied` if this node cannot apply it. `with_configured` takes the addresses in
    the state and a log index, and adds the configured addresses of the nodes that were members at that index.
    """

    def __init__(
        self,
        state_machine: StateMachine,
        raft: Raft,
        disk: SavedCheckpoint,
        errors: InternalErrors,
        with_configured: Callable[[Addresses, int], Addresses],
    ) -> None:
        self.state_machine = state_machine
        self.failed: FailedEntry | None = None
        self.rebuilt = False  # Whether the state was rebuilt from disk since `Node` last looked at this flag.
        self._raft = raft
        self._log = raft.log
        self._disk = disk
        self._errors = errors
        self._with_configured = with_configured
        # The indexes of the unappliable log entries that this node skipped on becoming primary. They are kept here
        # because the `SkipEntries` command is logged only afterwards.
        self._given_up: set[int] = set()
        state = state_machine.state
        state.addresses = with_configured(state.addresses, state.applied)

    def apply(self, entries: Iterable[Entry], final_index: int, now_ms: int) -> None:
        """Apply log entries until one fails, and set `failed` to that entry or to None.

        After an exception, the state is rebuilt and the entry is tried once more. The log is final up to `final_index`.
        If a `SkipEntries` command up to that index names the failing entry, the entry is skipped.
        """
        state = self.state_machine.state
        for entry in entries:
            if entry.index <= state.applied:
                continue
            try:
                self.state_machine.apply(entry)
            except Exception as exception:
                title = title_of(entry)
                error = self._errors.error_of(exception, f"log entry {entry.index} ({title})")
                if not self._retry(entry.index, final_index):
                    self.failed = FailedEntry(entry.index, title, error.message, now_ms + RETRY_MS)
                    return
        self.failed = None

    def _retry(self, index: int, final_index: int) -> bool:
        """Rebuild the state through entry `index`, leaving out skipped entries, and return whether that succeeded.

        If the entry fails again, the state is rebuilt up to the entry before it.
        """
        try:
            self.rebuild(index, final_index)
        except StateLost as error:
            if isinstance(error.__cause__, MemoryError):
                raise  # Running out of memory is not the log entry's fault, so the entry must not be skipped.
            self.rebuild(index - 1, final_index)
            return False
        return True

    def give_up(self, failed: FailedEntry) -> None:
        """Skip a log entry that none of the voting nodes can apply."""
        self._given_up.add(failed.index)
        self.rebuild(failed.index, self._log.last)
        self.failed = None

    def rebuild(self, end: int, final_index: int) -> None:
        """Rebuild the state from the last checkpoint and the log, up to entry `end`.

        Entries that a `SkipEntries` command up to `final_index` names are skipped. Raises StateLost if an entry fails.

        The `State` remains the same object. Timers and wake-ups that the primary has yet to process in this turn are
        kept.
        """
        state = self.state_machine.state
        groups_to_wake = state.groups_to_wake
        timers = state.timers
        figures = state.job_figures
        # Reset the state in place, but keep the job statistics. They must not count the replayed entries again.
        state.__init__(state.rows.disk)  # type: ignore[misc]
        state.job_figures, figures.after = figures, max(figures.after, end)  # Only entries above `after` are counted.

        try:
            saved = self._disk.read_saved_state()
            checkpoint.restore(self.state_machine, saved.meta, saved.queues, saved.sessions)
            state.addresses = self._with_configured(state.addresses, state.applied)
            # Find the entries to skip: those that this node has given up, and those that a `SkipEntries` command names.
            skipped = self._given_up | {
                index for entry in self._read_unapplied(final_index) for index in _get_skipped_indexes(entry)
            }
            for entry in self._read_unapplied(end):
                handle_entry = self.state_machine.skip if entry.index in skipped else self.state_machine.apply
                handle_entry(entry)
        except self._errors.fatal:
            raise
        except Exception as error:
            raise StateLost(f"log entry {state.applied} cannot be applied: {type(error).__name__}: {error}") from error

        state.groups_to_wake |= groups_to_wake
        state.timers = timers
        self.rebuilt = True

    def _read_unapplied(self, end: int) -> Iterator[Entry]:
        """Yield the log entries that have not been applied yet, up to index `end`."""
        index = self.state_machine.state.applied + 1
        while index <= end:
            for entry in self._log.entries(index, APPLY_BYTES):
                if entry.index > end:
                    return
                yield entry
                index = entry.index + 1


def _get_skipped_indexes(entry: Entry) -> tuple[int, ...]:
    return entry.command.entries if type(entry.command) is cmd.SkipEntries else ()
