"""The asyncio client, which has the methods of `Client` as coroutines."""

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import suppress
from inspect import isawaitable
from itertools import count
from typing import Any, Unpack

import penstock

from ..common.errors import PenstockError
from ..common.units import Duration, Moment
from . import types
from .audit import AuditReading
from .base_client import BaseClient
from .client import Client
from .connection.async_methods import AsyncClosing, AsyncMethods, copy_docstring, make_async, make_opening
from .connection.base_connection import Consistency
from .connection.steps import Steps
from .jobs.async_jobs import AsyncCompleted, AsyncJob, AsyncJobArray, AsyncSchedules
from .jobs.commands import CommandResult
from .jobs.functions import FUNCTIONS_QUEUE
from .jobs.spec import check_job_names
from .jobs.support import ARRAY
from .messages.async_messages import AsyncConsumer, AsyncMessage, AsyncProducer, AsyncWatch
from .messages.replay import Replay, Start, Stop
from .overview import AsyncOverview
from .tables.async_tables import AsyncFoldTransaction, AsyncTable, AsyncTransaction
from .tables.fold import Folding
from .tables.holds import AsyncHold
from .types.job_ids import parse_array_id, parse_id
from .types.message_options import ArrayOptions
from .users import AsyncUsers


class AsyncClient(
    AsyncMethods,
    BaseClient[
        AsyncProducer, AsyncConsumer, AsyncMessage, AsyncJob, AsyncJobArray, AsyncSchedules, AsyncWatch, AsyncUsers
    ],
    AsyncClosing,
):
    """A connection to a broker for asyncio or uvloop. Create one with `connect_async`.

    The methods have the same names and arguments as the methods of `Client`. Await every method that sends a request,
    use `async with` instead of `with`, and use `async for` instead of `for`. `producer`, `consumer`, `watch` and `hold`
    work with either `async with` or `await`, and start only then. `job`, `job_array`, `table` and `transaction` send no
    request and are not awaited.

    Any number of asyncio tasks can share the client, as long as they run in the event loop in which it connected. The
    client starts no thread: the event loop renews leases and reconnects. Code that blocks the loop therefore delays the
    renewal of leases. After a lost connection, the client repeats the unanswered requests, and nothing is done twice.

    You can cancel anything that you await, and the client keeps working:

    - A cancelled change, such as `submit`, may still take effect.
    - A cancelled `receive` loses no message.
    - A cancelled `call` cancels its job unless you passed `keep`. A cancelled `job.result()` does not.
    - A cancelled `close` disconnects at once. Other consumers get the leased messages within 3 seconds.

    Use the client in an `async with` statement, or await `close`.
    """

    PRODUCER = AsyncProducer
    CONSUMER = AsyncConsumer
    JOB = AsyncJob
    ARRAY = AsyncJobArray
    SCHEDULES = AsyncSchedules
    WATCH = AsyncWatch
    USERS = AsyncUsers
    TABLE = AsyncTable
    HOLD = AsyncHold
    OVERVIEW = AsyncOverview

    # -- queues and topics -----------------------------------------------------------------------------------------

    create_queue = make_async(Client.create_queue)
    create_topic = make_async(Client.create_topic)
    configure = make_async(Client.configure)
    list_queues = make_async(Client.list_queues)
    list_topics = make_async(Client.list_topics)
    list_tables = make_async(Client.list_tables)
    overview = make_async(Client.overview, AsyncOverview)
    describe = make_async(Client.describe)
    delete = make_async(Client.delete)
    purge = make_async(Client.purge)
    trim = make_async(Client.trim)
    move = make_async(Client.move)
    pause = make_async(Client.pause)
    resume = make_async(Client.resume)
    peek = make_async(Client.peek, list[AsyncMessage])

    @copy_docstring(Client.replay)
    def replay(
        self,
        topic: str,
        start: Start = "earliest",
        stop: Stop | None = None,
        *,
        wait: Duration | None = 0,
        consistency: Consistency = "primary",
    ) -> AsyncIterator[AsyncMessage]:
        return self._iterate_replay(self._replay(topic, start, stop, wait, consistency), consistency)

    async def _iterate_replay(self, replay: Replay, consistency: Consistency) -> AsyncIterator[AsyncMessage]:
        await self._run(replay.begin(), replay.start_consistency)
        while not replay.is_over:
            for message in await self._run(replay.read_page(), consistency):
                yield message

    create_group = make_async(Client.create_group)
    seek_group = make_async(Client.seek_group)
    dead_letters = make_async(Client.dead_letters)
    count_dead_letters = make_async(Client.count_dead_letters)
    retry_group = make_async(Client.retry_group)
    list_groups = make_async(Client.list_groups)
    describe_group = make_async(Client.describe_group)
    delete_group = make_async(Client.delete_group)
    status = make_async(Client.status)
    watch = make_opening(Client.watch, AsyncWatch)
    pools = make_async(Client.pools)

    # -- the cluster -----------------------------------------------------------------------------------------------

    cluster = make_async(Client.cluster)
    cluster_add = make_async(Client.cluster_add)
    cluster_remove = make_async(Client.cluster_remove)
    cluster_transfer = make_async(Client.cluster_transfer)
    snapshot_node = make_async(Client.snapshot_node)
    crash_node = make_async(Client.crash_node)

    # -- tables ----------------------------------------------------------------------------------------------------

    create_table = make_async(Client.create_table, AsyncTable)
    answered = make_async(Client.answered)

    @copy_docstring(Client.fold)
    async def fold(
        self,
        topic: str,
        group: str,
        function: Callable[[penstock.AsyncFoldTransaction, AsyncMessage], object],
        *,
        start: Start = "earliest",
        wait: Duration | None = None,
        trim: bool = False,
    ) -> int:
        # Call `function` for each message of a batch, with one transaction for the whole batch. Then commit that
        # transaction together with the acks of the messages. Return the number of messages that were applied.
        # The group's consumer receives the batches. `Folding` keeps the current batch and its transaction.
        consumer = await self._run(self._open_consumer(topic, group, start))
        folding = Folding(self._connection, consumer, AsyncFoldTransaction, wait, trim)
        try:
            while await self._run(folding.receive()):
                for message in folding.messages():
                    try:
                        result = function(folding.transaction, message)
                        if isawaitable(result):
                            await result
                    except BaseException as error:
                        # This fails only this message, or raises an error that would affect all messages.
                        folding.on_error(error)
                await self._run(folding.commit())
            await self._run(folding.trim())
        finally:
            await self._run(folding.close())
        return folding.count

    hold = make_opening(Client.hold, AsyncHold)

    @copy_docstring(Client.table)
    def table(self, name: str) -> AsyncTable:
        return AsyncTable(self._connection, name)

    @copy_docstring(Client.transaction)
    def transaction(self, once: str | None = None) -> AsyncTransaction:
        return AsyncTransaction(self._connection, once)

    @copy_docstring(Client.transact)
    async def transact(self, function: Callable[[AsyncTransaction], Any], once: str | None = None) -> Any:
        # If the idempotency key `once` has already been used, there is nothing to do.
        if once is not None and await self.answered(once) is not None:
            return None

        # Call the function with a new transaction until one commits. `_try_commit` raises after too many conflicts.
        is_done = False
        attempts = count(1)
        while not is_done:
            transaction = AsyncTransaction(self._connection, once)
            result = await function(transaction)
            is_done = await self._run(transaction._try_commit(next(attempts)))
        return None if transaction.repeated else result  # `repeated` means that another call has used `once` meanwhile.

    # -- messages and jobs -----------------------------------------------------------------------------------------

    producer = make_opening(Client.producer, AsyncProducer)
    consumer = make_opening(Client.consumer, AsyncConsumer)
    lease_messages = make_async(Client.lease_messages)
    settle = make_async(Client.settle)
    submit = make_async(Client.submit, AsyncJob)
    submit_many = make_async(Client.submit_many, AsyncJobArray)
    submit_command = make_async(Client.submit_command, AsyncJob[CommandResult])
    submit_commands = make_async(Client.submit_commands, AsyncJobArray)
    call = make_async(Client.call)
    search_jobs = make_async(Client.search_jobs)
    jobs = make_async(Client.jobs, AsyncJobArray)
    count_jobs = make_async(Client.count_jobs)
    demand = make_async(Client.demand)
    retry_dead = make_async(Client.retry_dead, AsyncJobArray)
    drain = make_async(Client.drain)
    whoami = make_async(Client.whoami)
    verify_audit = make_async(Client.verify_audit)
    logout = make_async(Client.logout)
    close = make_async(Client.close)

    @copy_docstring(Client.audit)
    def audit(
        self,
        *,
        user: str | None = None,
        ops: Iterable[str] | None = None,
        since: Moment | None = None,
        limit: int | None = None,
        key: str | None = None,
    ) -> AsyncIterator[types.AuditRecord]:
        return self._iterate_audit(AuditReading(user, ops, since, limit, key))

    async def _iterate_audit(self, reading: AuditReading) -> AsyncIterator[types.AuditRecord]:
        while not reading.over:
            for record in await self._run(reading.more()):
                yield record

    @copy_docstring(Client.job)
    def job(self, job_id: str) -> AsyncJob:
        return self._one_job(*parse_id(job_id))

    @copy_docstring(Client.job_array)
    def job_array(self, array_id: str) -> AsyncJobArray:
        return self._array(*parse_array_id(array_id))

    @copy_docstring(Client.as_completed)
    def as_completed(self, jobs: Iterable[AsyncJob], timeout: Duration | None = None) -> AsyncCompleted:
        check = jobs._check_exist() if isinstance(jobs, AsyncJobArray) else None
        return AsyncCompleted(self._connection, jobs, timeout, check)

    @copy_docstring(Client.map)
    def map(
        self,
        function: Callable[..., Any],
        *iterables: Iterable[Any],
        queue: str = FUNCTIONS_QUEUE,
        timeout: Duration | None = None,
        pickled: bool = False,
        **options: Unpack[ArrayOptions],
    ) -> AsyncIterator[Any]:
        check_job_names(options, ARRAY, Client.map)
        return self._iterate_map_results(self._map(function, iterables, queue, pickled, options), timeout)

    async def _iterate_map_results(
        self, submit_steps: Steps[AsyncJobArray], timeout: Duration | None
    ) -> AsyncIterator[Any]:
        """Submit the jobs of `map`, and yield their results in order. Cancel unfinished jobs if the loop ends early."""
        jobs = await self._run(submit_steps)
        reading = jobs._in_order(timeout)
        try:
            while not reading.over:
                for outcome in await jobs._run(reading.more()):
                    yield outcome.result()
        finally:
            if not reading.all_ended:
                with suppress(PenstockError):  # the client may already be closed, so cancelling the jobs can fail
                    await jobs.cancel()
