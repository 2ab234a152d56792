"""Arguments and results as bytes."""

import enum
import subprocess
import sys
import tracemalloc
from collections import OrderedDict, namedtuple
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import ml_dtypes
import msgpack
import numpy
import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.common.errors import InvalidArgument, ProtocolError
from penstock.protocol import values
from penstock.protocol.values import ARRAY, NESTED_MAX, pack, pack_plain, unpack

plain = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False) | st.text() | st.binary(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
)


hashable = st.recursive(
    st.none() | st.text() | st.complex_numbers(allow_nan=False) | st.datetimes() | st.dates() | st.times(),
    lambda inner: st.tuples(inner, inner) | st.frozensets(inner, max_size=4),
)


@pytest.mark.slow
@given(
    plain
    | hashable
    | st.integers()
    | st.integers(2**63, 2**200)
    | st.sets(hashable)
    | st.dictionaries(hashable, plain)
    | st.timedeltas()
)
def test_values_come_back_as_they_were(value: Any) -> None:
    back = unpack(pack([value]))[0]
    assert (back, type(back)) == (value, type(value))


class Colour(str, enum.Enum):  # noqa: UP042  # its str() is "Colour.RED", which must not be sent
    RED = "red"


@pytest.mark.parametrize(
    ("value", "base"),
    [
        (Colour.RED, "red"),
        (enum.IntEnum("Size", "SMALL").SMALL, 1),  # type: ignore[attr-defined]
        (OrderedDict(a=1), {"a": 1}),
        (namedtuple("Point", "x y")(1, 2), (1, 2)),
        (bytearray(b"x"), b"x"),
    ],
    ids=repr,
)
def test_the_plain_form_of_a_subclass_is_its_base(value: Any, base: Any) -> None:
    back = unpack(pack_plain(value))
    assert (back, type(back)) == (base, type(base))


def test_a_time_keeps_the_offset_of_its_zone() -> None:
    there = datetime(2030, 1, 2, 3, 4, 5, 6, timezone(timedelta(hours=2)))
    back = unpack(pack(there))
    assert (back, back.utcoffset()) == (there, timedelta(hours=2))


def test_the_second_hour_of_two_stays_the_second_one() -> None:
    second = datetime(2030, 10, 27, 2, 30, fold=1)
    assert unpack(pack(second)).fold == 1
    assert unpack(pack(second.replace(tzinfo=UTC))).fold == 0, "its offset says which one it is"


def test_a_timestamp_of_another_language_is_a_time_in_utc() -> None:
    assert unpack(msgpack.packb(msgpack.Timestamp(0, 5000))) == datetime(1970, 1, 1, 0, 0, 0, 5, tzinfo=UTC)


def test_other_languages_can_read_what_an_extension_holds() -> None:
    held = {
        (73, b"\1" + bytes(7) + b"\1"): 2**64 + 1,
        (84, (1, "a")): (1, "a"),
        (83, (1,)): {1},
        (70, (1,)): frozenset([1]),
        (67, (1.0, 2.0)): 1 + 2j,
        (68, "2030-01-02T00:00:00"): datetime(2030, 1, 2),
        (100, "2030-01-02"): date(2030, 1, 2),
        (116, "03:04:00"): time(3, 4),
        (69, (1, 2, 3)): timedelta(1, 2, 3),
    }
    for (code, plain), value in held.items():
        extension = msgpack.unpackb(pack(value))
        assert (extension.code, msgpack.unpackb(extension.data, use_list=False)) == (code, plain)


@pytest.mark.parametrize(
    "array",
    [
        numpy.arange(5),
        numpy.arange(12.0).reshape(3, 4),
        numpy.arange(12).reshape(3, 4).T,
        numpy.zeros((3, 0)),
        numpy.array(3.5),
        numpy.array([True, False]),
        numpy.array(["a", "long"]),
        numpy.array(["2020-01-01"], "M8[D]"),
        numpy.zeros((2, 3), ">f4"),
        numpy.arange(100_000),
        numpy.array([(1, 2.5), (3, 4.5)], [("x", "i4"), ("y", "f8")]),
        numpy.zeros(2, numpy.dtype([("x", "i1"), ("y", "f8")], align=True)),
        numpy.zeros((2, 2), [("name", "U5"), ("at", [("when", "M8[s]"), ("where", "f4", (3,))])]),
        numpy.arange(3).astype(ml_dtypes.bfloat16),
        numpy.arange(3).astype(ml_dtypes.float8_e4m3fn),
    ],
    ids=lambda array: f"{array.dtype.str}-{array.shape}",
)
def test_arrays_come_back_as_they_were(array: numpy.ndarray[Any, Any]) -> None:
    back = unpack(pack({"x": array}))["x"]
    assert (back.dtype, back.shape) == (array.dtype, array.shape)
    assert (back == array).all()


def test_the_plain_forms_of_numpy_scalars_are_numbers() -> None:
    scalars = [numpy.float32(2), numpy.int64(3), numpy.bool_(True), numpy.complex64(1j), numpy.str_("a")]
    back = unpack(pack_plain(scalars))
    assert back == [2.0, 3, True, 1j, "a"]
    assert list(map(type, back)) == [float, int, bool, complex, str]


def test_an_array_can_be_changed_by_who_gets_it() -> None:
    array = unpack(pack(numpy.arange(3)))
    array += 1
    assert array.tolist() == [1, 2, 3]


@dataclass
class Position:
    x: int


class DataFrame:
    """Has what tables of pandas and polars are known by."""

    def to_dict(self) -> None: ...


