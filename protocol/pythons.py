"""Names the versions of Python. Bytecode runs only on the version that has compiled it.

A *tag* is the name of a version as `sys.implementation.cache_tag` gives it, such as "cpython-314".
"""

import re
import sys
from typing import Final

from .headers import CALL, without_suffix

PYTHON: Final = str(sys.implementation.cache_tag)  # The tag of this process.
SCRIPT_NAMES: Final = "__main__", "__mp_main__"  # The children of multiprocessing give the script the second name.


def python_of_task(task: str | None) -> str | None:
    """Return the tag of the Python that a built-in task needs, or None if the task runs on any version."""
    name = without_suffix(task) or ""
    return name.removeprefix(f"{CALL}.") if name.startswith(f"{CALL}.") else None


def format_python(tag: str) -> str:
    """Return a tag as people write it, such as "Python 3.14"."""
    match = re.fullmatch(r"cpython-(\d)(\d+)", tag)
    return tag if match is None else f"Python {match[1]}.{match[2]}"
