"""Draws the values of a seed, and writes their source."""

import re
from dataclasses import dataclass
from functools import partial
from random import Random

from . import arrays, classes
from .source import Draw, Value

KINDS = {name.removeprefix("draw_"): it for name, it in vars(classes).items() if name.startswith("draw_")} | {
    "pandas": arrays.draw_pandas,
    "array": arrays.draw_array,
    "scalar": arrays.draw_scalar,
}
MODULES = (
    "abc", "attrs", "collections", "copy", "dataclasses", "datetime", "decimal", "enum", "functools", "numpy", "pandas",
    "pathlib", "penstock", "probe", "pydantic", "time", "types", "typing", "typing_extensions",
    "uuid", "zoneinfo",
)  # fmt: skip


@dataclass(frozen=True)
class Plan:
    seed: int
    count: int = 50
    kind: str | None = None  # If this is set, all values are of one kind.
    only: int | None = None  # If this is set, only the value with this number is sent.
    law: str | None = None  # If this is "executors", "tasks", "events" or "annotations", only that law is checked.

    def __str__(self) -> str:
        return f"count={self.count}"

    @property
    def numbers(self) -> list[int]:
        return [*range(self.count)] if self.only is None else [self.only]

    def choose(self, number: int, *options: str) -> str:
        return Random(f"{self.seed} {number} {options}").choice(options)

    def kind_of(self, number: int) -> str:
        return self.kind or self.choose(number, *KINDS)

    def draw_value(self, number: int, is_edited: bool = False) -> Value:
        seed, kind = f"{self.seed} {number}", KINDS[self.kind_of(number)]
        start = partial(Draw, seed, f"Kind{number}", lambda draw: draw.pick(*KINDS.values())(draw))
        value = kind(draw := start())
        return kind(start(Random(seed).randrange(draw.edits))) if is_edited and draw.edits else value

    def add_imports(self, text: str) -> str:
        """Return a module with this code. In every third seed, its annotations are strings."""
        lines = [f"import {name}\n" for name in MODULES if re.search(rf"\b{name}\.", text)]
        return "from __future__ import annotations\n" * (self.seed % 3 == 0) + "".join(lines) + text


def define(number: int, value: Value) -> str:
    """Return the definitions of a value, with the functions `make_N`, `expect_N` and `use_N`."""
    make = f"def make_{number}(): return {value.expression}"
    expect = f"def expect_{number}(): return {value.expected}"
    use = f"def use_{number}(v): return {value.use}"
    return f"{value.definitions}\n{make}\n{expect}\n{use}\n"


def draw(seed: int, **changes: object) -> Plan:
    try:
        return Plan(seed, **changes)
    except TypeError as error:
        raise ValueError(f"{error}; the parts are count, kind, only and law") from error
