"""What a job of Snakemake needs, in the words of Penstock."""

# Types are checked without Snakemake.
# mypy: ignore-errors

from __future__ import annotations

from typing import Any, Final

from snakemake_interface_executor_plugins.jobs import JobExecutorInterface

MEGABYTE: Final = 1_000_000
GRACE_S: Final = 60  # `timeout` ends the program before the pool does, which would run it again


def runtime_s(job: JobExecutorInterface) -> int | None:
    """Its resource `runtime`, which is in minutes."""
    minutes = _number(job, "runtime")
    return None if minutes is None else 60 * minutes


def needs_of(job: JobExecutorInterface) -> dict[str, Any]:
    """As `Client.submit` has them. A job with one thread asks for no core: any rank can run it."""
    limit_s, megabytes = runtime_s(job), _number(job, "mem_mb")
    return {
        "cores": job.threads if job.threads > 1 else None,
        "memory": None if megabytes is None else megabytes * MEGABYTE,
        "gpus": _number(job, "gpu"),
        "time_limit": None if limit_s is None else limit_s + GRACE_S,
    }


def _number(job: JobExecutorInterface, resource: str) -> int | None:
    """None: the job does not say, or it will be known only where it runs."""
    value = job.resources.get(resource)
    return value if isinstance(value, int) and value > 0 else None
