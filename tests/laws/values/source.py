"""The parts from which the source of a value is drawn."""

from collections.abc import Callable
from random import Random
from typing import NamedTuple, TypeVar

T = TypeVar("T")


class Value(NamedTuple):
    """The source of a value. `definitions` come first, and `use` is an expression that works with the value `v`."""

    expression: str
    hint: str = "typing.Any"
    definitions: str = ""
    use: str = "None"
    is_promised: bool = False  # Whether the manual says that tasks take and return it.
    annotated: str = ""  # What arrives instead under `hint`, which asks for a plain class such as `float`.
    base: str = ""  # What arrives instead under any annotation, because the value has a subclass that adds nothing.

    @property
    def expected(self) -> str:
        """The source of what a task gets."""
        return self.annotated or self.base or self.expression


class Draw:
    """Makes the choices for one value. With the same seed, it makes the same choices, except for the edit `edited`."""

    def __init__(self, seed: str, name: str, inner: Callable[[Draw], Value] | None, edited: int = -1) -> None:
        self.name, self.edits = name, 0
        self._random, self._inner, self._edited = Random(seed), inner, edited

    def pick(self, *options: T) -> T:
        return self._random.choice(options)

    def options(self, *options: str) -> str:
        """Return some of these keyword arguments."""
        return ", ".join(option for option in options if self._random.random() < 0.4)

    def edit(self, before: T, after: T) -> T:
        """Mark a place that the user may edit between two runs."""
        self.edits += 1
        return after if self.edits - 1 == self._edited else before

    def item(self) -> Value:
        """Return a value for a field or a container. It has no further items, except for numbers."""
        if self._inner is None or self.pick(True, False):
            return Value("2.5", "float", is_promised=True)
        inner, name, self._inner = self._inner, self.name, None
        self.name += "Part"
        item = inner(self)
        self.name = name
        return item


def around(item: Value, value: Value) -> Value:
    """Add what `value` needs because it contains `item`."""
    is_annotated = item.annotated and value.hint != "typing.Any"
    return value._replace(
        definitions=item.definitions + value.definitions,
        is_promised=value.is_promised and item.is_promised,
        annotated=value.expression.replace(item.expression, item.annotated) if is_annotated else "",
        base=value.expression.replace(item.expression, item.base) if item.base else "",
    )
