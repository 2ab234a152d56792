"""The `overview` request, which gives monitoring tools the statistics of all queues and topics.

A client polls repeatedly, and gets a short row for each queue whose statistics have changed. So the client has its own
copy, which it can sort, filter and sum. This costs other clients nothing: commands already record which queues they
touch, for the next checkpoint, and this module examines those queues only when a client asks. Nothing is kept once
clients stop asking.

One request examines a limited number of queues. The first reply of a refresh contains `until`, a position in the list
of queues to examine, and the client repeats its request until that position is reached. Queues that are touched in the
meantime belong to the next refresh, so a refresh finishes even if all queues are busy.

Each node keeps this state separately. A client that switches nodes, or whose rights have changed, starts from scratch.
"""

from collections import deque
from collections.abc import Iterable
from random import Random
from typing import Any, Final, NamedTuple

from ...common.errors import InvalidArgument, shown
from ...protocol.access import SEE
from ..state.access import Caller
from ..state.queue_info import Figures, figures_of, read_stored_figures
from ..state.state import State
from .proposals import Args

# The cached queue statistics are dropped after this long without an `overview` request. Some tools poll only once a
# minute.
FORGET_MS: Final = 150_000
# The most work that one `overview` request may do, in the units of `State.work`. This is about 2 ms.
REFRESH_WORK: Final = 1_024
QUEUE_WORK: Final = 2
# The estimated cost of reading the statistics of a queue that is not loaded, in the units of `State.work`.
STORED_WORK: Final = 8
# The most deleted queues that are remembered so that polling clients can be told about the deletion.
DELETED_MAX: Final = 1_000


class _Row(NamedTuple):
    """The statistics of one queue.

    `version` comes from a counter that increases whenever any row changes. For a deleted queue, `figures` holds only
    its name.
    """

    version: int
    figures: Figures


