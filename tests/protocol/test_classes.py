"""Values that carry their class arrive as themselves, and their plain forms have no class."""

import enum
import sys
import types
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from functools import cached_property
from http import HTTPStatus
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import ml_dtypes
import msgpack
import numpy
import pytest

from penstock.common.errors import InvalidArgument, ProtocolError
from penstock.protocol import standard_classes, values
from penstock.protocol.named_classes import keep_unknown_classes
from penstock.protocol.plain_bytes import strip_classes
from penstock.protocol.values import WITH_CLASS, MarkedKey, pack, pack_plain, unpack

BERLIN = ZoneInfo("Europe/Berlin")
LARGE = numpy.zeros(values.LARGE_ARRAY_BYTES // 8)


class Speed(enum.StrEnum):
    EXPRESS = "express"


class Planet(enum.Enum):
    EARTH = (5.97, 6.37)
    UNKNOWN = object()


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: Any
    y: Any


class Checked(namedtuple("Checked", "size")):
    calls = 0

    def __new__(cls, size):
        Checked.calls += 1
        return super().__new__(cls, size * 2)

    @cached_property
    def area(self):
        return self.size**2


HASHABLE = [
    Decimal("1.10"), Decimal("-Infinity"), UUID(int=7), Path("a/b"), PurePosixPath("a"), PureWindowsPath("c:/a"),
    datetime(2030, 10, 27, 2, 30, tzinfo=BERLIN), datetime(2030, 10, 27, 2, 30, tzinfo=BERLIN, fold=1),
    datetime(2030, 3, 31, 2, 30, tzinfo=BERLIN), datetime(2030, 1, 1, tzinfo=ZoneInfo("UTC")),
    datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=1), "CET")), time(9, tzinfo=BERLIN), time(2, fold=1),
    numpy.float32(0.1), numpy.float64(0.1), numpy.float16(0.1), numpy.longdouble(1) / 3, numpy.uint64(2**64 - 1),
    numpy.int8(-3), numpy.longlong(3), numpy.True_, numpy.complex64(1j), numpy.str_(""), numpy.bytes_(b"a"),
    numpy.datetime64("2030-01-01T00:00:00.000000001"), numpy.timedelta64(3, "D"), ml_dtypes.bfloat16(1.5),
    Speed.EXPRESS, Planet.EARTH, Planet.UNKNOWN, Access.READ | Access.WRITE, Access(0), HTTPStatus.OK,
    Point(Decimal(1), Point(1, Speed.EXPRESS)),
]  # fmt: skip
RECORDS = numpy.rec.array([(1, 2.5), (3, 4.5)], [("x", "i4"), ("y", "f8")])
UNHASHABLE = [
    Counter("aab"), OrderedDict(b=1, a=2), defaultdict(list, a=[1]), defaultdict(None), defaultdict(Counter),
    deque([1, 2], 5), deque([bytearray(b"a")]), bytearray(b"a"), bytearray(70_000), RECORDS, RECORDS[0],
    numpy.asarray(RECORDS).astype([("x", "i4"), ("y", "f8")])[0],
]  # fmt: skip


def describe(value):
    return type(value), repr(value)


@pytest.mark.parametrize("value", HASHABLE + UNHASHABLE, ids=lambda value: type(value).__name__)
def test_a_value_arrives_as_itself_at_any_depth(value):
    assert describe(unpack(pack(value))) == describe(value)
    nested = {"a": [(OrderedDict(b=Point(value, 1)),)]}
    assert repr(unpack(pack(nested))) == repr(nested)
    assert describe(unpack(pack(OrderedDict(a=Point(deque([LARGE, value]), 1))))["a"].x[1]) == describe(value)
    assert values.pack_small([nested]) in ([pack(nested)], None)


@pytest.mark.parametrize("value", HASHABLE, ids=lambda value: type(value).__name__)
def test_keys_and_the_items_of_sets_arrive_as_themselves(value):
    keys, items = unpack(pack([{value: LARGE}, {value}]))
    assert [*map(describe, [*keys, *items])] == [describe(value)] * 2


