"""Writes names into the paths of URLs, and reads them back.

Names consist of characters that need no quoting. But browsers and most HTTP clients remove the segments "." and ".."
from a path, even if the dots are quoted. So these two names are written as "~." and "~..", which are not valid names.
"""

import re
from typing import Final

_BEFORE_DOTS: Final = re.compile(r"(?<![^/])(?=\.\.?(?:/|$))")
_ESCAPE: Final = re.compile(r"(?<=/)~(?=\.\.?(?:/|$))")
_BEFORE_ROW_KEY: Final = re.compile(r"/v1/tables/[^/]+/rows/")


def escape_path(path: str) -> str:
    """Return a name, a job id or a whole path in the form that a link needs. An escaped path is returned unchanged."""
    path, mark, query = path.partition("?")
    return _BEFORE_DOTS.sub("~", path) + mark + query


def unescape_path(path: str) -> str:
    """Restore the names in a request's path. A row's key is left alone, because "~." is a valid key."""
    prefix = _BEFORE_ROW_KEY.match(path)
    end = prefix.end() if prefix else len(path)
    return _ESCAPE.sub("", path[:end]) + path[end:]
