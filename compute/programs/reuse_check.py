"""Marks the jobs whose code in this process differs from the submitter's, so that their results are not reused."""

import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any, NamedTuple

from ...capture.fingerprint import Fingerprint, Scope, read_loaded_sources
from ...capture.inputs.unchecked import PRELOADED
from ...capture.objects.digests import Doubt
from ...client.connection import operations
from ...client.reuse.tasks import fingerprint_of, reuse_header_of
from ...protocol.headers import REUSE
from ...protocol.log_lines import NOTE
from ...protocol.reuse import OTHER_CODE
from ...protocol.values import pack
from ...sources.modules import attributes_of
from ..tasks.current_job import running_call
from ..tasks.task import Task


class _LocalCode(NamedTuple):
    """The digest of a function in this process, or "" if it has none, and the marks for what that digest lacks."""

    digest: str
    marks: tuple[str, ...] = ()


# By task or function. Each entry is computed before the first job, because jobs may fill caches in globals.
_local_code: dict[Any, _LocalCode] = {}


def mark_other_code(function: Task[..., Any] | Callable[..., Any]) -> None:
    """Mark each job of the running call whose submitter has other code for this task or function than the pool.

    The header REUSE has the digest of the submitter's code. The mark is the saved value OTHER_CODE, which keeps the
    job's result from being reused.
    """
    running = running_call()
    assert running is not None
    for job in running.metadata:
        expected = job.headers.get(REUSE) if job.headers else None
        if expected is None:
            continue

        digest, running.unchecked_marks = _examine(function)
        if expected != digest:
            steps = operations.save_value(job.queue, job.offset, job.lease, OTHER_CODE, pack(True))
            running.origin.client._run(steps)
            running.log([
                f"{NOTE}this result will not be reused, because the pool has other code, other values of globals or "
                "another Python than the submitter: restart the pool, or set version="
            ])  # fmt: skip


def _examine(function: Task[..., Any] | Callable[..., Any]) -> _LocalCode:
    """Return the cached digest of the code and globals of a task or function, and its marks."""
    if function not in _local_code:
        try:
            if isinstance(function, Task):
                fingerprint = fingerprint_of(function)
            else:
                fingerprint = Fingerprint(function, Scope(read_loaded_sources))
            # What a module reads is recorded if the function's own import loads it, but not if it is loaded already.
            marks = tuple(PRELOADED + name for name in fingerprint.late_modules if _has_loaded_data(name))
            _local_code[function] = _LocalCode(reuse_header_of(fingerprint), marks)
        except Doubt:
            _local_code[function] = _LocalCode("")
    return _local_code[function]


def _has_loaded_data(module: str) -> bool:
    """Return whether a module is imported, and has a global that is neither code nor another module."""
    values = [value for name, value in attributes_of(sys.modules.get(module)).items() if not name.startswith("__")]
    return any(not callable(value) and type(value) is not ModuleType for value in values)
