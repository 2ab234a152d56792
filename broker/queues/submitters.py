"""Who published the messages of a queue or topic, and of which kind they are.

Neighbours mostly come from the same client and are of one kind, so this is a list of runs: all messages from offset
`first` on have one submitter and one kind, up to the next run. A million jobs of one client are one run. What has
become of the messages makes no difference, so a run also answers for jobs that have ended, and neither extents nor
outcomes repeat it.

If there are users, a submitter has two parts: the name, which the client chose, and the id of the user. Only the id
decides about rights.

The runs since the last checkpoint are in memory. The checkpoint writes them as cells of up to RUNS_MAX runs, with each
origin once, and deletes the cells before the first message of which anything is still known.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator
from itertools import accumulate, groupby, pairwise
from typing import Any, NamedTuple, TypeAlias

import msgpack

from ...peers.commands import JobKinds
from ...peers.job_needs import kind_of
from ..rows.cells import SUBMITTERS, read_cells
from ..rows.row_store import RowStore

NAME_MAX = 100  # characters of a client's name that are kept
RUNS_MAX = 1024  # of a cell
UNKNOWN = ""
Submitter: TypeAlias = str | tuple[str, int]  # the name of a client; if there are users, with the id of the user


class Origin(NamedTuple):
    """What the messages of a run have in common. `kind`: as `JobKind.text` has it."""

    submitter: Submitter
    kind: str | None

    @property
    def task(self) -> str | None:
        """None: they name none, or it is not known."""
        return kind_of(self.kind).task


def submitter_of(name: str, user: int) -> Submitter:
    """The submitter of what this client publishes. `user` 0: there are no users, or it is a node."""
    return (name[:NAME_MAX], user) if user else name


def name_of(submitter: Submitter) -> str:
    """The name that the client gave itself."""
    return submitter if isinstance(submitter, str) else submitter[0]


def user_of(submitter: Submitter) -> int:
    """0: there were no users, or it was a node."""
    return 0 if isinstance(submitter, str) else submitter[1]


class Submitters:
    """The runs of one queue or topic. `latest`: who submitted the last message, and its kind; None after a start, until
    the next."""

    __slots__ = ("_firsts", "_origins", "_prefix", "_read", "_store", "_stored", "latest")

    def __init__(self, queue_id: int, store: RowStore) -> None:
        self.latest: tuple[Submitter, JobKinds] | None = None  # the kind is never a tuple with one for each message
        self._firsts: list[int] = []  # of the runs that are not on disk yet, ascending
        self._origins: list[Origin] = []  # of the same runs
        self._prefix = SUBMITTERS + queue_id.to_bytes(4, "big")
        self._store = store
        self._stored: list[int] | None = None  # where each cell on disk begins; None: nobody has looked yet
        self._read: tuple[int, list[int], list[Origin]] = (-1, [], [])  # the cell that was read last, and its runs

    def begin_run(self, first: int, submitter: Submitter, kinds: JobKinds) -> None:
        """The messages from `first` on are of another submitter than those before, or of other kinds. Call it if
        `latest` differs."""
        kept = submitter[:NAME_MAX] if isinstance(submitter, str) else submitter
        for kind, same in groupby(kinds if isinstance(kinds, tuple) and kinds else (kinds,)):
            self._firsts.append(first)
            self._origins.append(Origin(kept, kind if isinstance(kind, str) else None))  # an unknown one is ()
            self.latest = submitter, kind
            first += sum(1 for _ in same)

    def users(self, first: int, end: int) -> Iterator[tuple[int, int, int]]:
        """(first, end, user) of the messages [first, end), ascending."""
        while first < end:
            (submitter, _), stop = self.run_at(first)
            stop = min(stop or end, end)
            yield first, stop, user_of(submitter)
            first = stop

    def run_at(self, offset: int) -> tuple[Origin, int | None]:
        """The submitter and the kind of the message at `offset`, and up to where they surely are the same; None:
        up to the end."""
        firsts, origins = self._firsts, self._origins
        stop = None
        if not firsts or offset < firsts[0]:
            stop = firsts[0] if firsts else None
            firsts, origins = self._runs_on_disk(offset)
            stored = self._cells_on_disk()
            if (cell := bisect_right(stored, offset)) < len(stored):
                stop = stored[cell]
        place = bisect_right(firsts, offset)
        return origins[place - 1] if place else NOWHERE, firsts[place] if place < len(firsts) else stop

    def _runs_on_disk(self, offset: int) -> tuple[list[int], list[Origin]]:
        stored = self._cells_on_disk()
        place = bisect_right(stored, offset)
        if not place:
            return [], []
        first = stored[place - 1]
        if self._read[0] != first:
            raw = self._store.disk.row("cells", self._key(first))
            assert raw is not None, (self._prefix, first)
            steps, numbers, packed = msgpack.unpackb(raw)
            origins = [_unpacked(each) for each in packed]
            self._read = first, list(accumulate(steps, initial=first)), [origins[number] for number in numbers]
        return self._read[1:]

    def _cells_on_disk(self) -> list[int]:
        if self._stored is None:
            self._stored = [int.from_bytes(key, "big") for key, _ in read_cells(self._store, self._prefix)]
        return self._stored

    def _key(self, first: int) -> bytes:
        return self._prefix + first.to_bytes(8, "big")

    # -- disk ---------------------------------------------------------------------------------------------------------

    def save(self, first_known: Callable[[], int]) -> None:
        """Write the runs since the last checkpoint. `first_known` returns the offset below which nothing is known of
        any message: cells before it are deleted."""
        stored, write = self._cells_on_disk(), self._store.write
        for at in range(0, len(self._firsts), RUNS_MAX):
            firsts, origins = self._firsts[at : at + RUNS_MAX], self._origins[at : at + RUNS_MAX]
            numbers = {origin: number for number, origin in enumerate(dict.fromkeys(origins))}
            steps = [second - first for first, second in pairwise(firsts)]
            packed = steps, [numbers[origin] for origin in origins], [_packed(origin) for origin in numbers]
            write("cells", self._key(firsts[0]), msgpack.packb(packed))
            stored.append(firsts[0])
        self._firsts, self._origins = [], []
        if len(stored) > 1:
            gone = max(0, bisect_right(stored, first_known()) - 1)  # the cell around `first_known` stays
            for first in stored[:gone]:
                write("cells", self._key(first), None)
            del stored[:gone]

    def clear(self) -> None:
        """Nothing is known of any message."""
        for first in self._cells_on_disk():
            self._store.write("cells", self._key(first), None)
        self.latest, self._firsts, self._origins, self._stored = None, [], [], []


NOWHERE = Origin(UNKNOWN, None)


def _packed(origin: Origin) -> Any:
    """A submitter alone, as earlier versions have it, or with the kind: [name, user, kind]."""
    submitter, kind = origin
    if kind is None:
        return submitter
    return (submitter, 0, kind) if isinstance(submitter, str) else (*submitter, kind)


def _unpacked(stored: Any) -> Origin:
    if isinstance(stored, str):
        return Origin(stored, None)
    name, user, *kind = stored
    return Origin((name, user) if user else name, kind[0] if kind else None)
