"""Gets nodes for the calls of `Executor.cluster`, and tells the program what it is waiting for and what has failed.

An allocation is a batch job, its *size* is its number of nodes, and its `reason` is set once it has ended or is being
cancelled. A call's *width* is the number of nodes that it needs. A node's *room* is the resources that it offers.
"""

import json
import os
import re
import secrets
import shlex
import signal
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from ...alloc.allocation import (
    CANCELLED,
    FAILED,
    FAILED_START,
    IDLE,
    NODE_LOST,
    PREEMPTED,
    REFUSED,
    STARTING,
    SUBMITTING,
    WAITING,
    WORKING,
    Allocation,
    Listed,
    update_allocation,
)
from ...alloc.decisions import SPARE_MS
from ...alloc.learned import PAUSE_MS, Learned, Observation, with_running
from ...alloc.manager import ManagerFailed, ManagerTimedOut, run_program
from ...alloc.script import job_name
from ...client import Client, connect
from ...client.jobs.functions import FUNCTIONS_QUEUE
from ...client.types.demand import KindDemand
from ...client.types.info import PoolInfo
from ...common.installation import python_command
from ...compute.process.worker_exit import UNFINISHED
from ...protocol.job_needs import Room
from ..cluster_settings import Nodes
from . import lead
from .decisions import plan_allocations, select_fitting_kinds, select_releasable
from .left_over import cancel_jobs, cancel_left_over, record_batch_job
from .node_pool import SAVE_S
from .run import ENVIRONMENT, NAME, TABLE, Run, read_log_tail
from .setup import trace_sourced_files

# The pause between turns while there is no allocation, and afterwards.
FAST_POLL_S = 0.02
POLL_INTERVAL_S = 0.2
# The batch system is asked less often the longer nothing has changed.
LIST_MIN_MS = 1_000
LIST_MAX_MS = 30_000
QUIET_MS: Final = 3_000  # A shorter wait for nodes is not mentioned.
NOTE_INTERVAL_MS: Final = 60_000  # The least time between two notes about waiting.
UNLISTED_MS: Final = 10_000  # A submission without an answer has failed if its job is not listed after this time.
FAILURES_MAX: Final = 5  # So many allocations may fail in a row if one of their size has worked before.
STOP_S: Final = SAVE_S + 2.0
IDLE_STOP_S: Final = 12.0  # Pools without calls exit at once, unless their workers run exit handlers.


def provide(run: Run, nodes: Nodes, endpoint: str, events_fd: int) -> None:
    """Serve the calls of the broker at `endpoint` until SIGTERM. The program reads news from the pipe `events_fd`."""
    stop_signals: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, frame: stop_signals.append(number))
    with connect(endpoint, name="penstock nodes") as client:
        reporter = Reporter(client, nodes, events_fd)
        # Inside a batch job, use that job's nodes. On a login node, request allocations.
        source = _lead_current_job(run, client, reporter) if run.job else Allocations(run, client, reporter)
        is_idle = False
        logs = run.log_of("").parent
        # Remember where the logs end, so that only this run's output is searched at the end.
        log_offsets = {path: path.stat().st_size for path in logs.glob("*.log")}

        try:
            while not stop_signals:
                source.turn()
                reporter.turn()
                has_no_allocation = isinstance(source, Allocations) and not source.alive
                time.sleep(FAST_POLL_S if has_no_allocation else POLL_INTERVAL_S)
            is_idle = not any(queue.leased for queue in client.list_queues())
        finally:
            source.stop(IDLE_STOP_S if is_idle else STOP_S)
            _report_incomplete_logs(reporter, logs, log_offsets)


def _report_incomplete_logs(reporter: Reporter, logs: Path, log_offsets: Mapping[Path, int]) -> None:
    """Warn if a log in the directory `logs` says, after its offset, that a worker did not finish its exit handlers."""
    paths = [path for path in logs.glob("*.log") if UNFINISHED in read_log_tail(path, log_offsets.get(path, 0))]
    if paths:
        reporter.send_note(f"{UNFINISHED} in time, so its output may be incomplete: see {min(paths)}")


