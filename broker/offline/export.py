"""Reads everything that another broker can import from a backup or from a node's data directory.

`read_all` yields the records for `penstock export`, which docs/internals/export-format.md describes. The records are a
consistent snapshot: the checkpoint plus all later log entries. Queues, topics and tables are created before their
contents appear.
"""

from bisect import bisect_right
from collections.abc import Iterator, Mapping
from heapq import merge
from itertools import islice
from operator import itemgetter
from pathlib import Path
from random import Random
from secrets import token_hex
from tempfile import TemporaryDirectory
from typing import Any, Final

from ...common.errors import NotFound
from ...common.units import MOMENT_MAX_MS
from ...peers.entry import CorruptEntry
from ...peers.raft.core import Timing
from ...peers.raft.messages import Members
from ...protocol.access import OF_ADMIN, ROLES
from ...protocol.headers import RESERVED, SCHEDULED, SET_BY_CLIENTS
from ...protocol.incarnations import INCARNATIONS
from ...protocol.large_values import PART_BYTES
from ...protocol.limits import RANGES_MAX
from ...protocol.notices import NOTICES, OUTBOX, TRIED, WATCHES
from ...protocol.queue_options import INTERNAL_PREFIX, KEEP_RESULTS, OPTIONS, QUEUE, TABLE, omit_implied, options_of
from ...protocol.reuse import SAVED_VALUES
from ...protocol.runs import slice_runs
from ...protocol.values import unpack
from ...protocol.version import VERSION
from ..commands.dependencies import resolve_dependencies
from ..queues.consumer_group import Group
from ..queues.message_ranges import AWAITING_PARENTS, NEVER, READY, Extent, Outcome, PendingRange
from ..queues.queue import Queue
from ..queues.submitters import name_of, user_of
from ..requests.kept_messages import build_export_headers
from ..requests.payload_reader import PayloadReader
from ..requests.scheduled_jobs import ScheduledJobs, is_scheduled
from ..state.default_tasks import DefaultTasks
from ..state.headers import headers_at
from ..state.pool_history import STOPPED
from ..state.submitter_rights import judge_schedule, judge_submitter
from ..storage.data_folder import InUse, StartError, check_data, list_damage_hint
from ..storage.recovery import recover
from ..storage.rows import CorruptRow
from ..storage.store import Store
from ..storage.value_files import ValueFiles
from ..tables.table import ONCE
from .backup import back_up

type Record = dict[str, Any]
FORMAT: Final = 5
CACHE_BYTES: Final = 32 << 20
# Stored message properties that are left out of the exported `options`, because the export has them in another form.
OMITTED_PROPERTIES: Final = ("ids", "expires_ms", "after", "on_failure", SAVED_VALUES, INCARNATIONS)


def read_all(data: Path, map_size_bytes: int) -> Iterator[Record]:
    """Yield all export records, reading from a temporary copy if a broker is using the directory.

    Raises StartError if the data is damaged.
    """
    check_data(data)
    try:
        store = Store(data, map_size_bytes)
    except InUse:
        with TemporaryDirectory(prefix="penstock-export-") as directory:
            copy = Path(directory, "data")
            back_up(data, copy)
            yield from _read(data, Store(copy, map_size_bytes))
    else:
        yield from _read(data, store)


def _read(data: Path, store: Store) -> Iterator[Record]:
    try:
        yield from Reader(store, ValueFiles.of(data)).records()
    except (CorruptEntry, CorruptRow) as error:
        raise StartError(f"{data}: {error}", list_damage_hint(data)) from error
    finally:
        store.close()


