"""A job of a decorated task gives what the direct call gives."""

import functools
from decimal import Decimal

import pytest
from wrapped_functions import (
    Keys,
    Later,
    bill,
    cache_by,
    cache_by_args,
    cache_by_kwargs,
    called_by_name,
    called_by_position,
    direct,
    pops,
    report,
    shows,
    supplies,
    total,
    traces,
    unclear,
    wrap,
)

from penstock import InvalidArgument, JobFailed
from penstock.compute.tasks.task import Task
from penstock.protocol.headers import POSITIONAL
from penstock.testing.fixtures import broker, client  # noqa: F401

pytestmark = pytest.mark.slow

# ruff: noqa: F811


def task_of(function, **options):
    return Task(function, queue="wrapped", name="wrapped", max_failures=1, **options)


@pytest.fixture
def results(broker):
    def run(task, *jobs):
        broker.run_tasks("wrapped", task)
        return [job.result(30) for job in jobs]

    return run


@pytest.mark.parametrize("name", [*called_by_position(), *called_by_name()])
def test_a_wrapper_gets_the_arguments_in_the_form_that_it_needs(client, results, caplog, name):
    function, control = ((called_by_position() | called_by_name())[name] for _ in range(2))
    task = task_of(function)
    jobs = [task.submit(client, n) for n in range(4)]
    jobs += task.submit_many(client, [{"customer": 4}, {"customer": 5}])
    jobs += [client.submit("wrapped", {"customer": n}) for n in (6, 7)]
    assert jobs[1].describe().arguments == {"customer": 1}
    expected = [direct(control, customer=n) if name in called_by_name() else direct(control, n) for n in range(8)]
    assert (results(task, *jobs), caplog.text) == (expected, "")


def test_a_wrapper_that_reads_both_forms_sees_the_call_as_it_was_written(client, results):
    task = task_of(wrap(shows))
    calls = [((1, 2), {}), ((1,), {"year": 2}), ((), {"month": 2, "customer": 1})]
    jobs = [task.submit(client, *args, **kwargs) for args, kwargs in calls]
    assert [job.run_here(current=True) for job in jobs] == results(task, *jobs) == [*map(repr, calls)]


def test_a_default_fills_the_gap_before_an_argument_that_must_be_positional(client, results):
    task = task_of(wrap(cache_by_args))
    jobs = task.submit_many(client, [{"customer": 1, "year": year} for year in (5, 6)])
    assert results(task, *jobs) == [[1, 1, 5], [1, 1, 6]]


def test_arguments_are_still_checked_and_a_wrapper_may_consume_one(client, results):
    task = task_of(wrap(pops, wrap(supplies, bill)))
    assert results(task, task.submit(client, 7, loud=True)) == [task(7, loud=True)]
    for arguments, error in ({}, "needs the"), ({"customer": "7"}, "give int"), ({"session": 1}, "no argument"):
        with pytest.raises(InvalidArgument, match=error):
            task.submit(client, **arguments)


@pytest.mark.parametrize("typed", [False, True])
def test_variable_arguments_are_converted_validated_and_reused(client, results, typed):
    def validate(first, /, *prices, scale=1):
        if min(prices) < 0:
            raise ValueError("negative price")

    task = task_of(total, typed=typed, validate=validate, reuse=True, version="1")
    calls = [(1, Decimal(2), Decimal(last)) for last in (3, 4, 3)]
    jobs = [task.submit(client, *call, scale=2) for call in calls]
    assert jobs[0].describe().arguments == {"first": 1, "prices": ["2", "3"], "scale": 2}
    assert (results(task, *jobs), jobs[2].id) == ([total(*call, scale=2) for call in calls], jobs[0].id)
    assert task._local_call(task)[1](calls[0], {"scale": 2}) == (calls[0], {"scale": 2})
    with pytest.raises(InvalidArgument, match="negative price"):
        task.submit(client, 1, Decimal(-1))


