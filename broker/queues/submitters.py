"""Records who published each message of a queue or topic, and the task and resource needs (the *kind*) of each job.

Adjacent messages usually come from the same client and have the same kind, so they are stored as *runs*: all messages
from offset `first` up to the next run have one submitter and one kind. A million jobs from one client are a single run.
Runs do not depend on the state of the messages, so they also cover finished jobs, and extents and outcomes need not
repeat the information.

If there are users, a submitter has three parts: the name that the client chose, the user's id, and the rights of the
client's key (see `broker/state/submitter_rights.py`). The name is never used for permissions.

Runs added since the last checkpoint are kept in memory. The checkpoint writes them as rows of up to RUNS_MAX runs,
storing each distinct submitter and kind once. It also deletes the rows that precede the first message that is still
known. A later row whose messages are all forgotten becomes a *gap*, a row with one run of an unknown submitter, and
adjacent gaps are merged.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from itertools import accumulate, groupby, pairwise
from typing import Any, NamedTuple

import msgpack

from ...peers.commands import JobKinds
from ...protocol.job_needs import kind_of
from ..rows.cells import SUBMITTERS, read_cells
from ..rows.row_store import RowStore

NAME_MAX = 100  # Client names are truncated to this many characters.
RUNS_MAX = 1024  # The most runs (ranges of messages with the same submitter and job kind) that are stored in one row.
SWEPT_ROWS = 4  # For each row that a checkpoint adds, it looks at so many older rows.
UNKNOWN = ""
# A client's name, or (name, user id, rights) if there are users. Before protocol 8, the rights are missing.
type Submitter = str | tuple[str, int] | tuple[str, int, str]


class Origin(NamedTuple):
    """Who submitted a message, and its task and resource needs. `kind` has the format of `JobKind.text`."""

    submitter: Submitter
    kind: str | None

    @property
    def task(self) -> str | None:
        """The name of the task, or None if the jobs have no task or it is unknown."""
        return kind_of(self.kind).task


def submitter_of(name: str, user: int, rights: str = "") -> Submitter:
    """Build the submitter value for a client. `user` is 0 for a node or if there are no users."""
    if rights:
        return name[:NAME_MAX], user, rights
    return (name[:NAME_MAX], user) if user else name


def name_of(submitter: Submitter) -> str:
    """Return the name that the submitting client gave itself."""
    return submitter if isinstance(submitter, str) else submitter[0]


def user_of(submitter: Submitter) -> int:
    """Return the submitter's user id, or 0 for a node or if there were no users."""
    return 0 if isinstance(submitter, str) else submitter[1]


def rights_of(submitter: Submitter) -> str:
    """Return the recorded rights of the submitter's key, or "" if there are none."""
    return submitter[2] if isinstance(submitter, tuple) and len(submitter) == 3 else ""


