"""Looks up the jobs that have given fingerprints, and submits the jobs that are missing."""

import logging
import os
import time
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final, Protocol
from weakref import WeakValueDictionary

from ...capture.fingerprint import ArgumentDigest, Parts, digest_of_parts
from ...capture.inputs.checks import InputCheck, Viewpoint
from ...capture.inputs.record import ALL_RANKS, Record
from ...capture.inputs.shared_pools import RunningPool, unpack_pools
from ...common.errors import AlreadyExists, PermissionDenied
from ...common.units import duration_text
from ...common.warnings import warn
from ...protocol import values, wire
from ...protocol.bundles import NO_USER
from ...protocol.headers import NEEDS, SEEDS, TASK, TIME_LIMIT
from ...protocol.job_needs import NOTHING
from ...protocol.message_options import PROPERTIES
from ...protocol.reuse import ANY_AGE_MS, INPUTS, LOOKUPS_MAX, OTHER_CODE, Stored, pack_seeds
from ..connection.base_connection import BaseConnection
from ..connection.steps import AllOf, Steps
from ..jobs.completions import fetch_current_cursor
from ..jobs.other_code import accept_reused
from ..jobs.spec import JobSpec, Reuse
from ..jobs.submit import JOIN, Batch
from ..messages.in_order import args_of
from ..messages.producer import BaseProducer
from ..session.request import Request
from .last_run import compare_with_last_run
from .reports import CHANGED, FORCED, ONE_RANK, UNCHECKED, UNFIT
from .update_history import UpdateHistory

log = logging.getLogger("penstock")

OPTIONS: Final = "the headers, key or ranks"  # This name is part of stored ids. The part also covers the tenant.
CACHED_MAX: Final = 1_000
SKEW_MS: Final = 1_000  # the tolerance for due times, because the broker has another clock

# A job's needs and limits, its priority, and the milliseconds until it is due.
Terms = tuple[Sequence[int | None], int, float]


class InterruptedRun(Protocol):
    """Says which jobs of a study belong to the run that this one continues. `ScriptRun` explains the members."""

    @property
    def started_s(self) -> float: ...
    def has_result(self, offset: int) -> bool: ...
    def take_result(self, offset: int) -> None: ...
    def has_checkpoint(self, offset: int) -> bool: ...


@dataclass(slots=True)
class ReusableCall:
    """A call that may have a job already. It has the same options as the job at `index` in `batch`.

    `StoredResults.find` and `StoredResults.add` fill in the fields from `state` on.
    """

    id: str
    batch: Batch
    index: int = 0
    state: str = FORCED  # what was stored for the call
    offset: Any = None  # the offset of the call's job, once it has one
    cursor: int = 0  # a log position before the outcome of that job. Only `add` and `find_again` set it.
    has_saved: bool = False  # true if an earlier job has left saved values, with which a study can continue
    has_all_ranks: bool = False  # whether the earlier job's record has the inputs of all ranks of an MPI batch
    first: ReusableCall | None = None  # an equal call in the same request, whose job this call joins
    outdated: int | None = None  # the offset of an earlier job whose inputs have changed
    outputs: Sequence[str] = ()  # the files that this earlier job has written
    dropped: str = ""  # why saved values cannot be used
    new_seeds: str = ""  # the field of `Verdict`, if the earlier job belongs to another seed
    has_seeded_id: bool = False  # whether these seeds have become a part of the id

    def drop_result(self, reason: str) -> None:
        """Make the call run although it has a stored result. `reason` becomes its state."""
        self.outdated = self.offset
        self.offset = None
        self.state = reason

    def terms(self) -> Terms:
        _, headers, args = part_of(self.batch, [self.index])
        header = (headers and headers[0]) or {}
        due = args.get("due_ms", args.get("delay_ms", 0))
        wait_ms = (due[0] if isinstance(due, list) else due) - ("due_ms" in args) * 1000 * time.time()
        limits = header.get(TIME_LIMIT, 0), args.get("ttl_ms", 0), args.get("max_failures", 0)
        return (*(header.get(NEEDS) or NOTHING), *limits), args.get("priority", 0), max(0, wait_ms)

    def may_join(self, terms: Terms) -> bool:
        """Return whether a job with these terms serves the call as well as a job of its own would."""
        limits, priority, wait_ms = self.terms()
        return (*terms[0],) == limits and terms[1] >= priority and terms[2] <= wait_ms + SKEW_MS


