"""The parts from which the source of an annotation and its values is drawn."""

from random import Random
from typing import NamedTuple, TypeVar

T = TypeVar("T")

IMPORTS = """\
import collections, collections.abc, dataclasses, datetime, decimal, enum, fractions, ipaddress, pathlib, typing, uuid
import zoneinfo
import pydantic, typing_extensions
"""


class Form(NamedTuple):
    """The source of an annotation, and of two values that fit it."""

    hint: str
    first: str
    second: str
    is_ambiguous: bool = False  # Whether the bytes could not tell it from another member of a union.


class Case(NamedTuple):
    """The source of an annotation and a value, with the classes that they need."""

    hint: str
    value: str
    definitions: str
    has_string_annotations: bool
    is_typed: bool

    def __str__(self) -> str:
        options = f"typed={self.is_typed}, string annotations={self.has_string_annotations}"
        return f"{self.value} under {self.hint} ({options})\n{self.definitions}".rstrip()

    @property
    def header(self) -> str:
        return "from __future__ import annotations\n" if self.has_string_annotations else ""

    @property
    def source(self) -> str:
        return f"{self.header}{IMPORTS}{self.definitions}\nANNOTATION = {self.hint}\nVALUE = {self.value}\n"


class Draw:
    """Makes the choices for one case, and collects its definitions."""

    def __init__(self, seed: str, suffix: str) -> None:
        """End each name with `suffix`, because some warnings are given only once for a name."""
        self._random = Random(seed)
        self._suffix = suffix
        self._name_count = 0
        self._definitions: list[str] = []

    def pick(self, *options: T) -> T:
        return self._random.choice(options)

    def spell(self, name: str, *other_spellings: str) -> str:
        """Return a name from `typing` or `typing_extensions`, or else one of its other spellings."""
        return self.pick(f"typing.{name}", f"typing_extensions.{name}", *other_spellings, *other_spellings)

    def make_name(self, stem: str) -> str:
        self._name_count += 1
        return f"{stem}{self._name_count}_{self._suffix}"

    def define(self, *lines: str) -> None:
        self._definitions += lines

    def make_case(self, hint: str, value: str) -> Case:
        return Case(
            hint,
            value,
            "\n".join(self._definitions),
            has_string_annotations=self.pick(False, True),
            is_typed=self.pick(False, True),
        )
