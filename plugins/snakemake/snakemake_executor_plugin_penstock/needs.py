"""Translates a Snakemake job's threads and resources into Penstock's job options."""

# mypy runs without Snakemake installed, so it cannot check this file.
# mypy: ignore-errors

from typing import Any, Final

from snakemake_interface_executor_plugins.jobs import JobExecutorInterface

MEGABYTE: Final = 1_000_000
# Seconds added to the pool's time limit, so that `timeout` kills the command first. If the pool killed the command, it
# would retry it.
GRACE_S: Final = 60


def runtime_s(job: JobExecutorInterface) -> int | None:
    """Return the job's `runtime` resource, converted from minutes to seconds, or None if it has none."""
    minutes = _number(job, "runtime")
    return None if minutes is None else 60 * minutes


def needs_of(job: JobExecutorInterface) -> dict[str, Any]:
    """Return a job's needs as options for `Client.submit`.

    A single-threaded job requests no cores, so any rank fits.
    """
    limit_s, megabytes = runtime_s(job), _number(job, "mem_mb")
    return {
        "cores": job.threads if job.threads > 1 else None,
        "memory": None if megabytes is None else megabytes * MEGABYTE,
        "gpus": _number(job, "gpu"),
        "time_limit": None if limit_s is None else limit_s + GRACE_S,
    }


def _number(job: JobExecutorInterface, resource: str) -> int | None:
    """Return a numeric resource, or None if it is not set or can only be computed where the job runs."""
    value = job.resources.get(resource)
    return value if isinstance(value, int) and value > 0 else None