class Overview:
    """Caches the statistics of all queues on this node, so that clients can ask for just the changes.

    `random` generates an id that is part of each cursor, so that a cursor from another node is recognized.
    """

    def __init__(self, state: State, random: Random) -> None:
        self._state = state
        self._random = random
        self._last_request_ms = 0
        self._reset()

    def _reset(self) -> None:
        """Drop the cached statistics, and stop recording which queues are touched."""
        self._state.unseen_queues = None
        self._cache_id = ""  # A random id, by which cursors from another cache are recognized.
        # The cached statistics, keyed by queue id and ordered by when they last changed.
        self._rows: dict[int, _Row] = {}
        self._version = 0  # The version of the most recently changed row.
        self._deleted_count = 0  # The number of rows for deleted queues.
        # The version up to which deleted queues have been forgotten. A client with an older cursor must start from
        # scratch.
        self._floor = 0
        self._to_examine: deque[int] = deque()  # The ids of the queues that may have changed.
        self._listed: set[int] = set()  # The contents of `_to_examine`, as a set.
        self._examined_count = 0  # The number of ids taken from `_to_examine` so far.
        # For each queue id, when its next delayed message becomes due, which changes its statistics without any
        # command.
        self._due_ms: dict[int, int] = {}
        self._clock_offset_ms = 0  # The wall clock's offset from log time at the last refresh.

    def forget_old(self, now_ms: int) -> None:
        """Drop the cached statistics if no client has asked for them for FORGET_MS."""
        if self._state.unseen_queues is not None and now_ms - self._last_request_ms > FORGET_MS:
            self._reset()

    def build_reply(self, args: Args, now_ms: int, caller: Caller | None) -> dict[str, Any]:
        """Return the statistics of the queues that have changed since the cursor `after`, oldest change first.

        `caller` is None if there are no users.
        """
        state = self._state
        if state.unseen_queues is None:  # This is the first request, or the state has been reloaded.
            self._reset()
            self._cache_id = f"{self._random.getrandbits(64):x}"
            state.unseen_queues = set(state.queues.ids())
        self._last_request_ms = now_ms

        # The cursor includes the caller's rights, so that a client starts from scratch when they change.
        cache_id = self._cache_id if caller is None else f"{self._cache_id}-{caller.fingerprint()}"
        # `client_version` is 0 if the client has to start from scratch. `until` is the number of examined queues at
        # which the client's current refresh is complete.
        client_version = self._version_of(args["after"], cache_id)
        until = args["until"] if client_version else 0
        # Start a new refresh, unless the client continues one with a valid `until`.
        if not 0 < until <= self._examined_count + len(self._to_examine):
            until = self._begin_refresh(now_ms)
        self._examine_until(until, now_ms)

        changed = self._list_changes_after(client_version)
        page = changed[: args["limit"]]
        is_last_page = len(page) == len(changed)
        # A row's `figures` start with the queue's name. `reset` tells the client to discard its copy.
        return {
            "items": [row.figures for row in page if caller is None or SEE in caller.on(row.figures[0])],
            "next": f"{cache_id}.{self._version if is_last_page else page[-1].version}",
            "until": until,
            "more": not is_last_page or self._examined_count < until,
            "reset": not client_version,
            "now_ms": state.clock.at(now_ms),
        }

    def _version_of(self, after: str, cache_id: str) -> int:
        """Return the version up to which the client with cursor `after` is up to date, or 0 if it must start over."""
        cursor_cache_id, dot, version = after.rpartition(".")
        if after and not (dot and version.isdecimal()):
            raise InvalidArgument(f"after is {shown(after)}", "give `next` of the answer before, or leave it out")
        return int(version) if cursor_cache_id == cache_id and self._floor <= int(version) <= self._version else 0

    def _list_changes_after(self, version: int) -> list[_Row]:
        rows = []
        for row in reversed(self._rows.values()):
            if row.version <= version:
                break
            rows.append(row)
        self._state.work += len(rows) >> 3
        rows.reverse()
        return rows

    # -- refreshing rows ---------------------------------------------------------------------------------------------

    def _begin_refresh(self, now_ms: int) -> int:
        """Schedule the queues that may have changed for examination.

        Returns the value that the counter `_examined_count` will have once all of them have been examined.
        """
        state = self._state
        state.distribute_touched()
        touched = state.unseen_queues
        state.unseen_queues = set()
        self._schedule(touched or ())
        self._schedule([id for id, due_ms in self._due_ms.items() if due_ms <= now_ms])

        # A clock change affects messages that wait for a wall-clock time.
        if state.clock.offset_ms != self._clock_offset_ms:
            self._clock_offset_ms = state.clock.offset_ms
            self._schedule(self._rows)
        state.work += len(self._due_ms) >> 5
        return self._examined_count + len(self._to_examine)

    def _schedule(self, ids: Iterable[int]) -> None:
        new_ids = [id for id in ids if id not in self._listed]
        self._to_examine += new_ids
        self._listed.update(new_ids)

    def _examine_until(self, until: int, now_ms: int) -> None:
        work = 0
        while self._examined_count < until and work < REFRESH_WORK:
            queue_id = self._to_examine.popleft()
            self._listed.remove(queue_id)
            self._examined_count += 1
            work += self._examine_queue(queue_id, now_ms)
        self._state.work += work

    def _examine_queue(self, queue_id: int, now_ms: int) -> int:
        """Update the cached statistics of one queue, and return the cost in the units of `State.work`."""
        self._due_ms.pop(queue_id, None)
        queues = self._state.queues
        if queue_id in queues.idle:  # The queue exists only on disk, and is not loaded for this.
            self._update_row(queue_id, read_stored_figures(self._state, queue_id))
            return STORED_WORK

        queue = queues.loaded.get(queue_id)
        if queue is None or queue.deleted:
            return self._remove(queue_id, now_ms)

        self._update_row(queue_id, figures_of(queue, now_ms))
        # Remember when the next delayed message becomes due, because that changes the statistics.
        for pending in [group.pending for group in queue.groups.values() if group.pending.total]:
            if pending.delayed and (due_ms := pending.next_due_ms(now_ms)) is not None:
                self._due_ms[queue_id] = min(due_ms, self._due_ms.get(queue_id, due_ms))
        return QUEUE_WORK + len(queue.groups) - 1  # Each group after the first costs one more unit.

    def _update_row(self, queue_id: int, figures: Figures) -> None:
        if queue_id not in self._rows or self._rows[queue_id].figures != figures:
            self._rows.pop(queue_id, None)  # Reinserting moves the row to the end.
            self._version += 1
            self._rows[queue_id] = _Row(self._version, figures)

    def _remove(self, queue_id: int, now_ms: int) -> int:
        """Mark a queue as deleted in the cached statistics, and return the cost in the units of `State.work`."""
        row = self._rows.get(queue_id)
        if row is None or len(row.figures) == 1:  # A row with only a name is marked as deleted already.
            return 1

        name = row.figures[0]
        self._update_row(queue_id, (name,))
        self._deleted_count += 1
        if self._deleted_count > DELETED_MAX:
            self._forget_deleted()

        successor = self._state.queues.named.get(name)
        # A new queue has the same name. Report it after the deletion, or clients would remove the new queue from their
        # copy.
        if successor is not None:
            self._rows.pop(successor.id, None)
            return self._examine_queue(successor.id, now_ms)
        return 1

    def _forget_deleted(self) -> None:
        deleted_ids = [queue_id for queue_id, row in self._rows.items() if len(row.figures) == 1]
        for queue_id in deleted_ids[: len(deleted_ids) // 2]:
            self._floor = self._rows.pop(queue_id).version
        self._deleted_count -= len(deleted_ids) // 2