@pytest.mark.parametrize("rows", [2, 100_000])
def test_an_array_keeps_its_fortran_order(rows):
    matrix = numpy.asfortranarray(numpy.arange(rows * 3.0).reshape(rows, 3))
    for arrived in unpack(pack(matrix)), unpack(pack({"a": (matrix,)}))["a"][0]:
        assert arrived.flags.fnc
        assert arrived.flags.writeable
        assert arrived.tobytes("A") == matrix.tobytes("A")
    assert pack_plain(matrix) == pack(numpy.ascontiguousarray(matrix))


def test_an_order_that_was_changed_stays():
    recent = OrderedDict(a=1, b=2)
    recent.move_to_end("a")
    assert [*unpack(pack(recent))] == ["b", "a"]


def test_the_plain_form_has_no_classes():
    moment = datetime(2030, 1, 1, tzinfo=BERLIN)
    sent = [Counter("a"), Speed.EXPRESS, Point(1, 2), numpy.float32(2), bytearray(b"a"), moment, HTTPStatus.OK]
    plain = [{"a": 1}, "express", (1, 2), 2.0, b"a", datetime.fromisoformat(moment.isoformat()), 200]
    assert pack_plain(sent) == pack(plain) == pack_plain(plain)
    assert pack_plain([LARGE, sent]) == pack([LARGE, plain])
    assert values.pack_small_plain(sent) == [*map(pack, plain)]
    with pytest.raises(InvalidArgument, match="Decimal cannot be packed"):
        pack_plain(Decimal(1))


def test_the_classes_can_be_stripped_from_the_bytes():
    same = [Speed.EXPRESS, Point(numpy.int8(1), {Speed.EXPRESS}), Counter("a"), time(9, tzinfo=BERLIN), RECORDS]
    same += [datetime(2030, 1, 1, tzinfo=BERLIN), numpy.ones((2, 3), order="F"), {Point(1, 2): bytearray(b"a")}]
    assert strip_classes(pack(same)) == pack_plain(same)
    assert strip_classes(pack((Decimal("1.10"), Planet.EARTH, deque([Path("a")])))) == pack(
        ("1.10", (5.97, 6.37), ["a"])
    )
    with pytest.raises(ProtocolError):
        strip_classes(pack(same)[:-1])


def test_marked_keys_are_restored_inside_a_container_with_a_class():
    arrived = values.unpack_marked(pack(Point(OrderedDict(a={MarkedKey("unset"): 1}), 2)))
    assert (type(arrived), type(arrived.x), [*map(type, arrived.x["a"])]) == (Point, OrderedDict, [MarkedKey])


def with_class(*content):
    return msgpack.packb(msgpack.ExtType(WITH_CLASS, msgpack.packb(content)))


def test_a_reader_without_the_class_gets_the_plain_value_and_imports_nothing(tmp_path, monkeypatch):
    (tmp_path / "not_loaded.py").write_text("import enum\nSize = enum.Enum('Size', 'SMALL')")
    monkeypatch.syspath_prepend(tmp_path)
    member = with_class("enum", ["not_loaded", "Size"], "SMALL", False, 1)
    assert unpack(member) == 1
    assert describe(unpack(with_class("namedtuple", ["not_loaded", "Point"], ["x"], [1]))) == describe((1,))
    assert "not_loaded" not in sys.modules

    size = __import__("not_loaded").Size
    del sys.modules["not_loaded"]
    assert unpack(member) is size.SMALL


def test_a_value_of_an_unknown_class_can_be_passed_on_unchanged():
    data = with_class("enum", ["not_loaded", "Speed"], "SLOW", True, "slow")
    with keep_unknown_classes() as unknown:
        assert pack(unpack(data)) == data
    assert (len(unknown), unpack(data)) == (1, "slow")
    assert all(values.may_name_classes(pack([value])) for value in (Speed.EXPRESS, Point(1, 2)))


