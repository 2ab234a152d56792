"""Errors that name the right call if a program tries a method of another library."""

from __future__ import annotations

from collections.abc import Callable
from typing import NoReturn, TypeVar

C = TypeVar("C", bound=type)


class Guess:
    """A missing attribute. Unlike `__getattr__`, this does not slow down the access to other attributes."""

    def __init__(self, name: str, right: str) -> None:
        self._name, self._right = name, right

    def __get__(self, instance: object, owner: type) -> NoReturn:
        raise AttributeError(f"{owner.__name__!r} object has no attribute {self._name!r}: write {self._right}", name="")


def correct_guesses(**right_calls: str) -> Callable[[C], C]:
    """Return a class decorator. Each keyword is a wrong name, and its value is what to write instead."""

    def add_guesses(owner: C) -> C:
        for name, right in right_calls.items():
            setattr(owner, name, Guess(name, right))
        return owner

    return add_guesses
