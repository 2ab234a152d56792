"""Waiting jobs, tables and later attempts get the right types, or are told that they do not."""

import enum
import pickle
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import msgpack
import pydantic
import pytest
from kit.value_samples import Change, Color, Level, Line, Size, described

import penstock
from penstock.client.values import saved_types
from penstock.compute.tasks.known import _tasks_by_queue
from penstock.compute.tasks.saved_values import SavedValues
from penstock.compute.tasks.task import Task

pytestmark = pytest.mark.slow

PRICE = Decimal("9.50")


@pytest.fixture(autouse=True)
def no_tasks(monkeypatch):
    monkeypatch.setitem(_tasks_by_queue, "prices", {})


def returning(annotation, value, name="price"):
    def run(rate: Decimal = PRICE):
        return value

    run.__annotations__["return"] = annotation
    return Task(run, queue="prices", name=name)


def read_in_job(broker, client, read, **options):
    task = Task(lambda: described(read(penstock.current_job())), queue="readers", name="read")
    job = task.options(**options).submit(client)
    broker.run_tasks("readers", task)
    return job


def test_each_parent_is_decoded_by_its_own_task(broker, client):
    values = [PRICE, "9.50", Color.RED, Size.HALF]
    tasks = [returning(type(value), value, f"task{at}") for at, value in enumerate(values)]
    tasks.append(returning(Decimal, "1", "returns-a-string"))
    jobs = [task.submit(client) for task in tasks]
    broker.run_tasks("prices", tasks)
    assert read_in_job(broker, client, lambda job: job.parent_results(), after=jobs).result() == described(
        [*values, "1"]
    )


def test_parents_whose_tasks_share_a_name_keep_their_own_types(broker, client):
    tasks = []
    for kind in (Decimal, Path):
        module = {"__name__": kind.__name__.lower() + "_tasks", "task": penstock.task, "Kind": kind}
        exec("@task(queue='prices')\ndef twin() -> Kind: return Kind('12')", module)
        tasks.append(module["twin"])
    jobs = []
    for task in tasks:
        jobs.append(task.submit(client))
        broker.run_tasks("prices", task)
    job = read_in_job(broker, client, lambda job: job.parent_results(typed=True), after=jobs)
    assert job.result() == described([Decimal(12), Path("12")])


def test_a_parent_without_a_task_name_belongs_to_the_only_task(broker, client):
    parent = client.submit("prices", {}, create=True)
    broker.run_tasks("prices", returning(Decimal, PRICE))
    assert read_in_job(broker, client, lambda job: job.parent_results(), after=parent).result() == described([PRICE])


@pytest.mark.long_except("False")
@pytest.mark.parametrize("has_changed", [False, True])
def test_readers_without_the_right_task_are_told(broker, client, caplog, has_changed):
    annotation, value, plain = tuple[Line], (Line(PRICE),), ({"price": PRICE, "color": Color.RED},)
    task = returning(annotation, value)
    jobs = task.submit_many(client, [{}] * 2)
    broker.run_tasks("prices", task)
    returning(Line, None) if has_changed else _tasks_by_queue["prices"].clear()
    assert jobs.results() == [value] * 2
    assert not caplog.messages
    reopened = client.job_array(jobs.id)
    assert [*reopened.to_pandas()["result"]] == reopened.results() == [plain] * 2
    assert read_in_job(broker, client, lambda job: job.parent_results(), after=jobs).result() == described([plain] * 2)
    assert ["plain values" in message for message in caplog.messages] == [True] * 3
    with pytest.raises(penstock.JobFailed, match="cannot get its type back"):
        read_in_job(broker, client, lambda job: job.parent_results(typed=True), after=jobs).result()


@pytest.mark.parametrize("rate", [PRICE, "9.50"])
def test_a_table_without_the_task_warns_only_about_converted_arguments(broker, client, caplog, rate):
    task = returning(int, 1)
    jobs = task.submit_many(client, [{"rate": rate}])
    broker.run_tasks("prices", task)
    _tasks_by_queue["prices"].clear()
    assert client.job_array(jobs.id).to_pandas()["rate"][0] == "9.50"
    assert caplog.text.count("cannot get its type back") == (rate is PRICE)


def test_a_pickled_parent_is_reported_and_never_loaded(broker, client, caplog):
    call = {"call": pickle.dumps((Decimal, ("9.50",), {})), "pickled_results": True}
    parent = client.submit("prices", call, task="penstock.pickled", create=True)
    broker.run_tasks("prices", allow=["*"])
    job = read_in_job(broker, client, lambda job: pickle.loads(job.parent_results()[0]), after=parent)
    assert job.result() == described(PRICE)
    assert "pickle.loads" in caplog.text


