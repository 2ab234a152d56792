"""Lets a description that an earlier release has pickled load whole, although its class has gained fields since."""

from dataclasses import MISSING, fields
from typing import Any


def load_older_pickles[T: type](cls: T) -> T:
    """Decorate a frozen dataclass with slots, whose pickle is a list of values. New fields must come last."""
    setattr(cls, "__setstate__", _set_state)  # noqa: B010
    return cls


def _set_state(self: Any, state: list[Any]) -> None:
    for index, field in enumerate(fields(self)):
        if index < len(state):
            object.__setattr__(self, field.name, state[index])
        elif field.default_factory is not MISSING:
            object.__setattr__(self, field.name, field.default_factory())
        elif field.default is not MISSING:
            object.__setattr__(self, field.name, field.default)
