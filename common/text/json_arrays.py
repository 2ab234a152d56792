"""Reads arrays, data frames, series and sparse matrices from the JSON forms in which Penstock prints them.

`json_values.py` writes these forms. No library is imported here, because an annotation has named its class.
"""

import base64
import math
import sys
import typing
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ..library_values import get_loaded_class

_NOT_FINITE: Final = frozenset({"nan", "inf", "-inf"})  # JSON has strings for these floats.
_NUMBERS: Final = (bool, int, float)


def find_array_reader(annotation: Any) -> Callable[[Any], Any] | None:
    """Return the function that converts JSON to a class of NumPy, pandas or SciPy, or None for another annotation.

    The function raises TypeError or ValueError if the JSON has another form.
    """
    cls = typing.get_origin(annotation) or annotation
    is_masked = cls is get_loaded_class("numpy.ma", "MaskedArray")
    if is_masked or cls is get_loaded_class("numpy", "ndarray"):
        return partial(_read_array, _find_dtype(annotation), is_masked)
    numbers = get_loaded_class("numpy", "number"), get_loaded_class("numpy", "bool")
    if isinstance(cls, type) and issubclass(cls, numbers) and cls in sys.modules["numpy"].sctypeDict.values():
        return partial(_read_scalar, cls)
    if cls is get_loaded_class("pandas", "DataFrame"):
        return _read_frame
    if cls is get_loaded_class("pandas", "Series"):
        return _read_series
    if hasattr(cls, "tocoo"):
        return partial(_read_sparse, cls)
    return None


def _find_dtype(annotation: Any) -> Any:
    """Return the scalar type in an annotation such as `NDArray[numpy.float32]`, or None if it names no single type."""
    numpy = sys.modules["numpy"]
    dtypes = [argument for argument in typing.get_args(annotation) if typing.get_origin(argument) is numpy.dtype]
    scalar = typing.get_args(dtypes[0])[0] if dtypes else None
    return scalar if scalar in numpy.sctypeDict.values() else None


def _read_array(dtype: Any, is_masked: bool, plain: Any) -> Any:
    numpy = sys.modules["numpy"]
    if isinstance(plain, dict):
        array = _decode_array(plain)
    elif isinstance(plain, (list, tuple, *_NUMBERS)):
        cells = numpy.array(plain, dtype=object)
        items = _read_cells([*cells.flat])
        if is_masked:
            mask = numpy.array([item is None for item in items]).reshape(cells.shape)
            data = _make_array([False if item is None else item for item in items]).reshape(cells.shape)
            return numpy.ma.MaskedArray(data, mask, dtype)
        array = _make_array(items).reshape(cells.shape)
    else:
        raise TypeError("an array is written as a list")

    if dtype is None:
        return array
    with numpy.errstate(invalid="ignore"):
        converted = array.astype(dtype)
    if converted.dtype.kind in "biu" and not numpy.array_equal(converted, array):
        raise ValueError(f"its numbers do not fit {converted.dtype}")
    return converted


def _make_array(items: list[Any]) -> Any:
    """Return an array of numbers, with NaN for null, or of strings. NumPy would turn a mixture into strings."""
    numpy = sys.modules["numpy"]
    types = set(map(type, items))
    if types & {list, tuple, dict}:
        raise ValueError("the rows of an array must be lists of the same length")
    if str in types and len(types) > 1:
        raise ValueError("an array cannot have both strings and other values")
    return numpy.array([math.nan if item is None else item for item in items] if type(None) in types else items)


def _decode_array(plain: dict[str, Any]) -> Any:
    """Read an array in the form of the HTTP API, which has its bytes."""
    if not plain.keys() >= {"dtype", "shape", "base64"}:
        raise TypeError("an array is written as a list, or as an object with dtype, shape and base64")
    fields = [(*field[:2], *map(tuple, field[2:])) for field in plain.get("fields", ())]
    data = bytearray(base64.b64decode(plain["base64"], validate=True))
    return sys.modules["numpy"].frombuffer(data, fields or plain["dtype"]).reshape(plain["shape"])


def _read_cells(cells: list[Any]) -> list[Any]:
    """Turn the strings for NaN and infinity into floats, unless there are other strings."""
    strings = {cell for cell in cells if type(cell) is str}
    if strings and strings <= _NOT_FINITE:
        return [float(cell) if type(cell) is str else cell for cell in cells]
    return cells


def _read_scalar(cls: Any, plain: Any) -> Any:
    if isinstance(plain, list):
        raise TypeError("it is not a number")
    return _read_array(cls, False, plain if isinstance(plain, dict) else [plain]).reshape(())[()]


def _read_index(labels: list[Any], names: list[Any]) -> Any:
    pandas = sys.modules["pandas"]
    if len(names) > 1:
        return pandas.MultiIndex.from_tuples(map(tuple, labels), names=names)
    is_range = labels == [*range(len(labels))]
    return pandas.Index(range(len(labels)) if is_range else labels, name=names[0])


def _read_series(plain: Any) -> Any:
    pandas = sys.modules["pandas"]
    if isinstance(plain, list | tuple):
        return pandas.Series(_read_cells([*plain]))
    if not isinstance(plain, dict):
        raise TypeError("a series is written as a list, or as an object with index and data")
    if not (isinstance(plain.get("index"), list) and isinstance(plain.get("data"), list)):
        return pandas.Series(_read_cells([*plain.values()]), [*plain])

    index = _read_index(plain["index"], plain.get("index_names", [None]))
    series = pandas.Series(_read_cells(plain["data"]), index, name=plain.get("name"))
    series.attrs = plain.get("attrs", {})
    return series


def _read_frame(plain: Any) -> Any:
    """Read the form that pandas calls "tight" or "split", a list of rows, or an object with a list for each column."""
    pandas = sys.modules["pandas"]
    if not isinstance(plain, list | dict):
        raise TypeError("a data frame is written as an object with columns and data, or as a list of rows")
    if not (isinstance(plain, dict) and {"columns", "data"} <= plain.keys()):
        return pandas.DataFrame(plain)

    rows = plain["data"]
    columns = [_read_cells([*column]) for column in zip(*rows, strict=True)] if rows else [[]] * len(plain["columns"])
    index = _read_index(plain.get("index", [*range(len(rows))]), plain.get("index_names", [None]))
    frame = pandas.DataFrame(dict(enumerate(columns)), index)
    frame.columns = _read_index(plain["columns"], plain.get("column_names", [None]))
    frame.attrs = plain.get("attrs", {})
    return frame


def _read_sparse(cls: Any, plain: Any) -> Any:
    if not (isinstance(plain, dict) and plain.keys() == {"shape", "coords", "data"}):
        raise TypeError("a sparse matrix is written as an object with shape, coords and data")
    coords = tuple(_read_array(sys.modules["numpy"].int64, False, axis) for axis in plain["coords"])
    data = _read_array(None, False, plain["data"])
    return cls(sys.modules["scipy.sparse"].coo_array((data, coords), shape=tuple(plain["shape"])))
