"""Converts any value to JSON-compatible types, for files, command-line output and HTTP."""

import base64
import dataclasses
import math
import sys
from collections.abc import Callable, Mapping, Sequence, Set, Sized
from typing import Any

from ..errors import InvalidArgument
from .plain_forms import to_plain_form, to_plain_forms

EMPTY_ROWS_MAX = 10**7  # Without columns, a data frame of a few bytes can have any number of rows.
_JSON_SCALARS = frozenset({str, int, bool, type(None)})


class _Duration:
    """A duration in a data frame or Series. It is written as pandas writes it, so that pandas can read it back."""

    def __init__(self, value: Any) -> None:
        self.value = value

    def __str__(self) -> str:
        return str(self.value)

    def isoformat(self) -> str:
        return str(self.value.isoformat())


def jsonable(value: Any, keeps_names: bool = False) -> Any:
    """Convert `value` to JSON types.

    Arrays become lists, and bytes become text or base64. JSON has no infinity or NaN, so these become the strings
    "inf", "-inf" and "nan". With `keeps_names`, a named tuple becomes a dictionary and an enum member its name.
    Otherwise they become their plain forms.
    """
    if type(value) in _JSON_SCALARS:
        return value
    if not keeps_names and (value := to_plain_form(value)) is None:
        return None
    if isinstance(value, (bytes, bytearray, memoryview)):
        return text_of(bytes(value))
    if isinstance(value, float):
        return value if math.isfinite(value) else str(value)
    if hasattr(type(value), "tolist"):  # An array, a NumPy scalar or a pandas Series.
        return jsonable(to_python_values(value), keeps_names)
    if isinstance(value, (str, int)):  # A subclass, such as an enum.
        return value

    # Turn any other value into a dictionary, a list or a string, and then convert its items.
    contents = contents_of(value)
    if isinstance(contents, dict):
        return {key: jsonable(item, keeps_names) for key, item in contents.items()}
    if isinstance(contents, str):
        return contents

    # Skip the slow loop if no item needs converting. A finite sum shows that no float is infinite or NaN.
    item_types = set(map(type, contents))
    if item_types <= _JSON_SCALARS or (item_types == {float} and math.isfinite(sum(contents))):
        return contents
    return [jsonable(item, keeps_names) for item in contents]


def contents_of(value: Any) -> dict[str, Any] | list[Any] | str:
    """Return a container's items in a new dictionary or list, and any other value as a string.

    Raises InvalidArgument for an unknown container, because its string may leave out items.
    """
    kind = type(value)  # A data frame has an attribute for each column, so only its class is examined.
    if kind is list or kind is tuple:
        return [*value]
    if dataclasses.is_dataclass(kind):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}

    if hasattr(kind, "_asdict"):  # A named tuple.
        value = value._asdict()
    if isinstance(value, Mapping):
        return with_string_keys(value)
    if isinstance(value, str) or not isinstance(value, Sized):
        return str(value)
    if isinstance(value, (Sequence, Set)):
        return [*value]

    if hasattr(kind, "iloc"):  # A pandas data frame or Series.
        return _contents_of_pandas(value)
    if hasattr(kind, "tocoo"):  # A SciPy sparse matrix.
        matrix = kind.tocoo(value)
        return {"shape": matrix.shape, "coords": matrix.coords, "data": matrix.data}
    raise InvalidArgument(f"a {kind.__module__}.{kind.__name__} has no JSON form", "use lists and dictionaries")


def _format_key(key: Any) -> str:
    return key if type(key) is str else str(to_plain_forms(key))


def with_string_keys(items: Mapping[Any, Any], name_of: Callable[[Any], str] = _format_key) -> dict[str, Any]:
    """Return a copy of `items` whose keys are converted to distinct strings with `name_of`.

    A key that is not a string gets a number if its name is taken: {1: a, "1": b} gives the keys "1 (2)" and "1".
    """
    renamed = {name_of(key): item for key, item in items.items()}
    if len(renamed) == len(items):
        return renamed

    # Some names collide, so start again and add numbers.
    used_names = set(renamed)
    renamed = {}
    last_numbers = dict[str, int]()  # The highest number that each name has been given so far.
    for key, item in items.items():
        name = base = name_of(key)
        # The name is taken by an earlier key, or is reserved for a string key that may come later.
        if name in renamed or (not isinstance(key, str) and name in items):
            while name in used_names:
                last_numbers[base] = last_numbers.get(base, 1) + 1
                name = f"{base} ({last_numbers[base]})"
        renamed[name] = item
    return renamed


