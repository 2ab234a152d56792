"""What a task gets depends on where its job comes from: text is converted, and Python's values arrive as they are."""

import enum
import json
import subprocess
import sys
from collections import Counter, OrderedDict, deque
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgpack
import numpy
import pydantic
import pytest
from numpy.typing import NDArray

import penstock
from penstock.client.jobs.spec import JobSpec
from penstock.common.text.json_values import jsonable
from penstock.compute.tasks.task import Task
from penstock.protocol import values
from penstock.protocol.digits import format_digits, parse_exactly, restore_digits
from penstock.protocol.headers import CLASSES, FROM, TYPED
from penstock.web.plain import json_text

pytestmark = pytest.mark.slow

BERLIN = datetime(2030, 3, 27, 9, tzinfo=ZoneInfo("Europe/Berlin"))


class Speed(enum.StrEnum):
    FAST = "fast"


class Point(NamedTuple):
    x: int


@dataclass
class Line:
    price: Decimal
    weight: float = 0.0
    note: Any = None


@dataclass
class Basket:
    counts: dict[str, int] = field(default_factory=dict)
    lines: dict[str, Line] = field(default_factory=dict)


class Bill(pydantic.BaseModel):
    total: Decimal = Decimal(0)
    extra: Any = None
    _discount: int = 0


@pydantic.dataclasses.dataclass
class Visit:
    user_id: int = pydantic.Field(0, alias="userId", ge=0)


@pytest.fixture
def echo(broker, client):
    """Return a function that declares a task with one parameter. `run` returns what that task has received."""
    received = []

    def declare(annotation, **options):
        def take(value: annotation) -> annotation:
            received.append(value)
            return value

        task = Task(take, queue="echo", name="echo", max_failures=1, **options)
        task.run = lambda: broker.run_tasks("echo", task) and received[:]
        return task

    client.create_queue("echo")
    return declare


def submit_text(client, text, task=None, **options):
    arguments = parse_exactly(f'{{"value": {text}}}')
    spec = JobSpec("echo", "echo", options) if task is None else task._job_spec(options)
    return client.submit("echo", arguments, task=spec.as_text([format_digits(arguments)]), **spec.options)


def submit_without_origin(client, value, headers=None):
    client.producer("echo").send(values.pack_plain({"value": value}), headers=headers).wait()
    return client.job("echo/0")


@pytest.mark.parametrize(
    ("annotation", "text", "expected"),
    [
        (Decimal, "12345678901234567.89", Decimal("12345678901234567.89")),
        (Line, '{"price": 1.10, "weight": 1.10, "note": [2.50]}', Line(Decimal("1.10"), 1.1, [2.5])),
        (Bill, '{"total": 1.10}', Bill(total=Decimal("1.10"))),
        (Visit, '{"userId": 4}', Visit(userId=4)),
        (dict[int, tuple[Speed, date]], '{"1": ["fast", "20300131"]}', {1: (Speed.FAST, date(2030, 1, 31))}),
        (Counter[str], '{"a": 2}', Counter(a=2)),
        (timedelta | None, "90", timedelta(seconds=90)),
        (Path | str, '"a"', "a"),
        (IPv4Address, '"192.0.2.1"', IPv4Address("192.0.2.1")),
        (list[float], "[3, 1.50]", [3, 1.5]),
        (NDArray[numpy.float32] | None, '[[1, "inf"]]', numpy.array([[1, numpy.inf]], numpy.float32)),
    ],
)
def test_text_is_converted_by_default(client, echo, annotation, text, expected):
    task = echo(annotation)
    submit_text(client, text)
    assert repr(task.run()) == repr([expected])


@pytest.mark.parametrize(
    ("annotation", "text", "words"),
    [
        (list[Line], '[{"price": 1, "wieght": 2}]', "value[0] has no field 'wieght'"),
        (Visit, '{"userId": -1}', "value.userId is -1"),
        (numpy.ndarray, "[[1], [2, 3]]", "same length"),
        (numpy.ndarray, '[1, "a"]', "both strings and other values"),
        (NDArray[numpy.int8], "[1.5]", "do not fit int8"),
    ],
)
def test_wrong_text_never_reaches_the_task(client, echo, annotation, text, words):
    task = echo(annotation)
    job = submit_text(client, text)
    assert task.run() == []
    assert words in job.describe().error["message"]


