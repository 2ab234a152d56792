"""Marks the jobs whose code in this process differs from the submitter's, so that their results are not reused."""

from collections.abc import Callable
from typing import Any

from ...capture.fingerprint import Fingerprint, Scope, read_loaded_sources
from ...capture.objects.digests import Doubt
from ...client.connection import operations
from ...client.reuse.tasks import fingerprint_of, reuse_header_of
from ...protocol.headers import REUSE
from ...protocol.log_lines import NOTE
from ...protocol.reuse import OTHER_CODE
from ...protocol.values import pack
from ..tasks.current_job import running_call
from ..tasks.task import Task

# The digests by task or function. Each is computed before the first job, because jobs may fill caches in globals.
_local_digests: dict[Any, str] = {}


def mark_other_code(function: Task[..., Any] | Callable[..., Any]) -> None:
    """Mark each job of the running call whose submitter has other code for this task or function than the pool.

    The header REUSE has the digest of the submitter's code. The mark is the saved value OTHER_CODE, which keeps the
    job's result from being reused.
    """
    running = running_call()
    assert running is not None
    for job in running.metadata:
        expected = job.headers.get(REUSE) if job.headers else None
        if expected is not None and expected != _digest_of(function):
            steps = operations.save_value(job.queue, job.offset, job.lease, OTHER_CODE, pack(True))
            running.origin.client._run(steps)
            running.log([
                f"{NOTE}this result will not be reused, because the pool has other code, other values of globals or "
                "another Python than the submitter: restart the pool, or set version="
            ])  # fmt: skip


def _digest_of(function: Task[..., Any] | Callable[..., Any]) -> str:
    """Return the cached digest of the code and globals of a task or function, or "" if it has no reliable digest."""
    if function not in _local_digests:
        try:
            if isinstance(function, Task):
                fingerprint = fingerprint_of(function)
            else:
                fingerprint = Fingerprint(function, Scope(read_loaded_sources))
            _local_digests[function] = reuse_header_of(fingerprint)
        except Doubt:
            _local_digests[function] = ""
    return _local_digests[function]
