"""Pending messages against a plain dict: what is there, in which order it is delivered, and what a checkpoint
writes."""

from random import Random

import pytest

from penstock.broker.queues.kind_index import KindIndex
from penstock.broker.queues.message_ranges import AWAITING_PARENTS, BLOCKED, NEVER, READY, PendingRange
from penstock.broker.queues.pending import STALE_MAX, PendingMessages
from penstock.broker.queues.pending_chunks import PendingChunks
from penstock.broker.queues.timer_queue import SEARCHED_MAX, TimerQueue
from penstock.broker.queues.wall_clock import WallClock
from penstock.broker.rows.row_store import RowStore
from penstock.embedded.memory_disk import MemoryDisk

ONE_TASK = (0,)


class Pending(PendingMessages):
    """The pending messages of a group whose queue has nothing else."""

    def __init__(self, disk: MemoryDisk | None = None) -> None:
        self.store = RowStore(disk or MemoryDisk())
        super().__init__(WallClock(), KindIndex(self.store, 1), PendingChunks(self.store, 1, 0))

    def take_changes(self) -> dict[bytes, bytes | None]:
        """The cells that the next checkpoint writes."""
        return self.store.take()["cells"]


def random_ranges(dice: Random, count: int) -> list[PendingRange]:
    """Ranges that do not overlap, some of them over the border of a chunk."""
    items, first = [], 0
    for _ in range(count):
        first += dice.choice([0, 0, 1, 700])
        end = first + dice.choice([1, 1, 3, 900])
        due_ms = dice.choice([READY, READY, AWAITING_PARENTS, BLOCKED, dice.randrange(1, 5_000)])
        expires_ms = dice.choice([0, 0, dice.randrange(1, 5_000)])
        items.append(
            PendingRange(
                first, end, dice.randrange(3), dice.randrange(3), dice.choice([0, 0, 5, 9]), due_ms, expires_ms
            )
        )
        first = end
    return items


def by_offset(items: list[PendingRange]) -> dict[int, tuple[int, ...]]:
    return {offset: tuple(item[2:]) for item in items for offset in range(item.first, item.end)}


def filled(items: list[PendingRange], dice: Random) -> Pending:
    pending = Pending()
    for item in dice.sample(items, len(items)):
        pending.put(item)
    return pending


def written(pending: Pending, disk: MemoryDisk) -> MemoryDisk:
    """Write the changes to a disk."""
    cells = disk.tables["cells"]
    for key, value in pending.take_changes().items():
        if value is None:
            cells.pop(key, None)
        else:
            cells[key] = value
    disk._sorted.clear()
    return disk


def restored(disk: MemoryDisk) -> Pending:
    pending = Pending(disk)
    pending.restore()
    return pending


def counts(pending: PendingMessages, now_ms: int) -> tuple[int, ...]:
    return (
        pending.total,
        pending.ready,
        pending.awaiting_parents,
        pending.blocked,
        pending.delayed,
        pending.due_count(now_ms),
    )