@pytest.mark.parametrize(
    ("typed", "from_text", "from_others"), [(None, date, str), (True, date, date), (False, str, str)]
)
def test_the_option_typed_says_whose_strings_are_converted(client, echo, typed, from_text, from_others):
    task = echo(date, typed=typed)
    submit_without_origin(client, "2030-01-31")
    client.submit("echo", {"value": "2030-01-31"})
    task.submit(client, "2030-01-31")
    submit_text(client, '"2030-01-31"')
    assert [*map(type, task.run())] == [from_others] * 3 + [from_text]


def test_a_retry_and_a_schedule_keep_the_origin(broker, client, echo):
    task = echo(Decimal)
    job = submit_text(client, "1.10")
    task.run()
    client.job_array(job.id).retry(status="done")
    client.schedules.add("nightly", "echo", args={"value": 2.5}, every="1h", task=JobSpec("echo", None, {}).as_text())
    client.schedules.run("nightly")
    assert [*map(repr, task.run())] == ["Decimal('1.10')"] * 2 + ["Decimal('2.5')"]


def test_a_batch_task_converts_only_its_jobs_with_text(broker, client):
    def validate(value: date, count: int = 0): ...

    @penstock.task(queue="echo", name="echo", batch=True, validate=validate)
    def name_types(jobs) -> list[str]:
        return [" ".join(type(item).__name__ for item in job.values()) for job in jobs]

    jobs = [name_types.submit(client, value="2030-01-31"), submit_text(client, '"2030-01-31"')]
    jobs.append(client.submit("echo", {"value": "", "count": numpy.int8(1)}))
    broker.run_tasks("echo", name_types)
    assert [job.result() for job in jobs] == ["str", "date", "str int"]


def test_tables_and_arrays_are_read_in_the_forms_in_which_they_are_printed(client, echo):
    pandas = pytest.importorskip("pandas")
    sparse = pytest.importorskip("scipy.sparse")
    frame = pandas.DataFrame({"b": [1.5, numpy.inf], "a": ["x", "y"]}, pandas.Index(["n", "s"], name="region"))
    samples = [frame, frame["b"], numpy.array([[1, 2]]), sparse.csr_array([[0, 2.5]])]
    for sample in samples:
        task = echo(type(sample))
        submit_text(client, json_text(sample))
        submit_text(client, json_text(sample, as_lists=True))
        assert [*map(repr, task.run()[-2:])] == [repr(sample)] * 2
    task = echo(pandas.DataFrame)
    submit_text(client, json.dumps(jsonable(frame)))
    pandas.testing.assert_frame_equal(task.run()[-1], frame)


def test_digits_that_do_not_spell_their_number_are_ignored():
    header = format_digits(parse_exactly('{"a": [0.5, 1.10], "b": 2.50}'))
    restored = restore_digits({"a": [0.5, 1.2], "b": 2.5}, header + " 0:x junk")
    assert [*map(str, [*restored["a"], restored["b"]])] == ["0.5", "1.2", "2.50"]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Speed, Speed.FAST),
        (Literal[Speed.FAST], Speed.FAST),
        (list[Speed], [Speed.FAST, "fast"]),
        (UUID | str, UUID(int=7)),
        (Path | str, Path("a")),
        (list[Path], (Path("a"),)),
        (Line, Line(Decimal("1.10"), 3, [Path("a"), Point(1), BERLIN, numpy.float32(1), {(1, 2)}])),
        (Basket, Basket(Counter(a=1), OrderedDict(b=Line(Decimal(1))))),
        (deque[Line], deque([Line(Decimal(1))], 5)),
        (Bill, Bill(extra=[Counter(a=1), Speed.FAST, BERLIN])),
    ],
    ids=lambda part: repr(part)[:30],
)
def test_a_value_from_python_arrives_as_itself(client, echo, annotation, value):
    task = echo(annotation)
    job = task.submit(client, value)
    assert repr([*task.run(), job.result()]) == repr([value] * 2)


