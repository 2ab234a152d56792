"""Typed events travel as JSON, with pydantic's own JSON and `json.dumps` as the controls."""

import dataclasses
import enum
import json
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Literal, TypeVar
from uuid import UUID

import pydantic
import pytest

import penstock
from penstock.client.values import json_events


class Size(enum.IntEnum):
    SMALL = 1


@dataclasses.dataclass(frozen=True)
class Line:
    price: Decimal
    sizes: dict[Size, int]


@dataclasses.dataclass
class Order:
    id: UUID
    day: date
    lines: list[Line]
    keep: timedelta = timedelta(microseconds=-5)
    tags: frozenset[str] = frozenset({"a"})


class Payment(pydantic.BaseModel, strict=True):
    order_id: UUID = pydantic.Field(alias="orderId")
    at: datetime
    amount: Decimal


@dataclasses.dataclass
class Deleted:
    id: int


class Created(pydantic.BaseModel):
    id: int
    name: str = ""


class Renamed(pydantic.BaseModel):
    id: int
    name: str


@dataclasses.dataclass
class Closed:
    id: int
    kind: Literal["closed"] = "closed"


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class OneWay(pydantic.BaseModel):
    user_id: int = pydantic.Field(0, serialization_alias="userId")


@dataclasses.dataclass
class Cents:
    price: int

    def __post_init__(self):
        self.price *= 100


@dataclasses.dataclass
class Loose:
    details: dict[str, Any]


T = TypeVar("T")


@dataclasses.dataclass
class Envelope[T]:
    content: T


@dataclasses.dataclass
class Notice(Envelope[Deleted]):
    pass


@dataclasses.dataclass
class Unresolved:
    part: Missing  # noqa: F821  # noqa: UP037


ORDER = Order(UUID(int=7), date(2030, 1, 2), [Line(Decimal("1.10"), {Size.SMALL: 2})])
PAYMENT = Payment(orderId=UUID(int=7), at=datetime(2030, 1, 2, tzinfo=UTC), amount=Decimal("1.10"))


@pytest.fixture
def carry(timed, monkeypatch):
    monkeypatch.setattr(json_events, "_warned", set())

    def send_and_peek(value):
        timed.producer("q").send_json(value).wait()
        return timed.peek("q")[-1]

    return send_and_peek


@pytest.mark.parametrize(
    ("value", "annotation"),
    [(ORDER, Order), (PAYMENT, Payment), ([ORDER], list[Order]), ({"a": PAYMENT}, dict[str, Payment | None])]
    + [(Notice(Deleted(1)), Notice), (Envelope(ORDER), Envelope[Order])]
    + [(each, Deleted | Created | Closed) for each in (Deleted(1), Created(id=1), Closed(1))],
)
def test_an_event_arrives_as_it_was_sent(carry, caplog, value, annotation):
    assert carry(value).json(annotation) == value
    assert not caplog.text


def test_the_bytes_are_those_of_the_controls(carry):
    assert carry(PAYMENT).body.decode() == PAYMENT.model_dump_json(by_alias=True)
    plain = {"size": Size.SMALL, 2: (1.5, None)}
    assert carry(plain).body.decode() == json.dumps(plain, separators=(",", ":"))


def test_a_reader_ignores_the_fields_that_a_sender_has_added(carry):
    assert carry({"id": 1, "reason": "new"}).json(Deleted) == Deleted(1)
    assert carry({"id": 1, "kind": "closed", "reason": "new"}).json(Deleted | Closed) == Closed(1)


@pytest.mark.parametrize(
    ("value", "annotation", "words"),
    [
        ({}, Deleted, "lacks the field 'id'"),
        ({"part": {}}, Unresolved, "'Missing' of the message.part"),
        ({"x": 1}, dict[date, int], "isoformat"),
        ({"id": "seven"}, Deleted, r"message\.id"),
        (
            {"id": str(ORDER.id), "day": "2030-01-02", "lines": [{"price": "x", "sizes": {}}]},
            Order,
            r"lines\[0\]\.price",
        ),
        ({"orderId": "x"}, Payment, "orderId"),
        ({"id": 1, "name": "x"}, Created | Renamed, "fits Created and Renamed"),
        ({"id": 1, "reason": "x"}, Created | Deleted, "reason"),
        ({"id": 1}, penstock.Client, "cannot be converted"),
    ],
)
def test_a_message_of_the_wrong_shape_names_the_cause(carry, value, annotation, words):
    with pytest.raises(ValueError, match=words):
        carry(value).json(annotation)


def test_a_key_that_json_cannot_hold_is_named(carry):
    with pytest.raises(penstock.InvalidArgument, match="a tuple cannot be a key"):
        carry({(1, 2): 3})


def test_a_message_of_the_wrong_shape_becomes_a_dead_letter(timed, carry):
    timed.configure("q", max_failures=1)
    carry({"id": "seven"})
    carry(Deleted(2))
    with timed.consumer("q") as consumer:
        consumer.run(lambda message: message.json(Deleted) and consumer.stop())
    assert [it.json() for it in timed.peek("q.dead")] == [{"id": "seven"}]


@pytest.mark.parametrize(
    ("value", "field"), [(Login(password="x"), "password"), (OneWay(user_id=7), "user_id"), ([Cents(2)], "price")]
)
def test_an_event_that_would_be_read_differently_warns_once(carry, caplog, value, field):
    carry(value)
    carry(value)
    (record,) = caplog.records
    assert f".{field} " in record.getMessage()


def test_a_field_without_a_type_stays_plain_json_without_a_warning(carry, caplog):
    assert carry(Loose({"day": date(2030, 1, 2)})).json(Loose) == Loose({"day": "2030-01-02"})
    assert not caplog.text
