"""Recovery at startup: loads the state machine from the last checkpoint, and loads the log that follows it.

`recover` takes these steps:

1. Fill the state machine from the checkpoint's rows, which gives the state as of entry `applied`.
2. Load the log above its floor, which is at or below `applied`, and verify all checksums. In a cluster, damaged entries
   that the checkpoint already covers are skipped and repaired later (damaged_entries.py).
3. Collect the membership changes in the log. They take effect even if they are not committed.
4. Set Raft's commit index to `applied`.

The entries after `applied` are not applied here. The disk does not record which of them were committed, and the next
primary may still replace an uncommitted entry. The node applies them once Raft knows that they are committed. If it
applied them earlier, clients could read changes that are later undone.

After a failover, a former primary has uncommitted entries in its state machine. It discards that state and reloads the
checkpoint with `load_state_machine`.
"""

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from random import Random
from typing import NamedTuple, Protocol

from ...peers.commands import SetMembers
from ...peers.entry import Entry, HardState
from ...peers.raft.core import Raft, Timing
from ...peers.raft.log import RaftLog
from ...peers.raft.messages import Members
from ..commands.state_machine import StateMachine
from ..node import checkpoint
from ..rows.row_store import CheckpointReader
from .damaged_entries import DamagedEntries, Log
from .rows import SavedState


class Disk(CheckpointReader, Log, Protocol):
    """The storage interface that `recover` uses."""

    def read_saved_state(self) -> SavedState:
        """Return Raft's term and vote, and the rows of the last checkpoint. Raises CorruptRow."""

    def keep_members(self, consensus: bytes) -> None:
        """Save the initial members in a row that the first checkpoint replaces."""

    def replay(self, after: int | None = None) -> Iterable[Entry]:
        """Yield the entries after index `after`, in order. Raises CorruptEntry."""

    def entries(self, first: int, last: int, bytes_max: int) -> list[Entry]:
        """Return about `bytes_max` bytes of the entries from `first` to `last`. Raises CorruptEntry."""


class Start(NamedTuple):
    """The data that a node starts with. `history` lists each membership with the log index at which it took effect."""

    state_machine: StateMachine
    saved: SavedState
    log: RaftLog
    history: list[tuple[int, Members]]

    def raft(self, node: int, timing: Timing, random: Random, now_ms: int) -> Raft:
        """Create a `Raft` instance with the term, vote, log and members from disk."""
        raft = Raft(node, self.saved.hard, self.log, self.history[-1][1], timing, random, now_ms)
        raft.member_history = self.history
        return raft


def recover(disk: Disk, initial_members: Members, cache_bytes: int, directory: Path | None) -> Start:
    """Load a node's data from disk. Raises CorruptEntry or CorruptRow.

    `initial_members` gives the members to use if the log names none. `directory` is the data directory of a cluster
    node, whose damaged entries can be repaired. It is None for a single node.
    """
    saved = disk.read_saved_state()
    state_machine = _restore(disk, saved)
    # `consensus` is Raft's part of the checkpoint: the log's floor, that entry's term, and the membership history.
    consensus = None if saved.consensus is None else checkpoint.unpack_consensus(saved.consensus)
    # Until the first election, the configuration decides who the members are, even if a checkpoint has been written.
    # There has been no election as long as the term and the vote (`saved.hard`) are both 0.
    if consensus is None or (not consensus.floor and saved.hard == HardState(0, 0)):
        consensus = checkpoint.Consensus(0, 0, [(0, initial_members)])
        if directory is not None and not initial_members.learners:
            # Save the initial members, so that later changes to the configuration cannot change them. Otherwise a node
            # that was down might be configured with nodes that have no vote yet, and be elected by them even though it
            # lacks committed entries.
            disk.keep_members(checkpoint.pack_consensus(consensus))

    log = RaftLog(consensus.floor, consensus.term, disk.entries, cache_bytes)
    # The scan appends the membership changes to `consensus.history` while the log is loaded.
    scan = _LogScan(disk.replay, consensus.history)
    if directory is not None:
        log = DamagedEntries(directory, disk).load_log(log, scan.replay, state_machine.state.applied)
    else:
        log.load(scan.replay(log.floor))
    log.commit = log.applied = state_machine.state.applied
    return Start(state_machine, saved, log, consensus.history)


def load_state_machine(disk: Disk) -> StateMachine:
    """Return a state machine loaded from the last checkpoint."""
    return _restore(disk, disk.read_saved_state())


def _restore(disk: CheckpointReader, saved: SavedState) -> StateMachine:
    state_machine = StateMachine(disk)
    checkpoint.restore(state_machine, saved.meta, saved.queues, saved.sessions)
    return state_machine


def first_members(nodes: Iterable[int], local_node: int, is_joining: bool) -> Members:
    """Return the cluster members according to the configuration, for a log without membership changes.

    If `is_joining` is true, this node is a learner, which cannot vote yet.
    """
    voters = tuple(sorted(nodes)) or (local_node,)
    return (
        Members(tuple(node for node in voters if node != local_node), (local_node,)) if is_joining else Members(voters)
    )


class _LogScan:
    """Reads entries from disk, and collects their membership changes along the way."""

    def __init__(self, read: Callable[[int], Iterable[Entry]], history: list[tuple[int, Members]]) -> None:
        self._read = read
        self._history = history

    def replay(self, after: int) -> Iterator[Entry]:
        for entry in self._read(after):
            if isinstance(entry.command, SetMembers) and entry.index > self._history[-1][0]:
                self._history.append((entry.index, Members(entry.command.voters, entry.command.learners)))
            yield entry