@pytest.mark.parametrize(
    ("annotation", "value", "expected"),
    [
        (float | None, numpy.float32(0.5), 0.5),
        (dict[str, list[int]], {"a": [numpy.int64(3)]}, {"a": [3]}),
        (str, Path("a"), "a"),
        (str, Speed.FAST, "fast"),
        (tuple[bool, Any], (numpy.True_, numpy.True_), (True, numpy.True_)),
    ],
)
def test_a_plain_annotation_asks_for_its_class(broker, client, echo, annotation, value, expected):
    def give() -> annotation:
        return value

    task = echo(annotation)
    task.submit(client, value)
    task.submit_many(client, [{"value": expected}, {"value": value}])
    client.submit("echo", {"value": value})
    giver = Task(give, queue="give", name="give")
    job = giver.submit(client)
    broker.run_tasks("give", giver)
    assert repr([*task.run(), job.result()]) == repr([expected] * 5)


def test_a_field_gets_its_plain_class_and_the_callers_object_stays(client, echo):
    line = Line(Decimal(1), numpy.float32(0.5))
    task = echo(Line)
    task.submit(client, line)
    assert (type(task.run()[0].weight), type(line.weight)) == (float, numpy.float32)


def test_a_changed_private_attribute_of_a_model_is_refused(broker, client, echo):
    task = echo(Bill)
    bill = Bill()
    task.submit(client, bill)
    bill._discount = 3
    with pytest.raises(penstock.InvalidArgument, match=r"value\._discount is not a field of Bill"):
        task.submit(client, bill)

    def give() -> Bill:
        return bill

    giver = Task(give, queue="give", name="give", max_failures=1)
    job = giver.submit(client)
    broker.run_tasks("give", giver)
    assert "_discount is not a field" in job.describe().error["message"]


@pytest.mark.parametrize(
    ("annotation", "value", "plain", "headers"),
    [
        (Path, Path("a"), "a", {TYPED: True}),
        (str, Path("a"), "a", {TYPED: True}),
        (Line, Line(Decimal("1.10")), {"price": "1.10", "weight": 0.0, "note": None}, {TYPED: True}),
        (Counter[str], Counter(a=1), {"a": 1}, {CLASSES: "value:Counter"}),
        (float, numpy.float64(1.5), 1.5, {}),
    ],
)
def test_an_argument_keeps_the_form_from_which_stored_ids_were_made(echo, annotation, value, plain, headers):
    body, call_headers = echo(annotation)._prepare((value,), {})
    assert (values.pack(body), call_headers) == (msgpack.packb({"value": plain}), headers)


def test_calls_share_a_result_only_if_their_arguments_arrive_alike(client, echo):
    task = echo(Decimal | Speed | int, reuse=True, version="1")
    jobs = [task.submit(client, value) for value in (1.1, Speed.FAST, "fast", 3)]
    jobs += [submit_text(client, text, task) for text in ("1.1", "1.10", "3")]
    assert len({job.id for job in jobs}) == 6
    assert jobs[3].id == jobs[6].id


@pytest.mark.parametrize("options", [{}, {"batch": True}], ids=str)
def test_a_job_without_an_origin_gets_a_plain_result(broker, client, options):
    result = [Counter(a=1), numpy.float32(0.5), Speed.FAST]
    task = Task(lambda value: [result] * len(value) if options else result, queue="echo", name="echo", **options)
    client.create_queue("echo")
    old_job = submit_without_origin(client, 1)
    new_job = task.submit(client, value=1)
    broker.run_tasks("echo", task)
    assert repr([old_job.result(), new_job.result()]) == repr([[{"a": 1}, 0.5, "fast"], result])
    assert msgpack.unpackb(old_job.outcome.data) == [{"a": 1}, 0.5, "fast"]


@pytest.mark.parametrize(
    ("annotation", "data", "expected"),
    [
        (Counter[str], b"\xde\x00\x01\xa1a\x02", Counter(a=2)),  # Release 0.10.0 has made this header longer.
        (Counter[str] | dict[str, int], b"\xde\x00\x01\xa1a\x02", Counter(a=2)),
        (Counter[str] | dict[str, int], b"\x81\xa1a\x02", {"a": 2}),
        (list[Point], b"\xdc\x00\x01\xd5T\x91\x01", [Point(1)]),
        (Point, b"\xd5T\x91\x01", Point(1)),
        (Decimal, b"\xdb\x00\x00\x00\x041.10", Decimal("1.10")),
        (Speed, b"\xa4fast", "fast"),
    ],
)
def test_a_stored_result_gets_its_class(echo, annotation, data, expected):
    assert repr(echo(annotation)._unpack(data)) == repr(expected)


