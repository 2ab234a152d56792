"""Masked arrays as arguments and results."""

from typing import Any

import msgpack
import numpy
import pytest

from penstock.common.errors import ProtocolError
from penstock.protocol.values import MADE_OF_ARRAYS, pack, unpack
from penstock.web.plain import json_text


@pytest.mark.parametrize(
    "value",
    [
        numpy.ma.masked_equal([1.0, -9999.0, 3.0], -9999.0),
        numpy.ma.array([[1, 2], [3, 4]]),
        numpy.ma.array(["a", "b"], mask=[True, False]),
        numpy.ma.array([(1, 2.0)], mask=[(True, False)], dtype=[("a", "i4"), ("b", "f8")]),
    ],
)
def test_masked_arrays_keep_their_gaps(value: Any) -> None:
    back = unpack(pack({"x": value}))["x"]
    assert (type(back), back.dtype, back.tolist()) == (type(value), value.dtype, value.tolist())
    assert back.fill_value == value.fill_value
    assert numpy.array_equal(back.data, value.data)
    assert (back.mask is numpy.ma.nomask) == (value.mask is numpy.ma.nomask)


def test_json_has_null_for_what_is_masked() -> None:
    assert json_text(numpy.ma.masked_equal([1, -9999], -9999)) == "[1,null]"


def test_parts_of_something_unknown_are_refused() -> None:
    for parts in (["os.system", "true"], [], "masked", ["masked"]):
        with pytest.raises(ProtocolError):
            unpack(msgpack.packb(msgpack.ExtType(MADE_OF_ARRAYS, msgpack.packb(parts))))
