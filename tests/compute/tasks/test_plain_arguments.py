"""A task without `typed=True` warns if an argument arrives as a plain value instead of its annotated class."""

import enum
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, NamedTuple, NewType, TypedDict
from uuid import UUID

import pytest

from penstock.compute.tasks.task import Task


class Color(enum.StrEnum):
    RED = "red"


@dataclass
class Size:
    width: int


class Line(TypedDict):
    price: Decimal


class Point(NamedTuple):
    x: int


PLAIN = [
    (Decimal, "1.5"), (Decimal | None, 1.5), (Color, "red"), (Color, Color.RED), (Literal[Color.RED], "red"),
    (NewType("Id", UUID), "0" * 32), (list[Path], ["a"]), (date, "2026-03-01"), (Size, {"width": 1}),
    (dict[str, date], {"a": "2026-03-01"}), (tuple[int, Path], (1, "a")), (Line, {"price": "1"}),
    (dict[str, Color] | Point, {"a": Color.RED}),
]  # fmt: skip
RIGHT = [
    (Decimal, Decimal(1)), (Decimal | None, None), (Path | str, "a"), (list[Path], []), (date, date(2026, 3, 1)),
    (tuple[int, Path], (1, Path("a"))), (Line, {"price": Decimal(1)}), (Any, "a"),
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"batch": True}, {"typed": True}], ids=str)
def test_the_submitter_and_the_log_of_the_job_name_the_option(broker, client, caplog, options):
    for at, (annotation, value) in enumerate(PLAIN + RIGHT):

        def run(value: annotation):
            return [0] * len(value) if isinstance(value, list) else 0

        caplog.clear()
        task = Task(run, queue="plain", name="plain", validate=run, **options)
        jobs = [task.submit(client, value), *task.submit_many(client, [{"value": value}])]
        jobs += [client.submit("plain", {"value": value})] if at < len(PLAIN) else []
        assert broker.run_tasks("plain", task).done == len(jobs)
        counts = {text.count("typed=True") for text in (caplog.text, *(str(job.describe().lines) for job in jobs))}
        assert counts == {at < len(PLAIN) and not task.typed}, (annotation, value)


def test_a_date_is_reported_even_if_another_argument_is_converted(client, caplog):
    def run(price: Decimal, **days: date): ...

    Task(run, queue="plain", name="plain").submit(client, Decimal(1), due="2026-03-01")
    assert "due arrives as a plain value, and not as date" in caplog.text
