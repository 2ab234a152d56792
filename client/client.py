"""The synchronous client, which `connect` returns.

Each method builds a generator of requests (its "steps") and passes it to `_run`, which sends the requests and waits for
the replies.
"""

__lazy_modules__ = [
    "penstock.client.jobs.completed",
    "penstock.client.jobs.completions",
    "penstock.client.jobs.outcomes",
    "penstock.client.messages.replay",
    "penstock.client.tables.transaction",
    "penstock.client.types.queues",
]

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from os import PathLike
from typing import TYPE_CHECKING, Any, Unpack

import penstock

from ..common.errors import PenstockError
from ..common.units import Duration, Moment
from ..protocol.job_needs import Room
from ..protocol.queue_options import BY_USER_NAME, pack_options
from . import types
from .base_client import BaseClient
from .connection import operations
from .connection.base_connection import Consistency
from .connection.closing import Closing
from .connection.steps import once_each
from .connection.sync_methods import SyncMethods
from .jobs.commands import COMMANDS_QUEUE, CommandResult
from .jobs.completed import Completed
from .jobs.completions import drain
from .jobs.functions import FUNCTIONS_QUEUE
from .jobs.job import Job
from .jobs.job_array import JobArray
from .jobs.outcomes import JobOutcome
from .jobs.schedules import Schedules
from .jobs.spec import Gather, TaskLike, check_job_names
from .jobs.support import ARRAY, CALL, JOB
from .messages.base_consumer import TaskNames
from .messages.batch import BATCH_BYTES, BATCH_MAX
from .messages.consumer import Consumer, Message
from .messages.events import Watch
from .messages.producer import Producer
from .messages.replay import Replay, Start, Stop, pack_start
from .messages.shared_leases import NOTHING, LeasedMessage, lease_messages, settle
from .overview import Overview, open_overview
from .tables.holds import Hold, open_hold
from .tables.rows import Leased, lease_of
from .tables.table import Table, create_table
from .tables.transaction import Transaction
from .types.checks import refuse_coroutine
from .types.guesses import check_names, explain_keywords
from .types.info import PoolInfo
from .types.job_ids import parse_array_id, parse_id
from .types.message_options import ArrayOptions, JobOptions
from .types.queues import (
    AnyOptions,
    GroupInfo,
    QueueInfo,
    QueueOptions,
    TableInfo,
    TableOptions,
    TopicInfo,
    TopicOptions,
)
from .users import Users

if TYPE_CHECKING:
    from .audit import AuditReading

ASYNCIO_HINT = "for `async def`, use the client of connect_async()"