class Submitters:
    """Records who submitted each message of one queue or topic, and its job kind (task and resource needs).

    Consecutive messages with the same submitter and kind are stored as one *run*. `latest` is the submitter and kind of
    the last message. After a restart it is None until the next message arrives.
    """

    __slots__ = ("_cached_row", "_firsts", "_origins", "_prefix", "_row_starts", "_store", "_sweep_offset", "latest")

    def __init__(self, queue_id: int, store: RowStore) -> None:
        # The submitter and job kind of the newest message. The kind is never a tuple with one item per message.
        self.latest: tuple[Submitter, JobKinds] | None = None
        # The offsets at which the submitter or job kind has changed since the last checkpoint, in ascending order.
        self._firsts: list[int] = []
        self._origins: list[Origin] = []  # The submitter and job kind that apply from each offset in `_firsts` on.
        self._prefix = SUBMITTERS + queue_id.to_bytes(4, "big")
        self._store = store
        # The first offset that each row on disk covers, or None if not loaded yet.
        self._row_starts: list[int] | None = None
        self._sweep_offset = 0  # The next sweep starts with the first row after this offset.
        # The row that was last read from disk, as (its first offset, offsets at which the origin changes, origins).
        self._cached_row: tuple[int, list[int], list[Origin]] = (-1, [], [])

    def begin_run(self, first: int, submitter: Submitter, kinds: JobKinds) -> None:
        """Record the submitter and job kinds of the new messages from offset `first` on.

        Call this if they differ from the previous message's (`latest`).
        """
        truncated = submitter[:NAME_MAX] if isinstance(submitter, str) else submitter
        # `kinds` is a tuple with one kind per message, or a single kind for all. Start a run wherever the kind changes.
        for kind, run in groupby(kinds if isinstance(kinds, tuple) and kinds else (kinds,)):
            self._firsts.append(first)
            # An unknown job kind arrives as an empty tuple, and is stored as None.
            self._origins.append(Origin(truncated, kind if isinstance(kind, str) else None))
            self.latest = submitter, kind
            first += sum(1 for _ in run)

    def users(self, first: int, end: int) -> Iterator[tuple[int, int, int]]:
        """Yield (first, end, user id) for each part of the messages [first, end) with one submitter and task."""
        while first < end:
            (submitter, _), stop = self.run_at(first)
            stop = min(stop or end, end)
            yield first, stop, user_of(submitter)
            first = stop

    def run_at(self, offset: int) -> tuple[Origin, int | None]:
        """Return the submitter and job kind of the message at `offset`, and an offset up to which they stay the same.

        The returned offset is None if they stay the same up to the end of the queue.
        """
        firsts = self._firsts
        origins = self._origins
        stop = None
        if not firsts or offset < firsts[0]:  # The run is on disk. It ends at the next row or the runs in memory.
            stop = firsts[0] if firsts else None
            firsts, origins = self._read_runs(offset)
            row_starts = self._load_row_starts()
            if (row_index := bisect_right(row_starts, offset)) < len(row_starts):
                stop = row_starts[row_index]

        index = bisect_right(firsts, offset)
        origin = origins[index - 1] if index else UNKNOWN_ORIGIN
        return origin, firsts[index] if index < len(firsts) else stop

    def start_of_run(self, offset: int) -> int:
        """Return an offset from which the submitter and job kind stay the same up to the message at `offset`."""
        firsts = self._firsts if self._firsts and offset >= self._firsts[0] else self._read_runs(offset)[0]
        index = bisect_right(firsts, offset)
        return firsts[index - 1] if index else 0

    def _read_runs(self, offset: int) -> tuple[list[int], list[Origin]]:
        """Return the first offset and the origin of each run in the row on disk that covers `offset`.

        Both lists are empty if no row covers it. The last row that was read is cached.
        """
        row_starts = self._load_row_starts()
        index = bisect_right(row_starts, offset)
        if not index:
            return [], []

        first = row_starts[index - 1]
        if self._cached_row[0] != first:
            raw = self._store.disk.row("cells", self._key(first))
            assert raw is not None, (self._prefix, first)
            # A row has the distances between the starts of its runs, each run's index into the distinct origins, and
            # those origins.
            deltas, numbers, packed = msgpack.unpackb(raw)
            origins = [_unpack_origin(item) for item in packed]
            self._cached_row = first, list(accumulate(deltas, initial=first)), [origins[number] for number in numbers]
        return self._cached_row[1:]

    def _load_row_starts(self) -> list[int]:
        if self._row_starts is None:
            self._row_starts = [int.from_bytes(key, "big") for key, _ in read_cells(self._store, self._prefix)]
        return self._row_starts

    def _key(self, first: int) -> bytes:
        return self._prefix + first.to_bytes(8, "big")

    # -- disk ---------------------------------------------------------------------------------------------------------

    def save(self, first_known: Callable[[], int], is_forgotten: Callable[[int, int], bool] | None = None) -> None:
        """Add the new submitter records to the checkpoint, and delete those below the offset `first_known()`.

        `is_forgotten(first, end)` returns whether nothing is known about these messages any more. If it is given, also
        delete a few of the later records for which it is true.
        """
        row_starts = self._load_row_starts()
        write = self._store.write
        # Replace some of the forgotten rows with gaps: SWEPT_ROWS rows are checked for each row that is about to be
        # added.
        if is_forgotten is not None and len(row_starts) > 2:
            self._sweep(is_forgotten, SWEPT_ROWS * (1 + len(self._firsts) // RUNS_MAX))

        # Write each row as the distances between the starts of its runs, each run's index into the distinct origins,
        # and those origins.
        for index in range(0, len(self._firsts), RUNS_MAX):
            firsts = self._firsts[index : index + RUNS_MAX]
            origins = self._origins[index : index + RUNS_MAX]
            numbers = {origin: number for number, origin in enumerate(dict.fromkeys(origins))}
            deltas = [second - first for first, second in pairwise(firsts)]
            packed = deltas, [numbers[origin] for origin in origins], [_pack_origin(origin) for origin in numbers]
            write("cells", self._key(firsts[0]), msgpack.packb(packed))
            row_starts.append(firsts[0])
        self._firsts = []
        self._origins = []

        # Delete the oldest rows, whose messages are all gone.
        if len(row_starts) > 1:
            # Keep the row that covers the offset `first_known()`.
            obsolete_count = max(0, bisect_right(row_starts, first_known()) - 1)
            for first in row_starts[:obsolete_count]:
                write("cells", self._key(first), None)
            del row_starts[:obsolete_count]

    def _sweep(self, is_forgotten: Callable[[int, int], bool], count: int) -> None:
        """Check the next `count` rows on disk, and replace those whose messages are all forgotten with gaps.

        The first row is skipped because `save` deletes it, and the last row because it has no end yet.
        """
        row_starts = self._load_row_starts()
        write = self._store.write
        index = max(1, bisect_right(row_starts, self._sweep_offset))
        # Note whether the previous row is a gap already, which means that its only origin is the unknown one.
        follows_gap = index < len(row_starts) and self._read_runs(row_starts[index - 1])[1] == [UNKNOWN_ORIGIN]

        for _ in range(min(count, len(row_starts) - 1 - index)):
            is_gap = is_forgotten(row_starts[index], row_starts[index + 1])
            if is_gap and follows_gap:  # Delete the row, so that the previous gap covers its messages too.
                write("cells", self._key(row_starts.pop(index)), None)
                continue
            if is_gap:
                write("cells", self._key(row_starts[index]), GAP)
            index = index + 1
            follows_gap = is_gap

        # Continue here next time, or start again at the beginning. The cached row may have changed.
        self._sweep_offset = row_starts[index - 1] if index < len(row_starts) - 1 else 0
        self._cached_row = (-1, [], [])

    def clear(self) -> None:
        """Delete all submitter records, because the queue has no message or outcome left."""
        for first in self._load_row_starts():
            self._store.write("cells", self._key(first), None)
        self.latest = None
        self._firsts = []
        self._origins = []
        self._row_starts = []


UNKNOWN_ORIGIN = Origin(UNKNOWN, None)
GAP = msgpack.packb(([], [0], [UNKNOWN]))


def _pack_origin(origin: Origin) -> Any:
    """Pack an `Origin` as [name, user, job kind], followed by the rights if they are recorded.

    Without a job kind and rights, pack just the submitter, as earlier releases did.
    """
    submitter, kind = origin
    if rights := rights_of(submitter):
        return name_of(submitter), user_of(submitter), kind, rights
    if kind is None:
        return submitter
    return (submitter, 0, kind) if isinstance(submitter, str) else (*submitter, kind)


def _unpack_origin(stored: Any) -> Origin:
    if isinstance(stored, str):
        return Origin(stored, None)
    name, user, *optional = stored
    return Origin(submitter_of(name, user, *optional[1:]), optional[0] if optional else None)
