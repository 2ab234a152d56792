"""Decides when a watch is due, stores its notice, and sends the stored notices.

A watch is a user's request to be notified about the dead jobs of a queue, or about a study, which here means an array
of jobs. A notice is the message for the user. The table NOTICES has a row for each watch under the key prefix WATCHES,
for each unsent notice under OUTBOX, and for the outcome of a notice's deliveries under TRIED.
"""

import logging
import time
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from ...broker.config import Destination
from ...client import Client, Row
from ...client.connection.operations import ask
from ...client.jobs.idle import explain_delay
from ...client.stats.summary import Summary
from ...client.types.job_ids import array_id
from ...common.errors import Conflict, InvalidArgument, NotFound, StorageFull
from ...protocol.job_status import UNFINISHED, JobStatus
from ...protocol.notices import NOTICES, OUTBOX, TRIED, WATCHES
from . import texts
from .destinations import NotDelivered, Notice, deliver

log = logging.getLogger("penstock")

STALLED_S: Final = 3600.0  # This time doubles each time that a study is reported as stalled.
QUEUE_PAUSE_S: Final = 900.0  # The least time between two notices about the dead jobs of a queue.
RECHECK_INTERVAL_S: Final = 60.0  # A study is examined this often even if no job of its queue has finished or died.
REREAD_INTERVAL_S: Final = 20.0  # The pause between two readings of a study of which only retries are unfinished.
RETRY_PAUSES_S: Final = (2.0, 10.0, 60.0, 300.0, 900.0)  # The pauses after a delivery has failed, in order.
# A destination that has taken this long in one turn gets its other notices in later turns.
DESTINATION_BUDGET_S: Final = 5.0
GIVE_UP_S: Final = 7 * 86_400.0
EXAMPLES_MAX: Final = 100  # The most dead jobs whose errors are read for one notice.


@dataclass(slots=True)
class _StudyState:
    """What the sender has last seen of a study. After a restart, the hour of a stalled study begins again."""

    changed_s: float  # When the study last made progress.
    checked_s: float = 0.0  # When its jobs were last counted.
    read_s: float = 0.0  # When its summary was last read to see whether it has ended.
    queue_counts: Any = None  # The counts of the study's queue.
    job_counts: Any = None  # The counts of the study's jobs.
    progress: float = 0.0
    is_stall_reported: bool = False


@dataclass(slots=True)
class _Unsent:
    """A stored notice, and what has become of it for each recipient. A webhook or a command is the recipient ""."""

    notice: Notice
    # The last error for each recipient, or None if it needs no further attempt. This is stored under TRIED.
    errors: dict[str, str | None]
    retries: dict[str, tuple[float, int]] = field(default_factory=dict)  # The next attempt, and the failures so far.


