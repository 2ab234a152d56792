"""A union gives a value its own class, even if an earlier member would let the plain value through."""

import enum
import typing
from collections import Counter, OrderedDict, deque
from collections.abc import Iterable, MutableMapping, MutableSet, Sequence
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Literal, NamedTuple

import pytest
from typing_extensions import TypedDict

from penstock import task
from penstock.client.values.converter import find_converter
from penstock.client.values.plain_values import TEXT
from penstock.client.values.translation import rebuild

pytestmark = pytest.mark.slow


class Level(enum.Enum):
    LOW = 1


class Point(NamedTuple):
    x: int


@dataclass
class Order:
    id: int


class Paid(TypedDict):
    kind: Literal["paid"]
    items: Counter[str]


class Refunded(TypedDict):
    kind: Literal["refunded"]
    items: Counter[str]


class Shipped(TypedDict):
    kind: Literal["shipped"]
    order: Order


class Draft(typing.TypedDict, total=False):
    """Python does not see `Required` in a string, as with `from __future__ import annotations`."""

    author: "typing.Required[str]"  # noqa: UP037
    level: "int"  # noqa: UP037
    place: "Point"  # noqa: UP037


class Alarm(typing.TypedDict):
    level: Level


CASES = [
    (datetime | date, date(2026, 1, 2)),
    (datetime | date, datetime(2026, 1, 2, 3, 4)),
    (datetime | Path, datetime(2026, 1, 2, 3, 4)),
    (datetime | Sequence, datetime(2026, 1, 2, 3, 4)),
    (timedelta | Decimal, Decimal("1.10")),
    (date | Level, Level.LOW),
    (Fraction | Order, Order(7)),
    (Counter[str] | Order, Order(7)),
    (OrderedDict | Order, Order(7)),
    (Order | OrderedDict[str, int], OrderedDict(b=1)),
    (Counter[str] | Path, Path("runs")),
    (Counter[str] | None, Counter(a=1)),
    (Paid | Order, Order(7)),
    (Paid | Refunded, {"kind": "refunded", "items": Counter(a=1)}),
    (Paid | Shipped, {"kind": "shipped", "order": Order(7)}),
    (Draft | Alarm, {"level": Level.LOW}),
    (Draft | None, {"place": Point(1)}),
    (list[Draft | None] | None, [{"place": Point(1)}]),
    (list[Draft] | None, [{"place": Point(1)}]),
    (Draft | OrderedDict[str, int], OrderedDict()),
    (list[Point] | None, [Point(1)]),
    (tuple[()] | list[Level], [Level.LOW]),
    (Literal[0, False], False),
]


@pytest.mark.parametrize(("annotation", "value"), CASES, ids=lambda part: repr(part)[:40])
def test_a_value_arrives_as_its_own_member_on_every_path(broker, client, caplog, annotation, value):
    received = []

    @task(queue="echo", name="echo")
    def echo(argument: annotation) -> annotation:
        received.append(argument)
        return value

    job = echo.submit(client, value)
    broker.run_tasks("echo", [echo])
    client.create_queue("events")
    client.producer("events").send_json(value).wait()
    event = client.consumer("events").receive(5).json(annotation)
    assert [*map(repr, (*received, job.result(), event))] == [repr(value)] * 3
    assert not caplog.messages


def test_a_required_key_in_a_string_annotation_may_still_be_missing_as_in_earlier_releases(client):
    client.create_queue("events")
    client.producer("events").send_json({"level": 1}).wait()
    message = client.consumer("events").receive(5)
    assert message.json(Draft) == message.json(Draft | None) == message.json(Draft | Order) == {"level": 1}


def test_a_member_of_an_enum_fits_a_union_inside_an_alias(broker, client):
    class Level(enum.IntEnum):
        HIGH = 2

    type Levels = Level | list[Level]

    @task(queue="levels", typed=True)
    def name(level: Decimal | Levels) -> str:
        return repr(level)

    job = name.submit(client, Level.HIGH)
    broker.run_tasks("levels", name)
    assert job.result(60) == repr(Level.HIGH)


class Rank(enum.IntEnum):
    FIRST = 1


type Ranks = Rank | list[Ranks]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (list[float] | list[Rank], [Rank.FIRST]),
        (tuple[float, ...] | Ranks, [Rank.FIRST, [Rank.FIRST]]),
        (list[str] | list[Path], [Path("runs")]),
    ],
)
def test_an_item_keeps_a_class_that_another_member_of_the_union_names(broker, client, annotation, value):
    @task(queue="items", name="items")
    def show(items: annotation) -> str:
        return repr(items)

    job = show.submit(client, value)
    broker.run_tasks("items", show)
    assert job.result(60) == repr(value)


class Ranked(TypedDict):
    rank: Rank


@pytest.mark.parametrize("container", [MutableSet[int], deque[int], Iterable[int], MutableMapping[str, int]])
def test_a_container_does_not_take_the_written_number_of_another_member(container):
    converter = find_converter(dict[str, container] | Ranked)
    assert repr(rebuild(converter, {"rank": 1}, "the argument", TEXT)) == repr({"rank": Rank.FIRST})


@pytest.mark.parametrize(("annotation", "expected"), [(Point | list[int], [1]), (Point | list[str], Point(1))])
def test_a_list_from_python_becomes_a_named_tuple_only_if_it_fits_no_list(broker, client, annotation, expected):
    @task(queue="points", name="points", typed=True)
    def show(point: annotation) -> tuple[str, annotation]:
        return repr(point), [1]

    job = show.submit(client, [1])
    broker.run_tasks("points", show)
    argument, result = job.result(60)
    assert argument == repr(result) == repr(expected)
