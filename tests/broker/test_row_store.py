"""Rows in memory and on disk together, against a dict."""

from random import Random
from typing import NamedTuple

import msgpack
import pytest

from penstock.broker.commands.state_machine import StateMachine
from penstock.broker.node import checkpoint
from penstock.broker.queues.extents import EXTENTS, Extents
from penstock.broker.queues.message_ranges import Extent
from penstock.broker.rows.row_store import NEVER_MS, RowCache, RowKind, Rows, RowStore, fields_of, number
from penstock.embedded.memory_disk import MemoryDisk


class Item(NamedTuple):
    value: int
    due_ms: int | None


ITEMS = RowKind("cells", b"k", lambda raw: Item(*fields_of(raw)), due_prefix=b"d", due_ms=lambda item: item.due_ms)
OWNER = (7).to_bytes(4, "big")


def save(store: RowStore, disk: MemoryDisk) -> None:
    made = checkpoint.take(StateMachine(disk), checkpoint.Consensus(0, 0, []))
    disk.save(made._replace(rows=store.take()))


def stored(plain: dict[bytes, Item]) -> dict[bytes, bytes]:
    """What the disk has to have: a row for each item, and one for each time."""
    rows = {b"k" + OWNER + key: msgpack.packb(item) for key, item in plain.items()}
    dues = {b"d" + OWNER + number(it.due_ms) + key: b"" for key, it in plain.items() if it.due_ms is not None}
    return rows | dues


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_rows_are_found_wherever_they_lie(seed: int) -> None:
    dice, disk = Random(seed), MemoryDisk()
    store, plain = RowStore(disk), dict[bytes, Item]()
    others = Rows(store, ITEMS, 8)  # they belong to another one, and are never to be seen
    others.put(b"5", Item(0, 1))
    rows = Rows(store, ITEMS, 7)
    for step in range(120):
        key = b"%d" % dice.randrange(30)
        before = rows.get(key)
        assert before == plain.get(key)
        match dice.randrange(10):
            case 0:
                save(store, disk)
                own = {key: packed for key, packed in disk.tables["cells"].items() if key[1:5] == OWNER}
                assert own == stored(plain)
                assert store.count == 0
            case 1 | 2 | 3 if before is not None:
                rows.remove(key, before)
                del plain[key]
            case _:
                plain[key] = Item(step, dice.choice([None, dice.randrange(20)]))
                rows.put(key, plain[key], before)
        start, end = sorted(b"%d" % dice.randrange(30) for _ in range(2))
        expected = sorted((key, item) for key, item in plain.items() if start <= key < end)
        assert list(rows.scan(start, end)) == expected
        assert list(rows.scan(start, end, is_reverse=True, limit=1)) == expected[::-1]
        assert list(rows.scan()) == sorted(plain.items())
        now_ms = dice.randrange(20)
        dues = sorted((item.due_ms, key) for key, item in plain.items() if item.due_ms is not None)
        due, next_ms = rows.find_overdue(now_ms, 100)
        assert sorted(due) == sorted(key for due_ms, key in dues if due_ms <= now_ms)
        assert due or next_ms == (dues[0][0] if dues else NEVER_MS)
        assert len(rows.find_overdue(now_ms, 2)[0]) == min(2, len(due))
        lowest = rows.lowest()
        assert lowest is not None if plain else True
        assert not plain or lowest <= min(plain)


@pytest.mark.parametrize("saves", [False, True])
def test_the_rows_of_a_deleted_owner_are_removed_in_steps(saves: bool) -> None:
    disk = MemoryDisk()
    store = RowStore(disk)
    rows = Rows(store, ITEMS, 7)
    for at in range(100):
        rows.put(number(at), Item(at, at))
        if at == 60:
            save(store, disk)
    rows.put(number(3), Item(0, 0), Item(3, 3))
    for left in (70, 40, 10, 0):
        rows.sweep(min(30, left + 30))
        assert len(list(rows.scan())) == left
        if saves:
            save(store, disk)
            assert len(disk.tables["cells"]) == 2 * left
    save(store, disk)
    assert not disk.tables["cells"]


class Batches:
    """A disk with batches of ten messages in any queue; it counts the reads."""

    def __init__(self, end: int = 1 << 60) -> None:
        self.asked = 0
        self._end = end

    def rows(self, table: str, start: bytes, end: bytes, limit: int, is_reverse: bool) -> list[tuple[bytes, bytes]]:
        assert (table, limit, is_reverse) == ("extents", 1, True)
        self.asked += 1
        queue_id, offset = int.from_bytes(end[:4], "big"), min(int.from_bytes(end[4:12], "big"), self._end - 1)
        extent = Extent(offset // 10 * 10, 10, queue_id, 0, 10, 100, 0, True)
        return [(end[:4] + number(extent.first), msgpack.packb(extent))]


def test_an_extent_is_read_once_for_all_of_its_messages_in_any_order() -> None:
    disk = Batches()
    store = RowStore(disk)  # type: ignore[arg-type]  # the other method is not called
    for offset in (25, 3, 29, 20, 9, 14, 0):
        assert Extents(1, store).at(offset).first == offset // 10 * 10
    assert disk.asked == 3
    assert [Extents(queue_id, store).at(5).entry_index for queue_id in (1, 2, 1)] == [1, 2, 1], "queues are kept apart"


def test_a_place_without_a_range_is_not_remembered() -> None:
    store = RowStore(Batches(end=10))  # type: ignore[arg-type]
    extents = Extents(1, store)
    for _ in range(2):
        with pytest.raises(AssertionError):
            extents.at(15)  # the last row below it ends before it
    assert extents.at(5).first == 0


def test_a_cache_is_emptied_before_it_grows_large() -> None:
    cache = RowCache(1_000)
    for at in range(10):
        cache.keep(b"a", number(at), at, 100)
    assert cache.at_or_below(b"a", number(0)) == (number(0), 0)
    assert cache.at_or_below(b"b", number(0)) is None
    cache.keep(b"a", number(10), 10, 100)
    assert cache.at_or_below(b"a", number(9)) is None
    assert cache.at_or_below(b"a", number(99)) == (number(10), 10)
    assert EXTENTS.cached_bytes >= 1 << 19, "some thousand extents"


def test_extents_that_are_read_in_order_need_few_scans_and_follow_changes(monkeypatch):
    disk, scans = MemoryDisk(), []
    extents = Extents(1, store := RowStore(disk))
    plain = {n: Extent(n, 1, n + 1, 0, 1, 10, 0, True, None, None, None) for n in range(200) if n != 70}
    for extent in plain.values():
        extents.append(extent)
    save(store, disk)
    monkeypatch.setattr(disk, "rows", lambda *args, rows=disk.rows: scans.append(args) or rows(*args))
    assert {n: extents.at(n) for n in plain} == plain
    assert len(scans) < 15
    plain[9] = plain[9]._replace(properties={"priority": 1})
    extents.replace(extents.at(9), plain[9])
    save(store, disk)
    assert {n: extents.at(n) for n in plain} == plain