@pytest.mark.parametrize(
    ("annotation", "value", "cells"),
    [(Line, Line(PRICE), {"result.price": PRICE, "result.color": Color.RED}),
     (dict[Size, Level], {Size.LARGE: Level.HIGH}, {"result.large": Level.HIGH})],
)  # fmt: skip
def test_a_table_keeps_its_columns(broker, client, annotation, value, cells):
    task = returning(annotation, value)
    jobs = task.submit_many(client, [{"rate": PRICE}, {"rate": 1.5}])
    broker.run_tasks("prices", task)
    frame = jobs.to_pandas()
    assert described({name: frame[name][0] for name in frame if name.startswith("result")}) == described(cells)
    assert described([*frame["rate"]]) == described([PRICE, 1.5])


def test_a_factory_gives_its_value_in_the_submitter_and_other_readers_see_plain_values(broker, client):
    place = "submitter"

    class Note(pydantic.BaseModel):
        origin: str = pydantic.Field(default_factory=lambda: place)
        text: str = ""

    @penstock.task(queue="prices")
    def echo(note: Note) -> Note:
        return note

    job = echo.submit(client, note := Note())
    place = "worker"
    broker.crash_primary()
    broker.run_tasks("prices", echo)
    assert described(job.result()) == described(note)
    assert described(job.describe().arguments) == described({"note": {"origin": "submitter"}})
    assert msgpack.unpackb(job.outcome.data) == {"origin": "submitter", "text": ""}


def test_reuse_tells_a_set_field_from_an_unset_one(broker, client):
    @penstock.task(queue="prices", reuse=True, version="1")
    def update(change: Change): ...

    unset = Change()
    ids = [update.submit(client, each).id for each in (unset, unset, Change(serial=unset.serial))]
    assert ids[0] == ids[1] != ids[2]


def test_saved_types_outlive_a_restart_and_a_retry(broker, client):
    local = enum.Enum("Local", "A")
    value = [PRICE, "9.50", local.A]
    dead = read_in_job(broker, client, lambda job: job.step("one", lambda: value) / 0, max_failures=1)
    broker.crash_primary()
    again = dead.retry()
    read_in_job(broker, client, lambda job: job.step("one", int))
    assert again.result() == described(again.saved("one")) == described(value)
    assert again.describe().saved == ("one",)


@dataclass
class Saved:
    content: object


def test_a_state_keeps_its_types_if_later_attempts_die_between_the_types_and_the_value(broker, client, monkeypatch):
    store, seen = SavedValues._store, []

    def dying(self, name, data):
        if name == "" and len(seen) in (2, 3):
            raise OSError("killed")
        store(self, name, data)

    def read(job):
        seen.append(job.saved)
        job.save([Saved(PRICE), [Saved(1)], Color.RED, "9.50"][job.attempt - 1])
        if job.attempt == 1:
            raise OSError("failed")
        return job.saved

    monkeypatch.setattr(SavedValues, "_store", dying)
    assert read_in_job(broker, client, read).result() == described("9.50")
    assert seen == [None, *[Saved(PRICE)] * 3]


def test_a_missing_class_is_an_error_unless_the_plain_value_is_equal(caplog):
    types, data = saved_types.SavedTypes(None), msgpack.packb("red")
    for name in ("gone:Color", "builtins:str"):
        with pytest.raises(penstock.InvalidArgument, match=f"unknown class {name}"):
            types.unpack(data, [[name, []], False])
    assert types.unpack(data, [["gone:Color", []], True]) == "red"
    assert "import gone" in caplog.text


SHOP = """
from decimal import Decimal
from penstock import current_job, task

@task(queue=QUEUE, bundle=True)
def price(text: str) -> Decimal:
    return Decimal(text)

@task(queue=QUEUE, bundle=True)
def highest() -> str:
    return repr(max(current_job().parent_results()))
"""
BUYER = """
import penstock, shop
with penstock.connect() as client:
    jobs = shop.price.submit_many(client, [{"text": "9.50"}, {"text": "100.00"}], gather=(shop.highest, {}))
    print(jobs.gather.result(60), client.job_array(jobs.id).to_pandas()["result"].sum())
"""


@pytest.mark.long
def test_bundled_parents_keep_their_types(desk):
    desk.pool("--allow=*")
    desk.write("shop.py", SHOP)
    assert desk.python(BUYER).stdout == "Decimal('100.00') 109.50\n"


def test_a_worker_that_may_not_search_still_finds_the_task(broker, client, monkeypatch):
    def refuse(*_):
        raise penstock.PermissionDenied("the user may only pull")

    monkeypatch.setattr("penstock.client.jobs.decoders.search_jobs", refuse)
    test_each_parent_is_decoded_by_its_own_task(broker, client)