def test_a_keyword_may_have_the_name_of_the_variable_arguments(client, results):
    task = task_of(shows(None))
    jobs = task.submit(client, 1, args=[2]), task.submit(client, args=[2])
    assert results(task, *jobs) == [task(1, args=[2]), task(args=[2])]


def test_a_wrapper_without_wraps_gets_positions_and_warns_about_names(client, results, caplog):
    task = task_of(cache_by_args(report))
    assert (results(task, task.submit(client, 1), task.submit(client, 2)), caplog.text) == ([report(1), report(2)], "")
    task.submit(client, customer=3)
    assert "use functools.wraps" in caplog.text


@pytest.mark.parametrize(("positional", "seen"), [(None, [0, 7]), (False, [0, 7]), (True, [1, None])])
def test_a_wrapper_that_reads_args_and_a_key_warns_only_without_a_written_call(client, results, positional, seen):
    task = task_of(wrap(lambda f: lambda *a, **k: [len(a), k.get("customer")]), positional=positional)
    jobs = task.submit(client, 7), client.submit("wrapped", {"customer": 7})
    assert results(task, *jobs) == [task(7) if positional is None else seen, seen]
    assert [str(job.describe().lines).count("positional=True") for job in jobs] == [0, positional is None]


@pytest.mark.parametrize("name", unclear())
def test_an_unclear_wrapper_gets_written_calls_as_they_are(caplog, name):
    task = task_of(wrap(unclear()[name]))
    for call in ([1], {}), ([], {"customer": 1}), ([1], {"year": 2}):
        body, headers = task._prepare(*call, is_written=True)
        assert task._parameters.split(body, headers[POSITIONAL]) == (*call, "")
    assert caplog.text == ""


@pytest.mark.parametrize("name", unclear())
def test_an_unclear_wrapper_refuses_a_job_with_only_names(name):
    with pytest.raises(InvalidArgument, match="cannot tell whether the decorators of wrapped") as refusal:
        task_of(wrap(unclear()[name]))._prepare([], {"customer": 1})
    assert "@task(positional=True) or @task(positional=False)" in refusal.value.hint


@pytest.mark.parametrize(
    "make",
    [
        lambda f: wrap(cache_by(lambda *a, **k: Keys(a, k).args), f),
        lambda f: wrap(cache_by_args, wrap(cache_by_kwargs, f)),
        cache_by_args,
    ],
    ids=["unclear", "contradicting", "without wraps"],
)
def test_a_job_that_could_get_the_result_of_another_never_runs(broker, client, make):
    calls = []
    task = task_of(make(lambda customer: calls.append(customer)))
    with pytest.raises(InvalidArgument, match="decorator"):
        task.submit_many(client, [{"customer": 1}, {"customer": 2}])

    client.create_queue("wrapped")
    job = client.submit("wrapped", {"customer": 1})
    broker.run_tasks("wrapped", task)
    with pytest.raises(JobFailed, match=r"@task\(positional=False\)"):
        job.result(30)
    assert calls == []


@pytest.mark.parametrize(("positional", "seen"), [(True, (1,)), (False, ())])
def test_the_option_decides_for_an_unclear_wrapper(client, results, positional, seen):
    task = task_of(wrap(unclear()["object"]), positional=positional)
    assert results(task, *task.submit_many(client, [{"customer": 1}])) == [[seen, report(1)]]


@pytest.mark.parametrize("arguments", [{"first": 1}, {"first": 1, "scale": 2}])
def test_a_wrapper_without_wraps_accepts_the_arguments_that_it_names(client, results, arguments):
    def decorate(f):
        return lambda first, *a, scale=1, **k: [Keys(a, k).args, scale, f(first, *a, **k)]

    task = task_of(decorate(report))
    jobs = task.submit(client, **arguments), *task.submit_many(client, [arguments]), task.submit(client, 1)
    assert results(task, *jobs) == [task(**arguments), task(**arguments), task(1)]