class Client(SyncMethods, BaseClient[Producer, Consumer, Message, Job, JobArray, Schedules, Watch, Users], Closing):
    """A thread-safe connection to a broker. Create one with `connect`.

    Use the client in a `with` statement, or call `close`. Its producers and consumers share the connection. After a
    fork, connect again in the child process.

    If the connection is lost, the client reconnects, to another node if necessary, and repeats the unanswered requests.
    The broker recognizes repeated requests, so nothing is done twice.

    Any method that sends a request can raise `Timeout` if no node answers within the client's `retry_for`, `NoQuorum`
    if a replicated broker has no primary, `PermissionDenied` if the user lacks a right, and `Closed` if the client is
    closed.

    A **duration** is a number of seconds, a `timedelta`, or a string such as `"500ms"`, `"10s"`, `"1h30m"` or `"7d"`. A
    **time** is a `datetime`, a number of seconds since 1970, or a string such as `"2030-01-31 18:00"`, `"18:00"`,
    `"15m"` (15 minutes ago) or `"+15m"` (in 15 minutes). A time without a time zone is local time.

    Many reading methods take **`consistency`**. With `"primary"`, the default, the primary node answers. With
    `"local"`, any node answers from its own copy of the data, and `staleness` tells you how old that copy was.
    """

    PRODUCER = Producer
    CONSUMER = Consumer
    JOB = Job
    ARRAY = JobArray
    SCHEDULES = Schedules
    WATCH = Watch
    USERS = Users
    TABLE: type[Table] = Table
    HOLD: type[Hold] = Hold
    OVERVIEW: type[Overview] = Overview

    # -- queues and topics -----------------------------------------------------------------------------------------

    def create_queue(
        self, name: str, *, exist_ok: bool = False, lease: Leased | None = None, **options: Unpack[QueueOptions]
    ) -> QueueInfo:
        """Create a queue, and return its description.

        Args:
            name: The name of the queue. Queues, topics and tables share one namespace.
            exist_ok: If true, an existing queue is left unchanged, and a warning is logged if its options differ.
            lease: A `Hold`. The queue is deleted when the hold ends. An existing queue that is bound to another hold is
                bound to this hold instead.
            **options: The `QueueOptions`, such as `max_failures`, `result_ttl`, or the rate limit `rate`.

        Raises:
            AlreadyExists: The name is taken, and `exist_ok` is false.
            InvalidArgument: The name or an option is invalid.
            LeaseLost: The hold has ended.
        """
        check_names(options, BY_USER_NAME, Client.create_queue)
        return self._run(
            operations.create_queue(name, pack_options(options), exist_ok, lease_of(lease), is_explicit=True)
        )

    def create_topic(self, name: str, *, exist_ok: bool = False, **options: Unpack[TopicOptions]) -> TopicInfo:
        """Create a topic, and return its description.

        A topic keeps its messages after they are read, and delivers each message to every consumer group. Its messages
        have no priority, delay, `ttl` or id, and cannot be jobs.

        Args:
            name: The name of the topic. Queues, topics and tables share one namespace.
            exist_ok: If true, an existing topic is left unchanged, and a warning is logged if its options differ.
            **options: The `TopicOptions`, such as `retention`.

        Raises:
            AlreadyExists: The name is taken, and `exist_ok` is false.
            InvalidArgument: The name or an option is invalid.
        """
        check_names(options, BY_USER_NAME, Client.create_topic)
        return self._run(operations.create_topic(name, pack_options(options), exist_ok))

    def configure(
        self, name: str, *, unset: str | Iterable[str] = (), **options: Unpack[AnyOptions]
    ) -> QueueInfo | TopicInfo | Any:
        """Change options of a queue, topic or table, and return its new description.

        Existing rows, deduplication ids and waiting retries keep their old times. If a change leaves any of them
        behind, a warning is logged, and the description has it in `notes`.

        Args:
            name: The name of the queue, topic or table.
            unset: The names of options that return to their defaults, such as `["max_failures"]`. A retry option that
                is unset no longer overrides the options of tasks.
            **options: Any of the `QueueOptions`, `TopicOptions` or `TableOptions` except `ordered_by`. Options that you
                omit keep their values, and `None` removes a limit.

        Raises:
            NotFound: Nothing has this name.
            InvalidArgument: An option is invalid, or does not apply.
        """
        check_names(options, BY_USER_NAME, Client.configure)
        return self._run(operations.configure(name, pack_options(options), unset))

    def list_queues(self, *, consistency: Consistency = "primary") -> list[QueueInfo]:
        """Return all queues, sorted by name. With `consistency="local"`, any node answers from its own copy."""
        return self._run(operations.list_queues(), consistency)

    def list_topics(self, *, consistency: Consistency = "primary") -> list[TopicInfo]:
        """Return all topics, sorted by name. With `consistency="local"`, any node answers from its own copy."""
        return self._run(operations.list_topics(), consistency)

    def list_tables(self, *, consistency: Consistency = "primary") -> list[TableInfo]:
        """Return all tables, sorted by name. With `consistency="local"`, any node answers from its own copy."""
        return self._run(operations.list_tables(), consistency)

    def overview(self, *, consistency: Consistency = "primary") -> Overview:
        """Return an `Overview` with the statistics of all queues and topics.

        Use it for dashboards: `Overview.refresh` fetches only what has changed. With `consistency="local"`, any node
        answers from its own copy.
        """
        return self._run(open_overview(self._connection.reader(consistency), self.OVERVIEW), consistency)

    def describe(self, name: str, *, consistency: Consistency = "primary") -> QueueInfo | TopicInfo | Any:
        """Return the options and counts of a queue, topic or table.

        Args:
            name: The name of the queue, topic or table.
            consistency: With `"local"`, any node answers from its own copy.

        Returns:
            A `QueueInfo`, `TopicInfo` or `TableInfo`.

        Raises:
            NotFound: Nothing has this name.
        """
        return self._run(operations.describe(name), consistency)

    def delete(self, name: str) -> None:
        """Delete a queue or topic with its messages, or a table with its rows. Raises `NotFound` if there is none.

        A job that takes results of this queue as arguments is cancelled, or fails if it is running and has not loaded
        them yet. For a job that only waits for this queue, unfinished parents count as failed, so `on_failure` decides.
        """
        return self._run(operations.command("delete", name=name))

    def purge(self, name: str) -> int:
        """Delete all messages of a queue that are not leased, or all rows of a table, and return their number.

        Raises `NotFound` if nothing has this name.
        """
        return self._run(operations.purge(name))

    def trim(self, topic: str, *, before: int) -> int:
        """Delete the oldest messages of a topic, even if some groups have not read them, and return their number.

        Args:
            topic: The name of the topic.
            before: The offset of the first message to keep.

        Raises:
            NotFound: The topic does not exist.
            InvalidArgument: The name is not a topic, or the offset is invalid.
        """
        return self._run(operations.trim(topic, before))

    def move(self, name: str, target: str, limit: int | None = None, *, once: str | None = None) -> int:
        """Move the oldest ready messages of a queue to the end of another queue, and return their number.

        Args:
            name: The queue to take the messages from, such as `"work.dead"`.
            target: The queue that receives the messages.
            limit: The maximum number of messages. `None` moves all of them.
            once: An idempotency key of up to 90 characters. If the same user repeats the call with this key within 24
                hours, nothing is moved, and the first result is returned.

        Raises:
            NotFound: One of the queues does not exist.
            QueueFull: The target queue has reached a limit.
            InvalidArgument: An argument is invalid.
        """
        return self._run(once_each(once, operations.move(name, target, limit)))

    def pause(self, name: str) -> QueueInfo | TopicInfo | Any:
        """Stop delivering the messages of a queue or topic, and return its description.

        The queue or topic still accepts new messages. Raises `NotFound` if it does not exist.
        """
        return self._run(operations.change("pause", name))

    def resume(self, name: str) -> QueueInfo | TopicInfo | Any:
        """Resume delivery after `pause`, and return the description of the queue or topic.

        Raises `NotFound` if it does not exist.
        """
        return self._run(operations.change("resume", name))

    def peek(
        self,
        name: str,
        limit: int = 10,
        group: str = "",
        *,
        max_bytes: int | None = None,
        consistency: Consistency = "primary",
    ) -> list[Message]:
        """Return the next messages of a queue or group without leasing them. The messages cannot be acked.

        Args:
            name: The name of the queue or topic.
            limit: The maximum number of messages, at most 1,000.
            group: The consumer group, if `name` is a topic.
            max_bytes: Stop fetching more messages once their bodies add up to this size.
            consistency: With `"local"`, any node answers from its own copy.

        Raises:
            NotFound: The queue, topic or group does not exist.
        """
        return self._run(self._peek(name, limit, group, max_bytes), consistency)

    def replay(
        self,
        topic: str,
        start: Start = "earliest",
        stop: Stop | None = None,
        *,
        wait: Duration | None = 0,
        consistency: Consistency = "primary",
    ) -> Iterator[Message]:
        """Iterate over the messages of a topic without a consumer group.

        Nothing is leased or acked, and no group changes its position. Messages past their retention are skipped.

        Args:
            topic: The name of the topic.
            start: Where to start: `"earliest"`, `"latest"`, an offset (an `int`), or a time. Give seconds since 1970 as
                a `float`. `"latest"` is the end of the topic at this call, even if you iterate later.
            stop: The offset or time at which to stop, exclusive. By default, the replay stops where the topic ends when
                you start to iterate.
            wait: Keep waiting for new messages until none has arrived for this duration. `None` waits forever.
            consistency: With `"local"`, any node answers from its own copy. A local replay cannot use `wait`.

        Raises:
            NotFound: The topic does not exist.
            InvalidArgument: An argument is invalid.
        """
        return self._iterate_replay(self._replay(topic, start, stop, wait, consistency), consistency)

    def _iterate_replay(self, replay: Replay, consistency: Consistency) -> Iterator[Message]:
        self._run(replay.begin(), replay.start_consistency)
        while not replay.is_over:
            yield from self._run(replay.read_page(), consistency)

    def create_group(self, topic: str, group: str, start: Start = "earliest", *, exist_ok: bool = False) -> GroupInfo:
        """Create a consumer group of a topic, and return its description.

        Args:
            topic: The name of the topic.
            group: The name of the group.
            start: Where the group starts: `"earliest"` (all retained messages), `"latest"` (only future messages), an
                offset (an `int`), or a time. Give seconds since 1970 as a `float`.
            exist_ok: If true, an existing group keeps its position.

        Raises:
            AlreadyExists: The group exists, and `exist_ok` is false.
            NotFound: The topic does not exist.
            InvalidArgument: An argument is invalid.
        """
        return self._run(operations.create_group(topic, group, pack_start(start), exist_ok))

    def seek_group(self, topic: str, group: str, start: Start) -> GroupInfo:
        """Move a group to another position, to read messages again or to skip them, and return its description.

        The group then behaves like a new group. Its leases end, so consumers that ack get `LeaseLost`, and failures
        count from zero. Other groups are not affected.

        Args:
            topic: The name of the topic.
            group: The name of the group.
            start: `"earliest"`, `"latest"`, an offset (an `int`), or a time.

        Raises:
            NotFound: The topic or group does not exist.
            InvalidArgument: An argument is invalid.
        """
        return self._run(operations.seek_group(topic, group, pack_start(start)))

    def dead_letters(
        self,
        name: str,
        group: str | None = None,
        *,
        cause: str | None = None,
        after: int | None = None,
        limit: int = 100,
        max_bytes: int | None = None,
        consistency: Consistency = "primary",
    ) -> list[penstock.DeadLetter]:
        """Return the dead letters of a queue or topic with their bodies and errors, oldest first. They stay in place.

        Args:
            name: The name of the queue or topic.
            group: Return only the dead letters of this consumer group.
            cause: Return only the dead letters with this cause, as `count_dead_letters` names it.
            after: The `position` of the last dead letter that you already have.
            limit: The maximum number of dead letters.
            max_bytes: Stop fetching more dead letters once their bodies add up to this size.
            consistency: With `"local"`, any node answers from its own copy.

        Raises:
            NotFound: The queue, topic or group does not exist.
            InvalidArgument: An argument is invalid.
        """
        from .messages.dead_letters import list_letters  # imported here because few programs need it

        reader = self._new_closed_consumer(name, "")
        return self._run(list_letters(reader, group, cause, after, limit, max_bytes), consistency)

    def count_dead_letters(
        self, name: str, group: str | None = None, *, consistency: Consistency = "primary"
    ) -> dict[str, int]:
        """Return the number of dead letters for each cause, most frequent first. `DeadLetter` explains causes.

        Args:
            name: The name of the queue or topic.
            group: Count only the dead letters of this consumer group.
            consistency: With `"local"`, any node answers from its own copy.

        Raises:
            NotFound: The queue, topic or group does not exist.
        """
        from .messages.dead_letters import rank_causes  # imported here because few programs need it

        return self._run(rank_causes(name, group), consistency)

    def retry_group(
        self,
        topic: str,
        group: str,
        limit: int | None = None,
        *,
        offsets: Iterable[int] | None = None,
        once: str | None = None,
    ) -> int:
        """Deliver the dead letters of a group to that group again, and return their number.

        Their failures count from zero. A dead letter stays where it is if the topic has already deleted its message.

        Args:
            topic: The name of the topic.
            group: The name of the group.
            limit: The maximum number of dead letters, oldest first. `None` retries all of them.
            offsets: Retry only the messages that have these offsets in the topic, as in `DeadLetter.offset`. An offset
                that has no dead letter of this group is skipped.
            once: An idempotency key of up to 90 characters. If the same user repeats the call with this key within 24
                hours, nothing is done, and the first result is returned.

        Raises:
            NotFound: The topic or group does not exist.
            InvalidArgument: An argument is invalid.
        """
        return self._run(once_each(once, operations.retry_group(topic, group, limit, offsets)))

    def list_groups(self, topic: str, *, consistency: Consistency = "primary") -> list[GroupInfo]:
        """Return the groups of a topic with their counts and lag, sorted by name.

        With `consistency="local"`, any node answers from its own copy. Raises `NotFound` if the topic does not exist.
        """
        return self._run(operations.list_groups(topic), consistency)

    def describe_group(self, topic: str, group: str, *, consistency: Consistency = "primary") -> GroupInfo:
        """Return the counts and the lag of one group of a topic.

        With `consistency="local"`, any node answers from its own copy. Raises `NotFound` if the topic or group does not
        exist.
        """
        return self._run(operations.describe_group(topic, group), consistency)

    def delete_group(self, topic: str, group: str) -> None:
        """Delete a group of a topic, including its position. Raises `NotFound` if there is no such group."""
        return self._run(operations.command("group_delete", topic=topic, group=group))

    def status(self) -> dict[str, Any]:
        """Return the broker's status as `penstock status --json` prints it.

        The dictionary has the node, its role, endpoints, uptime, storage and counters.
        """
        return self._run(operations.ask("status"))

    def watch(self, patterns: str | Iterable[str] = "*", after: str | None = "now", about: str | None = None) -> Watch:
        """Return a `Watch`, which yields the broker's events as they happen.

        Args:
            patterns: One or several event types, optionally with wildcards, such as `"job.failed"` or `"queue.*"`.
                Types start with `queue`, `topic`, `group`, `job`, `message`, `schedule`, `session`, `node` or `member`.
            after: The cursor of the event after which to start. `"now"` yields only new events. `"earliest"` or `None`
                starts with the oldest event that the broker still has.
            about: Yield only events about this queue or topic, this job (`"render/42"`), or these jobs
                (`"render/0-99"`).

        Raises:
            InvalidArgument: A pattern matches no event type.
        """
        return self._run(self._watch(patterns, after, about))

    def pools(self) -> list[PoolInfo]:
        """Return the running pools on all hosts, for the queues that you may see.

        Pools report every 2 seconds, so a killed pool stays in the list for a few seconds.
        """
        return self._run(operations.list_pools())

    # -- the cluster -----------------------------------------------------------------------------------------------

    def cluster(self) -> types.ClusterInfo:
        """Return the nodes of a replicated broker as the primary sees them.

        A `read_only` client gets the view of the node that it is connected to.
        """
        return self._run(operations.cluster())

    def cluster_add(self, node: int, *, client: str, listen: str, publish: str, public_key: str | None = None) -> None:
        """Add a node to a replicated broker. The node gets a vote as soon as it has caught up with the log.

        Args:
            node: The id of the new node.
            client: The endpoint at which the node serves clients.
            listen: The endpoint at which the node receives messages from other nodes.
            publish: The endpoint on which the node sends log entries to other nodes.
            public_key: The node's public key, if the nodes use keys.

        Raises:
            AlreadyExists: The id is taken.
            NoQuorum: Too few nodes are running.
            InvalidArgument: An argument is invalid.
        """
        args: dict[str, Any] = {"node": node, "client": client, "listen": listen, "publish": publish}
        args |= {} if public_key is None else {"public_key": public_key}
        return self._run(operations.command("cluster_add", **args))

    def cluster_remove(self, node: int) -> None:
        """Remove a node permanently. Its id can never be used again.

        Raises `NotFound` if there is no such node, and `NoQuorum` if too few nodes are running.
        """
        return self._run(operations.command("cluster_remove", node=node))

    def cluster_transfer(self, to: int) -> int | None:
        """Make the node with the id `to` the primary.

        Returns:
            The id of the primary afterwards. This is another node if `to` did not take over within an election timeout,
            because it does not answer or lacks log entries.

        Raises:
            NotFound: There is no such node.
            InvalidArgument: The node cannot become the primary.
            NoQuorum: Too few nodes are running.
        """
        return self._run(operations.transfer(to))

    def snapshot_node(self) -> types.SnapshotInfo:
        """Make the connected node write its state to disk (a checkpoint), and delete the log entries before it.

        The call returns when the checkpoint is on disk. Nodes do this automatically; call it to free disk space at
        once, or to make a planned restart fast. It does not create a backup. Raises `PermissionDenied` if you lack the
        right.
        """
        return self._run(operations.snapshot())

    def crash_node(self) -> None:
        """Make the connected node exit immediately, as with `kill -9`, to rehearse a failure.

        Raises `PermissionDenied` if you lack the right.
        """
        return self._run(operations.crash())

    # -- messages --------------------------------------------------------------------------------------------------

    @explain_keywords
    def producer(
        self,
        queue: str,
        *,
        linger: Duration = 0,
        batch_max: int = BATCH_MAX,
        batch_bytes: int | str = BATCH_BYTES,
    ) -> Producer:
        """Return a `Producer`, which publishes messages to a queue or topic in batches.

        Args:
            queue: The name of the queue or topic.
            linger: How long a batch waits for more messages before it is sent. The default is 0. Even then, the next
                batch fills while the previous one is in flight.
            batch_max: The maximum number of messages in a batch.
            batch_bytes: The size at which a batch is full, in bytes or as a string such as `"1MiB"`.

        Raises:
            InvalidArgument: An argument is invalid, or the client is `read_only`.
        """
        return self._new_producer(queue, linger=linger, batch_max=batch_max, batch_bytes=batch_bytes)

    @explain_keywords
    def consumer(
        self,
        queue: str | Sequence[str],
        *,
        group: str = "",
        start: Start = "earliest",
        tasks: TaskNames = None,
        room: Room | None = None,
        lease: Duration = "30s",
        prefetch: int | None = None,
        renew: bool = True,
    ) -> Consumer:
        """Return a `Consumer`, which receives messages from a queue or from a group of a topic.

        Args:
            queue: The name of a queue or topic, or a list of queues in order of preference. The first queue that has
                messages delivers them.
            group: The consumer group, if `queue` is a topic. A missing group is created.
            start: Where a new group starts: `"earliest"`, `"latest"`, an offset (an `int`), or a time. It has no effect
                on an existing group.
            tasks: Receive only the jobs of these tasks, and leave other jobs in the queue. `None` in the list matches
                jobs that name no task. A dictionary gives a separate list for each queue.
            room: Receive only jobs whose needs fit into this `Room`.
            lease: How long a message is reserved for this consumer without a renewal.
            prefetch: How many messages to lease in advance. The default is as many as your code handles in 0.2 seconds,
                up to 2,000. With 0, the consumer leases only what you ask for. Prefetched messages that are stuck
                behind a slow message go back to the queue, so that consumers share slow work.
            renew: Whether the client renews the leases in the background.

        Raises:
            NotFound: The topic does not exist. For a missing queue, `receive` raises this error.
            InvalidArgument: An argument is invalid, or the client is `read_only`.
        """
        options = {"tasks": tasks, "room": room, "lease": lease, "prefetch": prefetch, "renew": renew}
        return self._run(self._open_consumer(queue, group, start, **options))

    def lease_messages(
        self,
        queue: str,
        limit: int = 1,
        *,
        group: str = "",
        tasks: Iterable[str | None] | None = None,
        wait: Duration = 0,
        lease: Duration = "30s",
    ) -> list[LeasedMessage]:
        """Lease messages that any process of the same user can settle later with `settle`.

        This suits stateless programs such as web servers. The lease is not renewed, and it outlives this client. When
        it expires, the messages are delivered again. If the lease held only one message, its expiry counts as a
        failure.

        Args:
            queue: The name of the queue or topic.
            limit: The maximum number of messages. The call returns as soon as at least one is available.
            group: The consumer group, if `queue` is a topic.
            tasks: Lease only the jobs of these tasks. `None` in the list matches jobs that name no task.
            wait: How long to wait for the first message.
            lease: How long the messages stay reserved.

        Returns:
            The messages, each with its `lease_token`. The list is empty if no message arrived within `wait`.

        Raises:
            NotFound: The queue, topic or group does not exist.
            InvalidArgument: An argument is invalid.
        """
        return self._run(lease_messages(queue, limit, group, tasks, wait, lease))

    def settle(
        self,
        *,
        ack: Iterable[str] = (),
        nack: Iterable[str] | Mapping[str, Any] = (),
        reject: Iterable[str] | Mapping[str, Any] = (),
        release: Iterable[str] = (),
        extend: Iterable[str] = (),
        complete: Mapping[str, Any] = NOTHING,
        delay: Duration | None = None,
        lease: Duration = "30s",
    ) -> dict[str, PenstockError]:
        """Settle messages from `lease_messages` by their lease tokens. Any process of the same user may do this.

        After `Timeout`, `NoQuorum`, `SessionExpired` or `Closed`, it is unknown which messages were settled. Repeat the
        call: tokens that were already settled are refused with `LeaseLost`.

        Args:
            ack: The tokens of messages that are done.
            nack: The tokens of messages that failed and should be retried, or a dictionary from tokens to errors. An
                error is an exception, a string or a dictionary.
            reject: The tokens of messages that should become dead letters, or a dictionary from tokens to errors.
            release: The tokens of messages to give back without counting a failure.
            extend: The tokens of messages whose lease should be extended. This affects all messages that were leased
                together.
            complete: A dictionary from the tokens of jobs to their results.
            delay: How long the nacked messages wait before they are retried.
            lease: How long from now the extended leases last.

        Returns:
            A dictionary from each refused token to its error, such as `LeaseLost`. All other messages are settled.

        Raises:
            InvalidArgument: An argument is invalid. No message is settled.
        """
        size_max = self.max_message
        return self._run(settle(size_max, ack, nack, reject, release, extend, complete, delay, lease))

    # -- tables ----------------------------------------------------------------------------------------------------

    def create_table(self, name: str, *, exist_ok: bool = False, **options: Unpack[TableOptions]) -> Table:
        """Create a table, and return it.

        Args:
            name: The name of the table. Queues, topics and tables share one namespace.
            exist_ok: If true, an existing table is left unchanged, and a warning is logged if its options differ.
            **options: The `TableOptions`, such as `max_rows` or `ttl`.

        Raises:
            AlreadyExists: The name is taken, and `exist_ok` is false.
            InvalidArgument: The name or an option is invalid.
        """
        check_names(options, BY_USER_NAME, Client.create_table)
        return self._run(create_table(self._connection, name, pack_options(options), exist_ok, self.TABLE))

    def table(self, name: str) -> Table:
        """Return the table with this name, without checking that it exists.

        Raises `InvalidArgument` if the name is invalid.
        """
        return Table(self._connection, name)

    def transaction(self, once: str | None = None) -> Transaction:
        """Return a `Transaction`, which changes rows, settles messages and sends messages atomically.

        Write `with client.transaction() as t:`. The transaction is committed at the end of the block. If the block
        raises an exception, nothing is sent.

        Args:
            once: An idempotency key of up to 100 characters. If any process of the same user repeats the transaction
                with this key within 24 hours, nothing is done, and `Transaction.repeated` is true.
        """
        return Transaction(self._connection, once)

    def transact(self, function: Callable[[Transaction], Any], once: str | None = None) -> Any:
        """Call `function(t)` in a transaction, and retry if another client changes the rows that it has read.

        Rows that the function reads with `t.get` must be unchanged when the transaction commits. Otherwise the function
        is called again, up to 10 times, so it should have no other side effects. If the function raises an exception,
        nothing is changed, and the exception propagates.

        Args:
            function: A function that takes the `Transaction`. With `AsyncClient`, it is a coroutine function.
            once: An idempotency key of up to 100 characters. If the same user has used it within 24 hours, nothing is
                changed. The function is not even called, unless the first call is still in progress.

        Returns:
            The function's return value, or `None` if `once` was already used. The broker does not store return values.

        Raises:
            Conflict: Every attempt conflicted, or a sum would leave its bounds. A sum is not retried.
        """
        if once is not None and self.answered(once) is not None:
            return None

        # Call the function with a new transaction until one commits. `_try_commit` raises after too many conflicts.
        is_done = False
        attempts = count(1)
        while not is_done:
            transaction = Transaction(self._connection, once)
            result = function(transaction)
            refuse_coroutine(result, "the function of transact", ASYNCIO_HINT)
            is_done = self._run(transaction._try_commit(next(attempts)))
        return None if transaction.repeated else result

    def fold(
        self,
        topic: str,
        group: str,
        function: Callable[[penstock.FoldTransaction, Message], object],
        *,
        start: Start = "earliest",
        wait: Duration | None = None,
        trim: bool = False,
    ) -> int:
        """Apply each message of a topic to tables exactly once, by calling `function(t, message)`.

        The changes for up to 100 messages are committed together with their acks, so each message counts once even if a
        process dies. Several processes can fold for one group. If the function raises an exception, or its change is
        refused, that message is retried later and eventually becomes a dead letter. The other messages continue.

        An error that affects all messages ends the call, and the unprocessed messages are given back.

        Args:
            topic: The name of the topic.
            group: The consumer group. A missing group is created.
            function: A function that takes a `FoldTransaction` and a message. It may be called again for the same
                message, so it should have no other side effects. With `AsyncClient`, it may be a coroutine function.
            start: Where a new group starts: `"earliest"`, `"latest"`, an offset, or a time.
            wait: Return once no message has arrived for this duration. `None` runs forever.
            trim: If true, delete the messages that all groups have acked. This needs the right to manage the topic.

        Returns:
            The number of messages that were applied.

        Raises:
            NotFound: The topic or a table does not exist.
            QueueFull: A table or queue has reached a limit.
        """
        from .tables.fold import Folding, FoldTransaction

        consumer = self._run(self._open_consumer(topic, group, start))
        folding = Folding(self._connection, consumer, FoldTransaction, wait, trim)

        try:
            while self._run(folding.receive()):
                for message in folding.messages():
                    try:
                        result = function(folding.transaction, message)
                    except BaseException as error:
                        folding.on_error(error)
                    else:
                        refuse_coroutine(result, "the function of fold", ASYNCIO_HINT)
                self._run(folding.commit())
            self._run(folding.trim())
        finally:
            self._run(folding.close())
        return folding.count

    def answered(self, once: str) -> dict[str, Any] | None:
        """Return the broker's reply to the request that had the idempotency key `once`.

        The result is `None` if no such request was carried out within the last 24 hours. The reply to a transaction has
        the keys `version`, `sums` and `offsets`.
        """
        return self._run(operations.fetch_stored_reply(once))

    def hold(self, lease: Duration = "5s") -> Hold:
        """Return a `Hold`, a lease that the client renews in the background until you release it.

        Rows and queues that you bind to the hold are deleted when it ends. Write `with client.hold() as hold:`.

        Args:
            lease: How long the hold lasts without a renewal, for example after this process dies.

        Raises:
            InvalidArgument: The duration is invalid.
        """
        return self._run(open_hold(self._connection, lease, self.HOLD))

    # -- jobs ------------------------------------------------------------------------------------------------------

    def submit(
        self,
        queue: str | TaskLike,
        args: Any = ...,
        *,
        task: str | None = None,
        once: str | None = None,
        **options: Unpack[JobOptions],
    ) -> Job:
        """Submit a job, and return it once it is stored durably.

        Args:
            queue: The name of the queue, or a task. With a task, this method behaves like `Task.submit`.
            args: The arguments of the job, usually a dictionary of keyword arguments for its task. Values may be
                numbers, strings, bytes, lists, tuples, sets, dictionaries, dates, times, NumPy arrays, SciPy sparse
                matrices, and pandas data frames and series.
            task: The name of the task, if the queue has several.
            once: An idempotency key. If the same user has submitted a job with this key within 24 hours, that job is
                returned, and nothing is submitted. The key is refused if that job has another task or queue, or if its
                queue was deleted.
            **options: The `JobOptions`, such as `priority`, `delay`, `id`, `after` or `cores`.

        Raises:
            NotFound: The queue does not exist, and you did not pass `create=True`.
            AlreadyExists: The `id` is taken. The error's `job` is the id of the existing job.
            QueueFull: The queue has reached a limit.
            TooLarge: The arguments exceed the broker's `max_value`.
            InvalidArgument: An option is invalid, or a value cannot be sent.
        """
        if args is not ...:  # Otherwise the keywords are probably the task's arguments, which has its own error.
            check_job_names(options, JOB, Client.submit)
        return self._run(self._submit(queue, args, task, options if once is None else {**options, "once": once}))

    def submit_many(
        self,
        queue: str | TaskLike,
        many_args: Iterable[Any],
        *,
        task: str | None = None,
        gather: Gather | None = None,
        **options: Unpack[ArrayOptions],
    ) -> JobArray:
        """Submit many jobs, and return them as a `JobArray`, in order, once all are stored durably.

        All arguments are checked before the first job is sent, and are sent as they were at the call. A generator may
        refill the same objects for each job. Copies beyond 32 MiB wait in a temporary file in `TMPDIR`, or in memory if
        that file cannot be written. The large arrays in a list need no copy if your program has only one thread.

        The jobs are sent in batches of at most 5,000 jobs or 4 MiB. The broker accepts or refuses each batch as a
        whole, so some jobs may already be stored when an error is raised. The error's `stored_ids` names those jobs in
        the form that `job_array` takes. In a queue with a size limit, they are the first jobs. Pass `once` to make it
        safe to repeat the call.

        Args:
            queue: The name of the queue, or a task.
            many_args: The arguments of each job, as for `submit`. A data frame of pandas or polars makes a job of each
                row, with an argument for each column in which the row has a value.
            task: The name of the task, if the queue has several.
            gather: A pair of a queue or task, and arguments. It describes one more job, `JobArray.gather`, which runs
                after all the jobs and is cancelled if one of them fails. An optional third item holds the `JobOptions`
                of that job. With `{"on_failure": "release"}`, it runs in any case and can read
                `current_job().parent_outcomes()`.
            **options: The `ArrayOptions`. Most apply to all jobs. `ids`, `delays`, `dues`, `afters`, `needs` and
                `labels` have one value for each job.

        Raises:
            NotFound: The queue does not exist, and you did not pass `create=True`.
            AlreadyExists: One of the `ids` is taken, which refuses its whole batch.
            QueueFull: The queue has reached a limit.
            TooLarge: The arguments of a job exceed the broker's `max_value`.
            InvalidArgument: An option is invalid, or a value cannot be sent.
        """
        check_job_names(options, ARRAY, Client.submit_many)
        return self._run(self._submit_many(queue, many_args, task, gather, options))

    def submit_command(
        self,
        command: Sequence[str | PathLike[str]],
        *,
        queue: str = COMMANDS_QUEUE,
        cwd: str | PathLike[str] | None = None,
        env: Mapping[str, str] | None = None,
        **options: Unpack[JobOptions],
    ) -> Job[CommandResult]:
        """Submit a job that runs a command, as in `client.submit_command(["./simulate", "--x", "3"])`.

        The job's result is a `CommandResult`. If the exit code is not 0, `Job.result` raises `CommandFailed`. A failed
        command is retried only if you pass `max_failures`. This method raises the same errors as `submit`.

        Args:
            command: The executable and its arguments. No shell is involved, unless you write `["sh", "-c", "..."]`.
            queue: The queue of a pool that was started with `--allow-commands`. The default queue is created if it is
                missing.
            cwd: The working directory, by default the current one. It must exist on the pool's host.
            env: Additional environment variables.
            **options: The `JobOptions`, such as `cores` or `time_limit`.
        """
        check_job_names(options, JOB, Client.submit_command)
        return self._run(self._submit_command(queue, command, cwd, env, options))

    def submit_commands(
        self,
        commands: Iterable[Sequence[str | PathLike[str]]],
        *,
        queue: str = COMMANDS_QUEUE,
        cwd: str | PathLike[str] | None = None,
        env: Mapping[str, str] | None = None,
        **options: Unpack[ArrayOptions],
    ) -> JobArray:
        """Submit a job for each of many commands, and return the jobs as a `JobArray`.

        The jobs behave as with `submit_command`, and errors are raised as by `submit_many`.

        Args:
            commands: The commands, each a list of the executable and its arguments.
            queue: The queue of a pool that was started with `--allow-commands`.
            cwd: The working directory, by default the current one. It must exist on the pool's host.
            env: Additional environment variables.
            **options: The `ArrayOptions`. For example, `needs=[{"cores": 4}, {"memory": "8GiB"}]` states what each
                command needs.
        """
        check_job_names(options, ARRAY, Client.submit_commands)
        return self._run(self._submit_commands(queue, commands, cwd, env, options))

    def call(
        self,
        queue: str | TaskLike,
        args: Any,
        *,
        task: str | None = None,
        timeout: Duration | None = None,
        keep: bool = False,
        **options: Unpack[JobOptions],
    ) -> Any:
        """Submit a job, wait for its result, delete the job, and return the result.

        A short job takes one round trip to the broker. A call survives a fail-over, and is never submitted twice. Apart
        from the errors below, it raises the same errors as `submit`.

        Args:
            queue: The name of the queue, or a task. A call never reuses a stored result.
            args: The arguments of the job, as for `submit`.
            task: The name of the task, if the queue has several.
            timeout: How long to wait. `None` waits forever. Unless you pass `ttl` or `keep`, the timeout is also the
                job's `ttl`, so the job cannot start after you have given up, even if the connection is lost.
            keep: If true, the job continues after a timeout, or after an async call is cancelled. Otherwise the job is
                cancelled.
            **options: The `JobOptions`, except `if_exists` and `once`.

        Raises:
            JobFailed: The job is dead, and stays in the list of dead jobs. The error has the traceback and the rank.
            JobCancelled: The job was cancelled, or it expired.
            Timeout: The job did not finish in time.
        """
        check_job_names(options, CALL, Client.call)
        return self._run(self._call(queue, args, task, timeout, keep, options))

    def job(self, job_id: str) -> Job:
        """Return the job with this id, such as `"forecast/42"`, without checking that it exists.

        Any process can wait for a job in this way. The id means the queue that has this name when you first use the
        handle. Raises `InvalidArgument` if the id is malformed.
        """
        return self._one_job(*parse_id(job_id))

    def job_array(self, array_id: str) -> JobArray:
        """Return the job array with this id, such as `"forecast/0-499"`, without checking that the jobs exist.

        Raises `InvalidArgument` if the id is malformed.
        """
        return self._array(*parse_array_id(array_id))

    def search_jobs(
        self,
        queue: str,
        *,
        newest: bool = True,
        limit: int = 50,
        after: int | None = None,
        arguments: bool = False,
        consistency: Consistency = "primary",
        **wanted: Unpack[types.JobFilter],
    ) -> types.JobPage:
        """Return one page of a queue's jobs, with their times, submitters, errors and progress.

        One request examines a limited number of jobs. A page can therefore be short, or even empty, although more jobs
        match. Continue until `JobPage.next` is `None`.

        Args:
            queue: The name of the queue.
            newest: Whether to start with the newest job rather than the oldest.
            limit: The maximum number of jobs on the page, at most 1,000.
            after: The `next` attribute of the previous page.
            arguments: Whether to include the arguments of each job, up to the queue's `max_kept_arguments`.
            consistency: With `"local"`, any node answers from its own copy.
            **wanted: A `JobFilter`: `status`, `task`, `submitter`, `since`, `until`, `text` and `tenant`.

        Raises:
            NotFound: The queue does not exist.
            InvalidArgument: An argument is invalid.
        """
        return self._run(operations.search_jobs(queue, newest, limit, after, arguments, wanted), consistency)

    def jobs(
        self,
        queue: str,
        status: str | None = None,
        limit: int | None = None,
        after: int | None = None,
        *,
        consistency: Consistency = "primary",
        **wanted: Unpack[types.JobTraits],
    ) -> JobArray:
        """Return all matching jobs of a queue as a `JobArray`, so that you can retry, cancel or wait for them.

        This can take many requests. Without a filter, the array has every job that the broker still knows. The first
        1,000 jobs already have their `info`.

        Args:
            queue: The name of the queue.
            status: A job status, `"unfinished"`, `"ended"` or `"retried"`.
            limit: The maximum number of jobs. If you pass only `after`, the limit is 100.
            after: Return only jobs after this offset.
            consistency: With `"local"`, any node answers from its own copy.
            **wanted: The other keys of `JobFilter`: `task`, `submitter`, `since`, `until`, `text` and `tenant`.

        Raises:
            NotFound: The queue does not exist.
            InvalidArgument: An argument is invalid.
        """
        return self._run(self._jobs(queue, limit, after, {"status": status, **wanted}), consistency)

    def count_jobs(self, queue: str, *, consistency: Consistency = "primary") -> dict[str, int]:
        """Return the number of a queue's jobs in each status, such as `{"queued": 484, "done": 4100}`.

        Finished jobs count as long as their outcome is kept. Dead jobs that were retried count as `"retried"`. With
        `consistency="local"`, any node answers from its own copy. Raises `NotFound` if the queue does not exist, and
        `InvalidArgument` if the name is not a queue.
        """
        return self._run(operations.count_jobs(queue), consistency)

    def demand(self, *queues: str, consistency: Consistency = "primary") -> list[types.KindDemand]:
        """Return how many jobs of these queues are ready or leased, grouped by task and by resource needs.

        The request is cheap even with a million jobs, so an autoscaler can repeat it every few seconds.

        Args:
            *queues: The names of the queues.
            consistency: With `"local"`, any node answers from its own copy.

        Raises:
            NotFound: A queue does not exist.
            InvalidArgument: An argument is invalid.
        """
        return self._run(operations.demand(queues), consistency)

    def retry_dead(
        self,
        queue: str,
        limit: int | None = None,
        *,
        fresh: bool = False,
        keep_steps: bool = False,
        once: str | None = None,
    ) -> JobArray:
        """Submit the dead jobs of a queue again, and return the new jobs.

        Args:
            queue: The name of the queue.
            limit: The maximum number of jobs, oldest first. `None` retries all of them.
            fresh: If true, the new jobs do not inherit the saved steps and values of the dead jobs.
            keep_steps: If true, they inherit them even if the result of a parent has changed.
            once: An idempotency key of up to 90 characters. If the same user repeats the call with this key within 24
                hours, nothing is submitted, and the first result is returned.

        Raises:
            InvalidArgument: The saved steps of a job may come from another input, as `Job.retry` explains. The jobs are
                checked and retried 2,000 at a time, so earlier parts stay retried.
            NotFound: The queue does not exist.
            QueueFull: The queue has reached a limit.
        """
        return self._run(self._retry_dead(queue, limit, fresh, keep_steps, once))

    def as_completed(self, jobs: Iterable[Job], timeout: Duration | None = None) -> Completed:
        """Return an iterator that yields each job as soon as it has finished.

        You can add jobs while you iterate: keep the iterator, and call its `add` method.

        Args:
            jobs: A `JobArray` or any iterable of jobs, which may be in different queues.
            timeout: How long to wait for all jobs together. `None` waits forever.

        Raises:
            Timeout: Some jobs did not finish in time.
            NotFound: A job never existed.
        """
        if isinstance(jobs, JobArray):
            self._run(jobs._check_exist())
        return Completed(self._connection, jobs, timeout)

    def map(
        self,
        function: Callable[..., Any],
        *iterables: Iterable[Any],
        queue: str = FUNCTIONS_QUEUE,
        timeout: Duration | None = None,
        pickled: bool = False,
        **options: Unpack[ArrayOptions],
    ) -> Iterator[Any]:
        """Run a function or task in pools for each item of the iterables, and yield the results in order.

        All jobs are submitted at once; `AsyncClient` submits them when the loop starts. Your own modules are sent with
        the calls. If a call fails, or you stop iterating, the unfinished calls are cancelled.

        Args:
            function: A task, or a function from a module that the pool allows with `--allow`.
            *iterables: The positional arguments of the calls, as for the built-in `map`.
            queue: The queue of the pool that runs the function. A task uses its own queue.
            timeout: How long to wait for all calls together. `None` waits forever.
            pickled: Send the function and its arguments as pickles, which needs a pool with `--allow '*'`.
            **options: The `ArrayOptions`. A function that raises is retried only if you pass `max_failures`.

        Raises:
            JobFailed: A call raised an exception of any type, or crashed.
            Timeout: The calls did not finish in time.
            NotFound: The queue does not exist.
            InvalidArgument: The function or an argument cannot be sent.
        """
        check_job_names(options, ARRAY, Client.map)
        return self._iterate_map_results(self._run(self._map(function, iterables, queue, pickled, options)), timeout)

    def _iterate_map_results(self, jobs: JobArray, timeout: Duration | None) -> Iterator[Any]:
        """Yield the results of `jobs` in order, for `map`. Cancel the unfinished jobs if the loop ends early."""
        reading = jobs._in_order(timeout)
        try:
            while not reading.over:
                for outcome in jobs._run(reading.more()):
                    yield outcome.result()
        finally:
            if not reading.all_ended:
                with suppress(PenstockError):  # the client may already be closed, so cancelling the jobs can fail
                    jobs.cancel()

    def drain(self, queue: str, timeout: Duration | None = None) -> list[JobOutcome]:
        """Wait until all jobs of a queue have finished. A pool or consumer must be working on the queue.

        Args:
            queue: The name of the queue.
            timeout: How long to wait. `None` waits forever.

        Returns:
            Every outcome that the broker still keeps, including failures, sorted by offset.

        Raises:
            Timeout: Some jobs did not finish in time.
            NotFound: The queue does not exist.
        """
        return self._run(drain(queue, timeout))

    # -- the user --------------------------------------------------------------------------------------------------

    def whoami(self) -> types.Identity:
        """Return the user as whom this client is connected, with that user's roles and rights."""
        return self._run(operations.whoami())

    def audit(
        self,
        *,
        user: str | None = None,
        ops: Iterable[str] | None = None,
        since: Moment | None = None,
        limit: int | None = None,
        key: str | None = None,
    ) -> Iterator[types.AuditRecord]:
        """Iterate over the audit log, oldest record first. Only admins may read it.

        The log records changes to users, queues and nodes, and refused requests.

        Args:
            user: Yield only the records of this user.
            ops: Yield only these operations, such as `["create", "delete"]`.
            since: Yield only records from this time on.
            limit: Yield only this many of the newest records.
            key: Yield only what was done with this token name or key fingerprint.

        Raises:
            PermissionDenied: You are not an admin.
            InvalidArgument: An argument is invalid.
        """
        from .audit import AuditReading

        return self._iterate_audit(AuditReading(user, ops, since, limit, key))

    def _iterate_audit(self, reading: AuditReading) -> Iterator[types.AuditRecord]:
        while not reading.over:
            yield from self._run(reading.more())

    def verify_audit(self, expected: Iterable[str] = ()) -> types.Report:
        """Check that no record of the audit log was changed, removed or reordered. Only admins may do this.

        Args:
            expected: Hashes that the broker has printed in its own log. The audit log must contain records with these
                hashes.

        Returns:
            A report with the range of records, the hash of the newest record, and the problems found.
        """
        from .audit import verify

        return self._run(verify(expected))

    def logout(self) -> None:
        """Close the client, and revoke the login key that `connect(user=, password=)` or `penstock login` created.

        Producers and consumers are flushed first. Raises `InvalidArgument` if the client uses a token or has no key.
        """
        return self._run(self._log_out())

    # -- the end ---------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Flush and close all producers and consumers, release the client's leases, and disconnect.

        If something fails, the first error is raised after everything is closed. A second call does nothing.
        """
        return self._run(self._close())
