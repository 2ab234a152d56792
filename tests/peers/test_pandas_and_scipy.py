"""Tables of pandas and sparse matrices of SciPy as arguments and results."""

from __future__ import annotations

import msgpack
import numpy
import pytest

from penstock.peers.errors import InvalidArgument, ProtocolError
from penstock.peers.values import MADE_OF_ARRAYS, pack, unpack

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
        with pytest.raises(ProtocolError, match="no list"):
            unpack(msgpack.packb(msgpack.ExtType(MADE_OF_ARRAYS, parts)))
    for refused in (table.astype({"t": "category"}), table.set_index(["a", "t"])):
        with pytest.raises(InvalidArgument, match="to_dict"):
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