def test_an_unclear_wrapper_accepts_a_job_that_has_only_one_possible_form(client, results):
    task = task_of(wrap(unclear()["object"], lambda first, /, *, last: first + last))
    assert results(task, *task.submit_many(client, [{"first": 1, "last": 2}])) == [[(1,), 3]]


@pytest.mark.parametrize(("positional", "seen"), [(None, [0, 1]), (False, [0, 0]), (True, [1, 1])])
def test_written_keywords_stay_keywords_unlike_a_dictionary(client, results, caplog, positional, seen):
    task = task_of(wrap(lambda f: lambda *a, **k: f(*a, **k) and len(a)), positional=positional)
    jobs = task.submit(client, customer=1), client.submit(task, {"customer": 1})
    assert results(task, *jobs) == seen
    warned = ["only named ones" in text for text in (caplog.text, *(str(job.describe().lines) for job in jobs))]
    assert warned == [positional is None, positional is None, False]


@pytest.mark.parametrize(("make", "offsets"), [(shows, [1, 2, 0, 1]), (cache_by_args, [1, 2, 0, 1]), (traces, [0] * 4)])
def test_reuse_tells_calls_apart_only_if_a_wrapper_does(client, make, offsets):
    task_of(report, reuse=True, version="1").submit(client, 1, 2)
    submit = functools.partial(task_of(wrap(make), reuse=True, version="1").submit, client)
    jobs = submit(1, 2), submit(1, month=2), submit(customer=1, month=2), submit(1, 2)
    assert [job.offset for job in jobs] == offsets


def test_a_wrapper_may_convert_an_argument_and_collect_a_generator(client, results):
    def rows(user: dict, count: int):
        yield from [user] * count

    task = task_of(wrap(lambda f: lambda user, count: list(f({"id": user}, count)), rows))
    assert results(task, task.submit(client, 7, 1)) == [[{"id": 7}]]
    with pytest.raises(InvalidArgument, match="give int"):
        task.submit(client, 7, "1")
    with pytest.raises(InvalidArgument, match="is a generator"):
        task_of(wrap(supplies, rows))


def test_pydantic_may_convert_an_argument(client, results, caplog):
    task = task_of(pytest.importorskip("pydantic").validate_call(report))
    assert (results(task, task.submit(client, "1")), caplog.text) == ([report(1)], "")


def test_the_annotations_behind_a_partial_function_apply(client, results):
    task = task_of(functools.partial(total, 1))
    assert results(task, task.submit(client, Decimal(2))) == [task(Decimal(2))]


def test_an_undecorated_task_gets_no_header():
    assert task_of(report)._prepare([1], {}) == ({"customer": 1}, {})


def test_the_awaitable_of_a_batch_task_is_awaited(client, results):
    task = task_of(lambda jobs: Later([job["n"] for job in jobs]), batch=True)
    assert results(task, *task.submit_many(client, [{"n": 1}, {"n": 2}])) == [1, 2]


def test_a_decorator_above_the_task_causes_a_warning(client, monkeypatch, caplog):
    task = task_of(report)
    monkeypatch.setattr("wrapped_functions.report", functools.cache(task))
    task.submit(client, 1)
    assert "put @task above all other decorators" in caplog.text


@pytest.mark.long
def test_wrappers_work_with_concurrency_and_on_mpi_ranks(start):
    controls = called_by_position()
    jobs = [(name, {"customer": n}) for name in controls for n in (1, 2) if (name, n) != ("patch", 2)]
    expected = [direct(controls[name], job["customer"]) for name, job in jobs] + [["db", 6], "1.5"]
    run = start(
        [*jobs, ("on_ranks", {"numbers": [1, 2]}), ("prices", {"price": "1.5"})], tasks="wrapped_tasks"
    ).finish()
    assert run.outcomes == {at: ("done", each) for at, each in enumerate(expected)}
