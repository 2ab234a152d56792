"""An index of the kinds of jobs in a queue, which lets a pull ask for certain kinds only.

A *kind* is a task together with the resources that its jobs need (`protocol/job_needs.py`). Its name here is
`JobKind.text`, which is usually just the task name. Almost always, all messages of a queue have the same kind. Then
`names` has that one name, and nothing else is stored.

Once a second kind arrives, each kind gets a *number*, which is its index in `names`, and `blocks` stores that number in
one byte per message. Earlier messages have the number 0, as does every message without a block.

The index does not say whether a message is ready. The numbers of finished messages are kept until their whole block has
finished. `names` is reset when all messages of the queue have finished.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from functools import lru_cache
from typing import Final, NamedTuple

from ...common.errors import InvalidArgument
from ...peers.commands import JobKinds
from ...protocol.job_needs import Room, is_large, kind_of, with_round_memory
from ..rows.cells import JOB_KINDS, PersistentMap
from ..rows.row_store import RowStore
from .ranges import RangeSet

# The most kinds of job (task and resource needs) among a queue's unfinished jobs. Each kind's number must fit into a
# byte.
KINDS_MAX: Final = 240
USER_KINDS_MAX: Final = 180  # The most kinds of job (task and resource needs) that one user may add to a queue.
FIRST_KINDS_MAX: Final = 64, 48  # KINDS_MAX and USER_KINDS_MAX for a cluster that still uses protocol 1.
# Programs often compute a job's memory requirement from its input size, which creates many kinds of job (task and
# resource needs). So a new job's memory is rounded up if the queue has many kinds already. Each pair is (number of
# kinds above which to round, rounding steps between two powers of 2).
ROUNDING_STEPS: Final = ((100, 16), (130, 4), (155, 1))
NUMBERS_MAX: Final = 1_000  # The most results of `numbers_of` that are cached.
BLOCK_BITS: Final = 12  # The index stores the job kinds of 2**12 = 4096 consecutive messages in one block.
BLOCK: Final = 1 << BLOCK_BITS
UNKNOWN: Final = ()  # The job kind of messages whose task and resource needs are not known. Every pull accepts them.

# The numbers of some job kinds (indexes into `KindIndex.names`), in ascending order.
type Numbers = Sequence[int]
type Ranges = Iterable[tuple[int, int]]  # Half-open ranges of offsets.


class JobFilter(NamedTuple):
    """A filter for the jobs that a pull accepts.

    `tasks` lists the accepted tasks, where a None item stands for jobs without a task. `room` gives the resources that
    a job must fit into. A field that is None does not filter. `takes_large` is false for a consumer that cannot
    read a body without an inline form.
    """

    tasks: frozenset[str | None] | None = None
    room: Room | None = None
    takes_large: bool = True

    def accepts(self, name: JobKinds) -> bool:
        """Return whether the pull accepts jobs with the task and resource needs that `name` encodes."""
        if isinstance(name, tuple):  # A tuple is always UNKNOWN here, which every pull accepts.
            return True
        if not self.takes_large and is_large(name):
            return False
        kind = kind_of(name)
        return (self.tasks is None or kind.task in self.tasks) and (self.room is None or kind.fits(self.room))


ALL: Final = JobFilter()


class KindIndex:
    """Records which kind of job (task and resource needs) each message of a group is.

    A topic has no jobs, so all of its messages are UNKNOWN. `users` holds, for each kind in `names`, the id of the
    first user who submitted it, or 0 if there are no users.
    """

    __slots__ = ("_numbers", "blocks", "names", "searched", "unfinished", "users")

    def __init__(self, store: RowStore, queue_id: int) -> None:
        self.names: list[JobKinds] = [UNKNOWN]  # The job kinds. A kind's index in this list is its number.
        self.users = [0]  # The id of the user who added each kind.
        # The number of each message's job kind, one byte per message, in blocks keyed by offset >> BLOCK_BITS.
        self.blocks: PersistentMap[bytearray] = PersistentMap(
            store, JOB_KINDS + queue_id.to_bytes(4, "big"), 1, bytearray
        )
        # For each set of job kinds that a pull asked for, the offset below which no undelivered job of those kinds is
        # left.
        self.searched: dict[Numbers, int] = {}
        # A cache for `numbers_of`, which is cleared when `names` changes.
        self._numbers: dict[JobFilter, tuple[int, ...] | None] = {}
        # The number of unfinished jobs of each kind, keyed by index into `names`, or None if not computed yet.
        self.unfinished: Counter[int] | None = None

    # -- job kinds and their numbers ---------------------------------------------------------------------------------

    @property
    def numbers(self) -> Numbers:
        """The numbers of all job kinds in the queue, which are their indexes in `names`."""
        return range(len(self.names))

    def numbers_of(self, job_filter: JobFilter) -> tuple[int, ...] | None:
        """Return the indexes in `names` of the job kinds that a pull accepts, or None if it accepts them all."""
        if job_filter is ALL:
            return None
        if job_filter in self._numbers:
            return self._numbers[job_filter]
        if len(self._numbers) >= NUMBERS_MAX:
            self._numbers.clear()
        accepted = tuple([number for number, name in enumerate(self.names) if job_filter.accepts(name)])
        self._numbers[job_filter] = numbers = None if len(accepted) == len(self.names) else accepted
        return numbers

    def round_memory(self, kinds: JobKinds) -> JobKinds:
        """Return a batch's job kinds, with their memory needs rounded up if the queue already has many kinds.

        Rounding makes similar jobs share a kind. The primary puts the result into the command that it logs.
        """
        existing = {*self.names}
        # Map each new kind to its rounded form. Round more and more coarsely until few enough kinds result.
        replacements = {name: name for name in _as_sequence(kinds) if name not in existing}
        for kinds_limit, steps in ROUNDING_STEPS:
            if len(existing) + len({*replacements.values()} - existing) <= kinds_limit:
                break
            replacements = {
                name: name if isinstance(name, tuple) else with_round_memory(name, steps) for name in replacements
            }

        # A non-empty tuple has one kind per message. Anything else is a single kind for the whole batch.
        if isinstance(kinds, tuple) and kinds:
            return tuple([replacements.get(name, name) for name in kinds])  # type: ignore[misc]  # no kind of a batch is a tuple
        return replacements.get(kinds, kinds)

    def check_room(self, kinds: JobKinds, unfinished: Ranges, user: int, protocol: int) -> None:
        """Raise InvalidArgument if new jobs would exceed the number of job kinds allowed per queue or per user.

        `unfinished` gives the offset ranges of the queue's unfinished jobs.
        """
        queue_max, user_max = kinds_max(protocol)
        batch_kinds = {*_as_sequence(kinds)}
        # `new_count` is the number of kinds that the queue lacks, and `user_count` the number that this user has added.
        new_count = len(batch_kinds.difference(self.names))
        user_count = self.users.count(user) if user else 0
        if not new_count or (len(self.names) + new_count <= queue_max and user_count + new_count <= user_max):
            return

        # A limit seems to be exceeded. But kinds without unfinished jobs can be replaced, so count again without them.
        unused = self._find_unused(unfinished, batch_kinds)
        used = len(self.names) - len(unused)
        if used + new_count > queue_max:
            raise InvalidArgument(
                f"the queue has jobs of {used} kinds, and these would add {new_count} more",
                f"a queue takes jobs of {queue_max} kinds at a time, counting each mix of task, needs and time limit: "
                "use another queue, or wait until some are done",
            )

        user_count -= [self.users[number] for number in unused].count(user)
        if user and user_count + new_count > user_max:
            raise InvalidArgument(
                f"the queue has jobs of {user_count} kinds that you have added, and these would add {new_count} more",
                f"a queue takes jobs of {queue_max} kinds at a time, counting each mix of task, needs and time limit, "
                f"and one user may add {user_max}: use another queue, or wait until some are done",
            )

    def _find_unused(self, unfinished: Ranges, new_kinds: AbstractSet[JobKinds]) -> list[int]:
        """Return the indexes in `names` of the job kinds that no unfinished job and no new job (`new_kinds`) has."""
        used: set[int] = set()
        for first, end in unfinished:
            for start in range(first & -BLOCK, end, BLOCK):
                block = self.blocks.values.get((start >> BLOCK_BITS,))
                used.update((0,) if block is None else block[max(0, first - start) : end - start])
        return [number for number in self.numbers if number not in used and self.names[number] not in new_kinds]

    def _assign_numbers(
        self, batch_kinds: Sequence[JobKinds], unfinished: Ranges, user: int, queue_max: int
    ) -> dict[JobKinds, int]:
        """Map each of `batch_kinds` to its index in `names`, adding the kinds that are new on behalf of `user`."""
        new_kinds = [name for name in dict.fromkeys(batch_kinds) if name not in self.names]
        if new_kinds:
            self._numbers.clear()

        unused = self._find_unused(unfinished, {*batch_kinds}) if len(self.names) + len(new_kinds) > queue_max else []
        # Reuse the number of a kind that has no unfinished job, or else take a new number. If the queue has no number
        # left, the new kind counts as UNKNOWN.
        for name in new_kinds:
            if unused:
                number = unused.pop()
                self.names[number] = name
                self.users[number] = user
            elif len(self.names) < queue_max:
                self.names.append(name)
                self.users.append(user)
            elif UNKNOWN not in self.names:
                self.names.append(UNKNOWN)
                self.users.append(0)
        return {name: self.names.index(name if name in self.names else UNKNOWN) for name in {*batch_kinds}}

    # -- messages ----------------------------------------------------------------------------------------------------

    def begin(self, kinds: JobKinds, user: int) -> None:
        """Reset the index after all messages have finished.

        `kinds` gives the task and resource needs of the next messages.
        """
        self._numbers.clear()
        self.unfinished = None
        self.names = [_as_sequence(kinds)[0]]
        self.users = [user]
        self.blocks.clear()

    def append(self, first: int, count: int, kinds: JobKinds, unfinished: Ranges, user: int, protocol: int) -> None:
        """Record the job kinds (task and resource needs) of `count` new messages from offset `first` on.

        `unfinished` gives the offset ranges of the earlier jobs that have not finished.
        """
        batch_kinds = _as_sequence(kinds)
        # `kinds_max(...)[0]` is the limit per queue.
        number_by_kind = self._assign_numbers(batch_kinds, unfinished, user, kinds_max(protocol)[0])
        # Build one byte per message. A single kind applies to the whole batch.
        numbers = (
            bytes([number_by_kind[name] for name in batch_kinds])
            if len(batch_kinds) > 1
            else bytes([number_by_kind[batch_kinds[0]]]) * count
        )
        # A message without a block has the number 0, so zeros need not be stored.
        if any(number_by_kind.values()):
            for index in range(0, count, BLOCK):
                self._write(first + index, numbers[index : index + BLOCK])
        if self.unfinished is not None:
            self.unfinished.update(numbers)

    def _write(self, first: int, numbers: bytes) -> None:
        """Store the job kind numbers of at most BLOCK messages from offset `first` on."""
        position = first & BLOCK - 1  # The position of `first` within its block.
        # Fill the rest of that block, and put the remaining numbers at the start of the next block.
        for key, start, chunk in (
            (first >> BLOCK_BITS, position, numbers[: BLOCK - position]),
            ((first >> BLOCK_BITS) + 1, 0, numbers[BLOCK - position :]),
        ):
            if chunk.strip(b"\0"):  # Zeros need not be stored, because 0 is the default.
                block = self.blocks.values.get((key,)) or bytearray(BLOCK)
                block[start : start + len(chunk)] = chunk
                self.blocks.put((key,), block)

    def number_at(self, offset: int) -> int:
        """Return the index in `names` of the job kind of the unfinished message at `offset`."""
        block = self.blocks.values.get((offset >> BLOCK_BITS,))
        return 0 if block is None else block[offset & BLOCK - 1]

    def between(self, first: int, end: int) -> JobKinds:
        """Return the task and resource needs of the messages [first, end), in the format of `AppendMessages.kinds`."""
        if len(self.names) == 1:
            return self.names[0]
        names = [self.names[self.number_at(offset)] for offset in range(first, end)]
        return names[0] if names.count(names[0]) == len(names) else tuple(names)  # type: ignore[arg-type]  # UNKNOWN may be among them

    def count(self, ranges: Ranges) -> dict[int, int]:
        """Count the unfinished messages in these offset ranges by job kind.

        The result is keyed by index into `names`.
        """
        blocks = self.blocks.values
        if not blocks:
            return {0: sum([end - first for first, end in ranges])}

        # Collect the kind number of each message, block by block. A missing block stands for zeros.
        numbers = bytearray()
        for first, end in ranges:
            while first < end:
                position = first & BLOCK - 1  # The position of `first` within its block.
                stop = min(end, (first & -BLOCK) + BLOCK)  # `first & -BLOCK` is the block's first offset.
                block = blocks.get((first >> BLOCK_BITS,))
                numbers += bytes(stop - first) if block is None else block[position : position + stop - first]
                first = stop

        counts: dict[int, int] = {}
        # There are few job kinds, so one `replace` pass per kind is faster than a Python loop over the messages.
        # Count the kind of the first remaining message by removing all of its bytes.
        while numbers:
            remaining = numbers.replace(numbers[:1], b"")
            counts[numbers[0]] = len(numbers) - len(remaining)
            numbers = remaining
        return counts

    def within(self, first: int, end: int, numbers: Numbers) -> Iterator[tuple[int, int]]:
        """Yield the subranges of [first, end) whose messages have one of the job kinds in `numbers`.

        A range that crosses a multiple of BLOCK is split there.
        """
        blocks = self.blocks.values
        pattern = _pattern(tuple(numbers))
        while first < end:
            # `first & -BLOCK` rounds down to a multiple of BLOCK. `pattern` matches adjacent bytes that are in
            # `numbers`.
            block_start = first & -BLOCK
            stop = min(end, block_start + BLOCK)
            block = blocks.get((first >> BLOCK_BITS,))
            if block is None:  # Without a block, all messages have the number 0.
                if 0 in numbers:
                    yield first, stop
            else:
                for match in pattern.finditer(block, first - block_start, stop - block_start):
                    yield block_start + match.start(), block_start + match.end()
            first = stop

    def drop_below(self, floor: int, next_offset: int) -> None:
        """Forget the job kinds of the messages below `floor`, which have all finished.

        Only whole blocks are dropped.
        """
        if floor == next_offset:
            self.blocks.clear()
        while (key := next(iter(self.blocks.values), None)) is not None and (key[0] + 1) << BLOCK_BITS <= floor:
            self.blocks.pop(key)

    def drop_between(self, first: int, end: int, ended: RangeSet) -> None:
        """Drop the index blocks that have no unfinished message left after [first, end) finished out of order."""
        if self.blocks.values:
            for key in range(first >> BLOCK_BITS, (end - 1 >> BLOCK_BITS) + 1):
                if (key,) in self.blocks.values and (ended.end_at(key << BLOCK_BITS) or 0) >= (key + 1) << BLOCK_BITS:
                    self.blocks.pop((key,))


def kinds_max(protocol: int) -> tuple[int, int]:
    """Return how many kinds of job (task and resource needs) `protocol` allows per queue and per user."""
    return FIRST_KINDS_MAX if protocol < 2 else (KINDS_MAX, USER_KINDS_MAX)


def _as_sequence(kinds: JobKinds) -> Sequence[JobKinds]:
    """Return a batch's job kinds as a sequence, with either one item per message or a single item for all messages."""
    return kinds if isinstance(kinds, tuple) and kinds else (kinds,)


@lru_cache(maxsize=1_000)
def _pattern(numbers: tuple[int, ...]) -> re.Pattern[bytes]:
    """Return a regular expression that matches a run of bytes with these values."""
    return re.compile(b"[%b]+" % re.escape(bytes(numbers)) if numbers else b"(?!)")  # `(?!)` never matches.