@pytest.mark.long_except("11")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_ranges_are_found_counted_and_restored(seed: int) -> None:
    dice = Random(seed)
    items = random_ranges(dice, 40)
    pending, plain = filled(items, dice), by_offset(items)
    for offset in dice.sample(sorted(plain), len(plain) // 3):
        taken = pending.take(offset)
        assert taken is not None
        assert taken[2:] == plain.pop(offset)
        assert pending.take(offset) is None
    assert by_offset(list(pending.ranges())) == plain
    now_ms = dice.randrange(5_000)
    dues = [fields[3] for fields in plain.values()]
    delayed = [due_ms for due_ms in dues if due_ms > 0]
    due = sum(due_ms <= now_ms for due_ms in delayed)
    expected = (len(dues), dues.count(READY), dues.count(AWAITING_PARENTS), dues.count(BLOCKED), len(delayed), due)
    assert counts(pending, now_ms) == expected
    other = restored(written(pending, MemoryDisk()))
    assert other.chunks.pack() == pending.chunks.pack()
    assert counts(other, now_ms) == expected
    assert pending.take_changes() == {}, "what was written is not written again"


@pytest.mark.long_except("10")
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_many_checkpoints_together_hold_the_current_ranges(seed: int) -> None:
    dice = Random(seed)
    pending, disk = Pending(), MemoryDisk()
    for item in random_ranges(dice, 400):
        pending.put(item)
    for _ in range(40):
        items = list(pending.ranges())
        for item in dice.sample(items, min(len(items), dice.choice([1, 5, 40]))):
            match dice.randrange(6):
                case 0 if item.end - item.first > 1:
                    pending.take(dice.randrange(item.first, item.end))
                case 1:
                    pending.remove(item)
                    pending.put(item._replace(attempt=item.attempt + 1))
                case _:
                    pending.remove(item)
        if dice.randrange(15) == 0:
            pending.clear()
            for item in random_ranges(dice, 100):
                pending.put(item)
        written(pending, disk)
        other = restored(disk)
        assert other.chunks.pack() == pending.chunks.pack()
        if dice.randrange(4) == 0:  # a restart: it goes on from what it has read
            pending = other
    assert pending.take_changes() == {}


def test_a_removed_range_is_written_as_a_bit_until_little_of_the_chunk_is_left() -> None:
    pending, disk = Pending(), MemoryDisk()
    for first in range(4096):
        pending.put(PendingRange(first, first + 1, 0, 0, 0, 1_000 + first, 0))
    assert sum(map(len, written(pending, disk).tables["cells"].values())) == 4096 * 56
    pending.take(5)
    pending.take(1_030)
    changed = pending.take_changes()
    assert [len(value or b"") for value in changed.values()] == [128, 128]
    disk.tables["cells"].update({key: value for key, value in changed.items() if value is not None})
    for first in range(10, 1_020):
        pending.take(first)
    changed = pending.take_changes()
    assert [None if value is None else len(value) for value in changed.values()] == [13 * 56, None]
    for first in range(1_024, 2_048):
        pending.take(first)
    assert list(pending.take_changes().values()) == [None, None]


@pytest.mark.parametrize("seed", range(30))
def test_the_highest_priority_comes_first_and_within_it_the_oldest(seed: int) -> None:
    dice = Random(seed)
    items = [item._replace(end=item.first + 1) for item in random_ranges(dice, 60)]
    pending = filled(items, dice)
    now_ms = dice.randrange(5_000)
    ready = [item for item in items if item.due_ms == READY or 0 < item.due_ms <= now_ms]
    ready.sort(key=lambda item: (-item.priority, item.due_ms, item.first))
    assert pending.has_ready(now_ms) == bool(ready)
    given = []
    for priority in pending.priorities():
        while (item := pending.next_ready(priority, now_ms, ONE_TASK)) is not None:
            pending.remove(item)
            given.append(item)
    assert given == ready
    assert not pending.has_ready(now_ms)


@pytest.mark.parametrize("seed", range(10))
def test_expired_messages_are_found_in_the_order_of_their_end(seed: int) -> None:
    dice = Random(seed)
    items = [item._replace(end=item.first + 1) for item in random_ranges(dice, 60)]
    pending = filled(items, dice)
    found = []
    while (item := pending.next_expired(3_000)) is not None:
        pending.remove(item)
        found.append((item.expires_ms, item.first))
    assert found == sorted((item.expires_ms, item.first) for item in items if 0 < item.expires_ms <= 3_000)


def test_a_checkpoint_writes_only_changed_chunks() -> None:
    pending = Pending()
    for first in (0, 5_000, 9_000):
        pending.put(PendingRange(first, first + 1, 0, 0, 0, READY, 0))
    pending.take_changes()
    pending.take(5_000)
    pending.put(PendingRange(9_001, 9_002, 0, 0, 0, READY, 0))
    changed = pending.take_changes()
    assert [packed is None for packed in changed.values()] == [True, True, False]


def test_clearing_deletes_all_chunks_from_disk() -> None:
    pending = Pending()
    pending.put(PendingRange(0, 1, 0, 0, 0, READY, 0))
    pending.put(PendingRange(3_000, 3_001, 0, 0, 0, 77, 0))
    pending.take_changes()
    pending.clear()
    assert list(pending.take_changes().values()) == [None, None]
    assert pending.total == 0
    assert pending.next_due_ms(100) is None


def test_distant_times_come_in_order() -> None:
    dice = Random(1)
    pairs = [(dice.randrange(10**7), offset) for offset in range(2_000)]
    timers = TimerQueue()
    for pair in pairs[:1_000]:
        timers.add(*pair)
    given, now_ms = [], 0
    while len(given) < len(pairs):
        assert timers.next_ms(now_ms) == min(pairs[: 1_000 if now_ms < 5 * 10**6 else 2_000])[0] or given
        now_ms += 100_000
        while (pair := timers.first(now_ms)) is not None:
            given.append(timers.pop())
            assert pair == given[-1]
        if now_ms == 5 * 10**6:  # some of these are due long since
            for pair in pairs[1_000:]:
                timers.add(*pair)
    assert sorted(given) == sorted(pairs)
    assert given[-500:] == sorted(given[-500:])
    assert timers.next_ms(0) is None


@pytest.mark.parametrize("seed", range(10))
def test_pruning_keeps_the_valid_pairs_in_order(seed: int) -> None:
    dice = Random(seed)
    pairs = [(dice.randrange(2_000, 100_000), offset) for offset in range(500)]
    stale = set(dice.sample(pairs, 400))
    timers = TimerQueue()
    for pair in pairs:
        timers.add(*pair)
    for _ in range(100):
        timers.prune(lambda due_ms, offset: (due_ms, offset) not in stale)
    for pair in (more := [(dice.randrange(1, 100_000), offset) for offset in range(500, 600)]):
        timers.add(*pair)
    left = sorted({*pairs} - stale | {*more})
    assert timers.count == len(left)
    now_ms, given = 0, []
    while (next_ms := timers.next_ms(now_ms)) is not None:
        assert next_ms > now_ms
        assert next_ms <= left[len(given)][0], "nobody is woken late"
        now_ms = next_ms
        while timers.first(now_ms) is not None:
            given.append(timers.pop())
    assert given == left
    assert timers.count == 0


@pytest.mark.parametrize(("due", "late_ms"), [(1, 0), (10 * SEARCHED_MAX, 1_024)])
def test_the_next_due_time_is_known_although_due_messages_are_not_taken(due: int, late_ms: int) -> None:
    """Behind very many due messages it is known only to the second."""
    pending = Pending()
    for first, due_ms in enumerate([1_100] * due + [1_500, 9_000]):
        pending.put(PendingRange(first, first + 1, 0, 0, 0, due_ms, NEVER))
    woken, now_ms = [], 1_100
    while (next_ms := pending.next_due_ms(now_ms)) is not None:
        assert next_ms > now_ms
        woken.append(next_ms)
        now_ms = next_ms
    assert any(1_500 <= at_ms <= 1_500 + late_ms for at_ms in woken)
    assert 9_000 in woken
    assert len(woken) <= 3


@pytest.mark.long_except("due_ms")
@pytest.mark.slow
@pytest.mark.parametrize("field", ["due_ms", "expires_ms"])
def test_times_of_removed_messages_do_not_pile_up(field: str) -> None:
    pending = Pending()
    kept = PendingRange(10**6, 10**6 + 1, 0, 0, 0, READY, NEVER)._replace(**{field: 10**9})
    pending.put(kept)
    for offset in range(5 * STALE_MAX):
        item = PendingRange(offset, offset + 1, 0, 0, 0, READY, NEVER)._replace(**{field: 10**8 + offset})
        pending.put(item)
        pending.remove(item)
    timers = pending.expiries if field == "expires_ms" else pending._timers[0]
    assert timers.count <= STALE_MAX + 4
    next_ms = pending.next_due_ms(10**9) if field == "due_ms" else pending.next_expiry_ms(10**9)
    assert next_ms is None or next_ms > 10**9
    assert (pending.next_expired(10**9) if field == "expires_ms" else pending.next_due(0, 10**9, ONE_TASK)) == kept


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_the_first_ready_messages_are_found_without_reading_all(seed: int) -> None:
    dice = Random(seed)
    items = random_ranges(dice, 60)
    pending, now_ms = filled(items, dice), dice.randrange(5_000)
    for item in dice.sample(list(pending.ranges()), 20):  # what comes back is listed twice
        pending.remove(item)
        pending.put(item)
    there = [item for item in pending.ranges() if not 0 < item.expires_ms <= now_ms]
    ready = [item for item in there if READY <= item.due_ms <= now_ms]
    assert list(pending.ready_ranges(now_ms)) == ready
    assert list(pending.ready_ranges(now_ms, blocked=True)) == [
        item for item in there if READY <= item.due_ms <= now_ms or item.due_ms == BLOCKED
    ]
    for count in (1, 3, 1000):
        expected = []
        for lane in sorted({(item.priority, not item.failures) for item in ready}, reverse=True):
            own = [item for item in ready if (item.priority, not item.failures) == lane]
            expected += [item for item in own if item.due_ms == READY][:count]
            expected += sorted((it for it in own if it.due_ms > 0), key=lambda it: (it.due_ms, it.first))[:count]
        assert list(pending.first_ready(now_ms, count, ONE_TASK)) == expected
    assert by_offset(list(pending.ranges())) == by_offset(items), "nothing has changed"
