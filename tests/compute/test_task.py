"""Tasks: which arguments and options are accepted, and what is sent."""

from __future__ import annotations  # noqa: TID251  # Users' modules may have annotations that are strings.

from functools import partial
from typing import Any

import pytest

from penstock.common.errors import InvalidArgument
from penstock.compute.tasks.task import Task, task


@task(queue="outlook", max_failures=3, time_limit="10m")
def forecast(assets: list[int], days: int = 10, note: str | None = None) -> dict[str, Any]:
    return {"assets": assets, "days": days, "note": note}


class FakeClient:
    """Records what it has to submit."""

    def __init__(self) -> None:
        self.sent: list[tuple[str, Any, str | None]] = []
        self.options: list[dict[str, Any]] = []
        self.created: list[dict[str, Any]] = []

    def submit(self, queue: str, args: Any, task: str | None = None, **options: Any) -> str:
        self.sent.append((queue, args, task))
        self.created.append(options.pop("create"))
        self.options.append(options)
        return f"{queue}/0"

    def submit_many(self, queue: str, many: list[Any], task: str | None = None, **options: Any) -> list[str]:
        self.sent.append((queue, many, task))
        self.created.append(options.pop("create"))
        self.options.append(options)
        return [f"{queue}/{place}" for place in range(len(many))]


def test_a_task_is_called_like_its_function() -> None:
    assert forecast([1], days=2) == {"assets": [1], "days": 2, "note": None}


def test_the_bare_decorator_takes_name_and_queue_from_the_function() -> None:
    @task
    def plain(n: int) -> int:
        return n

    assert (plain.name, plain.queue, plain(3)) == ("plain", "plain", 3)


def test_options_are_in_the_units_they_say() -> None:
    assert (forecast.time_limit_s, forecast.job_options["max_failures"], forecast.batch, forecast.ranks) == (
        600.0,
        3,
        False,
        None,
    )


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ({}, "needs the argument 'assets'"),
        ({"assets": [1], "dais": 3}, "has no argument 'dais'"),
        ({"assets": 3}, "assets is 3 (int)"),
        ({"assets": [1, "two"]}, "give list[int]"),
        ({"assets": [True]}, "give list[int]"),
        ({"assets": [1], "days": "3"}, "days is '3' (str)"),
        ({"assets": [1], "days": 1.5}, "give int"),
        ({"assets": [1], "note": 3}, "give str | None"),
    ],
)
def test_wrong_arguments_are_named_with_what_would_be_right(arguments: dict[str, Any], expected: str) -> None:
    with pytest.raises(InvalidArgument) as refusal:
        forecast.check(arguments)
    assert expected in str(refusal.value)


def test_right_arguments_pass() -> None:
    forecast.check({"assets": [1, 2], "days": 3, "note": None})
    forecast.check({"assets": []})


def test_submit_sends_the_arguments_that_were_given() -> None:
    client = FakeClient()
    assert forecast.submit(client, assets=[1, 2]) == "outlook/0"  # type: ignore[arg-type]
    assert client.sent == [("outlook", {"assets": [1, 2]}, "forecast")]


def test_jobs_carry_the_policy_of_their_task_and_the_options_of_their_submission() -> None:
    client = FakeClient()
    forecast.submit(client, assets=[1])  # type: ignore[arg-type]
    forecast.options(priority=5, max_failures=1).submit(client, assets=[1])  # type: ignore[arg-type]
    forecast.options(ids=["a"]).submit_many(client, [{"assets": [1]}], gather=("sum", {}))  # type: ignore[arg-type]
    assert client.options == [
        {"max_failures": 3},
        {"max_failures": 1, "priority": 5},
        {"max_failures": 3, "ids": ["a"], "gather": ("sum", {})},
    ]
    assert client.created == [{"max_failures": 3}] * 3  # what a new queue gets, as from a pool


def test_only_jobs_of_collective_tasks_can_choose_their_ranks() -> None:
    client = FakeClient()
    with pytest.raises(InvalidArgument, match="task 'forecast' is not collective"):
        forecast.options(ranks=2)
    Task(lambda comm: 1, queue="q", ranks=2, cores=4).options(ranks=3).submit(client)  # type: ignore[arg-type]
    assert client.options == [{"cores": 4, "ranks": 3}]


def test_arguments_are_checked_with_options_as_without() -> None:
    client = FakeClient()
    with pytest.raises(InvalidArgument, match="assets is 'x'"):
        forecast.options(priority=5).submit(client, assets="x")  # type: ignore[arg-type]
    assert client.sent == []


