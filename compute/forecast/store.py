"""The time series to forecast: a hundred random series, or the columns of a CSV file."""

import math
import os
from functools import lru_cache
from pathlib import Path

import numpy as np

from ...common.errors import InvalidArgument, NotFound
from ...common.spreadsheets.numerals import parse_number
from ...common.spreadsheets.table_file import Cell, Layout, TableFile, read_data
from .columns import find_series
from .line import Floats, Lines

# This environment variable holds the path of the CSV file to forecast. The pool's processes inherit it.
VARIABLE = "PENSTOCK_FORECAST_SERIES"
SEED = 20_260_101
ASSETS = 100
STEPS = 300
STEPS_MIN = 2  # The minimum length of a series, because fitting a line needs two points.


class Series:
    """A set of time series of equal length. `values` has the shape (assets, steps), and `lines` fits lines to them."""

    def __init__(self, names: list[str], values: Floats) -> None:
        self.names = names
        self.values = values
        self.lines = Lines(values)
        self.index = {name: index for index, name in enumerate(names)}

    @property
    def steps(self) -> int:
        return int(self.values.shape[1])

    def asset(self, asset: int | str) -> int:
        """Return the index of an asset, given its index or name. Raises InvalidArgument if there is no such asset."""
        if isinstance(asset, str):
            if asset not in self.index:
                raise InvalidArgument(f"no asset is called {asset!r}", f"there are {_format_names(self.names)}")
            return self.index[asset]
        if not isinstance(asset, int) or isinstance(asset, bool):
            raise InvalidArgument(f"asset {asset!r} is neither an index nor a name", "give numbers or column names")
        if not 0 <= asset < len(self.names):
            raise InvalidArgument(f"there is no asset {asset}", f"assets are 0 to {len(self.names) - 1}")
        return asset


def made_up(seed: int = SEED, assets: int = ASSETS, steps: int = STEPS) -> Series:
    """Return random series with values between 0 and 1. The same seed gives the same series."""
    return Series([f"asset{index}" for index in range(assets)], np.random.default_rng(seed).random((assets, steps)))


def read_csv(path: Path) -> Series:
    """Read series from a CSV or Excel file that has a header row and one numeric column per asset.

    Spreadsheet number formats are accepted. Raises NotFound if the file does not exist. Raises InvalidArgument, with
    the line and column, if a value is not a finite number.
    """
    try:
        with path.open("rb") as file:
            table = TableFile(read_data(file, str(path)), str(path), Layout())
    except (FileNotFoundError, IsADirectoryError) as error:
        raise NotFound(f"there is no file {path}", "give a CSV file with one column for each asset") from error

    lines, indexes = find_series(table)

    # Decide from all cells whether the file uses a decimal point or a decimal comma.
    numbers = (Cell(line.number, index, line.cells[index]) for index in indexes for line in lines)
    decimal_mark = table.find_decimal_mark(
        numbers, "save the numbers without thousands separators, and with a decimal point"
    )
    names = [table.names[index] for index in indexes]
    values = [
        [
            _parse_number(path, line, name, cells[index], decimal_mark)
            for name, index in zip(names, indexes, strict=True)
        ]
        for line, cells in lines
    ]

    if len(values) < STEPS_MIN:
        raise InvalidArgument(
            f"{path}, line {len(values) + 2}: the file ends after {len(values)} lines of values",
            f"a series needs at least {STEPS_MIN}",
        )
    return Series(names, np.ascontiguousarray(np.array(values, dtype=np.float64).T))


def load_series(path: Path | str | None) -> Series:
    """Return the series in a file, or the random series if `path` is None. Each process reads a file only once."""
    return made_up() if path is None else _read_once(Path(path).resolve())


def series() -> Series:
    """Return the series in the file that PENSTOCK_FORECAST_SERIES names, or the random series if it is unset."""
    return _load_cached(os.environ.get(VARIABLE) or None)


@lru_cache(maxsize=4)
def _load_cached(path: str | None) -> Series:
    return load_series(path)


@lru_cache(maxsize=4)
def _read_once(path: Path) -> Series:
    return read_csv(path)


def _parse_number(path: Path, line: int, name: str, text: str, decimal_mark: str) -> float:
    value = parse_number(text, decimal_mark)
    if not math.isfinite(value):
        problem = "is empty" if not text else f"is {text!r}"
        hint = "each value must be a finite number, and dates are written as 2026-03-01"
        raise InvalidArgument(f"{path}, line {line}, column {name!r}: the value {problem}", hint)
    return value


def _format_names(names: list[str]) -> str:
    return ", ".join(names[:20]) + (", ..." if len(names) > 20 else "")
