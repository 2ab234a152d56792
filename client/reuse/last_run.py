"""Finds out what has changed since the last run of a function. That only explains why its calls run again.

A row of the queue's code table has the first bytes of the digest of each of the function's parts, and the Python that
has computed them.
"""

import logging
from hashlib import sha256
from typing import Final

from ...capture.fingerprint import FUNCTION_LABEL, Parts
from ...common.errors import InvalidArgument, LimitReached, NotFound, PermissionDenied, TooLarge
from ...protocol.bundles import Reference
from ...protocol.operations import NEWEST
from ...protocol.pythons import PYTHON, format_python, python_of_task
from ..code import rows
from ..connection.base_connection import BaseConnection
from ..connection.steps import Steps
from ..session.request import Request

log = logging.getLogger("penstock")

VERSION: Final = "the version"  # The label of the part for the user's `version`.
_PYTHON_KEY: Final = "the Python version"
_REFUSALS: Final = (NotFound, PermissionDenied, LimitReached, TooLarge, InvalidArgument)


def compare_with_last_run(
    connection: BaseConnection, queue: str, user: str, name: str, parts: Parts
) -> Steps[list[str]]:
    """Store the digests of a function's parts for the next run, and return what differs from the last run."""
    # Only the queue matters for the name of the table.
    table = Reference(queue, "", "", "", "").table
    key = f"{user}/reuse/{sha256(name.encode(errors='replace')).hexdigest()[:32]}"
    # Four bytes of each digest are enough to notice a change. The round trip replaces lone surrogates in a name.
    current = {part.encode(errors="replace").decode(): digest[:4] for part, digest in parts.items()}
    row = current | {_PYTHON_KEY: PYTHON}
    try:
        previous_row = yield from rows.get(connection, table, key)
        if previous_row != row:
            yield from rows.put(connection, table, key, row, rows.KEPT_S)

        previous = dict(previous_row) if isinstance(previous_row, dict) else {}
        python = previous.pop(_PYTHON_KEY, None)
        # Another Python changes the digests of all code, unless an explicit version replaces the code.
        may_be_of_python = VERSION not in current and previous.get(FUNCTION_LABEL) != current[FUNCTION_LABEL]
        if may_be_of_python and python is None:  # The row has expired, or is from a release before 0.11.0.
            python = yield from _find_python_of_latest_call(queue, name)
    except _REFUSALS as error:  # Reuse works without the comparison.
        log.debug("cannot compare %s with its last run: %s", name, error)
        return []

    if may_be_of_python and python not in (None, PYTHON):
        return [f"{_PYTHON_KEY}, from {_format_number(python)} to {_format_number(PYTHON)}"]
    return _list_changed_parts(previous, current) if previous else []


def _find_python_of_latest_call(queue: str, name: str) -> Steps[str | None]:
    """Return the Python that has submitted the latest job of a function, or None if no job tells."""
    args = {"queue": queue, "task": name.rpartition(".")[2], "order": NEWEST, "limit": 1}
    jobs = (yield Request("jobs", args)).body["jobs"]
    return python_of_task(jobs[0].get("task")) if jobs else None


def _format_number(python: str) -> str:
    return format_python(python).removeprefix("Python ")


def _list_changed_parts(previous: Parts, current: Parts) -> list[str]:
    # An explicit version replaces the other parts, so a run with a version cannot be compared with one without.
    if (VERSION in current) != (VERSION in previous):
        return [VERSION]
    changed = {part for part in current.keys() | previous.keys() if current.get(part) != previous.get(part)}
    # A part such as "f in m" is left out if "the module m" has changed too, since that already explains it.
    return sorted(part for part in changed if f"the module {part.rpartition(' in ')[2]}" not in changed)
