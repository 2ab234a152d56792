"""Dataclasses, models and similar values arrive as they were sent, or are refused. Plain jobs stay as they were."""

from __future__ import annotations  # noqa: TID251  # Users' modules may have annotations that are strings.

import enum
import os
from dataclasses import asdict, dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID, uuid4

import numpy
import pydantic
import pytest

import penstock
from penstock.client.values.differences import difference
from penstock.compute.tasks.task import Task

T = TypeVar("T")
ID = UUID(int=7)
OrderId = NewType("OrderId", UUID)


class Size(enum.Enum):
    SMALL, PAIR = 1, (2, 3)


class Color(enum.StrEnum):
    RED = "red"


@dataclass(frozen=True, slots=True)
class Line:
    price: Decimal
    color: Color = Color.RED


@dataclass
class Order:
    id: UUID
    lines: list[Line] = field(default_factory=list)
    parent: Order | None = None
    day: date | None = None


@dataclass
class Rush(Order):
    pass


@dataclass
class Doubled:
    cents: int
    label: str = field(init=False)

    def __post_init__(self):
        self.cents, self.label = 2 * self.cents, str(self.cents)


@dataclass
class Page[T]:
    items: list[T]


class Pair(NamedTuple):
    id: UUID
    count: int


class Entry(TypedDict):
    id: UUID