def _lead_current_job(run: Run, client: Client, reporter: Reporter) -> lead.Lead:
    """Return a `Lead` that starts pools on the nodes of the batch job in which the program is running.

    Also tell the pools when the job ends, and warn if its nodes have different numbers of GPUs.
    """
    with suppress(ManagerFailed):  # Without the end, calls are only not told to save their state before it.
        if "SLURM_JOB_END_TIME" not in os.environ and (end := run.manager.query_end_time(run_program, run.job)):
            os.environ.setdefault("PENSTOCK_ENDS", end)
    job_nodes = run.list_job_nodes()
    if len(gpu_counts := {node.gpus or 0 for node in job_nodes}) > 1:
        reporter.send_note(
            f"the nodes of this job have {min(gpu_counts)} to {max(gpu_counts)} GPUs, but all get the same number of "
            "workers: request the GPUs with --gpus-per-node to give each call one GPU"
        )
    return lead.Lead(run, client, f"job-{run.job}", job_nodes)


class Reporter:
    """Tells the program about its nodes. `nodes` gains what the first pool reports about its node."""

    def __init__(self, client: Client, nodes: Nodes, events_fd: int) -> None:
        self.nodes = nodes
        self._client = client
        self._events_fd = events_fd
        self._table = client.create_table(TABLE, exist_ok=True)
        self._has_room = False  # Whether a pool has reported its node's resources.
        self._refused_s = 0.0  # When the program was last told to fail the calls that do not fit.
        for row in [*self._table.scan()]:
            self._table.delete(row.key)

    def send_note(self, text: str) -> None:
        self._send(note=text)

    def send_error(self, text: str, hint: str, width: int) -> None:
        """Fail the waiting calls that need at least `width` nodes."""
        self._send(error=text, hint=hint, width=width)

    def turn(self) -> None:
        """Tell the program about errors of the pools, the real size of a node, and calls that do not fit."""
        # An error with the width 0 is only a note. Otherwise it fails the calls that need at least that many nodes.
        for row in [*self._table.scan("errors/")]:
            self._table.delete(row.key)
            text, width = row.value
            if width:
                self.send_error(text, "", width)
            else:
                self.send_note(text)

        # The first pool that is ready reports its node's resources. The time limit stays as it was.
        if not self._has_room and (room := next((row.value for row in self._table.scan("ready/") if row.value), None)):
            self._has_room = True
            self.nodes = self.nodes._replace(room=Room(*room)._replace(time_ms=self.nodes.room.time_ms))
            # Every event includes `self.nodes`, so an empty event passes on the new description.
            self._send()

        ready = [kind for kind in self._client.demand(FUNCTIONS_QUEUE) if kind.ready]
        # `select_fitting_kinds` drops the calls that do not fit. Report these at most once a second.
        if len(select_fitting_kinds(ready, self.nodes)) < len(ready) and time.monotonic() > self._refused_s + 1:
            self._refused_s = time.monotonic()
            self._send()  # The program fails the calls that do not fit.

    def has_started(self, tag: str) -> bool:
        return self._table.get(f"ready/{tag}") is not None

    def _send(self, **event: Any) -> None:
        with suppress(BrokenPipeError):  # The program has been killed, so this process is about to be stopped.
            os.write(self._events_fd, json.dumps({**event, "nodes": self.nodes}).encode() + b"\n")


def _count_finished_where_idle(pools: Mapping[str, list[PoolInfo]]) -> dict[str, int]:
    """Return the number of finished calls for each allocation whose pools are all idle, by its tag."""
    return {
        tag: sum(pool.done + pool.failed for pool in tag_pools)
        for tag, tag_pools in pools.items()
        if all(pool.phase == "ready" and not pool.in_hand for pool in tag_pools)
    }