def test_nothing_is_sent_if_one_of_many_is_wrong() -> None:
    client = FakeClient()
    with pytest.raises(InvalidArgument, match="job 1 of 2"):
        forecast.submit_many(client, [{"assets": [1]}, {"assets": "x"}])  # type: ignore[arg-type]
    assert client.sent == []


@pytest.mark.parametrize("wrong", ["text", {"assets": [1]}, 5, ["text"], [{"assets": [1]}, None]])
def test_what_are_no_maps_of_arguments_are_refused(wrong: Any) -> None:
    client = FakeClient()
    with pytest.raises(InvalidArgument, match=r"arguments.* (is|are) .*give a"):
        forecast.submit_many(client, wrong)
    assert client.sent == []


def test_a_named_task_sends_its_name() -> None:
    @task(queue="q", name="second")
    def other(n: int) -> int:
        return n

    client = FakeClient()
    other.submit(client, n=1)  # type: ignore[arg-type]
    assert client.sent == [("q", {"n": 1}, "second")]


def test_the_validator_is_called_before_anything_is_sent() -> None:
    def even(n: int) -> None:
        if n % 2:
            raise ValueError(f"{n} is odd")

    @task(queue="q", validate=even)
    def half(n: int) -> int:
        return n // 2

    half.check({"n": 2})
    with pytest.raises(InvalidArgument, match="3 is odd"):
        half.check({"n": 3})


def test_an_mpi_batch_task_without_a_communicator_is_refused_when_it_is_defined() -> None:
    def spread(jobs: list[Any]) -> list[Any]:
        return jobs

    with pytest.raises(InvalidArgument, match=r"def spread\(comm, jobs\)"):
        task(batch=True, ranks="all")(spread)


def test_the_validator_of_a_batch_task_is_its_signature() -> None:
    def fields(n: int, m: int = 1) -> None:
        del n, m

    @task(queue="q", batch=True, validate=fields)
    def many(jobs: list[dict[str, Any]]) -> list[Any]:
        return jobs

    many.check({"n": 2})
    with pytest.raises(InvalidArgument, match="n is 'x'"):
        many.check({"n": "x"})


def test_the_communicator_of_a_collective_task_is_no_argument_of_a_job() -> None:
    @task(queue="heat", ranks="all")
    def heat(comm: Any, n: int) -> float:
        return float(n)

    heat.check({"n": 3})
    with pytest.raises(InvalidArgument, match="has no argument 'comm'"):
        heat.check({"comm": 1, "n": 3})


@pytest.mark.parametrize(
    "options",
    [
        {"batch": True, "ranks": 0},
        {"ranks": 0},
        {"ranks": "some"},
        {"max_failures": 0},
        {"time_limit": 0},
        {"time_limit": "soon"},
        {"concurrency": 0},
        {"concurrency": "many"},
        {"concurrency": 10_000},
        {"concurrency": 10, "batch": True},
        {"concurrency": 10, "ranks": 2},
        {"queue": "my squares"},
        {"queue": 5},
        {"name": 5},
        {"name": "x" * 1001},
        {"validate": "even"},
        {"priority": 10},
        {"memory": "lots"},
        {"retry_delay": "soon"},
    ],
)
def test_impossible_options_are_refused_where_they_are_written(options: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument):
        task(**{"queue": "q", **options})(lambda: None)


def test_a_wrong_option_is_shown_as_it_was_written() -> None:
    """`memory is 'lots'` would become `--memory is 'lots'` on the command line."""
    for name, value in {"queue": "my squares", "memory": "lots", "priority": 10}.items():
        with pytest.raises(InvalidArgument, match=f"task 'plain' has {name}={value!r} "):
            task(**{"name": "plain", "queue": "q", name: value})(lambda: None)


def test_a_queue_needs_its_name() -> None:
    with pytest.raises(InvalidArgument, match=r'write @task\(queue="squares"\)'):
        task("squares")  # type: ignore[call-overload]
    with pytest.raises(InvalidArgument, match="give the task a name="):
        task(queue="q")(partial(forecast, days=3))
    assert task(queue="q", name="short")(partial(forecast, days=3)).name == "short"


def test_options_count_also_beside_the_function() -> None:
    assert task(print, queue="q").queue == "q"  # type: ignore[call-overload]


def test_what_never_returns_a_result_is_no_task() -> None:
    def generator() -> Any:
        yield 1

    async def both() -> Any:
        yield 1

    for function in (generator, both):
        with pytest.raises(InvalidArgument, match=f"task '{function.__name__}' is a generator"):
            task(function)


def test_a_coroutine_cannot_run_on_several_ranks() -> None:
    async def coroutine(comm: Any) -> int:
        return 1

    with pytest.raises(InvalidArgument, match="leave out ranks"):
        task(ranks=2)(coroutine)
