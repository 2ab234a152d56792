"""Converts between jobs and the data frames of pandas, polars and Arrow. These libraries are optional."""

import json
from collections.abc import Iterable, Mapping
from datetime import datetime
from enum import Enum
from importlib import import_module
from typing import Any, Final

from ...common.errors import InvalidArgument
from ...common.installation import install_hint
from ...common.spreadsheets.csv_writer import LateName
from ...common.text.json_values import jsonable, to_python_values
from ...common.text.plain_forms import to_plain_form, to_plain_forms

MOMENTS: Final = ("job.started", "job.ended")
EXACT_FLOATS: Final = 2**53  # A float holds every integer up to this size.


def import_library(name: str, extra: str) -> Any:
    """Import an optional library, or raise InvalidArgument with the command that installs it."""
    try:
        return import_module(name)
    except ImportError as error:
        raise InvalidArgument(f"{name} cannot be imported: {error}", f"run: {install_hint(extra)}") from error


def rows_of(frame: Any, labels: Any = None) -> list[dict[str, Any]]:
    """Return a dictionary of Python values for each row of a data frame, without the values that are missing.

    A named index of pandas counts as a column. Raises InvalidArgument unless the columns have distinct string names,
    or if `labels` is a data frame whose rows are in another order.
    """
    if hasattr(frame, "iloc"):  # pandas
        if hasattr(labels, "iloc") and not labels.index.equals(frame.index):
            raise InvalidArgument(
                "the labels have another index than the arguments", "select both from the same data frame"
            )
        # Turn the named levels of the index into columns.
        if levels := [name for name in frame.index.names if name is not None and name not in frame.columns]:
            frame = frame.reset_index(levels)
        columns = [(name, _values_of_pandas(column)) for name, column in frame.items()]
    elif hasattr(frame, "column_names"):  # Arrow
        columns = [(name, column.to_pylist()) for name, column in zip(frame.column_names, frame.columns, strict=True)]
    else:  # polars
        columns = [(column.name, column.to_list()) for column in frame.get_columns()]

    names = [name for name, _ in columns]
    for name in names:
        if not isinstance(name, str) or names.count(name) > 1:
            columns_text = "several columns" if isinstance(name, str) else "a column"
            raise InvalidArgument(
                f"the data frame has {columns_text} called {name!r}", "name each column after an argument"
            )

    # Turn the columns into rows. A frame without columns still has rows, which are empty.
    rows = zip(*(values for _, values in columns), strict=True) if columns else [()] * len(frame)
    return [{name: value for name, value in zip(names, row, strict=True) if value is not None} for row in rows]


def _values_of_pandas(column: Any) -> list[Any]:
    return [
        None if is_missing else _to_python_value(value)
        for value, is_missing in zip(column.tolist(), column.isna().tolist(), strict=True)
    ]


def _to_python_value(value: Any) -> Any:
    if hasattr(value, "to_pydatetime"):
        return value.to_pydatetime()
    return value.to_pytimedelta() if hasattr(value, "to_pytimedelta") else value


def _to_columns(rows: Iterable[Mapping[str, Any]]) -> dict[str, list[Any]]:
    """Turn rows into columns of equal length, with None where a row has no value."""
    row_list = [*rows]
    names = sorted({name: None for row in row_list for name in row}, key=lambda name: type(name) is LateName)
    columns = {str(name): [row.get(name) for row in row_list] for name in names}
    columns["status"] = [*map(str, columns.get("status", ()))]
    for name in columns.keys() & MOMENTS:
        columns[name] = [text and datetime.fromisoformat(text) for text in columns[name]]
    return columns


def _column_types(values: list[Any]) -> set[Any]:
    """Return the types in a column. Integers count as floats if they stand beside floats that can hold them."""
    kinds: set[Any] = {type(value) for value in values} - {type(None)}
    if kinds == {int, float} and all(abs(value) <= EXACT_FLOATS for value in values if type(value) is int):
        return {float}
    if kinds == {datetime} and len({value.tzinfo is None for value in values if value is not None}) > 1:
        return {datetime, "with a time zone"}
    return kinds


