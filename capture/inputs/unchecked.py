"""The causes for which a call is *unchecked*, and the declarations that make its result reusable all the same.

A call is unchecked if it has used something whose changes Penstock cannot see. Its record then has a *mark*, which is a
missing variable with one of the names below. Without a declaration, its result only serves an interrupted run.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from .record import VARIABLE, VERSION, Record

# These marks stand for code that may read files unseen. The option `files` declares them.
UNWATCHED: Final = "whatever is used by "
IN_SUBPROCESS: Final = f"{UNWATCHED}its subprocesses"
IN_COMPILED: Final = f"{UNWATCHED}its compiled code"
IN_LIBRARY: Final = f"{UNWATCHED}the reads of "  # The name of a library follows this prefix.
CHILDREN: Final = "its child processes"  # This replaces that name if an earlier call has left a child running.

# These marks stand for data that changes by itself. An age in the option `reuse` declares them.
CHANGING: Final = "the answers of "
SERVER: Final = f"{CHANGING}a server"
DATE: Final = f"{CHANGING}the date"
PRELOADED: Final = f"{CHANGING}the values that the pool has loaded for the module "  # Its name follows.
EARLIER_RELEASE: Final = f"{CHANGING}an earlier release"  # Its records cannot show that no server was used.

# These libraries have compiled code, but open the user's files in ways that `observer.py` sees, or open none. A missing
# name costs only time, because the calls then run again.
WATCHED: Final = frozenset({
    "aiohttp", "brotli", "charset_normalizer", "cryptography", "h5py", "ipython", "lz4", "markupsafe", "matplotlib",
    "mpi4py", "msgpack", "numba", "numpy", "orjson", "pandas", "pillow", "polars", "psutil", "pyarrow", "pydantic",
    "pydantic_core", "pyyaml", "regex", "scikit_learn", "scipy", "shapely", "simplejson", "statsmodels", "wcwidth",
    "wrapt", "zstandard",
})  # fmt: skip

_CAUSES: Final = {
    IN_SUBPROCESS: "a subprocess",
    IN_COMPILED: "your compiled code",
    IN_LIBRARY + CHILDREN: "a subprocess",
}
_TOO_MANY_FILES: Final = f"{IN_LIBRARY}a directory with too many files"
_FILES_ADVICE: Final = 'list any further input files in files=["data/*.csv"], or write files=[] if there are none'
_AGE_ADVICE: Final = 'give the greatest age of a result that is good enough, as in reuse="30d"'


class Declarations(NamedTuple):
    """Whether the user has given the option `files`, and an age in the option `reuse`."""

    has_files: bool = False
    has_age: bool = False


def find_undeclared(record: Record, declarations: Declarations) -> list[str]:
    """Return the marks of a record that keep its result from being reused."""
    names = [name for kind, name, _ in record.inputs if kind == VARIABLE]
    if record.version < VERSION:
        names.append(EARLIER_RELEASE)
    if record.is_incomplete:
        names.append(_TOO_MANY_FILES)

    marks = []
    if not declarations.has_files:
        marks += [name for name in names if name.startswith(UNWATCHED) and not _is_watched_by_now(name)]
    if not declarations.has_age:
        marks += [name for name in names if name.startswith(CHANGING)]
    return marks


def _is_watched_by_now(mark: str) -> bool:
    """Return whether a mark names a library that only an earlier release has taken for unwatched."""
    return mark.removeprefix(IN_LIBRARY) in WATCHED


def explain(marks: list[str]) -> str:
    """Return why results with these marks are not reused, and what the user can declare."""
    reasons = []
    if EARLIER_RELEASE in marks:
        reasons.append("an earlier release of Penstock has recorded too little about the calls")
    if causes := _format_causes(mark for mark in marks if mark != EARLIER_RELEASE):
        reasons.append(f"the calls use {causes}, which Penstock cannot check")

    advice = []
    if any(mark.startswith(UNWATCHED) for mark in marks):
        advice.append(_FILES_ADVICE)
    if any(mark.startswith(CHANGING) for mark in marks):
        advice.append(_AGE_ADVICE)
    return f"{', and '.join(reasons)}. To reuse the results, {', and '.join(advice)}"


def _format_causes(marks: Iterable[str]) -> str:
    causes = {_CAUSES.get(mark) or mark.removeprefix(IN_LIBRARY).removeprefix(CHANGING) for mark in marks}
    return " and ".join(sorted(causes))
