"""An entry point that cannot apply an option refuses it before anything runs."""

from functools import Placeholder, partial

import pytest

import penstock
from penstock import AlreadyExists, Executor, InvalidArgument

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


@pytest.mark.parametrize("if_exists", ["return", "join"])
def test_a_task_never_gets_the_job_of_another_task_with_the_same_id(client, if_exists):
    options = {"id": "order-42", "if_exists": if_exists}
    first = charge.options(**options).submit(client, 42)
    with pytest.raises(AlreadyExists, match="whose task is charge and not ship") as refusal:
        ship.options(**options).submit(client, 42)
    assert refusal.value.job == first.id
    assert "'ship-order-42'" in refusal.value.hint

    assert charge.options(**options).submit(client, 42).id == first.id
    assert client.submit(QUEUE, {"order": 42}, task=f"{__name__}.charge", **options).id == first.id
    assert client.describe(QUEUE).next == 1


def test_an_array_is_refused_if_one_of_its_ids_belongs_to_another_task(client):
    ids = [f"order-{number}" for number in range(1_500)]
    rows = [{"order": id} for id in ids]
    client.submit_many(charge, rows[:1_400], ids=ids[:1_400])
    ship.options(id=ids[1_450]).submit(client, 1)
    with pytest.raises(AlreadyExists, match="'order-1450' is taken by job orders/1400"):
        client.submit_many(charge, rows, ids=ids, if_exists="return")
    assert client.describe(QUEUE).next == 1_401


def test_tasks_with_bundles_are_told_apart_by_their_own_names(client):
    options = {"id": "order-42", "if_exists": "return"}
    first = weigh.options(**options).submit(client, 42)
    assert weigh.options(**options).submit(client, 42).id == first.id
    with pytest.raises(AlreadyExists, match=r"weigh and not .*label"):
        label.options(**options).submit(client, order=42)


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
def test_a_job_by_name_does_not_run_the_pools_copy_of_a_task_with_a_bundle(broker, client, task):
    job = client.submit(task.queue, {"order": 1}, task=task.name, create=True)
    broker.run_tasks(task.queue, [task])
    with pytest.raises(penstock.JobFailed, match="submitted by name has no bundle"):
        job.result(0)


@pytest.mark.parametrize("option", [{"initializer": print}, {"env": ["PATH"]}, {"state": True}, {"bundle": True}])
def test_an_executor_that_prepares_its_workers_refuses_the_task_of_a_shared_pool(client, option):
    (name,) = option
    with Executor(client, **option) as executor, pytest.raises(InvalidArgument, match=f"executor's {name} cannot"):
        executor.submit(charge, 1)


@pytest.mark.parametrize("column", [list, iter])
def test_a_partial_of_a_task_runs_as_that_task(broker, client, column):
    by_keyword = client.map(partial(charge, amount=5), column([1]))
    by_placeholder = client.map(partial(charge, Placeholder, 7), column([2]))
    broker.run_tasks(QUEUE, [charge])
    assert [*by_keyword, *by_placeholder] == ["charged 5 for 1", "charged 7 for 2"]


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


@pytest.mark.slow
def test_a_local_executor_refuses_what_only_a_pool_with_the_task_applies(desk):
    desk.write(
        "hooked.py",
        """
        import penstock

        @penstock.around_worker
        def load():
            yield

        @penstock.task
        def double(x):
            return 2 * x
        """,
    )
    desk.write(
        "plain.py",
        """
        import penstock

        limited = penstock.task(name="limited", queue="slow", rate="1/s")(lambda x: x)
        checked = penstock.task(name="checked", validate=lambda x: None)(lambda x: x)

        @penstock.task(concurrency=4)
        def triple(x):
            return 3 * x
        """,
    )
    done = desk.python("""
        import hooked, penstock, plain

        with penstock.Executor.local(max_workers=1) as executor:
            future = executor.submit(plain.triple, 1)
            for task, argument in (hooked.double, 1), (plain.limited, 1), (plain.checked, future):
                try:
                    executor.submit(task, argument)
                except penstock.InvalidArgument as error:
                    print(error.message)
            print(future.result(60), executor.submit(hooked.double.function, 2).result(60))
    """)
    assert done.stdout.splitlines() == [
        "Executor.local has no hooks, which is set for double",
        "Executor.local has no rate, which is set for limited",
        "Executor.local cannot validate a call of checked that has a future as an argument",
        "3 4",
    ]
    assert done.stderr == ""
