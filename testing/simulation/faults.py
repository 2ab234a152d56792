"""The choice of which faults are injected, and where.

A fault's location is a process name and the number of the call at which it happens, as in `shop-1@17=kill_worker`. The
fault at a location depends only on the seed and the location, so one fault can be removed without changing the others.
"""

import math
from collections.abc import Collection
from enum import Enum
from random import Random
from typing import NamedTuple
from zlib import crc32

from ...common.errors import InvalidArgument

DELAYS_SHARE = 0.8  # The fraction of simulation runs in which calls to Penstock are delayed at random.
FAULTS_MAX = 4  # The most faults in one simulation run. With more, an application would hardly make progress.
# The most calls to Penstock that a process makes between two faults. Gaps are log-uniform, so that faults hit both
# early and late calls.
GAP_MAX = 250
DELAY_RATE = 3  # In a run with delays, one in this many calls to Penstock is delayed.


class Kind(Enum):
    """The types of faults. Each value describes its fault."""

    kill_worker = "a process dies as with kill -9, and restarts after a while"
    expire_lease = "a process freezes for longer than its leases last, then continues"
    lose_reply = "a request is carried out, but its reply is lost, and no node can be reached for a while"
    cut_network = "a process reaches no node for a while: calls may raise Timeout"
    kill_primary = "the primary dies; what it has confirmed is on disk"
    delay = "calls are delayed, so that the processes run in a different order"


# The relative probabilities of the fault types that find the most bugs. All other types have the weight 1.
WEIGHTS = {Kind.kill_worker: 3, Kind.expire_lease: 3, Kind.lose_reply: 2}

# Values for the `purpose` of `Faults._roll_dice`. Each gives a different random number for the same location.
_ROLL_GAP = 0
_ROLL_KIND = 1
_ROLL_DELAY = 2
_ROLL_RANK = 3
_ROLL_DETAILS = 4


class Fault(NamedTuple):
    """A fault to inject. `random` is the source for its details, such as its duration."""

    kind: Kind
    random: Random


class Faults:
    """The faults of one run. `only` lists exactly the faults to inject; if it is None, the seed chooses them."""

    def __init__(self, seed: int, kinds: Collection[Kind], only: Collection[str] | None = None) -> None:
        """Decide from the seed whether this run delays calls, and how many faults it may have."""
        random = Random(seed)
        draws_delays = Kind.delay in kinds and random.random() < DELAYS_SHARE
        self.delays = draws_delays if only is None else Kind.delay.name in only  # Whether this run delays calls.
        self._kinds = [kind for kind in Kind if kind in kinds and kind is not Kind.delay]  # The other allowed types.
        # For each process, the number of its next call to Penstock at which a fault is injected.
        self._next_calls: dict[str, int] = {}
        self._remaining = random.randint(0, FAULTS_MAX) if self._kinds else 0  # How many faults may still be drawn.
        # The type of the fault at each location, if the faults are given.
        self._only = None if only is None else dict(_parse_fault(name) for name in only if name != Kind.delay.name)
        self._injected: list[str] = []  # The names of the faults that have been injected so far.
        self._seed = seed

    def draw_fault(self, process: str, call: int, possible: Collection[Kind] = frozenset(Kind)) -> Fault | None:
        """Return the fault to inject at a process's `call`-th call to Penstock, or None.

        A randomly drawn fault has one of the `possible` types. The fault is recorded in `causes`.
        """
        location = f"{process}@{call}"
        if self._only is not None:  # Repeat exactly the given faults.
            if location not in self._only:
                return None
            kind = self._only[location]
        else:
            # Draw a fault if any remain and this process has reached the call at which its next fault is due.
            if not self._remaining or call < self._next_calls.setdefault(process, self._draw_gap(process, 0)):
                return None
            kinds = [kind for kind in self._kinds if kind in possible]
            if not kinds:
                return None
            # Set the call at which this process's next fault is due, and choose this fault's type by weight.
            self._next_calls[process] = call + self._draw_gap(process, call)
            self._remaining -= 1
            weights = [WEIGHTS.get(kind, 1) for kind in kinds]
            kind = Random(self._roll_dice(process, call, _ROLL_KIND)).choices(kinds, weights)[0]

        self._injected.append(f"{location}={kind.name}")
        return Fault(kind, Random(self._roll_dice(process, call, _ROLL_DETAILS)))

    def delay_ms(self, process: str, call: int) -> int:
        """Return how many milliseconds to delay a process's `call`-th call to Penstock."""
        if not self.delays:
            return 0
        roll = self._roll_dice(process, call, _ROLL_DELAY)
        if roll % DELAY_RATE:
            return 0
        roll //= DELAY_RATE
        return 1 + (roll >> 4) % (2_000 if roll % 16 == 0 else 20)

    def rank(self, process: str, call: int) -> int:
        """Return a scheduling priority. Of all runnable threads, the thread with the lowest value runs next."""
        return self._roll_dice(process, call, _ROLL_RANK) if self.delays else 0

    @property
    def causes(self) -> list[str]:
        """The names of the faults injected so far. Passing them as `only` to `Faults` repeats them."""
        return ([Kind.delay.name] if self.delays else []) + self._injected

    def _draw_gap(self, process: str, call: int) -> int:
        return round(math.pow(GAP_MAX, self._roll_dice(process, call, _ROLL_GAP) / 2**32))

    def _roll_dice(self, process: str, call: int, purpose: int) -> int:
        # Python's hash of integers is the same in every process, unlike its hash of strings.
        return hash((self._seed, crc32(process.encode()), call, purpose)) & 0xFFFFFFFF


def _parse_fault(name: str) -> tuple[str, Kind]:
    """Split a fault's name, such as `shop-1@17=kill_worker`, into its location and type. Raises InvalidArgument."""
    location, _, kind = name.rpartition("=")
    if "@" not in location or kind not in Kind.__members__:
        raise InvalidArgument(f"there is no fault {name!r}", "copy the whole seed that the failure has named")
    return location, Kind[kind]


def parse_kinds(names: Collection[str]) -> frozenset[Kind]:
    """Return the fault types with these names, or all types if `names` is empty. Raises InvalidArgument."""
    for name in names:
        if name not in Kind.__members__:
            raise InvalidArgument(f"there is no fault {name!r}", f"the faults are {', '.join(Kind.__members__)}")
    return frozenset(Kind[name] for name in names) or frozenset(Kind)
