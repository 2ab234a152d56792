"""A script that pickles tasks and errors with `dump FILE`, or uses another release's pickles with `load FILE`."""

import pickle
import sys
from dataclasses import dataclass
from datetime import date
from pathlib import Path

import cloudpickle

import penstock
from penstock.client.types.job_errors import WithoutInit
from penstock.testing import Broker


@dataclass
class Order:
    number: int
    day: date


class Declined(Exception):
    def __init__(self, card, amount):
        super().__init__(f"{card} cannot pay {amount}")
        self.amount = amount


def make_objects():
    @penstock.task(retry_on=OSError, time_limit=60, cores=1)
    def postpone(order: Order, days: int = 1, notes: list[date] | None = None) -> Order:
        return Order(order.number, date.fromordinal(order.day.toordinal() + days))

    @penstock.task
    def add(x, y):
        return x + y

    @penstock.task
    def unused(x):
        return -x

    objects = {
        "order": Order(1, date(2026, 3, 1)),
        "postpone": postpone,
        "add": add,
        "unused": unused,
        "submitter": add.options(priority=3),
        "retry": penstock.RetryLater(5),
        "error": penstock.NotFound("no such queue", "create it"),
        "declined": WithoutInit(Declined("visa", 7)),
    }
    submit_jobs(objects)  # A task that has submitted jobs remembers what it knows about its parameters.
    return objects


def submit_jobs(objects):
    """Submit a job of each task, and return the arguments that the broker has stored."""
    with Broker() as broker, broker.connect() as client:
        order = objects["order"]
        jobs = [
            objects["postpone"].submit(client, order, days=2, notes=[order.day]),
            objects["add"].submit(client, x=1, y=2),
            objects["submitter"].submit(client, x=3, y=4),
        ]
        return [job.describe().arguments for job in jobs]


def describe(objects):
    return [
        submit_jobs(objects),
        objects["postpone"](objects["order"]),
        objects["add"].example,
        objects["unused"](5),
        repr(objects["retry"]),
        (type(objects["error"]), objects["error"].message, objects["error"].hint),
        (objects["declined"].args, objects["declined"].amount),
    ]


if __name__ == "__main__":
    action, path = sys.argv[1:]
    if action == "dump":
        Path(path).write_bytes(cloudpickle.dumps(make_objects()))
    else:
        sys.stdout.write(repr(describe(pickle.loads(Path(path).read_bytes()))))
