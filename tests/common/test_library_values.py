"""Penstock works while another thread is in the middle of importing a library."""

import enum
import sys
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from ipaddress import IPv4Address

import pytest

from penstock.capture.objects.pickling import as_view
from penstock.client.tables.rows import pack_row
from penstock.client.values.event_reader import read_event
from penstock.client.values.json_events import encode_event
from penstock.common.errors import InvalidArgument
from penstock.common.library_values import to_built_in
from penstock.common.text.json_arrays import find_array_reader
from penstock.compute.tasks.result_error import check_batch
from penstock.protocol.values import pack, unpack


class Speed(enum.Enum):
    EXPRESS = 1


class Settings(dict):
    """This class is new to `pack`, which remembers what it has found out about a class."""


@dataclass
class Order:
    day: date


@pytest.fixture(autouse=True)
def _half_imported_libraries(monkeypatch):
    for name in "numpy", "numpy.ma", "pandas", "pandas.tseries.offsets":
        monkeypatch.setitem(sys.modules, name, type(sys)(name))


@pytest.mark.parametrize("pack_value", [pack, pack_row])
def test_values_are_packed(pack_value):
    sent = [(1, 2), {3}, Decimal("1.10"), Speed.EXPRESS, Settings(size=1), 2**70]
    assert unpack(pack_value(sent)) == sent
    with pytest.raises(InvalidArgument, match="cannot be packed"):
        pack_value(object())


def test_events_are_written_and_read():
    orders = [Order(date(2030, 1, 31))]
    assert read_event(encode_event(orders)[0], list[Order]) == orders


def test_other_values_are_not_taken_for_arrays():
    results = [1, 2]
    assert check_batch("task", results, 2) == results
    assert as_view(results, []) is results
    assert to_built_in(results) is results
    assert find_array_reader(IPv4Address) is None
