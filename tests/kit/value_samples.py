"""Random values of all supported types with their annotations, and a strict way to compare them."""

import dataclasses
import enum
import itertools
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import TypeVar
from uuid import UUID

import numpy
import pydantic

T = TypeVar("T")
serials = itertools.count()


class Size(enum.Enum):
    SMALL, HALF, LARGE, PAIR = 1, 0.5, "large", (2, 3)


class Color(enum.StrEnum):
    RED, BLUE = "red", "blue"


class Level(enum.IntEnum):
    LOW, HIGH = 0, 9


@dataclasses.dataclass(frozen=True)
class Line:
    price: Decimal
    color: Color = Color.RED


@dataclasses.dataclass
class Box[T]:
    item: T


class Change(pydantic.BaseModel):
    serial: int = pydantic.Field(default_factory=serials.__next__)
    price: Decimal | None = None
    size: Size = pydantic.Field(Size.SMALL, alias="Size")
    tags: list[str] = pydantic.Field(default_factory=list)


class Changes(pydantic.BaseModel):
    first: Change = pydantic.Field(default_factory=Change)
    others: dict[str, tuple[Change, ...]] = {}


KEYS = {
    int: [0, -1, 2**40, -(2**70)], str: ["", "9.50", "é"], Decimal: [Decimal("9.50"), Decimal("100.00")],
    UUID: [UUID(int=7), UUID(int=8)], Path: [Path("a/b"), Path("12")], Size: [*Size], Color: [*Color], Level: [*Level],
    date: [date(2026, 1, 31)],
}  # fmt: skip
HASHABLE = {
    **KEYS, bool: [True, False], float: [1.0, -0.5, float("inf")], bytes: [b"", b"\xdb\0\0\0"], complex: [1 + 2j],
    datetime: [datetime(2026, 1, 31, 8), datetime(2026, 1, 31, tzinfo=UTC)], time: [time(8, 30)],
    timedelta: [timedelta(1, 2, 3)], Line: [Line(Decimal("1.10")), Line(Decimal(2), Color.BLUE)],
}  # fmt: skip
LISTED = (Line, complex, date, time, timedelta)  # The plain form of a converted set of these types is a list.
LEAVES = {
    **HASHABLE, numpy.ndarray: [numpy.arange(3.0)],
    Change: [Change(), Change(price=None), Change(serial=1, price=Decimal("0.10"), Size=Size.LARGE)],
    Changes: [Changes(), Changes(others={"a": (Change(tags=[]), Change())})],
}  # fmt: skip


def random_type(random, depth):
    """Return an annotation, and a function that makes values for it."""
    if not depth:
        leaf = random.choice([*LEAVES])
        return leaf, lambda: random.choice(LEAVES[leaf])
    (inner, make), (other, make_other) = random_type(random, depth - 1), random_type(random, 0)
    key, member, kind = random.choice([*KEYS]), random.choice([*HASHABLE]), random.choice([set, frozenset])
    return random.choice([
        (list[inner], lambda: [make() for _ in range(random.randrange(4))]),
        (tuple[inner, other], lambda: (make(), make_other())),
        (dict[key, inner], lambda: {each: make() for each in KEYS[key]}),
        (kind[member], lambda: kind(HASHABLE[member])),
        (inner | None, lambda: random.choice([make(), make(), None])),
        (Box[inner], lambda: Box(make())),
    ])  # fmt: skip


def described(value, is_whole=True):
    """Describe a value with all its types. Without `is_whole`, describe what a table or a waiting job should get."""
    name = type(value).__name__
    if isinstance(value, pydantic.BaseModel) or dataclasses.is_dataclass(value):
        fields = described(vars(value), is_whole)
        return f"{name}({fields}, {sorted(getattr(value, 'model_fields_set', ()))})" if is_whole else fields
    if isinstance(value, dict | list | tuple | set | frozenset):
        parts = [described(each, is_whole) for each in (value.items() if isinstance(value, dict) else value)]
        if isinstance(value, set | frozenset) and not is_whole and any(isinstance(each, LISTED) for each in value):
            return f"list({', '.join(parts)})"
        return f"{name}({', '.join(parts if isinstance(value, list | tuple) else sorted(parts))})"
    return described(str(value)) if isinstance(value, UUID | Path) and not is_whole else f"{name}:{value!r}"
