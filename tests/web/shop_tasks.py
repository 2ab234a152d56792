"""The tasks that get JSON and text in the tests of written jobs."""

import dataclasses
import enum
from decimal import Decimal
from pathlib import Path

import numpy as np
import pydantic

from penstock import task


class Speed(enum.StrEnum):
    EXPRESS = "express"


class Item(pydantic.BaseModel):
    count: int = pydantic.Field(gt=0, alias="howMany")
    price: Decimal = Decimal(1)


@dataclasses.dataclass
class Order:
    items: list[Item]
    speed: Speed = Speed.EXPRESS


@task(queue="digits", max_failures=1)
def show(price: Decimal, weight: float, other=None, index: int = 0, password: str = "a private default") -> str:
    return f"{price!r} {type(weight).__name__} {weight} {type(other).__name__} {other}"


@task(queue="shop", max_failures=1)
def total(order: Order, log: str) -> Decimal:
    with Path(log).open("a") as file:
        file.write(order.speed.name)
    return sum((item.count * item.price for item in order.items), Decimal(0))


@task(queue="shop", max_failures=1)
def double(row: np.ndarray):
    return {"row": row * 2, "mean": row.mean()}
