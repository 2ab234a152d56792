"""Everyday values of pandas, NumPy and dataclasses arrive, or are refused."""

import enum
import functools
import logging
import time
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal

import numpy
import pytest

from penstock import InvalidArgument, task
from penstock.common import warnings
from penstock.protocol import arrays, values
from penstock.testing import Broker

pandas = pytest.importorskip("pandas")
pytestmark = pytest.mark.slow


class Status(enum.StrEnum):
    OPEN = "open"


@dataclass
class Model:
    size: int

    def __post_init__(self):
        self.weights, self.options, self.made_at = numpy.zeros(self.size), {"rate": 1}, time.perf_counter_ns()

    @functools.cached_property
    def area(self):
        return self.size**2


def fit(model: Model):
    return model.size


def return_annotated() -> Status:
    return Status.OPEN


def return_unannotated():
    return Status.OPEN


def return_string() -> str:
    return Status.OPEN


def name_type(at: pandas.Timestamp):
    return type(at).__name__


@pytest.fixture
def call(caplog):
    """Return a function that runs a job twice, and returns its result and the warnings."""

    def call(function, *arguments, **options):
        declared = task(queue="values", **options)(function)
        with Broker() as broker, broker.connect() as client, caplog.at_level(logging.WARNING):
            jobs = [declared.submit(client, *arguments) for _ in range(2)]
            broker.run_tasks("values", declared)
            (result,) = {job.result(10) for job in jobs}
            return result, caplog.messages

    warnings.warn_once.cache_clear()
    return call


@pytest.mark.parametrize("typed", [None, True])
@pytest.mark.parametrize(
    ("function", "kind"), [(return_annotated, Status), (return_unannotated, Status), (return_string, str)]
)
def test_a_result_keeps_its_enum_unless_it_is_annotated_as_a_string(call, function, typed, kind):
    result, warned = call(function, typed=typed)
    assert (type(result), warned) == (kind, [])


def test_attributes_that_are_cached_or_new_each_time_are_harmless(call):
    model = Model(3)
    assert model.area == 9
    assert call(fit, model) == (3, [])


@pytest.mark.parametrize(
    ("name", "value"), [("weights", numpy.arange(30.0) // 29), ("options", {"rate": Decimal(2)}), ("label", "x")]
)
def test_an_attribute_that_would_get_lost_is_refused_each_time(call, name, value):
    model = Model(30)
    setattr(model, name, value)
    for _ in range(2):
        with pytest.raises(InvalidArgument, match=f"model.{name} is not a field of Model"):
            call(fit, model)


@pytest.mark.parametrize("typed", [None, True])
def test_an_annotated_timestamp_keeps_its_class(call, typed):
    assert call(name_type, pandas.Timestamp("2030-01-31"), typed=typed) == ("Timestamp", [])


def test_the_plain_forms_of_pandas_times_are_those_of_python():
    sent = [pandas.Timestamp("2030-01-02"), pandas.Timedelta(days=1)]
    assert values.pack_plain(sent) == values.pack([datetime(2030, 1, 2), timedelta(days=1)])


@pytest.mark.parametrize("value", [pandas.NaT, pandas.Timestamp(1), pandas.Timedelta(1)])
def test_a_time_that_python_cannot_hold_has_no_plain_form(value):
    with pytest.raises(InvalidArgument, match="nanoseconds"):
        values.pack_plain(value)


def test_a_reader_drops_a_stored_frequency_that_it_cannot_rebuild(monkeypatch):
    series = pandas.Series(1, pandas.date_range("2030-01-01", periods=3, freq=pandas.DateOffset(months=2)))
    monkeypatch.setattr(arrays, "_pack_frequency", lambda index, _: index.freqstr)  # That is what 0.8.0 stored.
    arrived = values.unpack(values.pack(series))
    assert (arrived.index.tolist(), arrived.index.freq) == (series.index.tolist(), None)
