"""Each cell of the table of Python values in docs/reference/values.md says what really arrives."""

import dataclasses
import enum
import re
from collections import Counter, OrderedDict
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from kit.project import ROOT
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

SAMPLES = {
    "List, dictionary, string, number": [[1, "a"], {"a": None}, "é", 7, 2.5],
    "Tuple, set": [(1, 2), {1, 2}],
    "Named tuple": [Point(1, 2)],
    "Dataclass, pydantic model, `Counter`, `OrderedDict`": [Size(3), Order(count=2), Counter("aab"), OrderedDict(b=1)],
    "`UUID`, `Decimal`, `Path`": [UUID(int=7), Decimal("1.10"), Path("runs/a")],
    "`Enum`": [Shape.ROUND],
    "`StrEnum`, `IntEnum`": [Color.RED, Level.HIGH],
    "`date`, `time`, `datetime`, `timedelta`": [
        date(2031, 1, 2),
        time(3, 4),
        datetime(2031, 1, 2, tzinfo=UTC),
        timedelta(seconds=90.5),
    ],
    "`datetime` in a named time zone": [datetime(2031, 1, 2, tzinfo=ZoneInfo("Europe/Berlin"))],
    "Bytes, NumPy array": [b"\xff", numpy.arange(3)],
    "Other classes": [Plain()],
}


def read_column(title):
    """Return the cells of a column by the first cell of their row."""
    page = (ROOT / "docs/reference/values.md").read_text()
    section = page.partition("## Python values\n")[2].partition("\n## ")[0]
    titles, *rows = (line.split(" | ") for line in re.findall(r"^\| (.*) \|$", section, re.MULTILINE))
    assert titles == ["Value", "Task", "Event", "Executor", "HTTP"]
    return {row[0]: row[titles.index(title)] for row in rows}


def check_column(title, judge):
    """Compare each cell with what `judge` says about each sample of its row."""
    observed = {kind: {judge(value) for value in values} for kind, values in SAMPLES.items()}
    assert observed == {kind: {cell} for kind, cell in read_column(title).items()}


def is_same(arrived, value):
    return type(arrived) is type(value) and repr(arrived) == repr(value)


def name_change(arrived, value):
    if arrived is REFUSED:
        return "refused"
    has_fixed_offset = isinstance(arrived, datetime) and type(arrived.tzinfo) is timezone
    return "fixed offset" if has_fixed_offset and arrived == value else f"changed to {arrived!r}"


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


def pass_as_argument(broker, client, value, annotation, typed=False):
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


def run_returning_job(broker, client, value, annotation, typed=False):
    def give() -> annotation:
        return value

    task = penstock.task(queue="values", max_failures=1, typed=typed)(give)
    job = task.submit(client)
    broker.run_tasks("values", task)
    return job


def pass_as_result(broker, client, value, annotation, typed=False):
    try:
        return run_returning_job(broker, client, value, annotation, typed).result(WAIT_S)
    except penstock.JobFailed:
        return REFUSED


@pytest.mark.parametrize("send", [pass_as_argument, pass_as_result])
def test_values_arrive_in_tasks_as_the_table_says(broker, client, send):
    def judge(value):
        unannotated = send(broker, client, value, Any)
        annotated = send(broker, client, value, type(value))
        typed = send(broker, client, value, type(value), typed=True)
        if is_same(typed, value) and not is_same(annotated, value):
            return "annotated, with `typed=True`"
        return judge_delivery(value, unannotated, annotated)

    check_column("Task", judge)


def test_events_arrive_as_the_table_says(client):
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


def test_values_cross_an_executor_as_the_table_says():
    def judge(value):
        arrived = executor.submit(lambda argument: argument, value).result(WAIT_S)
        return "same" if is_same(arrived, value) else name_change(arrived, value)

    with penstock.Executor.local(max_workers=1) as executor:
        check_column("Executor", judge)


def test_results_arrive_over_http_as_the_table_says(broker, client):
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
