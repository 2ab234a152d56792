"""Tables of pandas and sparse matrices of SciPy as arguments and results."""

import msgpack
import numpy
import pytest

from penstock.common.errors import InvalidArgument, ProtocolError
from penstock.protocol.values import MADE_OF_ARRAYS, pack, unpack

pytestmark = pytest.mark.slow


pandas = pytest.importorskip("pandas", reason="`make check` installs pandas")
sparse = pytest.importorskip("scipy.sparse", reason="`make check` installs scipy")


def test_tables_of_pandas_come_back_as_they_were() -> None:
    days = pandas.date_range("2030-01-01", periods=3)
    table = pandas.DataFrame({"a": [1, 2, 3], "t": ["x", None, "z"], "f": [1.5, numpy.nan, 2], "d": days})
    table.attrs["unit"] = "m"
    tables = [table, table.set_index("d"), table.set_index("t"), table[::2], table[:0], pandas.DataFrame()]
    tables += [table.astype({"t": object}), table.set_axis(["a", "a", 1, "b"], axis=1), table.set_index(days)]
    for each in tables:
        back = unpack(pack(each))
        pandas.testing.assert_frame_equal(back, each)
        assert back.attrs == each.attrs
        back["new"] = 1  # it can be changed
    for name in table:
        pandas.testing.assert_series_equal(unpack(pack(table[name])), table[name])
    for column in (1, ["object", "x"], numpy.array(1)):
        parts = pack(["series", [None, [0, 10**12, 1]], None, [column], {}, None])
        with pytest.raises(ProtocolError, match="not a list"):
            unpack(msgpack.packb(msgpack.ExtType(MADE_OF_ARRAYS, parts)))
    for refused in (table.astype({"f": "Sparse[float]"}), table["f"].astype("Sparse[float]")):
        with pytest.raises(InvalidArgument, match="convert it with astype"):
            pack(refused)


def test_sparse_matrices_come_back_as_they_were() -> None:
    dense = numpy.diag([1.5, 0, 2.5])
    for made in (sparse.csr_matrix(dense), sparse.csr_array(dense)):
        for name in ("csr", "csc", "bsr", "coo", "dia"):
            value = made.asformat(name)
            back = unpack(pack(value))
            assert (type(back), back.dtype, back.toarray().tolist()) == (type(value), value.dtype, dense.tolist())
        with pytest.raises(InvalidArgument, match="tocsr"):
            pack(made.tolil())
    wrong = sparse.csr_array(dense)
    wrong.indices[0] = 1_000_000  # SciPy would read there
    with pytest.raises(ProtocolError):
        unpack(pack(wrong))


def test_ordinary_results_of_pandas_come_back_as_they_were() -> None:
    table = pandas.DataFrame({
        "site": pandas.Categorical(["b", "a", None], ["b", "a", "c"], ordered=True), "year": [2020, 2021, 2021],
        "at": pandas.date_range("2030-03-30", periods=3, tz="Europe/Berlin"), "rain": [1.0, 2.0, 4.0],
        "utc": pandas.to_datetime(["2030-01-01", None, "2030-01-03"], utc=True),
        "offset": pandas.to_datetime(["2030-01-01T00:00+05:30"] * 3),
        "count": pandas.array([2**60 + 1, None, 3], "Int64"), "small": pandas.array([1, None, 3], "UInt8"),
        "wet": pandas.array([True, None, False], "boolean"), "level": pandas.array([0.5, None, 1], "Float64"),
        "name": pandas.array(["x", None, ""], "string"), "month": pandas.period_range("2030-01", periods=3, freq="M"),
        "band": pandas.cut([1.0, 2.0, 4.0], 2),
    })  # fmt: skip
    grouped = table.groupby(["site", "year"], observed=True, dropna=False)
    hourly = pandas.DataFrame({"x": range(3)}, pandas.date_range("2030-10-27 01:00", periods=3, freq="h", tz="CET"))
    tables = [table, table[:0], hourly, grouped[["rain"]].agg(["mean", "max"]), table.set_index(["at", "name"])]
    tables += [table.set_index(name) for name in table]
    tables += [
        table.pivot_table("rain", "year", "site", observed=False),
        table.set_index("at")[["rain"]].resample("D").sum(),
    ]
    for each in tables:
        pandas.testing.assert_frame_equal(unpack(pack(each)), each)
    for series in (grouped["rain"].sum(), table["band"].value_counts()):
        pandas.testing.assert_series_equal(unpack(pack(series)), series)
