"""The agent, which submits and cancels Slurm or PBS allocations in a loop.

In each iteration (a "turn"), it reads the stored records, queries the batch manager and the broker, calls `decide`,
stores the decision, and then carries it out. No state is kept in memory between turns. If the agent dies after
submitting a batch job but before storing its id, the next agent recognizes the job by its name.
"""

import logging
import os
import secrets
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from ..client import Client
from ..client.tables.locks import Lock
from ..common.errors import Conflict, InvalidArgument, LeaseLost, PenstockError, SessionExpired
from .allocation import FAILED, FAILED_START, REFUSED, UNKNOWN, WAITING, Allocation, Listed
from .allocator import ACTIVE, ENDING, REMOVED
from .credentials import make_connection_variables, withdraw_token
from .decisions import RETENTION_MS, decide
from .learned import AllocatorRecords
from .manager import IDS_MAX, PREFIX, Jobs, Manager, ManagerFailed, ManagerTimedOut, check_program, run_program
from .managers import MANAGERS, check_options
from .records import AGENT, OUTPUT_MAX, Records
from .script import job_name, output_of, script_of

log = logging.getLogger("penstock")

LOCK_LEASE = "15s"  # The lease on the agent's lock. After this time, another agent takes over from one that has died.
STANDBY_POLL_S = 2.0  # Seconds between a standby agent's checks of whether it should exit.
NOTE_MAX = 500
REPORT_INTERVAL_S = 60.0