class Sender:
    """Sends the notices of one broker. Call `turn` every few seconds."""

    def __init__(self, client: Client, destinations: Sequence[Destination], directory: Path) -> None:
        self._client = client
        self._directory = directory
        self._table = client.table(NOTICES)
        self._destinations = {destination.name: destination for destination in destinations}
        self._study_states: dict[int, _StudyState] = {}  # By the version with which the row of the watch was created.
        self._unsent: dict[str, _Unsent] = {}  # By the id of the notice.

    def turn(self, now_s: float) -> None:
        """Store the notices that have become due, and send the stored notices. `now_s` is the time since 1970."""
        try:
            watches = [*self._table.scan(WATCHES)]
        except NotFound:  # The broker creates the table for the first watch.
            return

        # Keep the state of each existing watch, and drop the states of the watches that are gone.
        self._study_states = {row.created: self._study_states.get(row.created) or _StudyState(now_s) for row in watches}
        queues: dict[str, Any] = {}
        for row in watches:
            # A conflict means that the user has just removed the watch, and NotFound that its queue was just deleted.
            # If the storage is full, the watch stays due, and the stored notices must still be sent.
            with suppress(Conflict, NotFound, StorageFull):
                self._check_watch(row, queues, now_s)
        self._send_all(now_s)

    # -- watches -------------------------------------------------------------------------------------------------------

    def _check_watch(self, row: Row, queues: dict[str, Any], now_s: float) -> None:
        """Store a notice if the watch in `row` is due. `queues` caches the descriptions of queues during one turn."""
        name = row.value["queue"]
        if name not in queues:
            queues[name] = None
            with suppress(NotFound, InvalidArgument):
                queues[name] = self._client._run(ask("describe", name=name))

        info = queues[name]
        # A different id means that the queue was deleted and created again. A queue's counts are in its only group.
        if info is None or info.get("id") != row.value["id"]:
            # The None ends the watch, in addition to storing the notice.
            self._store_notice(row, "deleted", texts.describe_deletion(name), None, now_s)
        elif "jobs" in row.value:
            self._check_study(row, name, info["groups"][0], now_s)
        # `told_s` is the time of the last notice about this queue.
        elif now_s >= row.value.get("told_s", 0) + QUEUE_PAUSE_S:
            self._check_queue(row, name, info["groups"][0]["dead"], now_s)

    def _check_queue(self, row: Row, queue: str, dead_count: int, now_s: float) -> None:
        if (new_count := dead_count - row.value["dead"]) > 0:
            newest = self._client.search_jobs(queue, status=JobStatus.DEAD, limit=min(new_count, EXAMPLES_MAX)).jobs
            text = texts.describe_dead_jobs(queue, new_count, [(job.id, job.reason or "") for job in newest])
            self._store_notice(row, f"dead{dead_count}", text, {"dead": dead_count, "told_s": now_s}, now_s)

    def _check_study(self, row: Row, queue: str, totals: dict[str, Any], now_s: float) -> None:
        """Store a notice if the watched jobs have ended, have their first dead job, or have stalled.

        `totals` has the message counts of the whole queue. While they are unchanged, the jobs are examined only rarely.
        """
        watch = row.value
        state = self._study_states[row.created]
        # The watched jobs are stored as ranges of offsets in the queue.
        spans = [(first, count) for first, count in watch["jobs"]]
        queue_counts = [totals[name] for name in ("done", "dead", "ready", "leased", "delayed", "waiting")]
        if queue_counts == state.queue_counts and now_s < state.checked_s + RECHECK_INTERVAL_S:
            return

        counts = self._client.job_array(array_id(queue, spans)).statuses()
        study = None
        # If all jobs have finished, read the summary, which also covers their retries, to see whether the study has
        # ended.
        if not any(counts.get(status) for status in UNFINISHED):
            if now_s < state.read_s + REREAD_INTERVAL_S:
                return
            study = self._read_summary(queue, spans)
            state.read_s = now_s
            counts = dict(+study.counts)  # The plus sign drops the counts that are zero.
            if not study.unfinished:
                self._store_notice(row, "ended", texts.describe_end(study), None, now_s)
                return

        # Restart the clock for stalls if the counts have changed, or if all unfinished jobs are merely delayed.
        if counts != state.job_counts or counts.keys() & UNFINISHED == {JobStatus.DELAYED}:
            state.job_counts = counts
            state.changed_s = now_s
            state.is_stall_reported = False

        # Report the first dead job, but only once for each watch.
        if counts.get(JobStatus.DEAD) and not watch.get("is_told_dead"):
            study = study or self._read_summary(queue, spans)
            if study.unfinished:  # Otherwise the next turn reports the end, including the dead jobs.
                self._store_notice(row, "dead", texts.describe_first_dead(study), {"is_told_dead": True}, now_s)
            return

        # `stalls` counts the stalls that have been reported. Each doubles the time to the next.
        if not state.is_stall_reported and now_s >= state.changed_s + STALLED_S * 2 ** watch.get("stalls", 0):
            self._check_stall(row, queue, study or self._read_summary(queue, spans), now_s)

        # Only a check that has got this far lets later turns skip the study while the queue's counts are unchanged.
        state.queue_counts = queue_counts
        state.checked_s = now_s

    def _check_stall(self, row: Row, queue: str, study: Summary, now_s: float) -> None:
        """Store a notice about a study whose counts have long been unchanged, unless its jobs report progress."""
        state = self._study_states[row.created]
        if study.progress != state.progress:
            state.progress = study.progress
            state.changed_s = now_s
        elif study.waiting is not None:
            stalls = row.value.get("stalls", 0)
            reason = self._client._run(explain_delay(queue, study.waiting))
            text = texts.describe_stall(study, now_s - state.changed_s, reason)
            self._store_notice(row, f"stalled{stalls}", text, {"stalls": stalls + 1}, now_s)
            state.is_stall_reported = True

    def _read_summary(self, queue: str, spans: Sequence[tuple[int, int]]) -> Summary:
        return self._client._run(Summary(queue, spans).read(spans))

    def _store_notice(
        self, row: Row, event: str, text: texts.Text, changes: dict[str, Any] | None, now_s: float
    ) -> None:
        """Store a notice, and atomically apply `changes` to the watch. If `changes` is None, the watch is deleted.

        `event` names the occasion, and becomes part of the notice's id.
        """
        id = f"penstock.{row.value['asked_ms']}.{row.created}.{event}"
        with self._client.transaction() as transaction:
            transaction.put(NOTICES, OUTBOX + id, [*Notice(id, row.value["to"], *text, now_s)])
            if changes is None:
                transaction.delete(NOTICES, row.key, row.version)
            else:
                transaction.put(NOTICES, row.key, row.value | changes, row.version)

    # -- notices -------------------------------------------------------------------------------------------------------

    def _send_all(self, now_s: float) -> None:
        """Make the deliveries that are due, with first attempts before retries. Delete notices that need none."""
        # Match `_unsent` to the stored notices, oldest first. Known notices keep their retry times, which are not
        # stored.
        stored_errors = {row.key.removeprefix(TRIED): row.value for row in self._table.scan(TRIED)}
        notices = [Notice(*row.value) for row in sorted(self._table.scan(OUTBOX), key=lambda row: row.created)]
        self._unsent = {
            notice.id: self._unsent.get(notice.id) or _Unsent(notice, stored_errors.get(notice.id, {}))
            for notice in notices
        }
        for id in stored_errors.keys() - self._unsent.keys():  # An admin or an older sender has deleted the notice.
            self._delete(id)

        # List a delivery for each recipient as (due time, notice, recipient). `retries` holds the due time and the
        # number of failures. A first attempt has no entry there, so it gets the time 0 and sorts first.
        deliveries = []
        for id, unsent in self._unsent.items():
            recipients = self._remaining_recipients(unsent)
            if not recipients:  # The failing address was removed from the configuration.
                self._delete(id)
            deliveries += [(unsent.retries.get(address, (0.0, 0))[0], unsent, address) for address in recipients]

        # Count the seconds spent on each destination, so that a slow one does not hold up the others.
        spent_s: dict[str, float] = defaultdict(float)
        for due_s, unsent, recipient in sorted(deliveries, key=lambda delivery: delivery[0]):
            if due_s <= now_s and spent_s[unsent.notice.to] < DESTINATION_BUDGET_S:
                started_s = time.monotonic()
                self._send(unsent, recipient, now_s)
                spent_s[unsent.notice.to] += time.monotonic() - started_s

    def _remaining_recipients(self, unsent: _Unsent) -> list[str]:
        """Return the recipients that still need a notice."""
        addresses = self._destinations.get(unsent.notice.to, Destination()).email
        return [address for address in dict.fromkeys(addresses or [""]) if unsent.errors.get(address, "") is not None]

    def _send(self, unsent: _Unsent, recipient: str, now_s: float) -> None:
        """Try to deliver a notice to one recipient, and record the outcome.

        After a failure, schedule a retry, unless the notice is too old. Delete the notice when no recipient is left.
        """
        notice = unsent.notice
        old_errors = dict(unsent.errors)
        target = f"{notice.to} ({recipient})" if recipient else notice.to

        problem = None  # This stays None if the notice is delivered or given up.
        try:
            if notice.to not in self._destinations:
                raise NotDelivered(f"the configuration of this node has no [notify.{notice.to}]")
            deliver(notice, self._destinations[notice.to], self._directory, recipient)
            log.info("sent the notice %r to %s", notice.subject, target)
        except NotDelivered as error:
            reason = ": ".join(error.args)
            if now_s < notice.written_s + GIVE_UP_S:
                _, failures = unsent.retries.get(recipient, (0.0, 0))
                pause_s = RETRY_PAUSES_S[min(failures, len(RETRY_PAUSES_S) - 1)]
                # Store the next due time with the new number of failures. Only the error's first argument may be shown
                # to users.
                unsent.retries[recipient], problem = (now_s + pause_s, failures + 1), texts.one_line(error.args[0])
                log.warning("the notice %r for %s is sent again in %g s: %s", notice.subject, target, pause_s, reason)
            else:
                log.error("the notice %r for %s is given up after 7 days: %s", notice.subject, target, reason)

        # An error of None marks the recipient as finished.
        unsent.errors[recipient] = problem
        if not self._remaining_recipients(unsent):
            self._delete(notice.id)
        elif unsent.errors != old_errors:
            with suppress(StorageFull):  # This process still remembers who has the notice.
                self._table.put(TRIED + notice.id, unsent.errors)

    def _delete(self, id: str) -> None:
        with self._client.transaction() as transaction:
            transaction.delete(NOTICES, OUTBOX + id)
            transaction.delete(NOTICES, TRIED + id)
