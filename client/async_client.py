"""The asyncio client, which has the methods of `Client` as coroutines."""

from __future__ import annotations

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
from .connection.async_methods import AsyncClosing, AsyncMethods, awaited, like, opened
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

    create_queue = awaited(Client.create_queue)
    create_topic = awaited(Client.create_topic)
    configure = awaited(Client.configure)
    list_queues = awaited(Client.list_queues)
    list_topics = awaited(Client.list_topics)
    list_tables = awaited(Client.list_tables)
    overview = awaited(Client.overview, AsyncOverview)
    describe = awaited(Client.describe)
    delete = awaited(Client.delete)
    purge = awaited(Client.purge)
    trim = awaited(Client.trim)
    move = awaited(Client.move)
    pause = awaited(Client.pause)
    resume = awaited(Client.resume)
    peek = awaited(Client.peek, list[AsyncMessage])

    @like(Client.replay)
    def replay(
        self,
        topic: str,
        start: Start = "earliest",
        stop: Stop | None = None,
        *,
        wait: Duration | None = 0,
        consistency: Consistency = "primary",
    ) -> AsyncIterator[AsyncMessage]:
        return self._replayed(self._replay(topic, start, stop, wait, consistency), consistency)

    async def _replayed(self, replay: Replay, consistency: Consistency) -> AsyncIterator[AsyncMessage]:
        await self._run(replay.begin(), replay.start_consistency)
        while not replay.over:
            for message in await self._run(replay.more(), consistency):
                yield message

    create_group = awaited(Client.create_group)
    seek_group = awaited(Client.seek_group)
    retry_group = awaited(Client.retry_group)
    list_groups = awaited(Client.list_groups)
    describe_group = awaited(Client.describe_group)
    delete_group = awaited(Client.delete_group)
    status = awaited(Client.status)
    watch = opened(Client.watch, AsyncWatch)
    pools = awaited(Client.pools)

    # -- the cluster -----------------------------------------------------------------------------------------------

    cluster = awaited(Client.cluster)
    cluster_add = awaited(Client.cluster_add)
    cluster_remove = awaited(Client.cluster_remove)
    cluster_transfer = awaited(Client.cluster_transfer)
    snapshot_node = awaited(Client.snapshot_node)
    crash_node = awaited(Client.crash_node)

    # -- tables ----------------------------------------------------------------------------------------------------

    create_table = awaited(Client.create_table, AsyncTable)
    answered = awaited(Client.answered)

    @like(Client.fold)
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
                        folding.failed(error)
                await self._run(folding.commit())
            await self._run(folding.trim())
        finally:
            await self._run(folding.close())
        return folding.count

    hold = opened(Client.hold, AsyncHold)

    @like(Client.table)
    def table(self, name: str) -> AsyncTable:
        return AsyncTable(self._connection, name)

    @like(Client.transaction)
    def transaction(self, once: str | None = None) -> AsyncTransaction:
        return AsyncTransaction(self._connection, once)

    @like(Client.transact)
    async def transact(self, function: Callable[[AsyncTransaction], Any], once: str | None = None) -> Any:
        if once is not None and await self.answered(once) is not None:
            return None

        is_done = False
        attempts = count(1)
        while not is_done:
            transaction = AsyncTransaction(self._connection, once)
            result = await function(transaction)
            is_done = await self._run(transaction._try_commit(next(attempts)))
        return None if transaction.repeated else result

    # -- messages and jobs -----------------------------------------------------------------------------------------

    producer = opened(Client.producer, AsyncProducer)
    consumer = opened(Client.consumer, AsyncConsumer)
    lease_messages = awaited(Client.lease_messages)
    settle = awaited(Client.settle)
    submit = awaited(Client.submit, AsyncJob)
    submit_many = awaited(Client.submit_many, AsyncJobArray)
    submit_command = awaited(Client.submit_command, AsyncJob[CommandResult])
    submit_commands = awaited(Client.submit_commands, AsyncJobArray)
    call = awaited(Client.call)
    search_jobs = awaited(Client.search_jobs)
    jobs = awaited(Client.jobs, AsyncJobArray)
    count_jobs = awaited(Client.count_jobs)
    demand = awaited(Client.demand)
    retry_dead = awaited(Client.retry_dead, AsyncJobArray)
    drain = awaited(Client.drain)
    whoami = awaited(Client.whoami)
    verify_audit = awaited(Client.verify_audit)
    logout = awaited(Client.logout)
    close = awaited(Client.close)

    @like(Client.audit)
    def audit(
        self,
        *,
        user: str | None = None,
        ops: Iterable[str] | None = None,
        since: Moment | None = None,
        limit: int | None = None,
        key: str | None = None,
    ) -> AsyncIterator[types.AuditRecord]:
        return self._audited(AuditReading(user, ops, since, limit, key))

    async def _audited(self, reading: AuditReading) -> AsyncIterator[types.AuditRecord]:
        while not reading.over:
            for record in await self._run(reading.more()):
                yield record

    @like(Client.job)
    def job(self, job_id: str) -> AsyncJob:
        return self._one_job(*parse_id(job_id))

    @like(Client.job_array)
    def job_array(self, array_id: str) -> AsyncJobArray:
        return self._array(*parse_array_id(array_id))

    @like(Client.as_completed)
    def as_completed(self, jobs: Iterable[AsyncJob], timeout: Duration | None = None) -> AsyncCompleted:
        check = jobs._check_exist() if isinstance(jobs, AsyncJobArray) else None
        return AsyncCompleted(self._connection, jobs, timeout, check)

    @like(Client.map)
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
        return self._mapped(self._map(function, iterables, queue, pickled, options), timeout)

    async def _mapped(self, submit_steps: Steps[AsyncJobArray], timeout: Duration | None) -> AsyncIterator[Any]:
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
