"""Draws the values of NumPy and pandas, with gaps, time zones, frequencies and each unit of time."""

from datetime import date, datetime, timedelta
from typing import NamedTuple
from zoneinfo import ZoneInfo

from .source import Draw, Value

UNITS = ("s", "ms", "us", "ns")
ZONES = (None, "UTC", "Asia/Kolkata", "Europe/Lisbon")
FREQUENCIES = (
    "'D'", "'90min'", "'W-WED'", "'MS'", "'B'", "pandas.DateOffset(months=2)",
    "pandas.offsets.CustomBusinessDay(holidays=['2031-03-04', '2031-12-25'])",
    "pandas.offsets.BusinessHour(start='07:00')",
)  # fmt: skip


class Column(NamedTuple):
    """The source of three items, and the plain values that they stand for. A gap is None."""

    expression: str
    items: list[object]


def draw_column(draw: Draw) -> Column:
    """Return the source of a pandas array."""
    n, unit, zone = draw.edit(1, 2), draw.pick(*UNITS), draw.pick(*ZONES)
    times = [datetime(2031, month, n, 6, tzinfo=zone and ZoneInfo(zone)) for month in (1, 7, 12)]
    items, dtype = draw.pick(
        ([n, 2, 3], draw.pick("Int64", "UInt8")),
        ([n / 2, 1.25, -3.0], "Float64"),
        ([n == 1, False, True], "boolean"),
        (["a" * n, "é", "007"], draw.pick("string", "category", "object")),
        (times, f"datetime64[{unit}, {zone}]" if zone else f"datetime64[{unit}]"),
        ([timedelta(seconds=n * each) for each in (1, 60, 90_000)], f"timedelta64[{unit}]"),
    )
    if (gap := draw.pick(None, 0, 1, 2)) is not None:
        items[gap] = None
    return Column(f"pandas.Series({items!r}, dtype={dtype!r}).array", items)


def draw_dates(draw: Draw) -> Column:
    """Return the source of a NumPy array of dates."""
    unit, day = draw.pick("Y", "M", "D", "h", "m", *UNITS), draw.edit(2031, 2032)
    items = [(date if unit in "YMD" else datetime)(day + each, 1, 1) for each in range(3)]
    if (gap := draw.pick(None, 0, 2)) is not None:
        items[gap] = None
    return Column(f"numpy.array({items!r}, 'datetime64[{unit}]')", items)


def draw_index(draw: Draw) -> str:
    options = f"freq={draw.pick(*FREQUENCIES)}, tz={draw.pick(*ZONES)!r}, unit={draw.pick(*UNITS)!r}"
    return draw.pick(
        f"pandas.date_range('2031-03-03', periods=3, {options})",
        f"pandas.date_range('2031-03-03', periods=3, name='day', {options})",
        f"pandas.timedelta_range('1h', periods=3, freq='30min', unit={draw.pick(*UNITS)!r})",
        f"pandas.period_range('2031-03', periods=3, freq={draw.pick(*'DMQ')!r})",
        "pandas.MultiIndex.from_product([['north'], [3, 1, 2]], names=['site', None])",
        "None",
    )


def draw_pandas(draw: Draw) -> Value:
    first, second, index = draw_column(draw).expression, draw_column(draw).expression, draw_index(draw)
    is_promised = "Offset" not in index and "offsets" not in index  # The name of such a frequency does not describe it.
    if draw.pick(True, False):
        return Value(f"pandas.Series({first}, {index}, name='x')", "pandas.Series", is_promised=is_promised)
    expression = f"pandas.DataFrame({{'y': {first}, 'x': {second}}}, {index})"
    return Value(expression, "pandas.DataFrame", is_promised=is_promised)


def draw_array(draw: Draw) -> Value:
    n = draw.edit(4, 6)
    expression = draw.pick(
        f"numpy.linspace(0, 1, {n}, dtype={draw.pick('float16', 'float64', 'complex64')!r})",
        f"numpy.arange({n}).reshape(2, -1){draw.pick('.T', '[:, ::-1]', '[:0]')}",
        f"numpy.ma.masked_greater(numpy.arange({n}), 2)",
        f"numpy.array([({n}, '2031-01-01')], [('n', 'i2'), ('at', 'M8[{draw.pick(*UNITS)}]')])",
        f"numpy.array([{n}, 'NaT'], 'timedelta64[{draw.pick(*UNITS)}]')",
        f"numpy.asfortranarray(numpy.arange({n}.0).reshape(2, -1))",
        f"numpy.rec.array([({n}, 0.5)], [('n', 'i2'), ('x', 'f4')])",
        draw_dates(draw).expression,
    )
    return Value(expression, "numpy.ndarray", is_promised=True)


def draw_scalar(draw: Draw) -> Value:
    n, unit = draw.edit(1, 2), draw.pick(*UNITS)
    expression, hint = draw.pick(
        (f"(numpy.float64({n}) > 1)", "bool"),
        (f"numpy.{draw.pick('int8', 'uint64')}({n})", "int"),
        (f"numpy.{draw.pick('float32', 'float64')}({n} / 3)", "float"),
        (f"pandas.Timestamp('2031-06-0{n} 12:00', tz={draw.pick(*ZONES)!r}).as_unit({unit!r})", "datetime.datetime"),
        (f"pandas.Timedelta(minutes={n}).as_unit({unit!r})", "datetime.timedelta"),
    )
    if draw.pick(True, False):
        return Value(expression, is_promised=True)
    method = {"datetime.datetime": "to_pydatetime", "datetime.timedelta": "to_pytimedelta"}.get(hint, "item")
    return Value(expression, hint, is_promised=True, annotated=f"{expression}.{method}()")