@pytest.mark.parametrize(
    ("value", "named"),
    [
        (object(), "object"),
        (numpy.array([object()]), "dtype object"),
        (numpy.zeros(2, [("x", "O")]), "dtype"),
        (numpy.zeros(2, [("x", ml_dtypes.bfloat16)]), "dtype"),
        (numpy.ma.masked, r"MaskedConstant.*x\.filled\(numpy\.nan\)"),
        ("\ud800", "surrogates"),
        (Position(1), r"Position.*dataclasses\.asdict"),
        (DataFrame(), r"DataFrame.*to_dict\("),
        (type("Folder", (Path,), {})("a"), r"Folder.*str\(x\)"),
        (type("Money", (Decimal,), {})(1), r"Money.*str\(x\)"),
        (iter([1]), r"iterator.*list\(x\)"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_what_cannot_travel_is_named(value: Any, named: str) -> None:
    with pytest.raises(InvalidArgument, match=named):
        pack([value])


def test_tuples_within_each_other_have_a_limit_on_both_sides() -> None:
    """Each level of them takes a part of the stack: without a limit, 3000 bytes ended the process."""
    value: Any = 1
    packed = b"\x01"
    for _ in range(NESTED_MAX):
        value = (value,)
    assert unpack(pack(value)) == value
    with pytest.raises(InvalidArgument, match="are nested"):
        pack((value,))
    for _ in range(2000):
        packed = msgpack.packb(msgpack.ExtType(84, b"\x91" + packed))
    with pytest.raises(ProtocolError, match="are nested"):
        unpack(packed)


def test_a_value_in_itself_cannot_travel() -> None:
    endless: list[Any] = []
    endless.append(endless)
    with pytest.raises(InvalidArgument):
        pack(endless)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xc1",
        b"\x91",
        msgpack.packb(msgpack.ExtType(5, b"x")),
        msgpack.packb(msgpack.ExtType(84, msgpack.packb("letters"))),
        msgpack.packb(msgpack.ExtType(83, msgpack.packb([[1]]))),
        msgpack.packb(msgpack.ExtType(67, msgpack.packb([1.0, 2.0, 3.0]))),
        msgpack.packb(msgpack.ExtType(73, msgpack.packb("12"))),
        msgpack.packb(msgpack.ExtType(68, msgpack.packb("tomorrow"))),
        msgpack.packb(msgpack.ExtType(69, msgpack.packb([10**12, 0, 0]))),
        msgpack.packb(msgpack.ExtType(ARRAY, b"")),
        msgpack.packb(msgpack.ExtType(ARRAY, msgpack.packb(["<f8", [2], b"short"]))),
        msgpack.packb(msgpack.ExtType(ARRAY, msgpack.packb(["<f8", [3], bytes(16)]))),
        msgpack.packb(msgpack.ExtType(ARRAY, msgpack.packb(["|O", [1], bytes(8)]))),
        msgpack.packb(msgpack.ExtType(ARRAY, msgpack.packb(["nonsense", [1], bytes(8)]))),
    ],
)
def test_bytes_that_are_no_value_are_refused(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        unpack(data)


ARRAYS = {
    "a shape without data": ["<f8", [1], b""],
    "a large shape without data": ["<f8", [200_000_000], b""],
    "a shape that is too small": ["<f8", [1], bytes(16)],
    "a shape that overflows 64 bits": ["|u1", [2**32, 2**32], b""],
    "a length below 0": ["<f8", [-1], bytes(16)],
    "two lengths below 0": ["<f8", [-1, -2], bytes(16)],
    "a length that is true": ["|u1", [True], b"x"],
    "a length that is a float": ["|u1", [1.0], b"x"],
    "a shape that is a number": ["|u1", 1, b"x"],
    "a shape that is nil": ["|u1", None, b"x"],
    "a dtype without size": ["|S0", [10**9], b""],
    "a dtype with a shape": ["(2,)f8", [1], bytes(16)],
    "a dtype with fields": ["f8,f8", [1], bytes(16)],
    "a dtype of objects": ["|O", [0], b""],
    "a dtype that is nil": [None, [1], bytes(8)],
    "a dtype without fields": [[], [1], bytes(8)],
    "a field of objects": [[["x", "|O"]], [1], bytes(8)],
    "a field that is a number": [[1], [1], bytes(8)],
    "fields with a large shape": [[["x", "<f8", [10**9]]], [1], bytes(8)],
    "fields that do not take all bytes": [[["x", "<f8"]], [1], bytes(16)],
    "more dimensions than numpy has": ["|u1", [1] * 100, b"x"],
}


@pytest.mark.parametrize("name", ARRAYS)
def test_an_array_has_exactly_the_bytes_that_its_shape_takes(name: str) -> None:
    """12 bytes with a shape and no data were an array of whatever the memory of the process had there."""
    tracemalloc.start()
    with pytest.raises(ProtocolError, match="extension 78 does not hold a valid array"):
        unpack(msgpack.packb([msgpack.ExtType(ARRAY, msgpack.packb(ARRAYS[name]))]))
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 1 << 20


def test_tuples_are_sent_as_lists_if_some_readers_know_no_tuples(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PENSTOCK_TUPLES", "lists")
    monkeypatch.setattr(values, "_sends_lists", values._sends_lists.__wrapped__)
    assert pack({"at": (1, (2, 3)), "all": {4}}) == msgpack.packb(
        {"at": [1, [2, 3]], "all": msgpack.ExtType(83, msgpack.packb([4]))}
    )
    monkeypatch.setenv("PENSTOCK_TUPLES", "1")
    with pytest.raises(InvalidArgument, match="PENSTOCK_TUPLES is '1'"):
        pack((1, 2))


@pytest.mark.slow
@pytest.mark.parametrize("module", ["numpy", "mpi4py", "lmdb"])
def test_importing_penstock_imports_nothing_heavy(module: str) -> None:
    code = f"import sys, penstock; sys.exit({module!r} in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False, cwd="/").returncode == 0