def find_missing(calls: Sequence[ReusableCall]) -> list[int]:
    """Return the indexes of the calls that need a new job. Equal calls share a job, unless they are forced to run.

    A call that shares the job of an earlier call gets that call as its `first`.
    """
    first_call_by_id: dict[str, ReusableCall] = {}
    for call in calls:
        # Look for an earlier call with the same id, among the calls that have no job yet.
        if call.offset is None and (first := first_call_by_id.setdefault(call.id, call)) is not call:
            if call.state != FORCED and call.may_join(first.terms()):
                call.state = Stored.UNFINISHED
                call.first = first
            else:
                # The call cannot share the job, so it needs an id of its own.
                call.id = job_id(b"", os.urandom(16))
    return [index for index, call in enumerate(calls) if call.offset is None and call.first is None]


def with_options(parts: Parts, spec: JobSpec) -> Parts:
    """Add the options of a job that its function can read, and that may therefore change its result."""
    options = spec.options
    visible_options = [options.get("ranks"), options.get("key"), sorted((options.get("headers") or {}).items())]
    if options.get("tenant") is not None:
        visible_options.append(PROPERTIES["tenant"].item_kind.pack(options["tenant"], "tenant"))
    return {**parts, OPTIONS: sha256(values.pack_plain(visible_options)).digest()}