class User(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    id: UUID = pydantic.Field(default_factory=uuid4)
    name: str = pydantic.Field("", alias="userName", max_length=5)
    site: pydantic.HttpUrl | None = None
    joined: datetime | None = None


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


def echo(annotation, **options):
    """Return a task that takes and returns this type, and the list of what it has received."""
    received = []

    def run(value):
        received.append(value)
        return value

    run.__annotations__ = {"value": annotation, "return": annotation}
    return Task(run, queue="q", name="echo", max_failures=1, **options), received


ORDER = Order(ID, [Line(Decimal("1.10"))], Order(uuid4()), date(2026, 1, 31))
SAME = [
    (UUID, ID), (OrderId, ID), (Annotated[Decimal, "EUR"], Decimal("0.10")), (Path, Path("a/b")), (Size, Size.SMALL),
    (Size, Size.PAIR), (Literal[Size.SMALL], Size.SMALL), (Order, ORDER), (Line | Order | None, ORDER),
    (dict[UUID, set[Line]], {ID: {Line(Decimal(1))}}), (tuple[UUID, int], (ID, 1)), (frozenset[Size], frozenset(Size)),
    (Doubled, Doubled(4)), (Page[Order], Page([ORDER])), (Pair, Pair(ID, 2)), (list[Entry], [{"id": ID}]),
    (User, User(userName="ana", site=pydantic.HttpUrl("https://example.org"), joined=datetime.now(UTC))),
    (os.PathLike[str], Path("a")), (Order | numpy.ndarray, ORDER), (list[UUID], [ID] * 20), (UUID | str, "slug"),
    (UUID | str, ID), (Page, Page([ID])),
]  # fmt: skip


@pytest.mark.long
@pytest.mark.slow
def test_values_arrive_as_they_were_sent(broker, client):
    for annotation, value in SAME:
        task, received = echo(annotation)
        job = task.submit(client, value)
        broker.run_tasks("q", task)
        assert received == [value] == [job.result()], annotation
        assert type(received[0]) is type(value) is type(job.result())


@pytest.mark.slow
def test_results_are_rebuilt_wherever_the_task_is_known_and_plain_elsewhere(broker, client):
    task, _ = echo(Line)
    line = Line(Decimal("2.50"))
    jobs = task.submit_many(client, [{"value": line}] * 2)
    with penstock.Executor(client) as executor:
        future = executor.submit(task, line)
        assert future.job_id
        broker.run_tasks("q", task)
    found = [future.result(), *jobs.results(), jobs[0].result(), *(each.value for each in jobs.iter_outcomes())]
    assert found + [job.result() for job in client.as_completed(jobs.latest())] == [line] * 8
    plain = {"price": "2.50", "color": "red"}
    assert (client.job(jobs[0].id).result(), jobs[0].describe().arguments) == (asdict(line), {"value": plain})


@pytest.mark.parametrize(
    ("annotation", "value"), [(Order, {"id": str(ID)}), (UUID, str(ID)), (Color, "red"), (list[Path], ["a"])]
)
def test_a_job_that_worked_before_gets_and_returns_what_it_did_before(broker, client, annotation, value):
    task, received = echo(annotation)
    job = task.submit(client, value)
    client.submit("q", {"value": value})
    broker.run_tasks("q", task)
    assert [(each, type(each)) for each in (*received, job.result())] == [(value, type(value))] * 3


@pytest.mark.parametrize(
    ("annotation", "value", "words"),
    [
        (Any, ORDER, "value is of type Order, and would arrive as dict"),
        (Order, Rush(ID), "value is of type Rush, and would arrive as Order"),
        (Order | Rush, Rush(ID), "of type Rush"),
        (Page, Page([ORDER]), r"value.items\[0\] is of type Order"),
        (Order, Order(7), "value.id is 7"),
        (Login, Login(password="secret"), "value.password would arrive with another value"),
    ],
)
def test_a_value_that_would_change_is_refused_before_it_is_sent(client, annotation, value, words):
    with pytest.raises(penstock.InvalidArgument, match=words):
        echo(annotation)[0].submit(client, value)
    assert client.list_queues() == []


def test_a_model_remembers_which_fields_were_set(broker, client):
    task, received = echo(User)
    task.submit(client, User(id=ID))
    broker.run_tasks("q", task)
    assert received[0].model_dump(exclude_unset=True) == {"id": ID}


@pytest.mark.parametrize(
    ("annotation", "plain", "expected"),
    [
        (Order, {"id": str(ID), "lines": [{"price": 1.1}], "day": "2026-01-31"},
         Order(ID, [Line(Decimal("1.1"))], None, date(2026, 1, 31))),
        (User, {"id": str(ID), "userName": "ana"}, User(id=ID, userName="ana")),
        (dict[int, tuple[Color, ...]], {"1": ["red"]}, {1: (Color.RED,)}),
        (Doubled, {"cents": 4}, Doubled(4)),
        (Order, {"id": "x"}, "value.id is 'x'"),
        (Order, {"id": str(ID), "lins": []}, "has no field 'lins'"),
        (Order, {}, "missing 1 required"),
        (User, {"userName": "too long"}, "value.userName is 'too long' (String should have at most 5"),
        (Decimal, "1,5", "value is '1,5'"),
        (Size, 9, "not a valid Size"),
    ],
)  # fmt: skip
def test_a_typed_task_converts_json_or_says_what_is_wrong(broker, client, annotation, plain, expected):
    task, received = echo(annotation, typed=True)
    job = client.submit("q", {"value": plain}, create=True)
    broker.run_tasks("q", task)
    if isinstance(expected, str):
        assert (job.status(), expected in job.describe().error["message"]) == ("dead", True), job.describe().error
    else:
        assert received == [expected]


def test_batch_tasks_and_partly_unresolved_annotations_work(broker, client):
    def validate(id: UUID, note: Unknown = None): ...  # noqa: F821

    @penstock.task(queue="q", batch=True, validate=validate)
    def load(jobs) -> list[Order]:
        return [Order(job["id"]) for job in jobs]

    jobs = load.submit_many(client, [{"id": ID}] * 2)
    broker.run_tasks("q", load)
    assert jobs.results() == [Order(ID)] * 2
    with pytest.raises(penstock.InvalidArgument, match="annotation of note cannot be resolved"):
        penstock.task(typed=True)(validate).submit(client, ID)


class Span(NamedTuple):
    left: int
    right: int


@pytest.mark.parametrize(("annotation", "value"), [(Span, Span(1, 2)), (Literal[Color.RED], Color.RED)])
def test_a_typed_task_also_rebuilds_values_that_could_travel_as_they_are(broker, client, annotation, value):
    task, received = echo(annotation, typed=True)
    job = task.submit(client, value)
    broker.run_tasks("q", task)
    assert [(each, type(each)) for each in (*received, job.result())] == [(value, type(value))] * 2


def test_a_result_without_its_annotation_is_explained(broker, client):
    task = penstock.task(queue="q", max_failures=1)(lambda: ORDER)
    job = task.submit(client)
    broker.run_tasks("q", task)
    assert "annotate the task with `-> Order`" in job.describe().error["message"]


@pytest.mark.parametrize(
    ("sent", "arrived", "expected"),
    [
        (float("nan"), float("nan"), ""),
        ([1], [2], "x[0] would arrive with another value"),
        ({1: 1}, {"1": 2}, "a key of x is of type int, and would arrive as str"),
        ({1}, {2}, "the items of x would arrive as other values"),
        (set(), [], "x is of type set, and would arrive as list"),
    ],
)
def test_the_first_difference_is_described(sent, arrived, expected):
    assert difference(sent, arrived, "x") == expected
