"""Parses the TOML of settings files, and expands `~` in the paths that they contain."""

import logging
import os
from pathlib import Path
from typing import Any, Final

from ..errors import InvalidArgument

log = logging.getLogger("penstock")

DEPTH_MAX: Final = 32  # No setting is nested nearly this deeply.


def parse_toml(text: str) -> dict[str, Any]:
    """Parse TOML. Raises ValueError if it is invalid, or nested too deeply to be shown in an error message."""
    import tomllib  # Imported late, because most commands find no settings file.

    depth_error = ValueError("its values are nested too deeply")
    try:
        tables = tomllib.loads(text)
    except RecursionError:
        raise depth_error from None

    # Descend one level at a time. Any container that is left after DEPTH_MAX steps is nested too deeply.
    level: list[Any] = [tables]
    for _ in range(DEPTH_MAX):
        children = (container.values() if isinstance(container, dict) else container for container in level)
        level = [value for values in children for value in values if isinstance(value, (dict, list))]
    if level:
        raise depth_error
    return tables


def expand_home(path: str, key: str, *bases: Path) -> str:
    """Replace a leading `~` or `~user` in the setting `key` with the home directory.

    Earlier releases took `~` literally. If the literal path holds data in one of the directories `bases`, log a warning
    and return that path instead. Raises InvalidArgument if the home directory is unknown.
    """
    if not path.startswith("~"):
        return path

    expanded = os.path.expanduser(path)
    for base in bases:
        literal = (base / path).absolute()
        if _holds_data(literal):
            if expanded != path:
                log.warning(
                    "%s is %r, and %s already holds data, so it stays in use. To use the home directory, stop "
                    "Penstock and move the data to %s",
                    *(key, path, literal, expanded),
                )
            return str(literal)

    # `expanduser` returns the path unchanged if it cannot find the home directory.
    if expanded == path:
        raise InvalidArgument(
            f"{key} is {path!r}, but the home directory {path.partition('/')[0]} is unknown",
            'give a path such as "~/penstock" or "/var/lib/penstock"',
        )
    return expanded


def _holds_data(path: Path) -> bool:
    """Return whether `path` is a file, or a directory that is not known to be empty."""
    try:
        return bool(os.listdir(path))
    except OSError:
        return os.path.exists(path)
