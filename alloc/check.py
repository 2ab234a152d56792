"""Implements `penstock alloc check`, which follows one short allocation until its ranks are ready."""

import secrets
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from ..client import Client
from ..client.types.info import Reason
from ..common.errors import PenstockError
from .allocation import ENDED, WAITING, Allocation, Listed
from .credentials import make_connection_variables, withdraw_token
from .learned import AllocatorRecords
from .manager import run_program
from .managers import MANAGERS
from .records import pools_of
from .script import job_name, output_of, script_of

TIME_MS = 120_000
SAVE_MS = 20_000
IDLE_MS = 60_000
POLL_S: Final = 1.0


class CheckFailed(PenstockError):
    """Raised when the test allocation ends before its pool is ready, or can never start."""


def check_allocator(client: Client, endpoints: Sequence[str], records: AllocatorRecords) -> Iterator[Reason]:
    """Submit a test allocation, yield each stage that it reaches, and finally cancel it.

    Raise ManagerFailed if the batch manager refuses it, and CheckFailed, with its output, if it fails.
    """
    settings = replace(records.settings, time_ms=TIME_MS, save_ms=SAVE_MS, idle_ms=IDLE_MS)
    manager = MANAGERS[settings.manager]
    tag = secrets.token_hex(3)
    user = client.whoami().user
    # This record is never stored, so its time of creation is simply 0.
    allocation = Allocation(tag, settings.nodes, TIME_MS, 0, output=output_of(settings, tag), user=user)
    job = ""

    try:
        script = script_of(
            records.name, settings, allocation, manager, make_connection_variables(client, endpoints, settings, tag)
        )
        job = manager.submit(script, run_program)
        yield Reason("accepted", f"{manager.NAME} has accepted it as job {job}")

        # Poll the batch manager and the broker, and yield each new stage until the pool is ready.
        last_reported = ""
        while True:
            listed = manager.query_jobs(run_program, {job_name(tag): job}).get(job_name(tag))
            test_records = records._replace(allocations=(allocation,))
            phases = {pool.phase for pool in pools_of(test_records, client.pools()).get(tag, ())}
            if listed is None:
                listed = Listed(job, WAITING, f"{manager.NAME} does not list it")
            if listed.state == ENDED:
                raise CheckFailed(
                    f"the allocation ended before a pool was ready. It printed:\n{_read_output(allocation)}"
                )
            if listed.is_hopeless:
                raise CheckFailed(f"it would wait forever: {listed.note}")

            stage = _describe_stage(listed.state == WAITING, listed.note, phases)
            if stage.text != last_reported:
                yield stage
                last_reported = stage.text
            if stage.code == "ready":
                return
            time.sleep(POLL_S)
    finally:
        if job:
            run_program([manager.CANCEL, job])
        withdraw_token(client, tag)
        Path(allocation.output).unlink(missing_ok=True)


def _describe_stage(is_waiting: bool, note: str, phases: set[str]) -> Reason:
    if is_waiting:
        return Reason("waiting", f"it waits: {note}")
    if not phases:
        return Reason("started", "it has its nodes, and the pool starts")
    if phases == {"starting"}:
        return Reason("reached", "the pool has reached the broker, and its ranks import the tasks")
    return Reason("ready", "the ranks are ready for jobs")


def _read_output(allocation: Allocation) -> str:
    try:
        return Path(allocation.output).read_text(errors="replace")[-2000:]
    except OSError as error:
        return f"(the output cannot be read from this machine: {error})"