def to_python_values(value: Any, keeps_durations: bool = False) -> Any:
    """Convert a NumPy array, a NumPy scalar or a pandas Series to Python values. Return other values unchanged.

    A Series becomes a dictionary with its labels, or a list if its rows are merely numbered from 0. Its durations
    are prepared for printing, unless `keeps_durations` is true.
    """
    if not hasattr(type(value), "tolist"):
        return value

    if hasattr(type(value), "iloc"):  # A pandas Series.
        if _has_labels(value):
            return _contents_of_pandas(value, keeps_durations)
        # `_list_cells` turns missing values into None. In a Series of floats, they stay NaN.
        return value.tolist() if value.dtype.name.startswith("float") else _list_cells(value, keeps_durations)

    converted = (_convert_dates(value) if type(value).__module__.startswith("numpy") else value).tolist()
    # Python has no type for a long double, so `tolist` returns it unchanged. Use its string instead.
    return str(converted) if type(converted) is type(value) else converted


def _has_labels(series: Any) -> bool:
    index = series.index
    is_numbered = index.dtype.kind in "iu" and index.tolist() == [*range(len(index))]
    return index.name is not None or not is_numbered


def _convert_dates(array: Any) -> Any:
    """Return a NumPy array in which dates finer than microseconds are replaced, as `tolist` gives them as integers.

    They become dates in microseconds if that loses nothing, and strings otherwise.
    """
    if array.dtype.kind not in "MV":  # "M" stands for dates, and "V" for records, whose fields may be dates.
        return array

    numpy = sys.modules["numpy"]
    array = numpy.asanyarray(array)
    if names := array.dtype.names:
        # Convert each field of the records, and copy the results into an array with the new field types.
        parts = {name: _convert_dates(array[name]) for name in names}
        array = array.astype([(name, part.dtype, part.shape[array.ndim :]) for name, part in parts.items()])
        for name, part in parts.items():
            array[name] = part
    elif array.dtype.kind == "M" and numpy.datetime_data(array.dtype)[0] in ("ns", "ps", "fs", "as"):
        rounded = array.astype("M8[us]")  # Dates in microseconds.
        is_missing = numpy.isnat(numpy.ma.getdata(array))
        # Missing dates (NaT) and masked dates need not survive the rounding.
        if numpy.all((rounded == array) | is_missing | numpy.ma.getmaskarray(array)):
            return rounded
        # Rounding would lose something, so use strings, with None for the missing dates.
        array = array.astype(str).astype(object)
        array[is_missing] = None
    return array


def _contents_of_pandas(value: Any, keeps_durations: bool = False) -> dict[str, Any]:
    """Return a data frame in the form that pandas calls "tight", or a Series in a similar form."""
    if value.empty and len(value) > EMPTY_ROWS_MAX:
        raise InvalidArgument(f"a data frame without columns has {len(value):,} rows", "read it in Python")

    fields = {"index": _list_cells(value.index, keeps_durations), "index_names": [*value.index.names]}
    if value.attrs:
        fields["attrs"] = value.attrs
    if value.ndim == 1:  # A Series.
        return fields | {"name": value.name, "data": _list_cells(value, keeps_durations)}

    columns = [_list_cells(column) for _, column in value.items()]
    # Transpose the columns into rows. The index is zipped in and dropped, so that a frame without columns keeps its
    # rows.
    rows = [row[1:] for row in zip(fields["index"], *columns, strict=True)]
    return {"columns": _list_cells(value.columns), "column_names": [*value.columns.names], **fields, "data": rows}


def _list_cells(column: Any, keeps_durations: bool = False) -> list[Any]:
    """Return the values of a pandas column or index, with None for each missing value."""
    if hasattr(type(column), "levels"):
        column = column.set_names([None] * column.nlevels)  # A level's name may be another level's number.
        levels = [_list_cells(column.get_level_values(level), keeps_durations) for level in range(column.nlevels)]
        return [*zip(*levels, strict=True)] if len(levels) > 1 else levels[0]

    cells = column.tolist()
    if column.dtype.kind == "m" and not keeps_durations:
        cells = [*map(_Duration, cells)]
    return [None if is_missing else cell for cell, is_missing in zip(cells, column.isna().tolist(), strict=True)]


def text_of(body: bytes) -> str:
    """Return `body` decoded as UTF-8, or encoded as base64 if it is not valid UTF-8."""
    try:
        return body.decode()
    except UnicodeDecodeError:
        return base64.b64encode(body).decode()
