"""Each kind of value arrives on each path as the section "Python values" of docs/reference/values.md promises."""

import dataclasses
import enum
from collections import Counter, OrderedDict
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from starlette.testclient import TestClient

import penstock
from penstock.testing import Broker
from penstock.web.app import new_app
from penstock.web.settings import Settings

numpy = pytest.importorskip("numpy")
pydantic = pytest.importorskip("pydantic")
pytestmark = pytest.mark.slow

WAIT_S = 60
REFUSED = object()
JSON_NAMES = {list: "list", dict: "object", str: "string"}


class Point(NamedTuple):
    x: int
    y: int


@dataclasses.dataclass
class Size:
    width: int


class Order(pydantic.BaseModel):
    count: int


class Plain:
    def __repr__(self):
        return "Plain()"


Shape = enum.Enum("Shape", {"ROUND": "round"})
Color = enum.StrEnum("Color", {"RED": "red"})
Level = enum.IntEnum("Level", {"HIGH": 2})

PATHS = ["Task", "Event", "Executor", "HTTP"]
TIMES = [date(2031, 1, 2), time(3, 4), datetime(2031, 1, 2, tzinfo=ZoneInfo("Europe/Berlin")), timedelta(seconds=90.5)]

# The samples of each kind, and how they arrive on the four paths. "annotated" means that they need an annotation.
KINDS = [
    ([[1, "a"], {"a": None}, "é", 7, 2.5], "same", "same", "same", "same"),
    ([(1, 2), {1, 2}], "same", "annotated", "same", "list"),
    ([Point(1, 2)], "same", "annotated", "same", "list"),
    ([Size(3), Order(count=2)], "annotated", "annotated", "same", "object"),
    ([Counter("aab"), OrderedDict(b=1)], "same", "annotated", "same", "object"),
    ([UUID(int=7), Decimal("1.10"), Path("runs/a"), *TIMES], "same", "annotated", "same", "string"),
    ([Shape.ROUND, Color.RED, Level.HIGH], "same", "annotated", "same", "its value"),
    ([b"\xff", numpy.arange(3)], "same", "refused", "same", "object"),
    ([Plain()], "refused", "refused", "same", "refused"),
]


def check_column(path, judge):
    """Compare what `judge` says about each sample with what is expected on this path."""
    expected = [(repr(value), cells[PATHS.index(path)]) for samples, *cells in KINDS for value in samples]
    assert [(repr(value), judge(value)) for samples, *_ in KINDS for value in samples] == expected


def is_same(arrived, value):
    return type(arrived) is type(value) and repr(arrived) == repr(value)


def name_change(arrived, value):
    return "refused" if arrived is REFUSED else f"changed to {arrived!r}"


def judge_delivery(value, unannotated, annotated):
    if not is_same(annotated, value):
        return name_change(annotated, value)
    return "same" if is_same(unannotated, value) else "annotated"


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture
def client(broker):
    with broker.connect() as client:
        yield client


def pass_as_argument(broker, client, value, annotation, typed=None):
    received = []

    def take(argument: annotation):
        received.append(argument)

    task = penstock.task(queue="values", max_failures=1, typed=typed)(take)
    try:
        task.submit(client, value)
    except penstock.InvalidArgument:
        return REFUSED
    broker.run_tasks("values", task)
    return received[0]


def run_returning_job(broker, client, value, annotation, typed=None):
    def give() -> annotation:
        return value

    task = penstock.task(queue="values", max_failures=1, typed=typed)(give)
    job = task.submit(client)
    broker.run_tasks("values", task)
    return job


def pass_as_result(broker, client, value, annotation, typed=None):
    try:
        return run_returning_job(broker, client, value, annotation, typed).result(WAIT_S)
    except penstock.JobFailed:
        return REFUSED


@pytest.mark.long
@pytest.mark.parametrize("send", [pass_as_argument, pass_as_result])
def test_values_arrive_in_tasks_as_promised(broker, client, send):
    def judge(value):
        unannotated = send(broker, client, value, Any)
        annotated = send(broker, client, value, type(value))
        typed = send(broker, client, value, type(value), typed=True)
        assert is_same(typed, annotated)
        return judge_delivery(value, unannotated, annotated)

    check_column("Task", judge)


def test_events_arrive_as_promised(client):
    def judge(value):
        try:
            producer.send_json(value)
        except penstock.InvalidArgument:
            return "refused"
        message = consumer.receive(WAIT_S)
        message.ack()
        return judge_delivery(value, message.json(), message.json(type(value)))

    client.create_queue("events")
    with client.producer("events") as producer, client.consumer("events") as consumer:
        check_column("Event", judge)


@pytest.mark.long
def test_values_cross_an_executor_as_promised():
    def judge(value):
        arrived = executor.submit(lambda argument: argument, value).result(WAIT_S)
        return "same" if is_same(arrived, value) else name_change(arrived, value)

    with penstock.Executor.local(max_workers=1) as executor:
        check_column("Executor", judge)


@pytest.mark.long
def test_results_arrive_over_http_as_promised(broker, client):
    def judge(value):
        job = run_returning_job(broker, client, value, type(value))
        try:
            job.result(WAIT_S)
        except penstock.JobFailed:
            return "refused"
        arrived = web.get(f"/v1/jobs/{job.id}/result").raise_for_status().json()["value"]
        if is_same(arrived, value):
            return "same"
        if isinstance(value, enum.Enum) and arrived == value.value:
            return "its value"
        return JSON_NAMES[type(arrived)]

    settings = Settings(tuple(broker.endpoints), key="key", hosts=frozenset({"testserver"}))
    with TestClient(new_app(settings), headers={"Authorization": "Bearer key"}) as web:
        check_column("HTTP", judge)