def test_a_class_that_has_changed_is_not_used():
    assert describe(unpack(with_class("namedtuple", [__name__, "Point"], ["y", "x"], [1, 2]))) == describe((1, 2))
    assert describe(unpack(with_class("enum", [__name__, "Speed"], "SLOW", True, "slow"))) == describe("slow")
    assert unpack(with_class("enum", [__name__, "Access"], None, False, 64)) == 64


def test_data_cannot_name_a_class_of_another_kind():
    assert describe(unpack(with_class("enum", ["pathlib", "PurePath"], "a", True, "a"))) == describe("a")
    assert describe(unpack(with_class("namedtuple", ["time", "struct_time"], [], []))) == describe(())


def test_no_constructor_runs_and_no_attribute_gets_lost():
    sent = Checked(2)
    calls = Checked.calls
    assert sent.area == 16
    assert (describe(unpack(pack(sent))), Checked.calls) == (describe(sent), calls)
    sent.unit = "m"
    with pytest.raises(InvalidArgument, match=r"Checked\.unit is not a field"):
        pack(sent)


def test_a_local_class_is_found():
    Row = namedtuple("Row", "size")
    assert type(unpack(pack(Row(1)))) is Row


def test_a_script_and_the_pool_that_imports_it_find_each_others_classes(monkeypatch):
    def load(name, file):
        module = types.ModuleType(name)
        module.__file__ = file
        exec("import enum\nclass Size(enum.IntEnum):\n    SMALL = 1", vars(module))
        monkeypatch.setitem(sys.modules, name, module)
        return module

    script = load("__main__", "/work/shop.py")
    argument = pack(script.Size.SMALL)
    load("__main__", "/bin/pool.py")
    imported = load("shop", "/work/shop.py")
    assert unpack(argument) is imported.Size.SMALL
    assert unpack(pack(imported.Size.SMALL)) is imported.Size.SMALL

    monkeypatch.setitem(sys.modules, "__main__", script)
    assert unpack(argument) is script.Size.SMALL


def test_other_subclasses_arrive_as_their_base():
    class Html(str):
        pass

    class Tally(Counter):
        pass

    class Wrapping(dict):
        def __getitem__(self, key):
            item = super().__getitem__(key)
            return Wrapping(item) if isinstance(item, dict) else item

    sent = [Html("<b>"), Tally("a"), defaultdict(lambda: 0, a=1), Wrapping(a={"b": 1}), type("Big", (int,), {})(2**70)]
    assert [*map(describe, unpack(pack(sent)))] == [
        *map(describe, ["<b>", Counter("a"), {"a": 1}, {"a": {"b": 1}}, 2**70])
    ]


@pytest.mark.slow
def test_a_subclass_whose_items_would_differ_is_refused():
    query = pytest.importorskip("django.utils.datastructures").MultiValueDict({"page": ["1"]})
    with pytest.raises(InvalidArgument, match=r"has '1' for the key 'page'.*\['1'\]"):
        pack([LARGE, query])
    assert unpack(pack(query.dict())) == {"page": "1"}


def test_a_zone_without_a_name_is_refused_only_if_its_offset_changes():
    class Summer(tzinfo):
        def utcoffset(self, moment):
            return timedelta(hours=1 + (3 < moment.month < 11))

    class Fixed(tzinfo):
        def utcoffset(self, moment):
            return timedelta(0)

    with pytest.raises(InvalidArgument, match="has no name"):
        pack(datetime(2030, 1, 1, tzinfo=Summer()))
    assert pack(datetime(2030, 1, 1, tzinfo=Fixed())) == pack(datetime(2030, 1, 1, tzinfo=UTC))


@pytest.mark.slow
def test_the_zones_of_dateutil_keep_their_rules(monkeypatch):
    tz = pytest.importorskip("dateutil.tz")
    sent = datetime(2030, 3, 27, 9, tzinfo=tz.gettz("Europe/Berlin"))
    assert (unpack(pack(sent)) + timedelta(7)).isoformat() == "2030-04-03T09:00:00+02:00"


