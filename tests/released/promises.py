"""One line of a list: what a user can name, and how."""

import importlib
from types import ModuleType
from typing import Any, Self


class Promise:
    """`subject` is what is named, such as "command job list --queue"; each of `traits` is a way to use it, such as
    "default 100". As a line: "SUBJECT: TRAIT; TRAIT"."""

    def __init__(self, subject: str, *traits: str) -> None:
        self.subject, self.traits = subject, traits

    def __str__(self) -> str:
        return f"{self.subject}: {'; '.join(self.traits)}" if self.traits else self.subject

    @classmethod
    def read(cls, line: str) -> Self:
        subject, _, traits = line.partition(": ")
        return cls(subject, *traits.split("; ") if traits else ())


def default(value: Any) -> str:
    """The trait of what has a default."""
    text = repr(value)
    return "default ..." if "<" in text else f"default {text}"  # <function f at 0x7f...> is another one in each process


def one_module(*names: str) -> ModuleType:
    """The first of these modules that this release has."""
    for name in names[:-1]:
        try:
            return importlib.import_module(name)
        except ModuleNotFoundError:
            pass
    return importlib.import_module(names[-1])