class Allocations:
    """The allocations of a program on a login node. Call `turn` several times a second."""

    def __init__(self, run: Run, client: Client, reporter: Reporter) -> None:
        self.alive: list[Allocation] = []
        self._run = run
        self._client = client
        self._reporter = reporter
        self._manager = run.manager
        self._learned = Learned()
        self._measured: set[str] = set()  # the tags of the allocations that were compared with their partition
        self._since_ms: dict[object, int] = {}  # for each condition that holds, the time since when
        # When the allocations last changed, when the batch system was last asked, and when the last note was sent.
        self._changed_ms = self._listed_ms = self._noted_ms = 0
        self._state: object = None  # a summary of the allocations, which shows whether they have changed
        self._next_ms: dict[int, int] = {}  # for each size of allocations, the earliest time for the next submission
        # The consecutive failures of each size, and the sizes that are known to be possible.
        self._failures = Counter[int]()
        self._proven_sizes = set[int]()
        self._last_note = self._listing_error = self._timeout_error = ""

    def turn(self) -> None:
        """Update the allocations, cancel unneeded ones, submit missing ones, and explain a long wait."""
        now_ms = time.time_ns() // 1_000_000
        nodes = self._reporter.nodes
        demand = self._client.demand(FUNCTIONS_QUEUE)
        pools = self._list_pools()

        # Find out what has happened to the allocations and their calls.
        seen = Observation(now_ms, self._poll_manager(pools, now_ms), pools, demand)
        self._update_allocations(seen)
        self._learned = with_running(self._learned, seen)

        # Plan with the resources that a node really has. `sizes` are the allocations to submit, whereas `blocking` and
        # `spare` are pending ones that are in the way or not needed.
        ranks, cores, gpus, memory_bytes, _ = nodes.room
        settings = replace(self._run.settings, ranks=ranks, cpus=cores, gpus=gpus or 0, memory_bytes=memory_bytes)
        sizes, blocking, spare = plan_allocations(settings, nodes, self._learned, self.alive, seen)

        # Measure for how long each condition has held: an allocation is idle with an unchanged number of finished
        # calls, a pending allocation is spare, or "calls" are waiting.
        finished_counts = _count_finished_where_idle(pools)
        conditions: list[object] = [*finished_counts.items(), *spare]
        if any(kind.ready for kind, _ in select_fitting_kinds(demand, nodes)):
            conditions.append("calls")
        ages = self._update_ages(conditions, now_ms)
        idle_ms = {tag: ages[tag, done] for tag, done in finished_counts.items()}

        # Carry out the plan. Nothing is submitted while the batch system cannot list its jobs.
        unused = select_releasable(settings, nodes, self.alive, idle_ms, ages.get("calls", 0), demand)
        self._cancel([*blocking, *(allocation for allocation in spare if ages[allocation] >= SPARE_MS), *unused])
        if not self._listing_error:
            for size in sizes:
                if now_ms >= self._next_ms.get(size, 0):
                    self._submit(size, now_ms)

        if ages.get("calls", 0) >= QUIET_MS:
            self._explain_wait(demand, now_ms, is_fresh=seen.listing is not None)

    def stop(self, timeout_s: float) -> None:
        """Cancel all allocations, and give their calls `timeout_s` to save their state."""
        cancel_left_over(self._run.study)
        end_s = time.monotonic() + timeout_s
        while self.alive and time.monotonic() < end_s and self._client.pools():
            time.sleep(FAST_POLL_S)

    def _list_pools(self) -> dict[str, list[PoolInfo]]:
        """Return the running pools by the tag of their allocation."""
        pools: dict[str, list[PoolInfo]] = {}
        if self.alive:
            for pool in self._client.pools():
                pools.setdefault(pool.name.removeprefix(f"{NAME}/"), []).append(pool)
        return pools

    def _update_ages(self, conditions: Sequence[object], now_ms: int) -> dict[object, int]:
        """Record which conditions hold now, and return for how many milliseconds each has held without a break."""
        self._since_ms = {condition: self._since_ms.get(condition, now_ms) for condition in conditions}
        return {condition: now_ms - since_ms for condition, since_ms in self._since_ms.items()}

    def _poll_manager(self, pools: dict[str, list[PoolInfo]], now_ms: int) -> dict[str, Listed] | None:
        """Return what the batch system says about each allocation, by tag.

        Return None if asking fails or is not yet due.

        The longer the allocations have been unchanged, the less often the batch system is asked.
        """
        state = [
            (allocation.tag, allocation.state, allocation.reason, allocation.tag in pools) for allocation in self.alive
        ]
        if state != self._state:
            self._state = state
            self._changed_ms = now_ms

        # Pause for a quarter of the time since the last change, within the two limits.
        pause_ms = min(LIST_MAX_MS, max(LIST_MIN_MS, (now_ms - self._changed_ms) // 4))
        if not self.alive or now_ms < self._listed_ms + pause_ms:
            return None

        self._listed_ms = now_ms
        try:
            listed_jobs = self._manager.query_jobs(
                run_program, {job_name(allocation.tag): allocation.job for allocation in self.alive}
            )
        except ManagerFailed as error:
            if self._listing_error != error.message:
                self._reporter.send_note(f"no more nodes are requested until this works again: {error.message}")
            self._listing_error = error.message
            return None
        self._listing_error = ""
        return {
            allocation.tag: listed_jobs[job_name(allocation.tag)]
            for allocation in self.alive
            if job_name(allocation.tag) in listed_jobs
        }

    def _update_allocations(self, seen: Observation) -> None:
        """Update `alive` from `seen`, and handle the allocations that have ended or cannot start."""
        previous = self.alive
        self.alive = []
        for old in previous:
            new = update_allocation(old, seen.listing, seen.pools.get(old.tag, ()), seen.now_ms)
            self.alive.append(new)
            if new.was_ready and not old.was_ready:
                self._proven_sizes.add(new.nodes)
                self._failures[new.nodes] = 0

        # Report each allocation that has just ended or has to end. Cancel it if its batch job still exists.
        for old, new in zip(previous, [*self.alive], strict=True):
            if new.reason and not old.reason:
                self._report_end(new, seen.now_ms)
                if new.is_alive:
                    self._cancel([new])
        self.alive = [allocation for allocation in self.alive if allocation.is_alive]

        if seen.listing is not None:
            self._give_up_unconfirmed(seen.now_ms)

        # Slurm gives this reason for a job that may be larger than its partition. Check each such job once.
        maybe_too_wide = [
            candidate
            for candidate in self.alive
            if "PartitionNodeLimit" in candidate.note and candidate.tag not in self._measured
        ]
        for allocation in maybe_too_wide:
            self._refuse_if_too_wide(allocation, seen.now_ms)

    def _give_up_unconfirmed(self, now_ms: int) -> None:
        """Count each submission as failed that got no answer, and whose job is still not listed after UNLISTED_MS."""
        for allocation in [candidate for candidate in self.alive if candidate.state == SUBMITTING]:
            if now_ms - allocation.made_ms > UNLISTED_MS:
                self.alive.remove(allocation)  # If the job appears after all, it is cancelled at the end.
                # Moving the time back by PAUSE_MS lets the first retry start at once.
                self._on_failure(
                    allocation.nodes, self._timeout_error, "", now_ms - PAUSE_MS, is_submission=True, is_temporary=True
                )

    def _refuse_if_too_wide(self, allocation: Allocation, now_ms: int) -> None:
        """Give up a job that is larger than its partition. Slurm gives the same reason if nodes are only down."""
        self._measured.add(allocation.tag)
        try:
            max_nodes = self._manager.query_max_nodes(run_program, allocation.job)
        except ManagerFailed as error:
            self._reporter.send_note(error.message)
            return
        if max_nodes is not None and max_nodes < allocation.nodes and not allocation.reason:
            self._cancel([allocation])
            text = f"a job of {allocation.nodes} nodes can never start, because its partition allows {max_nodes}"
            self._on_failure(
                allocation.nodes, text, "use fewer ranks or nodes, more cpus, or another partition", now_ms
            )

    def _report_end(self, allocation: Allocation, now_ms: int) -> None:
        """Tell the program why an allocation has ended, unless that was to be expected.

        If no pool has ever started in the allocation, also count it as a failure.
        """
        reason = allocation.reason
        log = self._run.log_of(allocation.tag)
        job = f"the {self._manager.NAME} job {allocation.job}"
        log_tail = read_log_tail(log)
        log_text = f"{log} ends with:\n{log_tail}" if log_tail else ""

        if reason == REFUSED:
            self._on_failure(allocation.nodes, f"{job} can never start: {allocation.note}", "", now_ms)
        # If a pool has started, only an unexpected end is mentioned.
        elif allocation.was_ready or self._reporter.has_started(allocation.tag):
            if reason in (FAILED, FAILED_START, NODE_LOST, PREEMPTED, CANCELLED):
                message = f"{job} has ended ({reason.replace('_', ' ')}), and its unfinished calls start again"
                if reason != CANCELLED or "memory" in log_text:
                    message += f". {log_text}"
                self._reporter.send_note(message)
        elif reason == CANCELLED:
            self._proven_sizes.add(allocation.nodes)  # Somebody has cancelled it, so the next one may well work.
            # Moving the time back by PAUSE_MS lets the first retry start at once.
            self._on_failure(
                allocation.nodes, f"{job} was cancelled before its pool had started", "", now_ms - PAUSE_MS
            )
        else:
            hint = "" if log_text else f"nothing was written to {log}: do the nodes see this directory?"
            self._on_failure(
                allocation.nodes, f"no pool has started in {job}. {log_text or allocation.note}", hint, now_ms
            )

    def _on_failure(
        self, size: int, text: str, hint: str, now_ms: int, is_submission: bool = False, is_temporary: bool = False
    ) -> None:
        """Count a failed allocation of `size` nodes. Schedule another attempt, or fail the calls that need this size.

        There is another attempt if some other allocation can run the calls. Up to FAILURES_MAX attempts are also made
        if the error `is_temporary` or this size has worked before. `is_submission` says that submitting itself has
        failed, in which case pending allocations count as alternatives too.
        """
        self._failures[size] += 1
        alternatives = [
            allocation
            for allocation in self.alive
            if allocation.nodes >= size and not allocation.reason and (allocation.started_ms or is_submission)
        ]
        may_work_later = is_temporary or size in self._proven_sizes
        if alternatives or (may_work_later and self._failures[size] < FAILURES_MAX):
            # The pause doubles with each failure, up to 16 times PAUSE_MS.
            self._next_ms[size] = now_ms + (PAUSE_MS << min(self._failures[size] - 1, 4))
            if self._failures[size] == 1 or not alternatives:
                self._reporter.send_note(f"{text}; trying again" if is_temporary else text)
            return

        # Give up, and start counting from zero again for later calls, which may submit again after QUIET_MS.
        self._failures[size] = 0
        self._next_ms[size] = time.time_ns() // 1_000_000 + QUIET_MS
        # If the default size has failed, all calls fail. Otherwise only those fail that need this many nodes.
        width = 1 if size == self._run.settings.nodes else size
        self._reporter.send_error(text.strip(), hint, width)

    def _submit(self, size: int, now_ms: int) -> None:
        """Submit a batch job of `size` nodes that starts pools, and add it to `alive`, or record the failure."""
        tag = secrets.token_hex(3)
        script = self._make_batch_script(tag, size)
        allocation = Allocation(tag, size, self._run.settings.time_ms, now_ms, since_ms=now_ms)
        record_batch_job(self._run.study, self._manager, tag)

        try:
            allocation = replace(allocation, state=WAITING, job=self._manager.submit(script, run_program))
        except ManagerTimedOut as error:  # The next listing shows whether the job exists.
            allocation = replace(allocation, made_ms=time.time_ns() // 1_000_000)
            self._timeout_error = error.message
            self._reporter.send_note(f"{error.message}; checking whether the job exists")
        except ManagerFailed as error:
            is_unreachable = bool(re.search("Unable to contact|standby mode|cannot connect to server", error.message))
            self._on_failure(size, error.message, error.hint, now_ms, is_submission=True, is_temporary=is_unreachable)
            return
        self.alive.append(allocation)
        self._listed_ms = now_ms

    def _make_batch_script(self, tag: str, size: int) -> str:
        """Return a script that takes over the program's variables and directory, runs `setup`, and starts a lead."""
        run = self._run
        manager = self._manager
        settings = replace(run.settings, nodes=size)
        command = shlex.join([*python_command(), "-P", "-m", lead.__name__, str(run.directory), tag])
        lines = [
            "#!/bin/bash",
            *manager.header(settings, job_name(tag), str(run.log_of(tag))),
            "set -e",
            f". {shlex.quote(str(run.directory / ENVIRONMENT))}",
            f"cd {shlex.quote(settings.folder)}",
            trace_sourced_files(settings.setup),
            f"export PENSTOCK_ENDS={manager.end_time_expression(settings)}",
            manager.as_step(settings, command) if size == 1 else f"exec {command}",
        ]
        return "\n".join(lines) + "\n"

    def _cancel(self, allocations: Sequence[Allocation]) -> None:
        """Cancel the batch jobs of these allocations. They stay in `alive`, with a `reason`, until they have ended."""
        try:
            cancel_jobs(self._manager, [allocation.job for allocation in allocations if allocation.job])
        except ManagerFailed as error:  # They are cancelled again at the end.
            self._reporter.send_note(error.message)
        self.alive = [
            replace(allocation, reason=allocation.reason or IDLE) if allocation in allocations else allocation
            for allocation in self.alive
        ]

    def _explain_wait(self, demand: Sequence[KindDemand], now_ms: int, is_fresh: bool) -> None:
        """Tell the program what its widest waiting call is waiting for, unless an allocation for it is already working.

        A note is sent only if it is new, and at most once in NOTE_INTERVAL_MS. `is_fresh` means that the batch system
        has just listed the jobs.
        """
        width = max(width for kind, width in select_fitting_kinds(demand, self._reporter.nodes) if kind.ready)
        candidates = [allocation for allocation in self.alive if allocation.nodes >= width and not allocation.reason]
        if any(allocation.state == WORKING for allocation in candidates):
            return

        nodes_text = "a node" if width == 1 else f"{width} nodes"
        # Name the allocation that is closest to working. A pending one is named only if its state has just been listed.
        pending = next((allocation for allocation in candidates if allocation.state == WAITING and is_fresh), None)
        if starting := next((allocation for allocation in candidates if allocation.state == STARTING), None):
            # A pool normally needs some seconds to start, so allow it more time before saying anything.
            if now_ms - starting.started_ms < 5 * QUIET_MS:
                return
            text = f"waiting for the pool of job {starting.job} to start; its log is {self._run.log_of(starting.tag)}"
        elif pending and (pending.note or now_ms - pending.made_ms >= QUIET_MS):
            reason = pending.note and f": {pending.note}"
            text = f"waiting for {nodes_text}: the {self._manager.NAME} job {pending.job} is pending{reason}"
        elif not candidates and any(not allocation.reason for allocation in self.alive):
            text = f"waiting for {nodes_text}: other calls still use the allocations that max_nodes allows"
        else:
            return

        if text != self._last_note and now_ms - self._noted_ms >= NOTE_INTERVAL_MS:
            self._last_note = text
            self._noted_ms = now_ms
            self._reporter.send_note(text)
