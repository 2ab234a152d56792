"""Typed events travel as JSON, with pydantic's own JSON and `json.dumps` as the controls."""

import dataclasses
import enum
import json
import math
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest

import penstock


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
def carry(timed):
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
        ({"part": {}}, Unresolved, "'Missing' of Unresolved.part"),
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


class Anything(pydantic.BaseModel):
    content: Any
    _seen: int = 0


def mark_as_seen(event):
    event._seen = 1
    return event


@pytest.mark.parametrize(
    ("value", "words"),
    [
        (Login(password="x"), "SecretStr"),
        ({"a": [Anything(content=pydantic.SecretBytes(b"x"))]}, "SecretBytes"),
        (Anything(content=[math.nan]), r"content\[0\]"),
        (Envelope(math.inf), "JSON"),
        ([Cents(2)], "Cents.price"),
        (mark_as_seen(Anything(content=1)), "_seen"),
        (Notice(Closed(1)), "would arrive"),
    ],
)
def test_an_event_that_would_lose_a_part_is_refused_each_time(timed, value, words):
    for _ in range(2):
        with pytest.raises(penstock.InvalidArgument, match=words):
            timed.producer("q").send_json(value)
    assert timed.peek("q") == []


def test_an_event_for_other_programs_need_not_fit_its_own_class(carry, caplog):
    class Label(pydantic.BaseModel):
        cents: Annotated[int, pydantic.PlainSerializer(lambda cents: f"${cents / 100:.2f}")]
        code: Annotated[pydantic.SecretStr, pydantic.PlainSerializer(pydantic.SecretStr.get_secret_value)]

    assert carry(Label(cents=150, code="x")).json() == {"cents": "$1.50", "code": "x"}
    assert carry(Deleted("seven")).json() == {"id": "seven"}
    assert carry(dataclasses.replace(ORDER, day="2030-01-02")).json(Order) == ORDER
    assert carry(Loose({"day": date(2030, 1, 2), "n": {1: 2}})).json(Loose) == Loose(
        {"day": "2030-01-02", "n": {"1": 2}}
    )
    assert not caplog.text


@pytest.mark.parametrize("extra", ["forbid", "allow", "ignore"])
def test_aliases_and_computed_fields_are_written_and_read_back(carry, extra):
    @pydantic.dataclasses.dataclass(config={"extra": extra})
    class Item:
        user_id: int = pydantic.Field(0, alias="userId")

        @pydantic.computed_field(alias="Twice")
        @property
        def twice(self) -> int:
            return 2 * self.user_id

    class Bill(pydantic.BaseModel, extra=extra):
        items: list[Item | OneWay]
        raw: dict[str, int]

        @pydantic.computed_field
        @property
        def total(self) -> int:
            return len(self.items)

    bill = Bill(items=[Item(userId=4), OneWay(user_id=7)], raw={"userId": 1, "Twice": 2})
    assert carry(bill).body.decode() == bill.model_dump_json(by_alias=True)
    assert carry({"a": [bill]}).json(dict[str, list[Bill]]) == {"a": [bill]}
    assert carry({"userId": 4}).json(Item).user_id == carry({"user_id": 4}).json(Item).user_id == 4


def test_a_model_with_json_in_a_field_keeps_its_computed_fields(carry):
    class Raw(pydantic.BaseModel):
        numbers: pydantic.Json[list[int]]

        @pydantic.computed_field
        @property
        def count(self) -> int:
            return len(self.numbers)

    message = carry(Raw(numbers="[1]"))
    assert (message.json(), message.json(Raw)) == ({"numbers": "[1]", "count": 1}, Raw(numbers="[1]"))


@pytest.mark.parametrize("base", [object, pydantic.BaseModel])
def test_a_decimal_gets_the_digits_of_a_number(timed, base):
    cls = type("Price", (base,), {"__annotations__": {"amounts": list[Decimal], "weight": float, "other": Any}})
    cls = dataclasses.dataclass(cls) if base is object else cls
    timed.producer("q").send(b'{"amounts": [12345678901234567.89, 1.10], "weight": 1.10, "other": [2.50]}').wait()
    price = timed.peek("q")[0].json(cls)
    assert [*map(str, price.amounts)] == ["12345678901234567.89", "1.10"]
    assert (type(price.weight), type(price.other[0])) == (float, float)