def _unify_scalars(cells: list[Any]) -> list[Any]:
    """Replace the scalars of NumPy and pandas with Python's, so that a column with both still gets a narrow dtype."""
    kinds = {kind for kind in set(map(type, cells)) if str(kind.__module__).partition(".")[0] in ("numpy", "pandas")}
    return [to_plain_form(cell) if type(cell) in kinds else cell for cell in cells] if kinds else cells


def to_pandas(rows: Iterable[Mapping[str, Any]]) -> Any:
    """Return a data frame in which each column has the narrowest dtype that keeps its values."""
    pandas = import_library("pandas", "pandas")
    series = {}
    for name, cells in _to_columns(rows).items():
        values = _unify_scalars(cells)
        kinds = _column_types(values)
        has_gaps = any(value is None for value in values)
        # Mixed types and enums need the dtype `object`. With None, pandas infers the dtype.
        dtype: Any = object if len(kinds) > 1 or any(issubclass(kind, Enum) for kind in kinds) else None
        if any(hasattr(kind, "shape") and hasattr(kind, "__len__") for kind in kinds):  # The values are arrays.
            dtype = object
        elif kinds == {float} or (not kinds and name == "seconds"):
            dtype = "float64"  # The column "seconds" gets this dtype even if it has no values.
        elif kinds == {bool} and has_gaps:
            # "boolean" and "Int64" are the dtypes that allow missing values.
            dtype = "boolean"
        elif kinds == {int} and has_gaps:
            dtype = "Int64" if all(value is None or -(2**63) <= value < 2**63 for value in values) else object
        series[name] = pandas.Series(values, dtype=dtype)
    return pandas.DataFrame(series)


def _is_kept(value: Any, stored: Any) -> bool:
    """Return whether `stored`, which was read back from Arrow, still has everything that `value` has.

    Arrow silently drops the masks of arrays, and the times in a column that also has dates.
    """
    if type(value).__name__ == "ndarray":  # A plain NumPy array has no mask to lose.
        return True
    value = to_python_values(value, keeps_durations=True)
    # Compare containers item by item. Arrow has turned the keys of a dictionary into strings.
    if isinstance(value, dict):
        names = (key.decode() if isinstance(key, bytes) else key for key in value)
        return _is_kept([*value.values()], [stored[name] for name in names])
    if isinstance(value, list | tuple | set | frozenset):
        return all(_is_kept(item, stored_item) for item, stored_item in zip(value, stored, strict=True))
    return bool(value == stored or value != value)  # Only NaN differs from itself.


def to_arrow(rows: Iterable[Mapping[str, Any]]) -> tuple[Any, list[str]]:
    """Return an Arrow table, and the names of the columns that hold JSON because no type of Parquet fits them."""
    arrow = import_library("pyarrow", "parquet")
    arrays = {}
    json_columns = []
    for name, cells in _to_columns(rows).items():
        values = [*map(to_plain_forms, cells)]
        python_values = [to_python_values(value, keeps_durations=True) for value in values]
        # Each TypeError below leads to the fallback, which stores the column as JSON.
        try:
            if len(_column_types(python_values)) > 1:  # The column mixes types.
                raise TypeError(name)
            arrays[name] = arrow.array(python_values)
            if "struct<>" in str(arrays[name].type):  # Parquet cannot store an empty dictionary.
                raise TypeError(name)
            # Unless the values are strings or numbers, read them back to check that Arrow has lost nothing.
            is_simple = _column_types(python_values) <= {str, int, float}
            if not is_simple and not _is_kept(values, arrays[name].to_pylist()):
                raise TypeError(name)
        except arrow.ArrowException, LookupError, TypeError, ValueError, OverflowError:
            json_columns.append(name)
            arrays[name] = arrow.array([None if value is None else json.dumps(jsonable(value)) for value in values])
    return arrow.table(arrays), json_columns
