"""Guesses the names that a script computes, by trying the command's arguments for their unknown parts."""

import os
import re
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import islice, permutations, product
from typing import Final

UNKNOWN_PART: Final = "\0"
GUESSES_MAX: Final = 100  # for each name

_FIELD: Final = re.compile(r"\{[^{}\n]*\}|%[sd]")
_QUOTED_NAME: Final = re.compile(rf"""["']((?:[\w./-]|{_FIELD.pattern})++)["']""")


@lru_cache(maxsize=100)
def find_computed_names(text: str) -> list[str]:
    """Return the strings of a program that have fields, as "out/{name}.csv" has, or that are an ending like ".csv"."""
    names = (_FIELD.sub(UNKNOWN_PART, name) for name in _QUOTED_NAME.findall(text))
    completed_names = (UNKNOWN_PART + name if re.fullmatch(r"\.\w+", name) else name for name in names)
    return [name for name in completed_names if UNKNOWN_PART in name]


def guess_names(names: Iterable[str], arguments: Iterable[str]) -> Iterator[str]:
    """Yield each name with different arguments in its unknown parts, also without their directories and endings."""
    values = (argument.rpartition("=")[2] for argument in arguments)
    forms = [_list_forms(value) for value in values if value and not value.startswith("-")]
    for name in names:
        start, *pieces = name.split(UNKNOWN_PART)
        fillings = (filling for chosen in permutations(forms, len(pieces)) for filling in product(*chosen))
        for filling in islice(fillings, GUESSES_MAX):
            yield start + "".join(part + piece for part, piece in zip(filling, pieces, strict=True))


def _list_forms(value: str) -> list[str]:
    stem = os.path.splitext(value)[0]
    return [*dict.fromkeys([value, stem, os.path.basename(value), os.path.basename(stem)])]
