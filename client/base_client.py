"""The code that `Client` and `AsyncClient` share.

It keeps track of the open producers and consumers, and implements the methods that need several requests.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar, Unpack

from ..peers import values
from ..peers.errors import InvalidArgument, PenstockError
from ..peers.headers import COMMAND
from ..peers.queue_options import pack_options
from ..peers.transport.curve import raw
from ..peers.units import Duration
from .code.program import BundledTask, Program, Wishes, delay_of
from .connection import operations
from .connection.base_connection import BaseConnection, Consistency
from .connection.steps import Steps
from .jobs.call import call
from .jobs.commands import COMMANDS_QUEUE, command_job
from .jobs.functions import TaskLike, function_job
from .jobs.job import BaseJob
from .jobs.job_array import BaseJobArray
from .jobs.schedules import BaseSchedules
from .jobs.submit import (
    SEVERAL_STEPS,
    Gather,
    PackedJobs,
    TaskName,
    submit_many,
    submit_one,
    unpacker_of,
    with_queue,
    with_starting_pool,
)
from .messages.base_consumer import BaseConsumer
from .messages.delivery import Delivery
from .messages.events import BaseWatch, EventStream
from .messages.message import BaseMessage
from .messages.producer import BaseProducer
from .messages.replay import Replay, Start, Stop, pack_start
from .session.request import Request
from .types.checks import is_frame, several
from .types.headers import with_headers
from .types.info import Staleness
from .types.job_ids import Span
from .types.message_options import JobOptions
from .users import BaseUsers

if TYPE_CHECKING:
    from .reuse.stored import StoredResults
    from .types.job_search import JobFilter

T = TypeVar("T")
P = TypeVar("P", bound=BaseProducer[Any])
C = TypeVar("C", bound=BaseConsumer[Any, Any])
M = TypeVar("M", bound=BaseMessage)
J = TypeVar("J", bound=BaseJob)
A = TypeVar("A", bound=BaseJobArray[Any])
S = TypeVar("S", bound=BaseSchedules[Any])
W = TypeVar("W", bound=BaseWatch)
U = TypeVar("U", bound=BaseUsers)


class BaseClient(Generic[P, C, M, J, A, S, W, U]):
    """The base class of `Client` and `AsyncClient`.

    Each subclass sets the class attributes to its own synchronous or asynchronous producer class, job class, and so on.
    """

    PRODUCER: type[P]
    CONSUMER: type[C]
    JOB: type[J]
    ARRAY: type[A]
    SCHEDULES: type[S]
    WATCH: type[W]
    USERS: type[U]

    def __init__(self, connection: BaseConnection) -> None:
        self._connection: Any = connection
        self._schedules = self.SCHEDULES(connection)
        self._users = self.USERS(connection)
        self._members: list[P | C] = []
        self._submitters: dict[str, P] = {}
        self._programs: dict[tuple[str, bool], Program] = {}  # keyed by (queue, is_isolated)
        self._stored: dict[str, StoredResults] = {}  # by queue
        self._compared: set[tuple[str, str]] = set()  # the (queue, rate) pairs that `_compare_rate` has checked
        self._lock = threading.Lock()

    @property
    def schedules(self) -> S:
        """The broker's schedules, which create jobs by a cron expression or at an interval."""
        return self._schedules

    @property
    def users(self) -> U:
        """The broker's users, roles, tokens and connected clients."""
        return self._users

    @property
    def staleness(self) -> Staleness | None:
        """How old the data of the latest read with `consistency="local"` was, or `None` before the first local read."""
        staleness: Staleness | None = self._connection.last_staleness
        return staleness

    @property
    def max_message(self) -> int:
        """The maximum size in bytes of a batch of messages, a job's arguments, or a result. The default is 64 MiB."""
        size: int = self._connection.session.max_message
        return size

    def _name(self) -> str:
        return "the client"

    # -- producers and consumers -----------------------------------------------------------------------------------

    def _writes(self, what: str) -> None:
        self._connection.check()
        if self._connection.session.read_only:
            raise InvalidArgument(f"this client is read-only, so it cannot open {what}", "connect without read_only")

    def _join(self, member: P | C) -> None:
        with self._lock:
            self._members = [each for each in self._members if not each.closed]
            self._members.append(member)

    def _new_producer(self, queue: str, **options: Any) -> P:
        self._writes("a producer")
        producer = self.PRODUCER(self._connection, queue, **options)
        self._join(producer)
        return producer

    def _submitter(self, queue: str) -> P:
        self._connection.check()
        producer = self._submitters.get(queue)
        if producer is None:
            # Two threads may each create a producer here. That is harmless, because `close` closes both.
            producer = self._submitters[queue] = self._new_producer(queue)
        return producer

    def _open_consumer(self, queue: str | Sequence[str], group: str, start: Start, **options: Any) -> Steps[C]:
        self._writes("a consumer")
        for name in ([queue] if isinstance(queue, str) else queue) if group else ():
            yield from operations.create_group(name, group, pack_start(start), exist_ok=True)
        consumer = self.CONSUMER(self._connection, queue, group=group, **options)
        self._join(consumer)
        return consumer

    def _watch(self, patterns: str | Iterable[str], after: str | None, about: str | None) -> Steps[W]:
        self._writes("a watch")
        stream = EventStream(patterns, after, about)
        yield from stream.begin()
        return self.WATCH(self._connection, stream)

    def _close(self) -> Steps[None]:
        first: PenstockError | None = None
        try:
            for member in self._members:
                try:
                    yield from member._close()
                except PenstockError as error:
                    first = first or error
            yield from self._connection.bye()
        finally:
            self._connection.end()  # disconnect even after a KeyboardInterrupt
        self._members.clear()
        if first is not None:
            raise first

    def _log_out(self) -> Steps[None]:
        credentials = self._connection.credentials
        if credentials is None or not credentials.token.is_login:
            raise InvalidArgument(
                "this client has not logged in", "close it; to revoke a token, use users.revoke_token"
            )
        for member in self._members:
            yield from member._close()
        # Revoking the login key also ends the session and releases its leases.
        yield from operations.command("key_remove", public=raw(credentials.keys.public))
        self._connection.end()
        self._members.clear()

    # -- reading ---------------------------------------------------------------------------------------------------

    def _peek(self, name: str, limit: int, group: str, max_bytes: int | None) -> Steps[list[M]]:
        reader, found = self._reader(name, group), []
        args: dict[str, Any] = {"name": name, "group": group, "limit": limit}
        more = True
        while more:
            answer = yield Request("peek", args)
            found += Delivery(reader, answer.body, answer.data).messages if answer.data else []
            # A reply that hits the size limit sets "more". Older brokers never set it.
            more = bool(answer.body.get("more"))
            if max_bytes is not None and sum(len(message.body) for message in found) >= max_bytes:
                break
            args = {**args, "limit": limit - len(found), "skip": len(found)}
        return found

    def _replay(
        self, topic: str, start: Start, stop: Stop | None, wait: Duration | None, consistency: Consistency
    ) -> Replay:
        replay = Replay(self._reader(topic, ""), start, stop, wait)
        if replay.waits and self._connection.reader(consistency).session.read_only:
            raise InvalidArgument("a local replay does not wait", 'leave `wait` out, or consistency="local"')
        return replay

    def _reader(self, name: str, group: str) -> C:
        """Return an already closed consumer for `peek` and `replay`.

        Their messages need a consumer, but cannot be acked.
        """
        reader = self.CONSUMER(self._connection, name, group=group)
        reader.retire()
        return reader

    # -- jobs ------------------------------------------------------------------------------------------------------

    def _one_job(self, queue: str, offset: int) -> J:
        return self.JOB(self._connection, queue, offset)

    def _array(self, queue: str, spans: Iterable[Span], cursor: int = 0) -> A:
        return self.ARRAY(self._connection, queue, spans, cursor)

    def _jobs(self, queue: str, limit: int | None, after: int | None, wanted: JobFilter) -> Steps[A]:
        if limit is None and after is None:
            spans, infos = yield from operations.find_all_jobs(queue, wanted)
        else:
            spans, infos = yield from operations.find_next_jobs(queue, 100 if limit is None else limit, after, wanted)
        jobs = self._array(queue, spans)
        jobs._infos = {info.offset: info for info in infos}
        return jobs

    def _retry_dead(self, queue: str, limit: int | None, fresh: bool) -> Steps[A]:
        return self._array(queue, (yield from operations.retry_dead(queue, limit, fresh)))

    def _submit(
        self, queue: str, args: Any, *, task: str | None = None, once: str | None = None, **options: Unpack[JobOptions]
    ) -> Steps[J]:
        given: dict[str, Any] = dict(options)
        if (id := given.pop("id", None)) is not None:
            given["ids"] = [id]
        is_special = isinstance(task, BundledTask) or (isinstance(task, TaskName) and task.reuse is not None)
        if is_special or once is not None or self._connection.tracing is not None or SEVERAL_STEPS & given.keys():
            job: J = (yield from self._submit_all(queue, [args], task, {**given, "once": once}, is_single=True))[0]
            return job
        create = given.pop("create", False)
        steps = partial(submit_one, self._submitter(queue), values.pack(args), task, given)
        job = self.JOB(self._connection, queue, *(yield from self._into_queue(queue, create, steps, task)))
        job._unpack = unpacker_of(task)
        return job

    def _into_queue(self, queue: str, create: Any, steps: Callable[[], Steps[T]], task: str | None) -> Steps[T]:
        """Run `steps()`, which submits jobs. If the queue is missing, create it or wait for a starting pool."""
        if create is False:
            steps = partial(with_starting_pool, self._connection, steps)
        submitted = yield from with_queue(queue, create, steps, task)
        if create and isinstance(task, TaskName) and isinstance(create, Mapping) and create.get("rate") is not None:
            yield from self._compare_rate(queue, create["rate"])
        return submitted

    def _call(
        self,
        queue: str,
        args: Any,
        task: str | None,
        timeout: Duration | None,
        keep: bool,
        options: Mapping[str, Any],
    ) -> Steps[Any]:
        given = dict(options)
        create = given.pop("create", False)
        if isinstance(task, BundledTask):
            given = yield from self._with_bundle(queue, task, given)
        steps = partial(call, self._connection, queue, args, task, timeout, keep, given)
        if create is False:
            steps = partial(with_starting_pool, self._connection, steps, timeout)
        return (yield from with_queue(queue, create, steps, task))

    def _program(self, queue: str, is_isolated: bool) -> Program:
        key = queue, is_isolated
        if key not in self._programs:
            self._programs[key] = Program(self._connection, queue, Wishes(is_isolated))
        return self._programs[key]

    def _with_bundle(self, queue: str, task: BundledTask, options: Mapping[str, Any]) -> Steps[dict[str, Any]]:
        """Upload the code of a task with `bundle=True`, and return the options with headers that refer to the code."""
        return with_headers(options, (yield from self._program(queue, True).for_task(task, delay_of(options))))

    def _submit_command(self, queue: str, command: Any, cwd: Any, env: Any, options: JobOptions) -> Steps[J]:
        call = command_job(command, cwd, env, final="max_failures" not in options)
        # Create a missing queue only if it has the default name, because any other name may be a typo.
        given: JobOptions = {"create": queue == COMMANDS_QUEUE, **options}
        return self._submit(queue, call, task=COMMAND, **given)

    def _submit_commands(self, queue: str, commands: Any, cwd: Any, env: Any, options: Mapping[str, Any]) -> Steps[A]:
        final = "max_failures" not in options
        each = several(commands, "commands", 'commands, each a list such as [["./simulate", "--x", "3"]]')
        calls = [command_job(command, cwd, env, final) for command in each]
        return self._submit_all(queue, calls, COMMAND, {"create": queue == COMMANDS_QUEUE, **options})

    def _submit_many(
        self,
        queue: str,
        many_args: Iterable[Any],
        task: str | None,
        gather: Gather | None,
        options: Mapping[str, Any],
    ) -> Steps[A]:
        if gather is not None and not isinstance(gather[0], str):
            gather[0].options()._prepare((), gather[1])  # check the gather job's arguments before any job is sent
        if is_frame(many_args):
            from .jobs.frames import rows_of

            many_args = rows_of(many_args, options.get("labels"))
        jobs = yield from self._submit_all(queue, many_args, task, options)
        if gather is not None:
            target, args, *more = gather
            last: dict[str, Any] = {"after": jobs, **(more[0] if more else {})}
            if (once := options.get("once")) is not None:
                last["once"] = f"{once}/gather"
            jobs.gather = yield from (
                self._submit(target, args, **last)
                if isinstance(target, str)
                else target.options(**last).submit(_Submitting(self), **args)
            )
        return jobs

    def _map(
        self,
        function: Callable[..., Any],
        iterables: Sequence[Iterable[Any]],
        queue: str,
        pickled: bool,
        options: Mapping[str, Any],
    ) -> Steps[A]:
        calls = zip(*iterables, strict=False)
        if isinstance(function, TaskLike):
            named = [function.by_name(each, {}) for each in calls]
            jobs: A = yield from function.options(**options).submit_many(_Submitting(self), named)
            return jobs
        packed = [function_job(function, each, {}, pickled, "max_failures" not in options) for each in calls]
        task = packed[0][0] if packed else None
        if packed:
            header = yield from self._program(queue, False).for_map(function, pickled, delay_of(options))
            options = with_headers(options, header)
        return (yield from self._submit_all(queue, [call for _, call in packed], task, options))

    def _submit_all(
        self,
        queue: str,
        many_args: Iterable[Any],
        task: str | None,
        options: Mapping[str, Any],
        is_single: bool = False,
    ) -> Steps[A]:
        packed = [values.pack(args) for args in several(many_args, "many_args", "values, one for each job")]
        return (yield from self._submit_packed(queue, packed, task, options, is_single))

    def _submit_packed(
        self, queue: str, packed: PackedJobs, task: str | None, options: Mapping[str, Any], is_single: bool = False
    ) -> Steps[A]:
        given = dict(options)
        create = given.pop("create", False)
        if isinstance(task, BundledTask):
            given = yield from self._with_bundle(queue, task, given)
        steps = partial(submit_many, self._submitter(queue), packed, task, given, is_single)
        if isinstance(task, TaskName) and task.reuse is not None:
            from .reuse.tasks import submit_reusing  # imported here because few programs need it

            stored = self._stored_results(queue)
            steps = partial(submit_reusing, stored, self._submitter(queue), packed, task, given, is_single)
        jobs = self._array(queue, *(yield from self._into_queue(queue, create, steps, task)))
        jobs._unpack = unpacker_of(task)
        return jobs

    def _stored_results(self, queue: str) -> StoredResults:
        from .reuse.stored import StoredResults

        return self._stored.get(queue) or self._stored.setdefault(queue, StoredResults(self._connection, queue))

    def _compare_rate(self, queue: str, rate: str) -> Steps[None]:
        """Warn once if the queue's rate limit differs from `rate`, the limit that the submitted task declares."""
        if (queue, rate) not in self._compared:
            self._compared.add((queue, rate))
            # The jobs are already stored, so this check must not fail the submit. A user who may only push jobs is not
            # allowed to describe the queue.
            with suppress(PenstockError):
                operations.warn_of_other_options((yield from operations.describe(queue)), pack_options({"rate": rate}))


class _Submitting:
    """A stand-in for the client, passed to a task's `submit` and `submit_many`.

    Its methods do not block. They return generators of requests ("steps") for the caller to run.
    """

    def __init__(self, client: BaseClient[Any, Any, Any, Any, Any, Any, Any, Any]) -> None:
        self.submit = client._submit
        self._submit_many = client._submit_many

    def submit_many(
        self, queue: str, many_args: Iterable[Any], *, task: str | None, gather: Gather | None, **options: Any
    ) -> Steps[Any]:
        return self._submit_many(queue, many_args, task, gather, options)
