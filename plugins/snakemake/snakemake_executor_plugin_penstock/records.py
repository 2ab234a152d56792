"""The on-disk record of each submitted job, kept until Snakemake knows the job's outcome.

A record is written before its job is submitted. So if Snakemake is killed at any moment, the next run knows which jobs
may be running, and asks the broker about them.
"""

# mypy runs without Snakemake installed, so it cannot check this file.
# mypy: ignore-errors

import json
import stat
import uuid
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from snakemake_interface_executor_plugins.jobs import JobExecutorInterface


class Record(NamedTuple):
    """The record of one submission.

    `targets` holds the rule and wildcards of the job, or of each job in a group. `work` is the digest from `work_of`.
    `id` is the deduplication id, with which the broker accepts the job only once. `job` is the Penstock job id, once it
    is known.
    """

    targets: tuple[str, ...]
    work: str
    id: str
    job: str = ""


class Records:
    """The records of one workflow, stored as files in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._by_target: dict[str, Record] = {}
        folder.mkdir(parents=True, exist_ok=True)
        for path in folder.glob("*.json"):
            # Skip a half-written record. A job is submitted only after its record is complete.
            with suppress(ValueError, TypeError):
                targets, *rest = json.loads(path.read_text())
                self._add(Record(tuple(targets), *rest))

    def overlapping(self, job: JobExecutorInterface) -> set[Record]:
        """Return the records that share a target with `job`. There may be several if the job groups have changed."""
        return {self._by_target[target] for target in _targets_of(job) if target in self._by_target}

    def keep(self, job: JobExecutorInterface) -> Record:
        """Return the record for a job that is about to be submitted.

        If an earlier submission of the same work was never confirmed, reuse its record. Otherwise, write a new record.
        """
        new = Record(_targets_of(job), work_of(job), uuid.uuid4().hex)
        for old in self.overlapping(job):
            if old.work == new.work and not old.job:
                return old
            self.drop(old)
        self._write(new)
        return new

    def submitted(self, record: Record, job_id: str) -> Record:
        self._write(known := record._replace(job=job_id))
        return known

    def drop(self, record: Record) -> None:
        for target in record.targets:
            self._by_target.pop(target, None)
        self._path(record).unlink(missing_ok=True)

    def _write(self, record: Record) -> None:
        self._path(record).write_text(json.dumps(record))
        self._add(record)

    def _add(self, record: Record) -> None:
        self._by_target |= dict.fromkeys(record.targets, record)

    def _path(self, record: Record) -> Path:
        return self._folder / f"{record.id}.json"


def _targets_of(job: JobExecutorInterface) -> tuple[str, ...]:
    specs: Any = job.get_target_spec()
    return tuple(sorted(json.dumps([spec.rulename, sorted(spec.wildcards_dict.items())]) for spec in specs))


def work_of(job: JobExecutorInterface) -> str:
    """Return a digest of a job's rules, shell commands and input files.

    If the digest changes between two Snakemake runs, the job has to run again.
    """
    parts = [*_targets_of(job), *(str(each.shellcmd) for each in _jobs_of(job)), *map(_version_of, job.input)]
    return sha256("\0".join(sorted(parts)).encode()).hexdigest()


def _jobs_of(job: Any) -> Iterator[Any]:
    yield from job.jobs if job.is_group() else [job]


def _version_of(name: Any) -> str:
    """Return an input's name, plus the size and modification time if it is a regular file.

    A directory's time is ignored, because it changes whenever any job writes a file there.
    """
    with suppress(OSError):
        found = Path(name).stat()
        if stat.S_ISREG(found.st_mode):
            return f"{name} {found.st_size} {found.st_mtime_ns}"
    return str(name)
