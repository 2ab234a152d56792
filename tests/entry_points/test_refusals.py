"""An entry point that cannot apply an option refuses it before anything runs."""

from functools import Placeholder, partial, update_wrapper

import pytest

import penstock
from penstock import Executor, InvalidArgument
from penstock.compute.tasks.local_tasks import local_call

QUEUE = "orders"


@penstock.task(queue=QUEUE)
def charge(order, amount=1):
    return f"charged {amount} for {order}"


@penstock.task(queue=QUEUE)
def ship(order):
    return f"shipped {order}"


@penstock.task(queue="parcels", bundle=True)
def weigh(order):
    return order


@penstock.task(queue="parcels", bundle=True, batch=True)
def label(jobs):
    return [job["order"] for job in jobs]


def test_once_is_refused_where_a_repetition_would_run_again(client):
    client.create_queue(QUEUE)
    with Executor(client) as executor:
        for submit in (
            lambda: client.call(charge, {"order": 1}, once="key", timeout=1),
            lambda: client.transaction().send(charge, {"order": 1}, once="key"),
            lambda: Executor(client, once="key"),
            lambda: executor.options(once="key"),
            lambda: executor.submit(charge.options(once="key"), 1),
        ):
            with pytest.raises(InvalidArgument, match="has no once"):
                submit()
    assert client.describe(QUEUE).next == 0


@pytest.mark.parametrize("task", [weigh, label])
def test_a_job_by_name_runs_the_pools_copy_of_a_task_with_a_bundle(broker, client, task):
    job = client.submit(task.queue, {"order": 1}, task=task.name, create=True)
    broker.run_tasks(task.queue, [task])
    assert job.result(0) == 1


@pytest.mark.parametrize("option", [{"initializer": print}, {"env": ["PATH"]}, {"state": True}, {"bundle": True}])
def test_an_executor_that_prepares_its_workers_refuses_the_task_of_a_shared_pool(client, option):
    (name,) = option
    with Executor(client, **option) as executor, pytest.raises(InvalidArgument, match=f"executor's {name} cannot"):
        executor.submit(charge, 1)


@pytest.mark.parametrize("column", [list, iter])
def test_a_partial_of_a_task_runs_as_that_task(broker, client, column):
    by_keyword = client.map(partial(charge, amount=5), column([1]))
    by_placeholder = client.map(partial(charge, Placeholder, 7), column([2]))
    named = update_wrapper(partial(charge, amount=9), charge.function)
    nested = client.map(partial(named), column([3]))
    broker.run_tasks(QUEUE, [charge])
    assert [*by_keyword, *by_placeholder, *nested] == ["charged 5 for 1", "charged 7 for 2", "charged 9 for 3"]


def test_a_partial_cannot_set_a_parameter_of_a_batch_task(client):
    @penstock.task(queue=QUEUE, batch=True)
    def scale(jobs, factor=1):
        return [job["x"] * factor for job in jobs]

    with Executor(client) as executor, pytest.raises(InvalidArgument, match="the partial sets factor"):
        executor.submit(partial(scale, factor=10), x=2)


def test_the_placeholders_of_a_partial_are_filled_before_a_local_call_is_converted():
    typed = penstock.task(queue=QUEUE, name="subtract", typed=True)(lambda x, y: x - y)
    _, prepare = local_call(typed, partial(typed, Placeholder, 1))
    assert prepare((5,), {}) == ((5, 1), {})


@pytest.mark.slow
def test_a_new_version_of_an_executor_runs_a_task_of_a_shared_pool_again(desk):
    desk.write("lab.py", "import uuid, penstock\n@penstock.task(queue=QUEUE)\ndef draw(x): return uuid.uuid4().hex")
    desk.pool("--tasks=lab", queue=False)
    done = desk.python("""
        import functools, lab, penstock
        for version in "112":
            with penstock.Executor(reuse="1h", version=version) as executor:
                print(executor.submit(functools.partial(lab.draw, 1)).result(60))
    """)
    first, second, third = done.stdout.split()
    assert first == second != third