class Reader:
    """Produces export records from the storage of a stopped node."""

    def __init__(self, store: Store, files: ValueFiles | None = None) -> None:
        """Load the last checkpoint, and apply all later log entries. Raises StartError if one cannot be applied.

        `files` reads the large values that are stored as files.
        """
        # Recover the data as if it belonged to a cluster that consists only of node 1.
        start = recover(store, Members((1,)), CACHE_BYTES, None)
        self.state = start.state_machine.state
        for entry in store.replay(self.state.applied):
            try:
                start.state_machine.apply(entry)
            # An entry fails here because of a bug, or because it is one that the cluster has skipped.
            except Exception as error:
                raise StartError(
                    f"log entry {entry.index} cannot be applied: {error}",
                    "start a broker with this data first",
                ) from error

        # Finish resolving job dependencies, or jobs would appear to wait for parents that have already finished.
        while self.state.parent_ends:
            resolve_dependencies(self.state)

        # The reader needs a Raft object only for its log, so the timing, the random numbers and the time are arbitrary.
        self.payloads = PayloadReader(
            start.raft(1, Timing(), Random(0), 0), store.payload, self.state, 0, None if files is None else files.read
        )
        self.now_ms = self.state.stamp_ms
        self.to_wall_ms = self.state.clock.at  # Converts a timestamp of the log to wall-clock time.

    def records(self) -> Iterator[Record]:
        count = 0
        for record in self._export_all():
            yield record
            count += 1
        yield {"end": count}

    def _export_all(self) -> Iterator[Record]:
        """Yield all records except the final count.

        These are the header, the users, the queues, tables and schedules to create, and then their contents.
        """
        yield {
            "penstock": "export", "format": FORMAT, "version": VERSION,
            "at_ms": self.to_wall_ms(self.now_ms), "id": token_hex(8), "left_behind": self._describe_omissions(),
        }  # fmt: skip
        yield from self._export_users()

        # Create all queues, tables and schedules. Queues that are bound to a lease would end with it, and are left out.
        queues = [queue for _, queue in sorted(self.state.queues.items()) if queue.id not in self.state.bound_queues]
        for queue in queues:
            # Options that were set explicitly are exported even if they have their default value.
            explicit_options = {name: getattr(queue.options, name) for name in sorted(queue.set_options)}
            yield {
                "create": queue.kind,
                "name": queue.name,
                "options": _non_default_options(queue.options, queue.kind) | explicit_options,
            } | _non_empty(
                paused=queue.paused,
                arrays=self._describe_arrays(queue),
                explicit=queue.set_options.get("max_failures"),
                incarnation=queue.incarnation,
                forgotten=queue.outcomes.retained.to_count_pairs(),
            )
        for name, table in self._list_user_tables():
            yield {"create": TABLE, "name": name, "options": _non_default_options(table.options, TABLE)}
        for name in sorted(self.state.schedules.by_name):
            yield {"create": "schedule", "name": name}

        # Export the contents.
        yield from self._export_values()
        for queue in queues:
            if queue.kind == QUEUE:
                yield from self._export_queue(queue)
            else:
                yield from self._export_topic(queue)

        yield from self._export_rows()
        yield from self._export_answers()
        names = {queue.id: queue.name for queue in queues}
        yield from self._export_pools(names)
        for queue in queues:
            for task, options in queue.task_options.items():
                yield {"task": task, "queue": queue.name, "options": options}
        yield from self._export_notices(names)
        yield from self._export_schedules()

    def _describe_omissions(self) -> list[str]:
        """Return a description of each kind of data that this broker has, but that an export cannot carry."""
        state = self.state
        groups = (group for _, queue in state.queues.items() if queue.kind != QUEUE for group in queue.groups.values())
        # Map each description to a value that is true if the broker has such data.
        omissions = {
            "passwords, logins and tokens": state.access.keys,
            "the audit log, and who owns queues, tables and schedules": state.access.realm,
            "leases, so running jobs run again": state.leases,
            "locks, and other rows and queues that end with a lease": state.bound,
            f"a group's progress beyond {RANGES_MAX:,} gaps": any(len(group.ended) > RANGES_MAX for group in groups),
            "the last job of each schedule, which the next one may overlap": any(
                not schedule.overlap for schedule in state.schedules.by_name.values()
            ),
            "which pools are drained": state.pools.drains,
            "the versions of rows": self._list_user_tables(),
            "the counters of queues and schedules": True,
        }
        return [description for description, is_present in omissions.items() if is_present]

    def _export_pools(self, names: Mapping[int, str]) -> Iterator[Record]:
        """Yield the history of pools, in which running pools stop now. `names` has the queues by their ids."""
        for period in self.state.pools.periods.values.values():
            ended = (
                period
                if period.how
                else period._replace(ended_ms=max(period.began_ms, self.to_wall_ms(self.now_ms)), how=STOPPED)
            )
            yield {"pool": [*ended[:-1], [(names[id], task) for id, task in period.defaults if id in names]]}

    def _export_notices(self, names: Mapping[int, str]) -> Iterator[Record]:
        """Yield the watches and the unsent notices, oldest first.

        A watch is a user's request to be sent a notice when jobs finish or die. `names` has the exported queues by id,
        and the watches of other queues are left out.
        """
        if (table := self.state.tables.get(NOTICES)) is None:
            return
        for key, row in sorted(table.scan("", ""), key=lambda item: item[1].created):
            if key.startswith(OUTBOX):
                # The TRIED row says which recipients already have the notice.
                tried_key = TRIED + key.removeprefix(OUTBOX)
                if (tried := table.get_stored(tried_key)) is not None:
                    yield {"notice": tried_key, "body": tried.value}
                yield {"notice": key, "body": row.value}
            # A watch's row has the queue's id and name. Both are removed from the exported fields.
            elif key.startswith(WATCHES) and (fields := unpack(row.value)).pop("id") in names:
                queue = self.state.queues[fields.pop("queue")]
                owner = key.split("/")[1]  # The key has the user's id after its prefix.
                if "dead" in fields:  # The new queue counts its dead jobs from 0.
                    fields["dead"] -= queue.groups[""].dead
                yield {
                    "watch": queue.name,
                    "user": self._user_name(int(owner)) if owner.isdecimal() else None,
                    **fields,
                }

    def _export_users(self) -> Iterator[Record]:
        access = self.state.access
        for name, grants in sorted(access.roles.items()):
            if name not in ROLES:
                yield {"create": "role", "name": name, "grants": [str(grant) for grant in grants]}
        for user in sorted(access.users.values(), key=lambda user: user.name):
            yield {"create": "user", "name": user.name, "roles": list(user.roles), "disabled": user.disabled}

    def _export_values(self) -> Iterator[Record]:
        """Yield the parts of the large values that jobs hold, before those jobs. Raises StartError."""
        for id, value in self.state.values.all():
            # The range is empty, and so skips the value, unless the value is complete and some log entry holds it.
            for start in range(0, value.size if value.holders and value.stored == value.size else 0, PART_BYTES):
                try:
                    _, part = self.payloads.value(id, start, PART_BYTES)
                except NotFound:
                    raise StartError(
                        f"the file of the large value {id} is missing", "export a backup, or prune the study first"
                    ) from None
                optional_fields = _non_empty(code=value.is_code)
                yield {"part": id, "size": value.size, "start": start, **optional_fields, "body": part}

    def _user_name(self, user_id: int) -> str | None:
        """Return the name of a user, or None if the user has been removed."""
        user = self.state.access.users.get(user_id)
        return None if user is None else user.name

    # -- queues and topics ---------------------------------------------------------------------------------------------

    def _export_queue(self, queue: Queue) -> Iterator[Record]:
        """Yield a queue's known jobs in offset order, then their histories, saved values and deduplication ids."""
        group = queue.groups[""]  # A queue has a single consumer group, whose name is "".
        # Merge the unfinished jobs and the outcomes of finished jobs by their first offsets. Fresh jobs were never
        # delivered, so their attempts, failures and priority are 0.
        fresh = (PendingRange(first, end, 0, 0, 0, READY, NEVER) for first, end in group.fresh(queue.next))
        unfinished = merge(self._merge_leased_and_pending(queue, group), fresh)
        parts: Iterator[tuple[int, PendingRange | Outcome]] = merge(
            ((item.first, item) for item in unfinished),
            ((outcome.first, outcome) for outcome in queue.outcomes.between(0)),
            key=itemgetter(0),
        )
        # The first offsets of the batches that wait for parent jobs.
        batches = sorted(first for (first,) in queue.waiting_batches.values)
        offset = queue.first_known()
        # `defaults.of` tells which task a pool has used for a job that names none.
        defaults = DefaultTasks(self.state, queue)

        # `offset` is the end of what has been exported. The jobs in the gap before the next part have been forgotten.
        for first, part in parts:
            yield from self._export_forgotten(queue, offset, first)
            if isinstance(part, Outcome):
                yield from self._export_finished(queue, part, defaults.of(part.owner, part.stamp_ms))
                offset = first + part.count
            else:
                yield from self._export_unfinished(queue, part, batches)
                offset = part.end
        yield from self._export_forgotten(queue, offset, queue.next)
        yield {"end_of": queue.name, "next": queue.next}

        # Acked jobs are done, but have no stored outcome.
        for first, end in queue.outcomes.acked:
            yield {"acked": f"{queue.name}/{first}", "count": end - first}
        for record in queue.job_records.all():
            yield self._export_history(queue, record)
            if record.saved is not None:
                for name in record.saved.names:
                    value = self.state.get_saved_value(queue, record.first, name)
                    if record.saved is not None and value is not None:
                        yield {"saved": f"{queue.name}/{record.saved.first}", "name": name, "body": value}

        for id, known_id in queue.message_ids.all():
            yield {
                "id": id,
                "job": f"{queue.name}/{known_id.offset}",
                "until_ms": self.to_wall_ms(known_id.until_ms),
                **({} if known_id.tenant is None else {"tenant": known_id.tenant}),
            }

    def _describe_arrays(self, queue: Queue) -> list[Record]:
        """Describe the job arrays of a queue. They precede its jobs, so that no result expires during an import."""
        return [
            {
                "jobs": [[first, end - first] for first, end in array.jobs],
                "ended_ms": 0 if array.unfinished else self.to_wall_ms(array.ended_ms),
                **({"max_dead": array.lives} if array.lives else {}),  # How many more of its jobs may die.
            }
            for array in queue.arrays.all()
        ]

    def _export_topic(self, topic: Queue) -> Iterator[Record]:
        """Yield a topic's messages, and then the progress of each of its consumer groups."""
        for part in topic.extents.between(topic.trimmed, topic.next):
            yield from self._export_messages(topic, *part)
        yield {"end_of": topic.name, "next": topic.next}
        for name, group in sorted(topic.groups.items()):
            # Everything below the group's floor is finished. Above it, `done` has the finished ranges as [first,
            # count], and `tried` has the leased and pending ranges.
            done = [[first, end - first] for first, end in islice(group.ended, RANGES_MAX)]
            tried = [
                [item.first, item.end - item.first, item.attempt, item.failures, self._due_ms(item.due_ms)]
                for item in islice(self._merge_leased_and_pending(topic, group), RANGES_MAX)
            ]
            yield {
                "group": name, "topic": topic.name, "next": group.floor,
                **_non_empty(user=self._user_name(group.user), done=done, tried=tried),
            }  # fmt: skip

    def _merge_leased_and_pending(self, queue: Queue, group: Group) -> Iterator[PendingRange]:
        """Return a group's leased messages and its `pending` ones (such as delayed or retried), in offset order.

        Leased messages are returned as if they had been released.
        """
        spans = sorted(span for lease in self.state.leases_of(queue) if lease.group is group for span in lease.spans)
        return merge((PendingRange(*span, 0, READY, NEVER) for span in spans), group.pending.ranges())

    def _export_unfinished(self, queue: Queue, item: PendingRange, batches: list[int]) -> Iterator[Record]:
        """Yield the export records of the unfinished jobs in `item`, with their delivery counts and parent jobs.

        `batches` holds the sorted first offsets of the batches that wait for parent jobs.
        """
        due_ms = item.due_ms
        for extent, first, end in queue.extents.between(item.first, item.end):
            # `after` lists the parents as (queue, first offset, count), and `deleted_parents` the names of their
            # deleted queues. Incarnations tell a parent's queue from a later queue with the same name.
            after = (extent.properties or {}).get("after", ())
            deleted_parents = self.state.queues.find_deleted_parents(extent.properties)
            wait_fields = _non_empty(incarnations=(extent.properties or {}).get(INCARNATIONS))
            # For a job that still waits for its parents, export those that exist, and the due time that applies
            # afterwards.
            if item.due_ms == AWAITING_PARENTS:
                # Find the batch that contains these jobs. It is the last one that starts at or before `first`.
                batch = queue.waiting_batches.values[(batches[bisect_right(batches, first) - 1],)]
                due_ms = batch.due_ms
                wait_fields |= {
                    "after": self._filter_existing_parents(
                        [parent for parent in after if parent[0] not in deleted_parents]
                    ),
                    "on_failure": batch.on_failure,
                }
            if item.due_ms != AWAITING_PARENTS or deleted_parents:  # The job has parents for which it does not wait.
                wait_fields |= _non_empty(parents=after)
            state_fields = (
                _non_empty(attempt=item.attempt, failures=item.failures, due_ms=self._due_ms(due_ms)) | wait_fields
            )
            for record in self._export_messages(queue, extent, first, end):
                yield record | state_fields

    def _filter_existing_parents(self, parents: list[tuple[str, int, int]]) -> list[tuple[str, int, int]]:
        """Return the parent jobs in `parents` that still exist, as (queue, first offset, count).

        A queue that was created again before protocol 6 may lack some of them.
        """
        ends = {name: queue.next for name, _, _ in parents if (queue := self.state.queues.get(name)) is not None}
        return [
            (name, first, min(count, ends[name] - first)) for name, first, count in parents if first < ends.get(name, 0)
        ]

    def _due_ms(self, due_ms: int) -> int:
        """Convert a due time to wall-clock time. Return 0 if the message can be delivered now."""
        stamp_ms = self.state.clock.stamp_ms(due_ms) if due_ms > 0 else 0
        return self.to_wall_ms(stamp_ms) if stamp_ms > self.now_ms else 0

    def _export_messages(self, queue: Queue, extent: Extent, start: int, end: int) -> Iterator[Record]:
        """Yield a record for each of the messages [start, end), which all belong to the batch `extent`."""
        properties = extent.properties or {}
        shift = start - extent.first  # The position of the first of these messages within the batch.
        bodies, headers = self.payloads.messages(extent.entry_index, extent.start + shift, end - start)
        ids = properties.get("ids", ())
        shared_fields = _non_empty(
            at_ms=self.to_wall_ms(extent.stamp_ms), expires_ms=self.to_wall_ms(properties.get("expires_ms", 0)),
            options={name: value for name, value in properties.items() if name not in OMITTED_PROPERTIES},
            on_failure=properties.get("on_failure"),
        )  # fmt: skip

        # Look up the submitter only once for each run of messages that share it.
        submitter_end = start
        submitter = dict[str, Any]()
        for index, body in enumerate(bodies):
            if start + index >= submitter_end:
                submitter, submitter_end = self._submitter(queue, start + index, end)
            yield {
                "message": f"{queue.name}/{start + index}", "body": body, **shared_fields, **submitter,
                **_non_empty(
                    headers=_filter_client_headers(headers[index] if headers else None),
                    # `added` has the headers that the broker has added, such as the headers of a dead letter.
                    added=headers_at(extent.extra_headers or {}, shift + index),
                    id=ids[shift + index] if len(ids) == extent.count else None,
                ),
            }  # fmt: skip

    def _submitter(self, queue: Queue, offset: int, end: int) -> tuple[Record, int]:
        """Return a message's submitter fields, and the offset (at most `end`) up to which they stay the same."""
        origin, stop = queue.submitters.run_at(offset)
        submitter = _non_empty(submitter=name_of(origin.submitter), user=self._user_name(user_of(origin.submitter)))
        # Without this field, an import gives an admin's rights exactly to the jobs without a user.
        is_admin = judge_submitter(self.state.access, origin.submitter, queue.name) == OF_ADMIN
        if is_admin == ("user" in submitter):
            submitter["admin"] = is_admin
        return submitter, min(stop or end, end)

    def _split_by_origin(self, queue: Queue, first: int, end: int) -> Iterator[tuple[int, int, Record]]:
        """Split the jobs [first, end) wherever the submitter or task changes, and yield (first, end, record fields)."""
        while first < end:
            submitter, stop = self._submitter(queue, first, end)
            yield first, stop, submitter | _non_empty(task=queue.submitters.run_at(first)[0].task)
            first = stop

    def _export_forgotten(self, queue: Queue, first: int, end: int) -> Iterator[Record]:
        """Yield export records for finished jobs of which only the submitter and task are still known.

        A deduplication id may still refer to these jobs.
        """
        for start, stop, origin in self._split_by_origin(queue, first, end):
            yield {"ended": f"{queue.name}/{start}", "count": stop - start, **origin}

    def _export_finished(self, queue: Queue, outcome: Outcome, task: str | None) -> Iterator[Record]:
        """Yield the records of the finished jobs of an outcome. Each job with its own result gets a separate record.

        `task` is exported for jobs that name no task, because the history of pools has a limited length.
        """
        shared = {"status": outcome.status} | _non_empty(
            reason=outcome.reason, attempt=outcome.attempt, failures=outcome.failures,
            submitted_ms=self.to_wall_ms(outcome.submitted_ms), leased_ms=self.to_wall_ms(outcome.leased_ms),
            ended_ms=self.to_wall_ms(outcome.stamp_ms), owner=outcome.owner, task=task,
        )  # fmt: skip
        for first, stop, origin in self._split_by_origin(queue, outcome.first, outcome.first + outcome.count):
            # Read the bodies. There are none (`start` is -1), one result for each job, or one result or error for all
            # jobs.
            part = outcome.part(first, stop)
            if part.start < 0:
                body_count = 0
            elif part.is_per_job:
                body_count = part.count
            else:
                body_count = 1
            bodies = self.payloads.messages(part.entry_index, part.start, body_count)[0] if body_count else []

            # Yield a record for each job if the jobs have their own results or messages, and otherwise one for all of
            # them.
            if part.is_per_job and bodies:
                headers = build_export_headers(part, self.payloads)
                for offset, body, header in zip(range(first, stop), bodies, headers, strict=True):
                    fields = _non_empty(headers=header, runs=slice_runs(part.runs, offset, offset + 1))
                    yield {"ended": f"{queue.name}/{offset}", **shared, **origin, **fields, "body": body}
            elif part.message is not None:  # The outcome of cancelled jobs refers to their messages.
                yield from self._export_cancelled(queue, part, shared | origin)
            else:
                record = {"ended": f"{queue.name}/{first}", "count": part.count, **shared, **origin}
                if part.dead_offset >= 0:
                    record["dead_offset"] = part.dead_offset
                if bodies:
                    record["body"] = bodies[0]
                yield record

    def _export_cancelled(self, queue: Queue, outcome: Outcome, shared: Record) -> Iterator[Record]:
        """Yield a record with the kept message and the `shared` fields for each cancelled job of an outcome."""
        assert outcome.message is not None
        entry_index, start, properties = outcome.message
        bodies, headers = self.payloads.messages(entry_index, start, outcome.count)
        scheduled_jobs = ScheduledJobs(queue, self.payloads) if is_scheduled(queue, outcome.first) else None

        for index, body in enumerate(bodies):
            offset = outcome.first + index
            header = _filter_client_headers(headers[index] if headers else None)
            if scheduled_jobs and (scheduled := scheduled_jobs.find(offset, None, outcome)):
                # A job that a schedule has created keeps the schedule and its due time in a header.
                header[SCHEDULED] = scheduled.format_header()
            fields = {"kept": properties or {}, "headers": header, "body": body}
            yield {"ended": f"{queue.name}/{offset}", **shared, **fields}

    def _export_history(self, queue: Queue, record: Any) -> Record:
        """Convert a `JobRecord` (failures, progress, log lines) to an export record, whose body is the last error."""
        to_wall_ms = self.to_wall_ms

        # Convert all times to wall-clock time. A failure starts with its two times.
        failures = [
            [to_wall_ms(failure.at_ms), to_wall_ms(failure.leased_ms), *failure[2:]] for failure in record.failures
        ]
        holders = [[run.attempt, run.owner, to_wall_ms(run.open_ms), run.saved_us] for run in record.runs]

        progress = start = saved = saved_ms = None
        if record.progress is not None:
            fraction, text, reported_ms = record.progress
            progress = [fraction, text, to_wall_ms(reported_ms)]
        if record.start is not None:
            attempt, started_ms = record.start
            start = [attempt, to_wall_ms(started_ms)]
        if record.saved:
            saved = record.saved[:2]  # The offset and the names of the saved values.
            saved_ms = to_wall_ms(record.saved.stamp_ms)

        fields = _non_empty(
            count=record.end - record.first,
            failures=failures,
            body=record.error,
            progress=progress,
            lines=list(record.lines),
            dropped=record.dropped,
            again=record.again,  # Where the job was retried.
            start=start,
            saved=saved,
            interruptions=record.interruptions,
            saved_ms=saved_ms,
            runs=[run.run for run in record.runs],
            holders=holders,
        )
        return {"history": f"{queue.name}/{record.first}", **fields}

    # -- tables and schedules ------------------------------------------------------------------------------------------

    def _list_user_tables(self) -> list[tuple[str, Any]]:
        """Return the tables that users have created, without the broker's internal tables."""
        return [
            (name, table) for name, table in sorted(self.state.tables.items()) if not name.startswith(INTERNAL_PREFIX)
        ]

    def _export_rows(self) -> Iterator[Record]:
        """Yield the rows of all tables, except expired rows and rows bound to a lease, such as the rows of locks."""
        bound = {row for rows in self.state.bound.values() for row in rows}
        for name, table in self._list_user_tables():
            for key, row in table.scan("", ""):
                if (table.id, key) not in bound and not row.is_expired(self.now_ms):
                    expires = {"expires": self.to_wall_ms(row.expires_ms) / 1000} if row.expires_ms else {}
                    yield {"table": name, "key": key, "value": row.value, **expires}

    def _export_answers(self) -> Iterator[Record]:
        """Yield the export records of the replies that are stored for requests with an idempotency key (`once`)."""
        table = self.state.tables.get(ONCE)
        if table is not None:
            for key, row in table.scan("", ""):
                # The key is "<user id>/<idempotency key>". The id is 0 without users. Replies to removed users are left
                # out.
                user_id, _, id = key.partition("/")
                user = self._user_name(int(user_id))
                if not row.is_expired(self.now_ms) and (user is not None or user_id == "0"):
                    yield {
                        "once": id,
                        "until_ms": self.to_wall_ms(row.expires_ms),
                        **_non_empty(user=user),
                        "body": row.value,
                    }

    def _export_schedules(self) -> Iterator[Record]:
        """Yield a record for each schedule, with its timing and with the message that it submits."""
        for name, schedule in sorted(self.state.schedules.by_name.items()):
            info = schedule.info(self.state.clock, self.state.access)
            # The log entry that added the schedule holds its message.
            (body,), headers = self.payloads.messages(schedule.entry_index, 0, 1)
            is_admin = judge_schedule(self.state.access, schedule) == OF_ADMIN
            args = {key: info[key] for key in ("queue", "cron", "tz", "every_ms", "missed", "overlap") if info[key]}
            yield {
                "schedule": name, **args, "overlap": schedule.overlap, "next_ms": min(schedule.next_ms, MOMENT_MAX_MS),
                "options": dict(info["properties"]), "paused": schedule.paused, "body": body,
                "headers": _filter_client_headers(headers[0] if headers else None),
                **_non_empty(finished=schedule.finished and schedule.finished.pack()),
                **({"admin": is_admin} if self.state.access.users or not is_admin else {}),
            }  # fmt: skip


def _non_default_options(options: Any, kind: str) -> dict[str, Any]:
    """Return the options that differ from their defaults. The default of `keep_results` depends on `result_ttl`."""
    stored = omit_implied(options_of(options, kind))
    return {name: value for name, value in stored.items() if value != OPTIONS[name].default or name == KEEP_RESULTS}


def _non_empty(**fields: Any) -> Record:
    """Return the fields whose values are not empty, zero or None."""
    return {name: value for name, value in fields.items() if value}


def _filter_client_headers(header: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return only the headers that a client is allowed to set."""
    return {
        name: value for name, value in (header or {}).items() if not name.startswith(RESERVED) or name in SET_BY_CLIENTS
    }
