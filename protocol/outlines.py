"""Defines the outline of a task, which tells the broker whether one pool may accept arguments that another has refused.

An outline is a short text with one word for each parameter, such as `currency=:5d1f month:9a0c`. A word has the name,
`=` if the parameter is optional, and a digest of the values that it accepts. The name `**` stands for all other names.
See docs/internals/decisions/0072-deploys.md.
"""

from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import Final, NamedTuple
from zlib import crc32

from .limits import BLAMED, OUTLINE_MAX, UNKNOWN_NAMES

ANY_NAME: Final = "**"


class Parameter(NamedTuple):
    """One word of an outline."""

    name: str
    is_optional: bool
    digest: str


def compute_digest(description: str) -> str:
    """Return a short digest of a text, or "" for an empty text."""
    return f"{crc32(description.encode(errors='replace')):x}" if description else ""


def format_outline(parameters: Iterable[Parameter]) -> str:
    """Return the outline of a task with these parameters."""
    entries = [f"{name}{'=' * is_optional}:{digest}" for name, is_optional, digest in sorted(parameters)]
    outline = " ".join(entries)
    if len(outline) > OUTLINE_MAX:
        return format_opaque_outline(outline)
    return outline


def format_opaque_outline(description: str) -> str:
    """Return an outline that may accept any names, and that differs if the descriptions differ."""
    return f"{ANY_NAME}=:{compute_digest(description)}"


def may_accept(outline: str, refusing_outline: str, names: Collection[str]) -> bool:
    """Return whether a task may accept arguments with these names, although another version has refused them.

    `outline` describes the task, and `refusing_outline` the version that refused. `names` is UNKNOWN_NAMES if the names
    are not known; then any other outline may accept them. Besides the names of all arguments, `names` may have extra
    items with the prefix BLAMED, which name the arguments whose values were refused.
    """
    if tuple(names) == UNKNOWN_NAMES:
        return outline != refusing_outline

    blamed_names = [name.removeprefix(BLAMED) for name in names if name.startswith(BLAMED)]
    names = [name for name in names if not name.startswith(BLAMED)]

    if not _accepts_names(outline, names):
        return False
    if not _accepts_names(refusing_outline, names):
        return True
    # Both versions know the names, so a value was refused. The task may accept it if that parameter has changed.
    # If no argument is blamed, it can have been any of them.
    return any(_find_digest(outline, name) != _find_digest(refusing_outline, name) for name in blamed_names or names)


@lru_cache(maxsize=256)
def _parse(outline: str) -> dict[str, Parameter]:
    parameters = {}
    for word in outline.split():
        marked_name, _, digest = word.partition(":")
        name = marked_name.removesuffix("=")
        parameters[name] = Parameter(name, name != marked_name, digest)
    return parameters


def _accepts_names(outline: str, names: Collection[str]) -> bool:
    parameters = _parse(outline)
    knows_all = ANY_NAME in parameters or all(name in parameters for name in names)
    return knows_all and all(parameter.is_optional or parameter.name in names for parameter in parameters.values())


def _find_digest(outline: str, name: str) -> str:
    parameters = _parse(outline)
    parameter = parameters.get(name) or parameters.get(ANY_NAME)
    return "" if parameter is None else parameter.digest
