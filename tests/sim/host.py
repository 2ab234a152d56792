"""The place of a node in the world."""

from typing import Any

from .clients import Channel
from .disk import Disk
from .machine import Config, Machine


class Host:
    """The place of a node: its configuration, its disk, and its life, if it has one just now."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self.node = config.node
        self.disk = Disk()
        self.lost_disk: Disk | None = None  # what it had before an older copy of its disk was put back
        self.machine: Machine | None = None
        self.is_dead = False  # its disk is not what it was: it never comes back
        self.life = 0
        self.offset_ms = 0  # its elapsed time against the world's
        self.clock_wrong_ms = 0  # its wall clock against the right time, which is the world's
        self.paused_until_ms = 0
        self.writing = False
        self.called = False  # a turn is on the calendar for this moment
        self.alarm = 0  # counts alarms: an older one that rings is void
        self.alarm_ms = -1
        self.slow_ms = 0  # a write takes up to so long
        self.flush_ms = 0  # Each flush takes exactly this long.
        self.stalled_until_ms = 0  # No flush ends before this time.
        self.background_ms = 0  # A flush in the background takes up to this long. With 0, the disk is too fast for it.
        self.flush_end_ms = 0  # When the flush in the background ends.
        self.collected_count = 0  # How many entries of earlier turns wait for that flush.
        self.channels: dict[bytes, Channel] = {}
        self.probed, self.probes = (0, 0), 0  # life and term in which it was probed, how often
        self.term = self.commit = self.applied = 0  # of this life, for the checks
        self.told_applied = 0  # to who reads locally, of this life
        self.primary_term = self.was_primary = self.primary_since_ms = 0  # term and moment of its election
        self.lease_term = self.lease_term_ms = 0
        self.left: dict[Any, int] = {}  # by lease and its end: the time it had left when the lease_term was taken
        self.digested = -1  # of how much applied the model was looked at last
        self.fetches: dict[tuple[int, int], tuple[int, int]] = {}  # when it began to ask for this, how often
        self.promised = (0, 0)  # the latest term in which it answered an append, and how far
        self.members: Any = None  # its own view, and since when
        self.members_ms = 0
        self.now_ms = 0  # its own, of its latest turn
        self.received: dict[int, int] = {}  # when it last received of others
        self.matches: dict[int, int] = {}

    @property
    def promised_disks(self) -> list[Disk]:
        """What the others rely on: they count what it acknowledged, even if it has forgotten that. An older copy
        acknowledges, too, until it hears from a node that knows better; that one may be no member yet."""
        return [self.disk] if self.lost_disk is None else [self.lost_disk, self.disk]

    @property
    def primary(self) -> Machine | None:
        return self.machine if self.machine is not None and self.machine.raft.is_primary else None