class Agent:
    """The active agent: the one process that holds the lock and may submit and cancel allocations.

    `endpoints` are the broker's endpoints. `is_called` means that the agent checks the allocators only once and is
    started periodically, for example by cron.
    """

    def __init__(
        self, client: Client, endpoints: Sequence[str], records: Records, lock: Lock, is_called: bool = False
    ) -> None:
        self._client = client
        self._endpoints = endpoints
        self._records = records
        self._lock = lock
        self._is_called = is_called
        self._user = client.whoami().user
        # The errors that `_report` has last stored, and the monotonic time of that report, which is 0 before the first.
        self._reported: tuple[dict[str, str], float] = {}, 0.0

    def turn(self) -> None:
        """Check every allocator once, and submit or cancel allocations as needed.

        Raise Conflict if another agent has taken over, or the client's error if the broker is down.
        """
        errors: dict[str, str] = {}  # Error messages, keyed by allocator name.
        # An allocator is a named set of rules for requesting nodes. Read them all, and then query each batch manager
        # once.
        allocators = {name: records for name in self._records.names() if (records := self._read_records(name, errors))}
        listings = {
            name: Listing(manager, self._collect_batch_jobs(name, allocators.values()))
            for name, manager in MANAGERS.items()
        }

        for name, records in allocators.items():
            listing = listings[records.settings.manager]
            with _recording_errors(name, errors):
                self._serve_allocator(records, listing.jobs)
            if listing.error:
                errors[name] = listing.error

        # Log only the errors that differ from the last report's errors, which are the first item of `_reported`.
        for name, message in errors.items():
            if self._reported[0].get(name) != message:
                log.warning("%s: %s", name, message)
        self._report(errors)

    def _read_records(self, name: str, errors: dict[str, str]) -> AllocatorRecords | None:
        """Return an allocator's stored records, or None if they are invalid.

        The error is added to `errors` instead of being raised, so that the other allocators are still served.
        """
        with _recording_errors(name, errors):
            records = self._records.get(name)
            if (manager := records.settings.manager) not in MANAGERS:
                raise InvalidArgument(f"manager is {manager!r}", f"managers are {', '.join(MANAGERS)}")
            # An earlier release may have stored invalid options. They matter only for an allocator that submits jobs.
            if records.settings.state == ACTIVE:
                check_options(MANAGERS[manager], records.settings.options)
            return records
        return None

    def _collect_batch_jobs(self, manager: str, allocators: Iterable[AllocatorRecords]) -> Jobs:
        """Return the names and ids of our batch jobs that `manager` may still list."""
        allocations = [
            allocation
            for records in allocators
            if records.settings.manager == manager
            for allocation in records.allocations
        ]
        return {
            job_name(allocation.tag): _id_of(allocation) for allocation in allocations if _may_be_listed(allocation)
        }

    def _serve_allocator(self, records: AllocatorRecords, listing: Mapping[str, Listed] | None) -> None:
        """Decide what one allocator needs, store that decision, and then cancel and submit its batch jobs.

        `listing` is what the batch manager reports about the batch jobs, or None if it did not answer. An allocator
        that is being removed is deleted once none of its allocations is alive.
        """
        name = records.name
        settings = records.settings
        manager = MANAGERS[settings.manager]
        now_ms = _now_ms()
        # Fail early if the program that submits batch jobs, such as sbatch, is not available.
        check_program(manager.SUBMIT[0])

        decision = decide(records, self._records.observe(records, now_ms, listing))
        # Clean up after the allocations that have ended since the last turn.
        old_by_tag = {allocation.tag: allocation for allocation in records.allocations}
        allocations = [
            self._clean_up(name, allocation)
            if old_by_tag[allocation.tag].is_alive and not allocation.is_alive
            else allocation
            for allocation in decision.allocations
        ]

        self._records.write(self._lock, records, decision.learned, allocations)
        cancel_error = self._cancel(name, manager, [allocation.job for allocation in decision.cancel])
        # `decision.submit` has one flag for each new allocation, which says whether it stays when it is idle.
        for is_lasting in decision.submit:
            if not self._submit(records, is_lasting):
                break  # The remaining submissions would fail too.

        # Delete the records that are no longer needed. A failed cancellation is raised last, so that it blocks nothing.
        self._records.forget(self._lock, name, decision.forget)
        if settings.state in (REMOVED, ENDING) and not any(allocation.is_alive for allocation in allocations):
            self._records.remove(self._lock, records)
        if cancel_error:
            raise cancel_error

    def _cancel(self, name: str, manager: Manager, jobs: Sequence[str]) -> ManagerFailed | None:
        """Cancel batch jobs, up to IDS_MAX per command. Return the last error, or None.

        If one command fails, the remaining commands still run.
        """
        last_error = None
        for first in range(0, len(jobs), IDS_MAX):
            chunk = jobs[first : first + IDS_MAX]
            log.info("%s: cancelling %s", name, " ".join(chunk))
            try:
                run_program([manager.CANCEL, *chunk])
            except ManagerFailed as error:
                last_error = error
        return last_error

    def _submit(self, records: AllocatorRecords, is_lasting: bool) -> bool:
        """Store a new allocation's record and then submit it. Return whether the batch manager accepted it.

        The record comes first, so that the next agent can recognize the batch job by its tag if this agent dies. A
        refusal is stored in the record. `is_lasting` marks an allocation that stays even when it is idle.
        """
        # `learned` is what the agent has learned about this allocator. It is passed on unchanged with each write.
        name, settings, learned, _ = records
        # The tag is a random id of the allocation, and part of the name of its batch job.
        tag = secrets.token_hex(3)
        manager = MANAGERS[settings.manager]
        now_ms = _now_ms()
        allocation = Allocation(tag, settings.nodes, settings.time_ms, now_ms, since_ms=now_ms, is_lasting=is_lasting)
        allocation = replace(allocation, output=output_of(settings, tag), request=settings.request, user=self._user)
        self._records.write(self._lock, records, learned, [allocation])

        variables: dict[str, str] = {}
        try:
            variables = make_connection_variables(self._client, self._endpoints, settings, tag)
            script = script_of(name, settings, allocation, manager, variables)
            job = manager.submit(script, run_program)
        except ManagerTimedOut as error:
            log.warning("%s: %s", name, error)
            return False  # It is unknown whether the batch job was accepted. The next `squeue` or `qstat` will show it.
        except PenstockError as error:
            if error.retryable:
                raise
            log.warning("%s: %s", name, error)
            # The variables hold the allocation's token, which is no longer needed.
            if variables:
                withdraw_token(self._client, tag)
            self._records.write(
                self._lock, records, learned, [replace(allocation, reason=REFUSED, note=error.message[-NOTE_MAX:])]
            )
            return False

        log.info("%s: submitted %s as %s", name, tag, job)
        self._records.write(self._lock, records, learned, [replace(allocation, state=WAITING, job=job)])
        return True

    def _clean_up(self, name: str, allocation: Allocation) -> Allocation:
        """Revoke the token of a finished allocation and store its output. Return the updated record."""
        log.info("%s: %s has ended: %s", name, allocation.tag, allocation.reason)
        withdraw_token(self._client, allocation.tag)
        path = Path(allocation.output)
        # Assume that the allocation wrote no output. If it did, the end of the output replaces this note below.
        if allocation.reason == FAILED_START:
            allocation = replace(allocation, note=f"nothing was written to {path}: do the nodes see this directory?")

        try:
            with path.open("rb") as file:
                size = file.seek(0, os.SEEK_END)
                file.seek(max(0, size - OUTPUT_MAX))
                text = file.read().decode(errors="replace")
        except OSError:
            return allocation

        self._records.put(self._lock, f"output/{name}/{allocation.tag}", text)
        # Delete the file only if all of it has been stored.
        if size <= OUTPUT_MAX:
            with suppress(OSError):  # The directory may be read-only on this machine.
                path.unlink()
        if allocation.reason in (FAILED, FAILED_START) and text.strip():
            return replace(allocation, note=text.strip()[-NOTE_MAX:])
        return allocation

    def _report(self, errors: dict[str, str]) -> None:
        """Store this agent's identity, heartbeat and current errors in the table.

        This happens the first time, whenever the errors have changed, and otherwise every REPORT_INTERVAL_S.
        """
        # `_reported` holds the errors and the time of the last report.
        if (
            errors != self._reported[0]
            or time.monotonic() - self._reported[1] > REPORT_INTERVAL_S
            or not self._reported[1]
        ):
            row = {"host": socket.gethostname(), "pid": os.getpid(), "at_ms": _now_ms(), "is_called": self._is_called}
            self._records.put(self._lock, AGENT, row | {"faults": errors})
            self._reported = errors, time.monotonic()


