"""What stands behind the arguments of `job submit` and `push`, without a broker."""

import json
from datetime import datetime, timedelta
from typing import Any

import click
import pytest

from penstock.cli.common.flags import NO_LIMIT, select_given_options
from penstock.cli.common.message_flags import due_time
from penstock.cli.common.options import DEMO_TASKS
from penstock.cli.jobs.submit import _expand_array, parse_indices
from penstock.cli.main import run
from penstock.client.jobs import packed_jobs
from penstock.common.errors import InvalidArgument
from penstock.protocol.values import unpack


@pytest.mark.parametrize(
    ("text", "numbers"),
    [
        ("1-5", [1, 2, 3, 4, 5]),
        ("7", [7]),
        ("0-100:25", [0, 25, 50, 75, 100]),
        ("1, 5,7-9", [1, 5, 7, 8, 9]),
    ],
)
def test_an_array_is_a_set_of_numbers(text: str, numbers: list[int]) -> None:
    assert [*parse_indices(text)] == numbers


@pytest.mark.parametrize("text", ["", "a", "5-1", "1-", "-3", "1-5:0", "1,,2", "1-99999999999", "1-5:2:3"])
def test_what_is_no_array_is_refused(text: str) -> None:
    with pytest.raises(click.BadParameter, match=r"is not a range|is more than"):
        parse_indices(text)


@pytest.mark.parametrize(
    ("template", "filled"),
    [
        ({}, {"index": 7}),
        ({"days": 3}, {"days": 3, "index": 7}),
        ({"asset": "{index}"}, {"asset": 7}),
        ({"file": "part-{index}.csv", "deep": [{"n": "{index}"}]}, {"file": "part-7.csv", "deep": [{"n": 7}]}),
        ("{index}", 7),
        (["a", "{index}"], ["a", 7]),
        ({"k{index}": 1}, {"k7": 1}),
    ],
)
def test_each_job_of_an_array_finds_its_number(template: Any, filled: Any) -> None:
    assert [*_expand_array(template, [7])] == [filled]


def test_arguments_without_a_place_for_the_number_are_refused() -> None:
    with pytest.raises(InvalidArgument, match="no place"):
        _expand_array([1, 2], [7])


def test_many_jobs_are_in_a_file_and_can_be_read_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packed_jobs, "MEMORY_BYTES", 20)
    many = [{"x": number, "text": "x" * number} for number in range(100)]
    with packed_jobs.PackedJobs() as packed:
        for args in many:
            packed.add(args)
        with pytest.raises(InvalidArgument):
            packed.add(object())
        assert len(packed) == 100
        assert [*map(unpack, packed)] == [*map(unpack, packed)] == many


def test_a_moment_is_a_date_a_time_of_day_or_seconds() -> None:
    assert due_time("2030-01-31T08:00") == datetime(2030, 1, 31, 8)
    assert due_time("2030-01-31T08:00+02:00").utcoffset() == timedelta(hours=2)
    assert due_time("1900000000").timestamp() == 1_900_000_000
    before, soon, after = datetime.now(), due_time("23:59:59"), datetime.now()
    assert before < soon <= after + timedelta(days=1)


@pytest.mark.parametrize("text", ["", "soon", "25:00", "12:60", "2030-13-01", "10m"])
def test_what_is_no_moment_is_refused(text: str) -> None:
    with pytest.raises(click.BadParameter, match="is not a time"):
        due_time(text)


def test_what_was_not_given_is_not_passed_on() -> None:
    options = {"priority": 0, "after": (), "delay": None, "key": "none", "max_failures": NO_LIMIT}
    assert select_given_options(options) == {"priority": 0, "key": "none", "max_failures": None}


@pytest.mark.parametrize(
    ("words", "wanted"),
    [
        (["job", "submit", "work", "[1]", "--array", "1-3"], "no place"),
        (["job", "submit", "work", "{", "--array", "1-3"], "not JSON"),
        (["job", "submit", "work"], "ARGUMENTS is missing"),
        (["job", "submit", "work", "--array", "1-3", "--id", "a"], "--id is given for 3 jobs"),
        (["job", "submit", "work", "1", "--priority", "10"], "from 0 to 9"),
        (["job", "submit", "work", "1", "--at", "soon"], "not a time"),
        (
            ["job", "submit", "forecast", "--array", "1-3", "--tasks", DEMO_TASKS],
            "`job submit --array` adds `index`, unless",
        ),
        (["job", "retry"], "Missing argument"),
        (["job", "retry", "work"], "must say which of its jobs"),
        (["job", "cancel", "work"], "must say which of its jobs"),
        (["job", "forget", "work/1", "--all"], "of one queue"),
        (["job", "retry", "work", "--all", "--task", "t"], "cannot be used with a filter"),
        (["job", "retry", "work", "--task", "t", "--limit", "1"], "--limit is given without --all"),
        (["push", "work", "-", "--id", "a"], "--id cannot be used for the lines"),
        (["queue", "create", "work", "--rate", "fast"], "not a rate"),
        (["queue", "create", "work", "--retry-jitter", "200"], "0 to 100"),
    ],
)
def test_wrong_arguments_are_reported_without_a_daemon(
    words: list[str], wanted: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run([*words, "--json", "--endpoint", "ipc:///nowhere/at/all"]) == 2
    error = json.loads(capsys.readouterr().err)["error"]
    assert wanted in error["message"] + error["hint"]
