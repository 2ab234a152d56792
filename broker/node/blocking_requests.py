"""Requests that may block: pulls, reads that wait for outcomes or for a topic's messages, and watches for events.

The node answers such a request immediately if it can. Otherwise the request waits in `WaitQueues` for up to `wait_ms`.
While commands are applied, the state machine notes which requests may have become answerable (`State.groups_to_wake`,
`State.queues_with_ended_jobs`). `end_turn` retries those requests, so a lease is committed together with the publish
that made it possible.

Pulls with the same source (a queue or group, plus the kinds of jobs wanted) wait in one FIFO *line*: if the first pull
finds nothing, neither will the rest. A pull from several queues is in several lines. If authentication is enabled, each
user has separate lines, and the user who holds the fewest messages of the group is served first. So a user cannot
starve others by sending many pulls.

A `Waiter` is one waiting request. Its `route` names the client's connection, and its `keys` say what it waits for: the
sources of a pull, or tuples that start with the name of a queue for a read. A pull is *passed over* if it is denied
jobs that other pools may get. It then moves to *private* lines, so that it blocks no other pull. An *incarnation* is a
string that tells a queue from an earlier queue with the same name. `access.realm` is set if the broker has users.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from heapq import heapify, heappop, heapreplace
from typing import Any

from ...common.errors import InternalError, InvalidArgument, LimitReached
from ...peers import commands as cmd
from ...protocol.access import ANYONE, EVERYTHING, SEE, Rule
from ...protocol.incarnations import INCARNATION
from ...protocol.queue_options import QUEUE
from ..queues.kind_index import JobFilter
from ..requests import reads
from ..requests.job_explain import Consumers
from ..requests.permissions import may_read_texts
from ..requests.proposals import Args, Bounds
from ..requests.references import NO_FIELDS, check_incarnation
from ..state.access import Caller
from ..state.events import (
    CLIENT_FIELDS,
    TEXT_FIELDS,
    TYPES,
    Event,
    EventBuffer,
    EventPosition,
    Subject,
    cursor,
    position_of,
    types_of,
)
from ..state.sessions import Session
from .bad_hosts import BadHosts
from .event_versions import EventVersions
from .gathering import Gathering
from .leasing import Leasing, Source, bounds_of
from .limit_checks import check_waiting
from .other_versions import OtherVersions
from .pool_releases import PoolReleases
from .pool_reports import PoolReports
from .refusals import Refusals
from .turn_context import REPLY_BYTES_MAX, Delivery, TurnContext
from .wait_queues import Key, Waiter, WaitQueues

# The key under which all requests that watch for events wait. It cannot clash with a queue, because no queue has an
# empty name.
WATCH = ("",)
RESULT_OPERATIONS = ("job_result", "outcomes", "call")  # The requests that wait for jobs to finish.
SOURCE_WORK = 8  # The estimated cost of each additional queue that a pull names, in the units of `State.work`.
WATCH_WORK = 2  # The estimated cost of checking one watch request for new events, in the units of `State.work`.
# The estimated cost of matching one wildcard pattern against all event types, in the units of `State.work`.
PATTERN_WORK = 128
NOTHING_HELD: Mapping[int, int] = {}
# A consumer that holds no messages and is not pulling still counts as present for this long after its last delivery.
PULL_GAP_MS = 1_000


class BlockingRequests:
    """Holds the waiting requests on a primary and answers them when possible.

    `paused` holds the connections whose clients are not reading their replies. Their requests are skipped, because a
    lease must not be granted on messages that cannot be delivered.
    """

    def __init__(
        self,
        context: TurnContext,
        bounds: Bounds,
        event_buffer: EventBuffer,
        paused: AbstractSet[bytes],
        caller_of: Callable[[bytes, Rule], Caller | None],
    ) -> None:
        self.context = context
        self._caller_of = caller_of
        self.paused = paused
        # The `WaitQueues` keys whose requests are retried in the next loop iteration. For pulls, the key is (queue or
        # topic, group).
        self._unanswered: dict[tuple[str, ...], None] = {}
        # Whether some waiting requests were left unanswered because this loop iteration reached its limit on reply
        # bytes.
        self.has_more = False
        self.bounds = bounds
        self.event_buffer = event_buffer
        self.waiting = WaitQueues()
        # The position of the last event that the waiting watch requests have been checked against.
        self._watch_position = event_buffer.last
        self._gathering = Gathering()
        # The sources of each session's latest pull. They show which jobs a pool takes while it is too busy to pull.
        self._latest_sources: dict[int, tuple[Source, ...]] = {}
        self.pools = PoolReports()
        self.releases = PoolReleases()
        refusals = Refusals()
        self.bad_hosts = BadHosts(context, self.pools, self._latest_sources, refusals)
        self.other_versions = OtherVersions(context, refusals, self.bad_hosts)
        self.event_versions = EventVersions(context, self.other_versions)
        self._leasing = Leasing(
            context, paused, self.bad_hosts, self.other_versions, self.event_versions, self.releases.awaited
        )

    # -- pulls --------------------------------------------------------------------------------------------------------

    def pull(self, route: bytes, session: Session, sequence: int, args: dict[str, Any]) -> None:
        """Handle a pull: deliver messages at once if there are any, or else let the request wait for them."""
        state = self.context.state
        leasing = self._leasing
        self.releases.check_pull(session)
        sources = leasing.parse_sources(args, session.user)
        state.work += SOURCE_WORK * (len(sources) - 1)
        self._latest_sources[session.id] = sources
        if "outline" in args:
            for source in sources:
                self.event_versions.record_pull(route, (source.queue_id, source.group), args["outline"])
        self.waiting.remove(session.id, sequence)  # A repeated request replaces the original.

        # Look for a lease that this request has already been granted.
        lease_id = session.leases.get(sequence)
        if args["shared"] and (shared := state.shared_leases.get(session.user)) is not None:
            lease_id = shared.leases.get((session.id, sequence))
        if lease_id is not None:  # The client repeated the request because the delivery was lost.
            leasing.repeat(route, sequence, state.leases[lease_id], sources, args.get("inline_max"))
            return

        deadline_ms = self.context.now_ms + args["wait_ms"]
        waiter = Waiter(
            sources, "pull", route, session.id, sequence, bounds_of(args, self.bounds), deadline_ms, session.user
        )
        # Try to answer the pull now, but not ahead of older pulls.
        self._serve_older_pulls(sources)
        if self._try_pull(waiter):
            return
        # Let the pull wait. If it was denied jobs that other pools may get, it waits apart, so that it blocks nobody.
        self._wait_or_answer(_with_private_sources(waiter) if waiter.is_passed_over else waiter)
        for source in sources:
            if not leasing.may_serve(waiter, source):
                # This pull may not receive messages right now. Wake the group, so that the pulls behind it are not
                # blocked.
                state.wake_group(source.queue, source.group)

    def _serve_older_pulls(self, sources: Sequence[Source]) -> None:
        """Serve older pulls on the same queues first, so that a new pull cannot take just-published messages.

        If authentication is enabled, this also applies to messages that a limit has only just allowed. Otherwise a user
        who pulls constantly would get all of them.
        """
        to_wake = self.context.state.groups_to_wake
        has_users = bool(self.context.state.access.realm)
        for source in sources:
            name, group, *_ = source
            # `lines` are the sources for which pulls on this group are waiting. `_try_pull` already keeps the order
            # within this pull's own line.
            has_other_lines = any(line != source for line in self.waiting.lines(name, group))
            # A group in `to_wake` has new messages in this turn. The group None stands for all groups.
            if has_other_lines and (
                (name, group) in to_wake or (name, None) in to_wake or (has_users and self._leasing.has_more(source))
            ):
                self._answer_pulls(name, group)

    def _try_pull(self, waiter: Waiter) -> bool:
        """Lease messages from the first of the pull's queues or groups that has any. Return whether one did.

        Raises NotFound if one of the queues or groups has been deleted.
        """
        # A pool waits for a moment while a program submits jobs in a loop; see `gathering.py`.
        if self._gathering.until_ms and self._lets_jobs_gather(waiter):
            return False
        for source in waiter.keys:
            first = self.waiting.first(source)
            # Do not overtake an older pull in the same line, unless its client is not reading its replies.
            is_next = first is None or first is waiter or first.route in self.paused
            if is_next and self._leasing.grant(waiter, source):
                return True
        return False

    def record_submission(self, name: str) -> None:
        """Record that a single job was submitted to this queue; see `gathering.py`."""
        state = self.context.state
        if state.pools.open and self.waiting.first((name,)) is None and (queue := state.queue(name)).kind == QUEUE:
            self._gathering.record_submission(state, queue, self.context.now_ms)

    def _lets_jobs_gather(self, waiter: Waiter) -> bool:
        """Return whether this is a pool's pull, and jobs are gathering in each of its queues that has any."""
        until_ms = self._gathering.until_ms
        now_ms = self.context.now_ms
        other_sources = [source for source in waiter.keys if until_ms.get(source.queue, 0) <= now_ms]
        if len(other_sources) == len(waiter.keys) or waiter.session not in self.context.state.pools.open:
            return False
        return not any(map(self._leasing.has_more, other_sources))

    def find_consumers(self, name: str, pools: Mapping[int, frozenset[str | None]]) -> Consumers:
        """Describe the consumers of a queue that this node knows, to explain why a job is waiting.

        The result has the job filter of each consumer, which says what it accepts. Drained pools take no new jobs, so
        they are listed separately. `pools` has the tasks that each pool of the queue has announced, by session.
        """
        state = self.context.state
        queue = state.queue(name)
        drained = {id for id in pools if (period := state.pools.current(id)) and state.pools.is_drained(period, name)}
        waiting_sources = [
            source
            for source in self.waiting.lines(name, "")
            if any(waiter.session not in drained for waiter in self.waiting.all(source))
        ]

        # Collect the filters of the waiting pulls, and of the consumers that hold leases or have recently got one.
        filters = {source.job_filter for source in waiting_sources}
        busy = {lease.session for lease in state.leases_of(queue)}
        recent_ms = self.context.now_ms - PULL_GAP_MS
        # `granted_ms` is the time of the queue's latest delivery. `grants` has the latest one for each consumer and
        # filter.
        granted_ms = 0
        for (id, _, job_filter, session), at_ms in self._leasing.grants.items():
            if id == queue.id:
                granted_ms = max(granted_ms, at_ms)
                if session not in drained and (session in busy or (session in state.sessions and at_ms > recent_ms)):
                    filters.add(job_filter)

        # Add each pool's filters from its latest pull, or else from the tasks that it has announced.
        for session, tasks in pools.items():
            if session in drained:
                continue
            if latest_filters := {
                source.job_filter for source in self._latest_sources.get(session, ()) if source.queue_id == queue.id
            }:
                filters |= latest_filters
            # The pool has not pulled from this queue lately. It still counts if it has not pulled at all since this
            # node became the primary, or if it is busy with other jobs. None stands for jobs without a task.
            elif tasks and (
                session not in self._latest_sources or (session in state.sessions and state.sessions[session].leased)
            ):
                filters.add(JobFilter(tasks | {None}))

        # Charge the cost: one unit of work per eight items.
        state.work += (len(self._leasing.grants) + len(waiting_sources) + len(pools)) >> 3

        # The most messages that may be leased at once. It is 0 if all waiting users have used up their share.
        window = self.context.limits.in_flight_max
        if waiting_sources and not any(map(self._leasing.has_share_left, waiting_sources)):
            window = 0
        hosts = sorted({period.host for period in map(state.pools.current, drained) if period})
        busy_ranks = self.pools.count_if_all_busy(pools.keys() - drained)
        return Consumers(filters, granted_ms, window, drained=hosts, busy_ranks=busy_ranks)

    def explain_withholding(self, name: str, offset: int) -> str:
        """Return a sentence if a waiting job is left to certain pools, or else ""."""
        queue = self.context.state.queue(name)
        return self.bad_hosts.explain(queue, offset) or self.other_versions.explain(queue, offset)

    def count_consumers(self, name: str, only_group: str | None, pools: Collection[int]) -> int:
        """Count the sessions that wait for, hold, or recently held messages of a queue or topic, and those in `pools`.

        If `only_group` is given, count only the consumers in that group.
        """
        state = self.context.state
        grants = self._leasing.grants
        queue = state.queue(name)
        after_ms = self.context.now_ms - PULL_GAP_MS
        state.work += (len(state.leases) + len(grants)) >> 5  # Charge one unit of work per 32 scanned items.

        waiting = [
            waiter
            for group in self.waiting.groups(name)
            if only_group in (None, group)
            for line in self.waiting.lines(name, group)
            for waiter in self.waiting.all(line)
        ]
        lease_holders = {lease.session for lease in state.leases_of(queue) if only_group in (None, lease.group.name)}
        recently_served = {
            session
            for (id, group, _, session), at_ms in grants.items()
            if id == queue.id and at_ms > after_ms and only_group in (None, group) and session in state.sessions
        }
        return len({*lease_holders, *recently_served, *pools, *(waiter.session for waiter in waiting)})

    def release_undelivered(self, lost: Sequence[bytes], deliveries: Sequence[Delivery]) -> None:
        """Release the leases whose messages were just sent to connections that turned out to be closed.

        Other consumers then do not have to wait for those leases to expire.
        """
        routes = set(lost)
        for route, session, lease in deliveries:
            if route in routes and lease in self.context.state.leases:
                # An internal error here has already been counted and logged, and the lease will expire anyway.
                with suppress(InternalError):
                    # 0 means that the command has no sequence number, and None releases all messages of the lease.
                    self.context.propose(session, 0, cmd.Release(lease, None))
        self.waiting.remove_routes(routes)

    # -- reads that wait ----------------------------------------------------------------------------------------------

    def read(
        self, route: bytes, session: Session, sequence: int, op: str, args: dict[str, Any], reply_fields: Args
    ) -> None:
        """Answer a read, or let it wait until there is something to return. `reply_fields` are added to the reply."""
        self.waiting.remove(session.id, sequence)  # A repeated request replaces the original.
        if op == "read":
            args = reads.with_first_offset(self.context.state, args)
        keys = reads.wait_keys(op, args)
        args["asked"] = reply_fields  # Keep these fields until the request is answered.
        waiter = Waiter(
            keys, op, route, session.id, sequence, args, self.context.now_ms + args["wait_ms"], session.user
        )
        if not self._try_read(waiter):
            # Remember the incarnation, because the queue may be deleted and created again within one turn.
            if op != "rows_changes":
                args[INCARNATION] = self.context.state.queue(keys[0][0]).incarnation
            self._wait_or_answer(waiter)

    def call(self, route: bytes, session: Session, sequence: int, args: dict[str, Any]) -> None:
        """Wait for the outcome of the job that a `call` request has appended."""
        self.waiting.remove(session.id, sequence)  # A repeated request replaces the original.
        # The session has kept the reply to the append, which identifies the job. "asked" holds extra reply fields.
        answer, queue, _ = session.calls[sequence]
        read_args = {"queue": queue, "offset": answer.body["offset"], "inline_max": args.get("inline_max")}
        read_args[INCARNATION] = answer.body.get(INCARNATION, "")
        read_args["asked"] = {INCARNATION: read_args[INCARNATION]} if read_args[INCARNATION] else NO_FIELDS
        deadline_ms = self.context.now_ms + args["wait_ms"]
        waiter = Waiter(((queue,),), "call", route, session.id, sequence, read_args, deadline_ms, session.user)
        if self._try_answer(waiter):
            return
        try:
            self._wait_or_answer(waiter)
        # The job was already submitted, so answer as if the wait had timed out. An error would suggest that nothing
        # happened.
        except LimitReached:
            self._answer_nothing(waiter)

    def _try_read(self, waiter: Waiter) -> bool:
        """Answer a read if it has something to return, and return whether it was answered.

        Raises NotFound if the queue was deleted while the request was waiting.
        """
        context = self.context
        caller = self._caller_of(waiter.route, ANYONE)
        if INCARNATION in waiter.args:
            # `keys[0][0]` is the name of the queue.
            check_incarnation(context.state, waiter.op, waiter.keys[0][0], waiter.args[INCARNATION])
        reply = reads.WAITING_READS[waiter.op](context.state, waiter.args, context.now_ms, context.payload, caller)
        if reply is None:
            return False
        # "asked" holds the extra fields for the reply.
        context.reply(waiter.route, waiter.sequence, reply.body | waiter.args["asked"], reply.payload)
        return True

    # -- events -------------------------------------------------------------------------------------------------------

    def watch(self, route: bytes, session: Session, sequence: int, args: dict[str, Any]) -> None:
        """Reply with the events that follow the position given in the request, as soon as there are any."""
        # Move the newest events into the buffer, and charge the cost of expanding the wildcard patterns.
        self.event_buffer.take(self.context.state.events)
        self.context.state.work += PATTERN_WORK * len({*args["patterns"]} - TYPES)
        args = {
            "types": types_of(args["patterns"]),
            "subject": _subject_of(args),
            "after": self._parse_position(args.get("after")),
            "limit": args["limit"],
            "newest": args["newest"],
            "wait_ms": args["wait_ms"],
        }
        self.waiting.remove(session.id, sequence)
        waiter = Waiter(
            (WATCH,), "watch", route, session.id, sequence, args, self.context.now_ms + args["wait_ms"], session.user
        )
        if not self._try_watch(waiter):
            self._wait_or_answer(waiter)

    def _parse_position(self, after: object) -> EventPosition:
        if after is None:
            return self.event_buffer.floor
        return self.event_buffer.last if after == "now" else position_of(after)

    def _try_watch(self, waiter: Waiter) -> bool:
        """Answer a watch if there are matching events or some events were dropped. Return whether it was answered."""
        args = waiter.args
        event_buffer = self.event_buffer
        # This is false if events after the requested position have already been dropped from the buffer.
        is_complete = event_buffer.holds(args["after"])
        caller = self._caller_of(waiter.route, ANYONE)
        # With users, the caller gets only the events of the queues that the caller may see.
        may_see = None
        if caller is not None:
            may_see = lambda queue: SEE in caller.on(EVERYTHING if queue is None else queue)  # noqa: E731

        after = min(args["after"], event_buffer.last)
        matches, args["after"] = event_buffer.after(
            after, args["types"], args["limit"], may_see, args["subject"], args["newest"]
        )
        self.context.state.work += WATCH_WORK + event_buffer.count(after, args["after"])
        if not matches and is_complete:
            # No event matched. `args["after"]` has moved past the searched events, so they will not be searched again.
            return False

        events = [event.to_body(self._find_hidden_fields(caller, event)) for event in matches]
        body = {"events": events, "next": cursor(args["after"]), "dropped": not is_complete}
        self.context.reply(waiter.route, waiter.sequence, body)
        return True

    def _find_hidden_fields(self, caller: Caller | None, event: Event) -> frozenset[str]:
        """Return the event fields that the caller may not see.

        These are strings that other users have written about their jobs and, for non-admins, the identities of clients.
        """
        if caller is None or caller.is_admin:
            return frozenset()
        if event.queue is None:
            return CLIENT_FIELDS
        may_read = may_read_texts(self.context.state, caller, event.queue, event.first, event.count)
        return frozenset() if may_read else TEXT_FIELDS

    # -- waiting ------------------------------------------------------------------------------------------------------

    def _wait_or_answer(self, waiter: Waiter) -> None:
        """Let a request wait, or send an empty reply if its deadline has already passed.

        Raises LimitReached if too many requests are waiting.
        """
        if waiter.deadline_ms <= self.context.now_ms:
            self._answer_nothing(waiter)
            return
        caller = self._caller_of(waiter.route, ANYONE)
        check_waiting(self.waiting, waiter, self.context.limits, caller)
        # End the wait when the caller's login key expires, because a waiting request is not authenticated again.
        if caller is not None and caller.expires_ms is not None:
            remaining_ms = max(0, caller.expires_ms - self.context.wall_ms)
            waiter.deadline_ms = min(waiter.deadline_ms, self.context.now_ms + remaining_ms)
        self.waiting.add(waiter)
        if waiter.op in RESULT_OPERATIONS:
            # Somebody needs a result now, so stop delaying the queue's jobs; see `gathering.py`.
            self._gathering.on_reader_waiting(self.context.state, waiter.args["queue"], self.context.now_ms)

    def end_turn(self) -> None:
        """Answer the waiting requests that have become answerable in this loop iteration, or have timed out."""
        context = self.context
        state = self.context.state
        waiting = self.waiting
        # Retry the requests that could not be answered in earlier turns.
        if self._unanswered:
            self._answer_leftovers()
        if waiting.set_aside:
            self._resume_held()

        # Wake the requests for new messages, for finished jobs and for changed rows.
        while state.groups_to_wake:
            (name, group), _ = state.groups_to_wake.popitem()
            for group_name in waiting.groups(name) if group is None else (group,):
                self._answer_pulls(name, group_name)
            if group is None:  # A topic has new messages, so also wake reads that use no group.
                self._answer_all((name,))
        if state.queues_with_ended_jobs:
            for name in state.queues_with_ended_jobs:
                self._answer_all((name,))
            state.queues_with_ended_jobs.clear()
        if state.rows_to_wake:
            changed_rows = state.rows_to_wake
            state.rows_to_wake = {}
            for wait_key in dict.fromkeys(key for row in changed_rows for key in reads.wake_keys(*row)):
                self._answer_all(wait_key)

        # Requests for queues that were just deleted have been refused above, so every timed-out request's queue still
        # exists.
        for waiter in waiting.take_due(context.now_ms):
            self._end(waiter)
        # Answer requests that watch for events last, because everything above may emit events.
        self.event_buffer.take(state.events)
        if self.event_buffer.last > self._watch_position:
            self._watch_position = self.event_buffer.last
            # There are nearly always new events, but usually nobody is watching.
            if self.waiting.first(WATCH) is not None:
                self._answer_all(WATCH)

    def _answer_pulls(self, queue: str, group: str) -> None:
        """Answer the pulls that are waiting for a group.

        The user who holds the fewest of the group's messages is served first, and ties go to the oldest pull. A pull
        that cannot be served right now keeps waiting without blocking other pulls.
        """
        waiting = self.waiting
        lines = self.waiting.lines(queue, group)
        if not lines:  # No pull is waiting for this group, which is usual after an ack.
            return

        has_users = bool(self.context.state.access.realm)
        leased_by_user = self._leasing.count_leased_by_user(queue, group) if has_users else NOTHING_HELD
        first_waiters = [waiting.first(line) for line in lines]
        # Build a heap with the first pull of each line, as (messages that its user holds, arrival number, index of the
        # line).
        heads = [
            (leased_by_user.get(lines[line_index].user, 0), first.number, line_index)
            for line_index, first in enumerate(first_waiters)
            if first is not None
        ]
        heapify(heads)

        while heads:
            if self.context.reply_bytes >= REPLY_BYTES_MAX:  # Continue in the next turn.
                self._unanswered[queue, group] = None
                self.has_more = True
                return
            # Serve the pull at the top of the heap.
            line_index = heads[0][-1]
            line = lines[line_index]
            waiter = waiting.first(lines[line_index])
            if waiter is not None and not self._leasing.may_serve(waiter, line):
                waiting.hold(line)  # This client cannot take messages now, so set its pull aside.
            elif waiter is not None and not self._try_answer(waiter) and not self._move_to_private_lines(waiter):
                # The pull got nothing and stays first in its line, so this line is finished.
                heappop(heads)
                # Nothing is left for this pull, so skip all pulls that accept the same tasks and resource needs. There
                # may be a thousand of them.
                if heads and not self._leasing.has_more(line):
                    kind_numbers = self._leasing.numbers_of(line)
                    heads = [head for head in heads if self._leasing.numbers_of(lines[head[-1]]) != kind_numbers]
                    heapify(heads)
                continue
            # The first pull has left the line, so continue with the next one, if any.
            if (waiter := waiting.first(line)) is None:
                heappop(heads)
            else:
                heapreplace(heads, (leased_by_user.get(line.user, 0), waiter.number, line_index))

    def _move_to_private_lines(self, waiter: Waiter) -> bool:
        """Move a pull that was passed over to lines of its own, and return whether it was still in shared lines."""
        if is_moved := waiter.is_passed_over and not waiter.keys[0].session:
            self.waiting.add(_with_private_sources(waiter))
        return is_moved

    def _resume_held(self) -> None:
        """Retry the pulls that were set aside because their client could not take more messages.

        A pull is retried once its client has read its replies, finished leased messages or ended its session.
        """
        state = self.context.state
        may_serve = self._leasing.may_serve
        for session_id, pulls in self.waiting.list_set_aside():
            if session_id not in state.sessions or any(may_serve(waiter, source) for waiter, source in pulls):
                for source in self.waiting.resume(session_id):
                    state.wake_group(source.queue, source.group)

    def _answer_all(self, key: Key) -> None:
        for waiter in self.waiting.all(key):
            is_full = self.context.reply_bytes >= REPLY_BYTES_MAX
            if is_full or waiter.route in self.paused:
                self._unanswered[key] = None
                self.has_more = self.has_more or is_full
            else:
                self._try_answer(waiter)

    def _answer_leftovers(self) -> None:
        """Retry the waiting requests that were left unanswered in the previous loop iteration."""
        keys = self._unanswered
        self._unanswered = {}
        self.has_more = False
        for key in keys:
            # A key with one item belongs to reads or watches. The key for pulls is (queue, group).
            if len(key) == 1:
                self._answer_all(key)
            else:
                self._answer_pulls(*key)

    def _try_answer(self, waiter: Waiter) -> bool:
        attempt = {"pull": self._try_pull, "watch": self._try_watch}.get(waiter.op, self._try_read)
        try:
            if not attempt(waiter):
                return False
        except Exception as error:  # For example NotFound, if the queue, topic or group was deleted.
            self.context.refuse(waiter.route, waiter.sequence, error, waiter.op)
        self.waiting.remove(waiter.session, waiter.sequence)
        return True

    def end_wait(self, session_id: int, sequence: int) -> None:
        """Answer a waiting request as if it had timed out. Do nothing if it has already been answered."""
        if (waiter := self.waiting.remove(session_id, sequence)) is not None:
            self._end(waiter)

    def end_waits(self, session_id: int, staying: bytes = b"") -> None:
        """Answer a session's waiting requests as if they had timed out, except on the connection `staying`."""
        for waiter in self.waiting.take_session(session_id, staying):
            self._end(waiter)
        if not staying:
            self._latest_sources.pop(session_id, None)

    def close(self) -> None:
        """Answer all waiting requests as if they had timed out. Called when the node stops."""
        for waiter in self.waiting.drain():
            self._end(waiter)

    def drain(self) -> list[tuple[bytes, int]]:
        """Remove all waiting requests, and return the connection and sequence number of each."""
        self._latest_sources.clear()
        self.bad_hosts.scores.clear()
        self.other_versions.clear()
        self.event_versions.clear()
        self.releases.clear()
        return [(waiter.route, waiter.sequence) for waiter in self.waiting.drain()]

    def _end(self, waiter: Waiter) -> None:
        try:
            self._answer_nothing(waiter)
        except Exception as error:
            self.context.refuse(waiter.route, waiter.sequence, error, waiter.op)

    def _answer_nothing(self, waiter: Waiter) -> None:
        """Send the empty reply that a request gets when its wait has ended without a result."""
        context = self.context
        if waiter.op == "pull":
            body: dict[str, Any] = {"lease": None, "ends_ms": 0, "ranges": []}
        elif waiter.op == "watch":
            body = {"events": [], "next": cursor(waiter.args["after"]), "dropped": False}
        else:
            if INCARNATION in waiter.args:
                # `keys[0][0]` is the name of the queue, which may have been deleted. "asked" holds extra reply fields.
                check_incarnation(context.state, waiter.op, waiter.keys[0][0], waiter.args[INCARNATION])
            body = reads.empty_answer(waiter.op, waiter.args, context.state, context.now_ms) | waiter.args["asked"]
        context.reply(waiter.route, waiter.sequence, body)


def _with_private_sources(pull: Waiter) -> Waiter:
    """Return a copy of a pull whose sources no other session has."""
    sources = [source._replace(session=pull.session) for source in pull.keys]
    return Waiter(sources, pull.op, pull.route, pull.session, pull.sequence, pull.args, pull.deadline_ms, pull.user)


def _subject_of(args: dict[str, Any]) -> Subject | None:
    """Return the queue or messages that a watch is limited to, or None if it watches everything.

    Raises InvalidArgument.
    """
    queue = args.get("queue")
    first = args.get("first")
    count = args.get("count")
    if first is None and count is not None:
        raise InvalidArgument("count is given, and first is missing", "give the offset of the first message, too")
    if queue is None:
        if first is not None:
            raise InvalidArgument("first is given, and queue is missing", "name the queue or topic of the message")
        return None
    # The range (0, 0) stands for the whole queue.
    return Subject(queue, 0, 0) if first is None else Subject(queue, first, first + (count or 1))
