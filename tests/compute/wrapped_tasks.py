"""Decorated tasks for real pools."""

from decimal import Decimal

from wrapped_functions import called_by_position, wrap

from penstock.compute.tasks.task import Task, task

for number, (name, function) in enumerate(called_by_position().items()):
    globals()[f"task_{number}"] = Task(function, queue="work", name=name, concurrency=2)


def on_ranks(comm, session, *numbers: int):
    return [session, comm.allreduce(sum(numbers))]


together = Task(wrap(lambda f: lambda comm, *args: f(comm, "db", *args), on_ranks), queue="work", ranks=2)


def priced(price: Decimal): ...


@task(queue="work", batch=True, ranks=2, validate=priced)
def prices(comm, jobs):
    return [job["price"] for job in jobs]