@pytest.mark.parametrize("duration", [timedelta(seconds=-90), timedelta(days=400, microseconds=5), timedelta(0)])
def test_a_duration_is_read_exactly_in_the_forms_that_programs_write(carry, duration):
    for form in (
        duration.total_seconds(),
        str(duration),
        pydantic.TypeAdapter(timedelta).dump_python(duration, mode="json"),
    ):
        assert carry(form).json(timedelta) == duration


@dataclasses.dataclass
class Flat:
    count: int
    share: float
    name: str | None
    is_new: bool = False


@pytest.mark.parametrize("event", [Flat(2**70, 1e16, 'é"\n'), Flat(1, 3, None, True), Flat(1, 0.5, "\ud800")])
def test_the_fast_path_agrees_with_the_general_path(carry, timed, event):
    message = carry(event)
    assert message.body == carry(dataclasses.asdict(event)).body
    assert repr(message.json(Flat)) == repr(message.json(Flat | None)) == repr(event)
    for body in message.body + b"x", b'{"count":true,"share":1,"name":"","is_new":false}':
        timed.producer("q").send(body).wait()
        with pytest.raises(ValueError, match=r"Extra data|count"):
            timed.peek("q")[-1].json(Flat)


BERLIN = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
PARIS = BERLIN.astimezone(ZoneInfo("Europe/Paris"))
OFFSET = datetime.fromisoformat(BERLIN.isoformat())


@dataclasses.dataclass
class Meeting:
    start: datetime

    def __post_init__(self):
        self.next_summer = (self.start + timedelta(days=250)).isoformat()


class Trip(pydantic.BaseModel, strict=True):
    id: UUID
    stops: list[pydantic.AwareDatetime] = pydantic.Field(alias="Stops")
    opens: dict[datetime, time]


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (Meeting(BERLIN), Meeting),
        ([OFFSET, BERLIN, PARIS, BERLIN.replace(fold=0)], list[datetime]),
        ({"a": (Meeting(PARIS), BERLIN.isoformat())}, dict[str, tuple[Meeting | None, str]]),
        (Trip(id=ORDER.id, Stops=[PARIS, BERLIN], opens={BERLIN: time(9, tzinfo=PARIS.tzinfo)}), Trip),
    ],
)
def test_a_time_keeps_its_named_zone(carry, value, annotation):
    arrived = carry(value).json(annotation)
    assert repr(arrived) == repr(value)
    assert getattr(arrived, "next_summer", None) == getattr(value, "next_summer", None)


def test_a_zone_changes_nothing_for_other_readers(carry, timed):
    message = carry(Meeting(BERLIN))
    assert message.headers == {"content-type": "application/json", "penstock.zones": "Europe/Berlin:1"}
    assert message.json() == message.json(dict[str, str]) == message.json(Any) == {"start": OFFSET.isoformat()}

    producer = timed.producer("q")
    producer.send(message.body, message.headers)
    producer.send_json(Meeting(OFFSET), message.headers)
    producer.send(message.body, {"penstock.zones": "a : b:x,"}).wait()
    zones = [message.json(Meeting).start.tzinfo for message in timed.peek("q")[1:]]
    assert zones == [BERLIN.tzinfo, OFFSET.tzinfo, OFFSET.tzinfo]


def test_a_zone_passes_through_handlers_topics_and_dead_letters(broker, client):
    starts = []

    @penstock.handler("plans", send_to="calendar")
    def repeat(meeting: Meeting):
        yield meeting
        yield Meeting(OFFSET)

    @penstock.handler("calendar", group="rooms", send_to="booked")
    async def book(meeting: Meeting) -> Meeting:
        return meeting

    @penstock.handler("booked")
    def remind(meeting: Meeting) -> None:
        starts.append(meeting.start)

    client.create_topic("calendar")
    client.create_queue("plans")
    client.create_queue("booked")
    broker.run_handlers(repeat, book, remind)
    client.producer("plans").send_json(Meeting(BERLIN), key="a", priority=1).wait()
    with client.consumer("plans") as consumer:
        consumer.receive(60).reject("not yet")
    client.move("plans.dead", "plans")
    broker.run_handlers(repeat, book, remind)
    assert repr(starts) == repr([BERLIN, OFFSET])
