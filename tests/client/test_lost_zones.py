"""A time that loses its named zone causes one warning for each task, function or queue."""

import threading
from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, timezone, tzinfo
from zoneinfo import ZoneInfo

import pytest

import penstock
from penstock.common import zones
from penstock.protocol import values

BERLIN = datetime(2026, 1, 1, tzinfo=ZoneInfo("Europe/Berlin"))


@dataclass
class Term:
    start: datetime


@penstock.task(queue="q", name="remind")
def remind(when):
    return None


@penstock.task(queue="q", name="enrol")
def enrol(term: Term) -> None:
    return None


@penstock.task(queue="q", name="opening")
def opening():
    return {"at": BERLIN}


@penstock.task(queue="q", name="openings", batch=True)
def openings(jobs):
    return [BERLIN for _ in jobs]


def move_to_berlin(moment):
    return moment.astimezone(BERLIN.tzinfo)


class PytzZone(tzinfo):
    """A zone that behaves like pytz's zones with daylight saving time."""

    zone = "Europe/Berlin"

    def utcoffset(self, moment):
        return None if moment is None else timedelta(hours=1)


@pytest.fixture
def read_subjects(monkeypatch, caplog):
    """Return a function that lists the subjects of the warnings about zones."""
    monkeypatch.setattr(zones, "_warned_subjects", {})
    return lambda: [line.partition(" has a time")[0] for line in caplog.messages if "time zone" in line]


@pytest.mark.parametrize(
    ("zone", "name"),
    [
        (None, ""),
        (UTC, ""),
        (timezone(timedelta(hours=2), "CEST"), ""),
        (ZoneInfo("UTC"), ""),
        (ZoneInfo("Etc/GMT+5"), ""),
        (ZoneInfo("Europe/Berlin"), "Europe/Berlin"),
        (PytzZone(), "Europe/Berlin"),
    ],
)
def test_only_a_zone_whose_offset_changes_has_a_name(zone, name):
    assert zones.find_zone_name(datetime(2026, 1, 1, tzinfo=zone)) == name
    assert zones.find_zone_name(time(9, tzinfo=zone)) == name


@pytest.mark.slow
def test_the_zones_of_dateutil_are_recognized():
    tz = pytest.importorskip("dateutil.tz")
    candidates = [tz.gettz("Europe/Berlin"), tz.gettz("UTC"), tz.UTC, tz.tzoffset("east", 3600)]
    assert [zones.find_zone_name(BERLIN.astimezone(zone)) for zone in candidates] == ["Europe/Berlin", "", "", ""]


@pytest.mark.slow
def test_a_timestamp_of_pandas_warns_but_a_series_that_keeps_its_zone_does_not(timed, read_subjects):
    pandas = pytest.importorskip("pandas")
    remind.submit(timed, pandas.Series([BERLIN]))
    assert read_subjects() == []
    remind.submit(timed, pandas.Timestamp(BERLIN))
    assert read_subjects() == ["an argument of remind"]


def test_the_warning_says_how_to_restore_the_zone_and_the_bytes_stay(timed, read_subjects, caplog):
    remind.submit(timed, BERLIN)
    assert "value.astimezone(ZoneInfo('Europe/Berlin'))" in caplog.text
    assert values.pack(BERLIN) == values.pack(datetime.fromisoformat("2026-01-01T00:00:00+01:00"))


SUBMISSIONS = {
    "submit": lambda client, when: remind.submit(client, when),
    "nested": lambda client, when: remind.submit(client, {"times": [(when,)]}),
    "time": lambda client, when: remind.submit(client, when.timetz()),
    "list": lambda client, when: remind.submit_many(client, [{"when": 1}, {"when": when}]),
    "generator": lambda client, when: remind.submit_many(client, ({"when": value} for value in (1, when))),
    "map": lambda client, when: client.map(remind, [1, when]),
    "lazy map": lambda client, when: client.map(remind, iter([1, when])),
}


