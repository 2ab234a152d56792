"""A soft mark changes no value, and the readers of earlier releases do not notice it."""

from datetime import date

import pytest

from penstock.protocol.soft_marks import add_soft_mark, may_have_soft_mark
from penstock.protocol.values import is_marked, pack, pack_marked, unpack, unpack_marked

FIRST_ITEMS = [0, 200, 70_000, -1, -70_000, 1.5, None, "", b"key", "k" * 40, (), (1,), (0,) * 300, date(2026, 1, 2)]


def make_containers(first_item, count):
    items = [first_item, *range(1_000, 999 + count)][:count]
    return items, tuple(items), dict.fromkeys(items, 1)


@pytest.mark.parametrize("count", [0, 1, 15, 16, 100])
@pytest.mark.parametrize("first_item", FIRST_ITEMS, ids=lambda item: repr(item)[:12])
def test_a_soft_mark_is_found_and_changes_neither_the_value_nor_the_other_mark(first_item, count):
    for value in make_containers(first_item, count):
        for data in (pack(value), pack_marked(value)) if count > 1 else (pack(value),):
            marked = add_soft_mark(data)
            assert (may_have_soft_mark(data), may_have_soft_mark(marked)) == (False, True)
            assert is_marked(marked) == is_marked(data)
            assert unpack(marked) == value
            assert [*map(type, unpack_marked(marked))] == [*map(type, value)]


@pytest.mark.parametrize("size", range(65_526, 65_534))
def test_a_tuple_may_outgrow_its_header_through_the_mark(size):
    value = (b"x" * size,)
    marked = add_soft_mark(pack(value))
    assert (unpack(marked), may_have_soft_mark(marked)) == (value, True)


def test_a_list_that_starts_with_many_floats_stays_unmarked():
    data = pack([1.5] * 100)
    assert add_soft_mark(data) == data
    assert not may_have_soft_mark(data)
