"""A named tuple, `Counter` or `OrderedDict` arrives with its class only if the sender has passed one."""

from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from typing import NamedTuple

import numpy
import pydantic
import pytest

from penstock import task

pytestmark = pytest.mark.slow


class Point(NamedTuple):
    x: int
    y: int


class Size(NamedTuple):
    width: int
    height: int


class Labelled(NamedTuple):
    item: object


class Fit(NamedTuple):
    weights: numpy.ndarray
    loss: float


@dataclass
class Report:
    words: Counter[str]


def run(broker, client, function, *arguments, **options):
    declared = task(queue=function.__name__, name=function.__name__, **options)(function)
    job = declared.submit(client, *arguments)
    broker.run_tasks(declared.queue, [declared])
    return job


def test_each_argument_gets_its_class_only_if_it_was_passed_with_it(broker, client):
    def describe(point: Point, first: Counter[str], second: Counter[str]):
        return [type(argument).__name__ for argument in (point, first, second)]

    assert run(broker, client, describe, Point(1, 2), {}, Counter()).result() == ["Point", "dict", "Counter"]
    assert run(broker, client, describe, (1, 2), Counter(), {}).result() == ["tuple", "Counter", "dict"]


def test_the_fields_of_a_named_tuple_are_not_checked(broker, client):
    def swap(point: Point) -> Point:
        return Point(point.y, point.x)

    assert run(broker, client, swap, Point("a", 1.5)).result()._asdict() == {"x": 1.5, "y": "a"}


def test_the_jobs_of_an_array_keep_the_classes_of_all_their_arguments(broker, client):
    @task(queue="areas", name="areas")
    def describe(point: Point | None = None, size: Size | None = None):
        return type(point or size).__name__

    jobs = describe.submit_many(client, [{"point": Point(1, 2)}, {"size": Size(3, 4)}])
    broker.run_tasks("areas", [describe])
    assert jobs.results() == ["Point", "Size"]


@pytest.mark.parametrize("collect", [list, iter])
@pytest.mark.parametrize("way", ["submit_many", "map"])
def test_each_job_of_an_array_gets_the_class_that_was_passed_for_it(broker, client, way, collect):
    @task(queue="shapes", name="shapes")
    def describe(shape: Point | Size | tuple[int, int]):
        return type(shape).__name__

    shapes = [Point(1, 2), (1, 2), Size(1, 2)]
    if way == "map":
        jobs = client.map(describe, collect(shapes))
    else:
        jobs = describe.submit_many(client, collect([{"shape": shape} for shape in shapes]))
    broker.run_tasks("shapes", [describe])
    assert [*(jobs if way == "map" else jobs.results())] == ["Point", "tuple", "Size"]


def test_the_results_of_a_batch_task_keep_their_class(broker, client):
    @task(queue="counts", name="counts", batch=True)
    def count(jobs) -> list[Counter[str]]:
        return [Counter(job["text"]) for job in jobs]

    jobs = count.submit_many(client, [{"text": "aab"}, {"text": "abcdefghijklmnopqrstuvwxyz"}])
    broker.run_tasks("counts", [count])
    total, other = jobs.results()
    total.update(other)
    assert total["a"] == 3


def test_a_named_tuple_with_a_large_array_keeps_its_class(broker, client):
    def fit(size: int) -> list[Fit]:
        return [Fit(numpy.ones(size), 0.5)]

    (result,) = run(broker, client, fit, 300_000).result()
    assert (result.weights.sum(), result.loss) == (300_000, 0.5)


def test_a_field_of_a_result_keeps_its_class(broker, client):
    def report() -> Report:
        return Report(Counter(a=1))

    assert type(run(broker, client, report).result().words) is Counter


def test_a_result_keeps_its_class_if_two_named_tuples_fit(broker, client):
    def measure() -> Point | Size:
        return Size(3, 4)

    assert type(run(broker, client, measure).result()) is Size


def test_a_defaultdict_keeps_its_class(broker, client):
    def total(counts: defaultdict[str, int]):
        return type(counts).__name__

    assert run(broker, client, total, defaultdict(int)).result() == "defaultdict"


def test_a_deque_in_a_model_keeps_its_maximum_length(broker, client):
    class Window(pydantic.BaseModel):
        values: deque[float]

    def slide(window: Window) -> Window:
        window.values.append(3.0)
        return window

    values = run(broker, client, slide, Window(values=deque([1.0, 2.0], 2))).result().values
    assert (values, values.maxlen) == (deque([2.0, 3.0]), 2)


@pytest.mark.parametrize("typed", [None, True])
@pytest.mark.parametrize(
    "item",
    [numpy.float32(0.5), numpy.int64(3), bytearray(b"a"), numpy.rec.array([(4, 0.5)], dtype="i2,f4")],
    ids=lambda item: type(item).__name__,
)
def test_the_items_of_an_annotated_container_keep_their_classes(broker, client, item, typed):
    def describe(items: OrderedDict, labelled: Labelled):
        return [type(part).__name__ for part in (items, items["a"], labelled, labelled.item)]

    job = run(broker, client, describe, OrderedDict(a=item), Labelled(item), typed=typed)
    assert job.result() == ["OrderedDict", type(item).__name__, "Labelled", type(item).__name__]


@pytest.mark.parametrize("typed", [None, True])
@pytest.mark.parametrize(
    ("annotation", "sent", "expected"),
    [
        (datetime, numpy.datetime64("2030-01-02T03:00", "ns"), datetime(2030, 1, 2, 3)),
        (datetime, numpy.datetime64("2030-01-02"), datetime(2030, 1, 2)),
        (date, numpy.datetime64("2030-01-02"), date(2030, 1, 2)),
        (timedelta, numpy.timedelta64(90, "s"), timedelta(seconds=90)),
    ],
)
def test_a_time_of_numpy_arrives_as_the_annotated_class(broker, client, annotation, sent, expected, typed):
    def show(moment: annotation):
        return repr(moment)

    assert run(broker, client, show, sent, typed=typed).result() == repr(expected)


def test_a_time_of_numpy_keeps_its_nanoseconds(broker, client):
    def show(moment: datetime):
        return repr(moment)

    sent = numpy.datetime64("2030-01-02T03:00:00.000000001")
    assert run(broker, client, show, sent).result() == repr(sent)