class StoredResults:
    """The reusable jobs of one user in one queue."""

    def __init__(self, connection: BaseConnection, queue: str) -> None:
        self.queue = queue
        self.reported: set[str] = set()  # the tasks of which the user has been told that their results are unchecked
        self._connection = connection
        self._user = ""
        self._pools: Sequence[RunningPool] = ()  # the shared pools that could run the calls of the latest lookup
        self._checked_ages: set[int] = set()  # the values of `reuse` that were compared with the queue's options
        # The parts that changed since the last run, by the function's name and the digest of its parts.
        self._changes: dict[tuple[str, bytes], list[str]] = {}
        self._doubts: set[str] = set()  # the warnings that have been shown
        # The function's name, directory and other context in which recorded inputs are checked.
        self.viewpoint = Viewpoint()  # The caller must set this before it calls `find`.
        self.has_trailers = False  # whether the results are pickles, which carry their records. The caller sets it too.
        self.run: InterruptedRun | None = None  # Only a study has runs.
        self.history: UpdateHistory | None = None  # Only a study has one.
        # The futures of the calls that run again, by the files that they are expected to write.
        self.writers: WeakValueDictionary[str, Future[Any]] = WeakValueDictionary()

    def prepare(self, name: str, parts: Parts, reuse_ms: int) -> Steps[tuple[bytes, list[str]]]:
        """Return the prefix for `job_id`, and the names of the parts that have changed since the last run.

        `parts` has a digest for each thing on which the results of the function `name` depend, such as its code and
        options. `reuse_ms` is the maximum age of a reused result.
        """
        # Look up the user once, and check once for each age that the queue keeps results that long.
        if not self._user:
            user = (yield Request("whoami", {})).body["user"]
            self._user = user or NO_USER
        if reuse_ms not in self._checked_ages:
            yield from self._compare_options(reuse_ms)
            self._checked_ages.add(reuse_ms)

        # Compare each version of a function with the last run only once, and cache the result.
        digest = digest_of_parts(parts)
        if (changed := self._changes.get((name, digest))) is None:
            if len(self._changes) >= CACHED_MAX:
                self._changes.clear()
            changed = yield from compare_with_last_run(self._connection, self.queue, self._user, name, parts)
            is_known_function = any(earlier_name == name for earlier_name, _ in self._changes)
            if is_known_function:
                # This run has already used the function with other parts, so the stored parts are its own. Changes of
                # the options, or of the arguments of a `functools.partial`, are then not worth reporting.
                changed = [part for part in changed if part != OPTIONS and not part.endswith("of the partial")]
            self._changes[name, digest] = changed
        return self._user.encode() + digest, changed

    def warn(self, name: str, doubt: Exception | str) -> None:
        """Warn once that calls of the function `name` cannot be reused."""
        self._warn_once(f"{name} runs again, because {doubt}")

    def check_inputs(self, calls: Sequence[ReusableCall], records: Sequence[bytes]) -> Steps[None]:
        """Drop the calls' stored results whose inputs have changed, or cannot be checked.

        `records` has a packed record for each call, which lists the files and other inputs that its job has used. An
        unchecked result is kept if the user has declared it reusable, or if this run continues the one that made it.
        """
        check = InputCheck(self.viewpoint, self._warn_once, self.writers, self._pools)
        updates: Sequence[Mapping[str, bool]] = ()
        if self.history is not None:
            updates = yield from self.history.find_updates([call.offset for call in calls], records)

        continued_offsets = set[int]()
        reused_records = set[bytes]()
        for call, record, verdict in zip(calls, records, check.check_records(records, updates), strict=True):
            is_continued = self.run is not None and self.run.has_result(call.offset)
            if verdict.changed or (verdict.unchecked and not is_continued):
                call.drop_result(CHANGED + verdict.changed if verdict.changed else UNCHECKED + verdict.unchecked)
                call.outputs = verdict.outputs
                call.new_seeds = verdict.new_seeds
                continue

            reused_records.add(record)
            if verdict.unchecked:
                continued_offsets.add(call.offset)

        for record in reused_records:
            check.give_notices(record)
        if self.run is not None and continued_offsets:
            self._continue_run(self.run, continued_offsets)

    def _continue_run(self, run: InterruptedRun, offsets: Iterable[int]) -> None:
        """Take unchecked results of an interrupted run, and tell the user how old they may be."""
        for offset in offsets:
            run.take_result(offset)
        started = time.strftime("%Y-%m-%d %H:%M", time.localtime(run.started_s))
        self.viewpoint.remark(
            f"this continues the interrupted run of {started}, even with results that Penstock cannot check: "
            "to start over, pass reuse=False"
        )

    def _check_saved_inputs(self, earlier_jobs: Sequence[tuple[ReusableCall, int]], recorded: set[int]) -> Steps[None]:
        """Drop the results and checkpoints of earlier jobs whose inputs have changed, or cannot be checked.

        `earlier_jobs` pairs each call with the offset of its earlier job, and `recorded` has the offsets of the jobs
        that have saved a record. The findings are stored in the calls.
        """
        records = yield from self.fetch_saved_values(INPUTS, [*recorded])
        # The broker reports the state OTHER_CODE for any job that has saved a value under that name. If the value is
        # True, other code has computed the result, which must not be reused. False only serves to make the broker keep
        # the job's record, so such a job counts as done.
        flagged = [offset for call, offset in earlier_jobs if call.state == Stored.OTHER_CODE and offset in recorded]
        other_code_flags = yield from self.fetch_saved_values(OTHER_CODE, flagged)
        check = InputCheck(self.viewpoint, self._warn_once, {}, self._pools)  # No call is expected to write files.

        finished_calls = list[ReusableCall]()
        for call, offset in earlier_jobs:
            record = records.get(offset, b"")
            call.has_all_ranks = self.viewpoint.is_mpi_batch and _has_all_ranks(record)
            if other_code_flags.get(offset) is False:
                call.state = Stored.DONE
                call.offset = offset
            # A checkpoint is checked at once, and the finished results are checked together at the end.
            if call.has_saved:
                call.dropped = self._check_checkpoint(check, offset, record)
                call.has_saved = not call.dropped
            elif call.state == Stored.DONE and not self.has_trailers:
                finished_calls.append(call)
        if finished_calls:
            yield from self.check_inputs(finished_calls, [records.get(call.offset, b"") for call in finished_calls])

    def _check_checkpoint(self, check: InputCheck, offset: int, record: bytes) -> str:
        """Return why a call must not continue from the values that the job at `offset` has saved, or "" if it may."""
        verdict = check.check_checkpoint(record)
        if verdict.changed:
            return f"this has changed: {verdict.changed}"
        if verdict.unchecked and not (self.run is not None and self.run.has_checkpoint(offset)):
            return f"its run has finished, and {verdict.unchecked}"
        check.give_notices(record)
        return ""

    def fetch_saved_values(self, name: str, offsets: Sequence[int]) -> Steps[dict[int, Any]]:
        """Return the value that each of these jobs has saved under `name`, by offset. Jobs without one are left out."""
        requests = {
            offset: Request("job_saved", {"queue": self.queue, "offset": offset, "name": name}) for offset in offsets
        }
        if requests:
            yield AllOf([*requests.values()])
        # The payload unpacks to (bodies, headers), and its only body is the value.
        return {
            offset: values.unpack(wire.unpack_payload(request.data)[0][0])
            for offset, request in requests.items()
            if request.data
        }

    def _warn_once(self, text: str) -> None:
        if text not in self._doubts and len(self._doubts) < CACHED_MAX:
            self._doubts.add(text)
            warn(text)

    def find(self, calls: Sequence[ReusableCall], reuse: Reuse) -> Steps[None]:
        """Look up the reusable job of each call, and set the call's `state` and `offset`.

        An id may belong to a job that the call cannot use, because the job has failed or has unsuitable options
        (`UNFIT`). The call then tries a spare id. That id is derived from its own, so that later calls find it too.
        """
        if reuse.is_forced:
            return

        for start in range(0, len(calls), LOOKUPS_MAX):
            chunk = calls[start : start + LOOKUPS_MAX]
            yield from self._look_up(chunk, reuse.age_ms)
            self._accept_results(chunk)

            # Look up the spare ids recursively, since a spare id may be blocked too.
            blocked = [call for call in chunk if call.state in (UNFIT, Stored.FAILED)]
            spares = [ReusableCall(job_id(b"", call.id.encode()), call.batch, call.index) for call in blocked]
            yield from self.find(spares, reuse)
            for call, spare in zip(blocked, spares, strict=True):
                # An UNFIT call always takes the spare id. After a failed job, do so only if it has a reusable job.
                if call.state == UNFIT or spare.offset is not None:
                    call.id = spare.id
                    call.offset = spare.offset
                    call.state = spare.state or UNFIT  # If the spare id has nothing stored, UNFIT stays the reason.
            yield from self.find_by_seeds(chunk, reuse)

    def find_by_seeds(self, calls: Sequence[ReusableCall], reuse: Reuse) -> Steps[list[ReusableCall]]:
        """Look up and return the calls whose result belongs to another seed, with ids that include their own seeds.

        Each seed thus keeps its result, which a script needs if it repeats a call with several seeds.
        """
        reseeded = [call for call in calls if call.new_seeds and not call.has_seeded_id]
        reasons = [call.state for call in reseeded]
        for call in reseeded:
            call.id = job_id(call.id.encode(), call.new_seeds.encode())
            call.has_seeded_id = True

        yield from self.find(reseeded, reuse)
        for call, reason in zip(reseeded, reasons, strict=True):
            call.state = call.state or reason
        return reseeded

    def find_again(self, calls: Sequence[ReusableCall], reuse: Reuse) -> Steps[None]:
        """Do what `find` does, and also set the calls' cursors, so that they can wait for the jobs of other calls."""
        cursor = yield from fetch_current_cursor()  # Jobs that are unfinished at the lookup will finish after it.
        for call in calls:
            call.cursor = cursor
        yield from self.find(calls, reuse)

    def _look_up(self, calls: Sequence[ReusableCall], age_ms: int) -> Steps[None]:
        """Ask the broker in one request what it has stored under the calls' ids, and check the recorded inputs."""
        args = {"queue": self.queue, "ids": [call.id for call in calls], "reuse_ms": age_ms}
        args |= self._connection.build_tenant_filter(calls[0].batch.args)  # All calls have the same tenant.
        if not self.viewpoint.is_local and self._connection.knows_environments:
            _, headers, _ = part_of(calls[0].batch, [calls[0].index])
            args["pools_of"] = ((headers and headers[0]) or {}).get(TASK, "")
        body = (yield Request("job_find", args)).body
        self._pools = unpack_pools(body.get("environments", ()))

        # For each call, the reply has the offset of its job or None, and a `Stored` state. It also lists the offsets of
        # the jobs with saved values, and rows with a job's offset followed by its `Terms`.
        saved = {*body.get("saved", ())}
        terms = {row[0]: row[1:] for row in body.get("terms", ())}
        replies = zip(calls, body["offsets"], body["stored"], strict=True)
        # Skip a job whose inputs are already known to have changed.
        matches = [(call, offset, state) for call, offset, state in replies if _is_not_outdated(call, offset)]
        for call, offset, state in matches:
            # Before 0.11.0, the option `tenant` was no part of an id, so a call without one may find a tenant's job.
            is_unfit = state == Stored.OTHER_TENANT or (offset in terms and not call.may_join(terms[offset]))
            call.state = UNFIT if is_unfit else state
            call.offset = offset if call.state in (Stored.DONE, Stored.UNFINISHED) else None
            call.has_saved = offset in saved

        if earlier_jobs := [(call, offset) for call, offset, _ in matches if offset is not None]:
            yield from self._check_saved_inputs(earlier_jobs, {*body["inputs"]})
        if self.viewpoint.seeds:
            yield from self._check_unfinished_seeds(calls)

    def _check_unfinished_seeds(self, calls: Sequence[ReusableCall]) -> Steps[None]:
        """Keep calls from joining a job that was submitted under other seeds, since it may draw random numbers."""
        seeds = pack_seeds(self.viewpoint.seeds)
        joining = [call for call in calls if call.state == Stored.UNFINISHED and not call.has_seeded_id]
        requests = [Request("job_info", {"queue": self.queue, "offset": call.offset}) for call in joining]
        if requests:
            yield AllOf(requests)

        for call, request in zip(joining, requests, strict=True):
            if request.body.get("headers", {}).get(SEEDS) != seeds:
                call.drop_result(f"{CHANGED}the seed")
                call.new_seeds = seeds

    def _accept_results(self, calls: Sequence[ReusableCall]) -> None:
        """Accept the results that the calls reuse. Skip an MPI batch whose record may lack some ranks' inputs."""
        for call in calls:
            if call.state == Stored.DONE and self.viewpoint.is_mpi_batch and not call.has_all_ranks:
                call.drop_result(ONE_RANK)
        accept_reused(self.queue, (call.offset for call in calls if call.state == Stored.DONE))

    def add(
        self, producer: BaseProducer[Any], batch: Batch, calls: Sequence[ReusableCall], reuse: Reuse
    ) -> Steps[None]:
        """Submit the jobs of calls with distinct ids, and set the calls' offsets.

        The broker refuses the whole batch if an unfinished job already has one of the ids. The calls are then looked up
        again, and those without a job are submitted in halves. If a single call still has no job, because its id
        belongs to another user or it is forced to run, it is submitted without an id.
        """
        try:
            args = {**batch.args, "ids": [call.id for call in calls], JOIN: True}
            yield from _send(producer, batch._replace(args=args), calls)
            return
        except AlreadyExists:
            yield from self.find_again(calls, reuse)

        # An id was taken. Submit the calls that still have no job: a single call without its id, or else in two halves.
        missing_indexes = [index for index, call in enumerate(calls) if call.offset is None]
        if len(calls) == 1 and missing_indexes:
            yield from _send(producer, batch, calls)
            return
        halves = missing_indexes[: len(missing_indexes) // 2], missing_indexes[len(missing_indexes) // 2 :]
        for half in filter(None, halves):
            yield from self.add(producer, part_of(batch, half), [calls[index] for index in half], reuse)

    def _compare_options(self, reuse_ms: int) -> Steps[None]:
        """Warn if the queue keeps results or ids for less than `reuse_ms`, so that older results cannot be reused."""
        try:
            options = (yield Request("describe", {"name": self.queue})).body.get("options", {})
        except PermissionDenied:  # A user who may only push cannot see the options.
            return

        # Find the shorter of the two retention times, and the name of its option.
        # A queue without one of the options counts as keeping results long enough.
        retention_ms, name = min((options.get(f"{name}_ms", reuse_ms), name) for name in ("result_ttl", "unique"))
        if retention_ms < reuse_ms < ANY_AGE_MS:
            reuse_text = duration_text(reuse_ms)
            # On its own, --result-ttl would delete the results at that age.
            size_flag = f" --keep-results {size}" if (size := options.get("keep_results")) else ""
            log.warning(
                "reuse is %s, but the %s of the queue %s is %s, so older results are computed again: "
                "penstock queue configure %s --result-ttl %s --unique %s%s",
                reuse_text, name, self.queue, duration_text(retention_ms), self.queue, reuse_text, reuse_text,
                size_flag,
            )  # fmt: skip


def _has_all_ranks(record: bytes) -> bool:
    return any(name == ALL_RANKS for _, name, _ in Record.unpack(record).inputs)


def _is_not_outdated(call: ReusableCall, offset: int | None) -> bool:
    return offset is None or offset != call.outdated


def job_id(prefix: bytes, arguments: bytes) -> str:
    """Return a deduplication id that depends on both arguments."""
    return "reuse-" + sha256(prefix + arguments).hexdigest()[:32]


def id_of_call(prefix: bytes, arguments: ArgumentDigest) -> str:
    """Return the id of a call, given the result of `prepare` and the digest of its arguments."""
    return job_id(prefix, arguments.digest + b"in order")


def part_of(batch: Batch, indexes: Sequence[int]) -> Batch:
    """Return a batch with only some of the jobs."""
    headers = None if batch.headers is None else [batch.headers[index] for index in indexes]
    return Batch([batch.bodies[index] for index in indexes], headers, args_of(batch.args, indexes))


def _send(producer: BaseProducer[Any], batch: Batch, calls: Sequence[ReusableCall]) -> Steps[None]:
    """Submit a batch, which has a job for each of the calls, and set the calls' offsets and cursors."""
    receipt = yield from producer._send_packed(*batch)
    first_offset = yield from receipt._wait()
    for offset, call in enumerate(calls, first_offset):
        call.offset = offset
        call.cursor = receipt.log_index - 1  # A job can finish in the log entry that creates it.