@pytest.mark.slow
def test_a_zone_of_pytz_keeps_its_offset_and_its_name():
    zone = pytest.importorskip("pytz").timezone("Europe/Berlin")
    start = zone.localize(datetime(2030, 3, 27, 9))
    for sent in start, start + timedelta(7), datetime(2030, 1, 1, tzinfo=zone):
        arrived = unpack(pack(sent))
        assert (arrived.isoformat(), arrived.tzinfo.zone) == (sent.isoformat(), "Europe/Berlin")


@pytest.mark.slow
def test_the_times_of_pandas_keep_their_nanoseconds_units_and_zones(monkeypatch):
    pandas = pytest.importorskip("pandas")
    second_hour = pandas.Timestamp("2030-10-27 01:30:00.000000001", tz="UTC").tz_convert("Europe/Berlin")
    day = pandas.Timestamp("2030-01-31").as_unit("s")
    hour = pandas.Timedelta(hours=1).as_unit("ns")
    for sent in second_hour, day, pandas.Timestamp.min, pandas.Timestamp.max, hour, pandas.Timedelta(-1):
        arrived = unpack(pack(sent))
        assert (describe(arrived), arrived.unit, arrived.asm8) == (describe(sent), sent.unit, sent.asm8)

    assert strip_classes(pack([day, hour])) == pack_plain([day, hour])
    assert unpack(strip_classes(pack(second_hour))) == second_hour

    monkeypatch.setattr(standard_classes, "_find_pandas", lambda: None)
    assert repr(unpack(pack([day, hour]))) == repr([datetime(2030, 1, 31), timedelta(hours=1)])


@pytest.mark.slow
def test_an_index_keeps_a_frequency_with_holidays():
    pandas = pytest.importorskip("pandas")
    from pandas.tseries.holiday import USFederalHolidayCalendar

    offsets = pandas.offsets
    for frequency in [
        offsets.CustomBusinessDay(holidays=["2030-01-02", "2030-01-08"]),
        offsets.CustomBusinessDay(weekmask="Sun Mon"),
        offsets.CustomBusinessDay(calendar=USFederalHolidayCalendar()),
        offsets.CustomBusinessDay(calendar=numpy.busdaycalendar("1100000", ["2030-01-08"])),
        offsets.CustomBusinessHour(start="10:00", holidays=["2030-01-02"]),
        offsets.CustomBusinessMonthEnd(holidays=["2030-01-31"]),
        offsets.BusinessHour(start="07:00"),
        pandas.DateOffset(months=2, days=1),
    ]:
        sent = pandas.Series(range(4), pandas.date_range("2030-01-01", periods=4, freq=frequency))
        arrived = unpack(pack(sent))
        pandas.testing.assert_series_equal(arrived, sent)
        assert arrived.index.shift(3).equals(sent.index.shift(3))

    class Payday(offsets.CustomBusinessDay):
        pass

    with pytest.raises(InvalidArgument, match=r"the frequency .* cannot be packed"):
        pack(pandas.Series([1], pandas.date_range("2030-01-01", periods=1, freq=Payday(holidays=["2030-01-02"]))))


@pytest.mark.slow
def test_the_objects_in_a_column_keep_their_classes():
    sent = pytest.importorskip("pandas").Series([Decimal("1.10"), bytearray(b"a"), Speed.EXPRESS])
    assert repr(unpack(pack(sent)).tolist()) == repr(sent.tolist())


@pytest.mark.parametrize(
    "content",
    [
        ["os.system", "true"], ["bytearray", 10**12], ["numpy.bytes_", 10**12], ["Counter", "abc"], ["Decimal", 1.5],
        ["defaultdict", {}, "exit"], ["numpy.float32", [1]], ["numpy.fortran", "a"], ["deque", "abc", None],
        ["datetime", "2030-01-01", 0, ["zoneinfo", "../passwd"]], ["datetime", "2030-01-01", 0, ["zoneinfo", "A/B"]],
        ["namedtuple", [__name__, "Point"], ["x", "y"], [1]], ["enum"], [],
    ],
    ids=str,
)  # fmt: skip
def test_an_invalid_content_is_refused(content):
    with pytest.raises(ProtocolError):
        unpack(with_class(*content))