@pytest.mark.parametrize("submit", SUBMISSIONS.values(), ids=SUBMISSIONS)
def test_a_task_warns_once_and_not_for_utc(timed, read_subjects, submit):
    submit(timed, BERLIN.astimezone(ZoneInfo("UTC")))
    assert read_subjects() == []
    submit(timed, BERLIN)
    submit(timed, BERLIN)
    assert read_subjects() == ["an argument of remind"]


def test_a_time_in_a_dataclass_warns(timed, read_subjects):
    enrol.submit(timed, Term(BERLIN))
    assert read_subjects() == ["an argument of enrol"]


def test_jobs_without_a_task_warn_once_for_each_queue(timed, read_subjects):
    timed.submit("q", BERLIN)
    timed.submit("q", BERLIN)
    timed.submit_many("other", [1, BERLIN], create=True)
    assert read_subjects() == ["an argument of a job of the queue q", "an argument of a job of the queue other"]


def test_a_time_that_a_generator_packs_for_another_purpose_does_not_warn(timed, read_subjects):
    remind.submit_many(timed, ({"when": len(values.pack(BERLIN))} for _ in range(3)))
    assert read_subjects() == []


def test_a_time_that_another_thread_packs_does_not_warn(read_subjects):
    values.pack(BERLIN)
    zone_count = values.lost_zones.count
    thread = threading.Thread(target=values.pack, args=[BERLIN])
    thread.start()
    thread.join()
    values.lost_zones.warn_since(zone_count, "this thread")
    assert read_subjects() == []


@pytest.mark.parametrize("task", [opening, openings])
def test_a_result_warns_once(broker, timed, read_subjects, task):
    for _ in range(2):
        task.submit(timed)
        broker.run_tasks("q", task)
    assert read_subjects() == [f"a result of {task.name}"]


@pytest.mark.parametrize("pickled", [False, True])
def test_map_warns_unless_its_calls_are_pickled(timed, read_subjects, pickled):
    timed.map(repr, [BERLIN], queue="q", pickled=pickled)
    assert read_subjects() == ([] if pickled else ["an argument of builtins:repr"])


@pytest.mark.parametrize("chunksize", [1, 2])
@pytest.mark.parametrize("pickled", [False, True])
def test_an_executor_warns_unless_it_pickles(broker, timed, read_subjects, pickled, chunksize):
    with penstock.Executor(timed, queue="q", pickled=pickled, pickled_results=pickled) as executor:
        results = executor.map(move_to_berlin, [BERLIN] * 2, chunksize=chunksize, timeout=60)
        broker.run_tasks("q", allow=["*"])
        assert [result.tzinfo == BERLIN.tzinfo for result in results] == [pickled] * 2
    name = f"{__name__}:move_to_berlin"
    assert read_subjects() == ([] if pickled else [f"an argument of {name}", f"a result of {name}"])


def test_an_executor_warns_for_a_task(broker, timed, read_subjects):
    with penstock.Executor(timed) as executor:
        executor.submit(remind, BERLIN)
        broker.run_tasks("q", remind)
    assert read_subjects() == ["an argument of remind"]


@pytest.mark.parametrize("fold", [0, 1])
def test_an_event_in_the_hour_that_autumn_repeats_warns_only_of_its_zone(client, caplog, monkeypatch, fold):
    monkeypatch.setattr(zones, "_warned_subjects", {})
    monkeypatch.setattr("penstock.client.values.json_events._warned", set())
    start = datetime(2026, 10, 25, 2, 30, fold=fold, tzinfo=ZoneInfo("Europe/Berlin"))
    queue = f"autumn-{fold}"
    client.create_queue(queue)
    client.producer(queue).send_json(Term(start)).wait()
    assert client.consumer(queue).receive(5).json(Term).start.timestamp() == start.timestamp()
    (warning,) = caplog.messages
    assert "arrives without that zone" in warning