def connect_when_available(connect: Callable[[], Client], stopping: threading.Event) -> Client | None:
    """Call `connect` until a broker answers, since the agent may start first. Return None if `stopping` is set."""
    last_logged = ""
    while not stopping.is_set():
        try:
            return connect()
        except PenstockError as error:
            if not error.retryable:
                raise
            if str(error) != last_logged:
                last_logged = str(error)
                log.info("waiting: %s", last_logged)
    return None


def run_agent(
    client: Client, endpoints: Sequence[str], table: str, interval_s: float, once: bool, stopping: threading.Event
) -> None:
    """Serve all allocators in `table` until `stopping` is set.

    Only the agent that holds the table's lock is active, and other agents wait to take over. With `once`, check the
    allocators only once, and raise Timeout if another agent is active.
    """
    records = Records(client, table)
    last_logged = ""
    while not stopping.is_set():
        try:
            client.create_table(table, exist_ok=True)
            with records.table.lock(AGENT, lease=LOCK_LEASE, timeout=STANDBY_POLL_S) as lock:
                last_logged = ""
                log.info("serving the allocators in the table %s", table)
                agent = Agent(client, endpoints, records, lock, is_called=once)
                while not stopping.is_set() and not lock.lost:
                    agent.turn()
                    if once:
                        return
                    stopping.wait(interval_s)
        except PenstockError as error:  # Another agent is active, or the broker is unreachable.
            if once or not (error.retryable or isinstance(error, (Conflict, LeaseLost, SessionExpired))):
                raise
            if str(error) != last_logged:
                last_logged = str(error)
                log.info("waiting: %s", last_logged)
            stopping.wait(STANDBY_POLL_S)


class Listing:
    """What Slurm or PBS reports about the batch jobs that the agent has submitted.

    `jobs` is keyed by the allocation's tag. It is None if the batch manager did not answer, which says nothing about
    the jobs, and `error` then holds the error message.
    """

    def __init__(self, manager: Manager, jobs: Jobs) -> None:
        self.jobs: dict[str, Listed] | None = {}
        self.error = ""
        try:
            listed_jobs = manager.query_jobs(run_program, jobs) if jobs else {}
        except ManagerFailed as error:
            self.jobs = None
            self.error = str(error)
        else:
            self.jobs = {name.removeprefix(PREFIX): job for name, job in listed_jobs.items()}


@contextmanager
def _recording_errors(name: str, errors: dict[str, str]) -> Iterator[None]:
    """Record an allocator's error instead of raising it, unless the broker is down or another agent took over."""
    try:
        yield
    except PenstockError as error:
        if error.retryable or isinstance(error, Conflict):
            raise
        errors[name] = str(error)


def _id_of(allocation: Allocation) -> str | None:
    """Return an allocation's batch job id, "" if it is unknown whether the job exists, or None if it has ended.

    A submission that failed may still have reached the batch manager, so it gets "".
    """
    if allocation.is_alive:
        return allocation.job
    return "" if allocation.reason in (REFUSED, UNKNOWN) else None


def _may_be_listed(allocation: Allocation) -> bool:
    """Return whether the batch manager may still list this allocation."""
    return allocation.is_alive or _now_ms() - allocation.since_ms < RETENTION_MS


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
