"""Remembers the batch jobs of a study in its directory, so that the next run can cancel what a killed run has left."""

import logging
import shutil
from collections.abc import Sequence
from pathlib import Path

from ...alloc.allocation import ENDED
from ...alloc.manager import IDS_MAX, Manager, ManagerFailed, run_program
from ...alloc.managers import MANAGERS
from ...alloc.script import job_name
from ..study import ALLOCATIONS

log = logging.getLogger("penstock")


def record_batch_job(study: Path, manager: Manager, tag: str) -> None:
    """Note a batch job. Call this before submitting it."""
    (study / ALLOCATIONS).mkdir(exist_ok=True)
    (study / ALLOCATIONS / f"{tag}.{manager.NAME}").write_text(_identity_of(study))


def cancel_left_over(study: Path) -> None:
    """Cancel all batch jobs of a study. If the batch system does not answer, log that, and let the next run try."""
    for name, manager in MANAGERS.items():
        # Each file is named TAG.MANAGER. The ids of the batch jobs are unknown (""), so they are looked up by name.
        files = [*(study / ALLOCATIONS).glob(f"*.{name}")]
        # A copy of a study must not cancel the jobs of the original.
        our_jobs = {job_name(file.stem): "" for file in files if file.read_text() == _identity_of(study)}
        try:
            if our_jobs and shutil.which(manager.CANCEL):
                listing = manager.query_jobs(run_program, our_jobs)
                cancel_jobs(manager, [listed.job for listed in listing.values() if listed.state != ENDED])
        except ManagerFailed as error:
            log.warning("the batch jobs %s may still exist: %s", ", ".join(our_jobs), error.message)
            continue
        # Keep the files if this machine cannot cancel their jobs.
        if not our_jobs or shutil.which(manager.CANCEL):
            for file in files:
                file.unlink()


def cancel_jobs(manager: Manager, jobs: Sequence[str]) -> None:
    for first in range(0, len(jobs), IDS_MAX):
        run_program([manager.CANCEL, *jobs[first : first + IDS_MAX]])


def _identity_of(study: Path) -> str:
    """Return a string that tells a study's directory from a copy of it."""
    return str(study.stat().st_ino)