def test_a_stored_job_gets_its_classes(client, echo):
    task = echo(tuple[Point, Counter[str]])
    submit_without_origin(client, ((1,), {"a": 1}), {CLASSES: "value:Point"})
    assert repr(task.run()) == repr([(Point(1), {"a": 1})])


@pytest.mark.parametrize("base", [enum.Enum, enum.StrEnum])
def test_an_annotated_enum_arrives_although_the_other_side_knows_it_under_another_name(echo, base):
    size = base("Size", {"BIG": "big"}, module="here")
    data = values.pack([size.BIG]).replace(b"here", b"gone")
    assert echo(list[size])._unpack(data)[0] is size.BIG


def test_a_key_that_was_used_before_the_upgrade_still_finds_its_jobs(client, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(JobSpec, "header", lambda spec: None)
        jobs = client.submit_many("echo", [{"value": 1}] * 2, once="night", create=True)
    assert FROM not in client.peek("echo")[0].all_headers
    assert client.submit_many("echo", [{"value": 1}] * 2, once="night").id == jobs.id
    with pytest.raises(penstock.InvalidArgument, match="are not those that were sent"):
        client.submit_many("echo", [{"value": 2}] * 2, once="night")
    assert len(client.peek("echo")) == 2


PLAIN_PROGRAM = """
import dataclasses, datetime, pathlib, sys, penstock
from penstock.client.jobs.spec import JobSpec
from penstock.testing import Broker

@dataclasses.dataclass
class Size:
    width: int
    steps: list[float]

@penstock.task
def plain(numbers: list[float], names: dict[str, int], day: datetime.date, path: pathlib.Path, size: Size) -> Size:
    return size

with Broker() as broker:
    client = broker.connect()
    jobs = [plain.submit(client, [1.5], {}, datetime.date.today(), pathlib.Path("a"), Size(1, [0.5]))]
    text = {"numbers": [1], "names": {"a": 1}, "day": "2030-01-31", "path": "a", "size": {"width": 2, "steps": []}}
    jobs.append(client.submit("plain", text, task=JobSpec("plain", None, {}).as_text()))
    broker.run_tasks("plain", plain)
    print([job.result() for job in jobs], "pydantic" in sys.modules)
"""


@pytest.mark.long
def test_simple_annotations_do_not_import_pydantic():
    done = subprocess.run([sys.executable, "-P", "-c", PLAIN_PROGRAM], capture_output=True, text=True, timeout=60)
    assert done.stdout == "[Size(width=1, steps=[0.5]), {'width': 2, 'steps': []}] False\n", done.stderr


@pytest.mark.parametrize("make_rows", [list, iter])
@pytest.mark.parametrize(
    ("annotation", "arguments"),
    [(Path, [Path("a"), "b"]), (Line | date, [Line(Decimal(1)), "2030-01-31"]), (Decimal, [Decimal(1), "2", 3])],
)
def test_a_job_gets_its_arguments_whatever_its_neighbours_are(client, echo, make_rows, annotation, arguments):
    task = echo(annotation)
    task.submit_many(client, make_rows([{"value": value} for value in arguments]))
    assert repr(task.run()) == repr(arguments)


@pytest.mark.parametrize("typed", [None, True])
def test_refused_text_mentions_the_option_for_tasks_that_parse_it(client, echo, typed):
    task = echo(date, typed=typed)
    job = submit_text(client, '"31/01/2030"')
    assert task.run() == []
    assert ("typed=False" in job.describe().error["message"]) is (typed is None)


def test_a_string_beside_its_path_has_its_own_id_for_reuse(client, echo):
    task = echo(Path | None, reuse=True, version="1")
    task.submit_many(client, [{"value": value} for value in (Path("a"), "a", None)])
    assert task.run() == [Path("a"), "a", None]
