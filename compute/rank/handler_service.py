"""Runs one handler as an ordinary service. `Consumer.run` decides about acks, retries and order."""

import inspect
import logging
import threading
import time
import traceback
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, wait
from contextlib import AsyncExitStack, ExitStack
from contextvars import copy_context
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any, Final

from ...client import Client, connect, connect_async
from ...client.messages.blame import may_be_fault_of_message
from ...client.messages.handlers import HandlerLabel, Handling
from ...common.errors import LeaseLost, NotFound, PenstockError, PermissionDenied
from ...protocol.access import PUSH
from ..protocol.handler_slots import HandlerSlots
from ..tasks.handler import Handler, InputRejected
from ..tasks.hooks import Hooks, around_messages
from .handler_calls import SlotGuard
from .handler_reporter import HandlerReporter
from .unfit_events import UnfitEvents

if TYPE_CHECKING:
    import asyncio

    from ...client import AsyncConsumer, AsyncMessage, Consumer, Message

log = logging.getLogger("penstock")

POLL_INTERVAL_S: Final = 0.5  # The interval between checks for a missing queue or topic.
OPTIONS_INTERVAL_S: Final = 10.0  # The interval between checks for a change of the source's `max_failures`.


class _Stopped(BaseException):
    """Ends a service that has no consumer yet. It may be waiting for its broker."""


class HandlerService:
    """Runs a handler until `stop` or `interrupt` is called. Call both from signal handlers."""

    def __init__(
        self,
        handler: Handler[..., Any],
        reporter: HandlerReporter,
        slots: HandlerSlots,
        endpoints: tuple[str, ...],
        lease: str,
    ) -> None:
        self._handler = handler
        self._reporter = reporter
        self._guards = [SlotGuard(handler, slots.get_slot(index)) for index in range(handler.concurrency)]
        self._label = HandlerLabel(handler.title)
        self._unfit_events = UnfitEvents(handler)
        self._endpoints = endpoints
        self._lease = lease
        self._is_traced = False
        self._is_stopped = False  # Whether `stop` has been called.
        self._is_interrupted = False  # Whether `interrupt` has been called.
        self._is_waiting = False  # True while `run` waits for the broker or a queue. `stop` then raises `_Stopped`.
        self._stop_consumer: Callable[[], object] | None = None  # This is set once the consumer exists.
        self._task: asyncio.Task[Any] | None = None  # The asyncio task that runs an async handler.

    def run(self, hooks: Hooks, is_traced: bool) -> None:
        """Wait for the handler's queues, and handle messages. Raises KeyboardInterrupt after `interrupt`."""
        try:
            self._run(hooks, is_traced)
        except LeaseLost as error:
            # Closing a consumer reports its earlier losses. Those messages have been delivered again, or soon will be.
            if not self._is_stopped:
                raise
            log.warning("the handler %s had lost a lease before it stopped: %s", self._handler.name, error)

    def _run(self, hooks: Hooks, is_traced: bool) -> None:
        self._is_traced = is_traced
        name = f"handler {self._handler.name}"
        # `retry_for=None` makes the client wait for the broker without a time limit.
        options: dict[str, Any] = {"retry_for": None, "name": name, "tracing": is_traced}
        with ExitStack() as stack:
            try:
                self._is_waiting = True
                if self._is_stopped:
                    return
                client = stack.enter_context(connect(self._endpoints, **options))
                self._wait_until_usable(client)
                self._label.max_failures = client.describe(self._handler.source).max_failures
                self._is_waiting = False  # From here on, `stop` must not raise.
            except _Stopped:
                return
            finally:
                self._is_waiting = False

            has_ended = threading.Event()
            stack.callback(has_ended.set)
            threading.Thread(target=self._follow_options, args=(client, has_ended), daemon=True).start()
            if self._handler.is_async:
                self._run_event_loop(hooks, options)  # An async handler opens its own asynchronous connection.
            else:
                hooks.context.run(self._consume, client)

    def _follow_options(self, client: Client, has_ended: threading.Event) -> None:
        """Keep the label up to date, so that logging a failure never waits for the broker. Also time sample calls."""
        while not has_ended.wait(OPTIONS_INTERVAL_S):
            for guard in self._guards:
                guard.is_timed = True
            try:
                self._label.max_failures = client.describe(self._handler.source).max_failures
            except PenstockError as error:  # The consumer reports a broker or a source that is gone.
                log.debug("the options of %s cannot be read: %s", self._handler.source, error)

    def _run_event_loop(self, hooks: Hooks, options: dict[str, Any]) -> None:
        import asyncio  # Plain handlers start faster without it.

        loop = hooks.runner.get_loop()
        self._task = task = loop.create_task(self._consume_async(options), context=hooks.context)
        while not task.done():
            # If a task that the handler has started raises one of these, asyncio also stops the event loop. The call
            # that awaits that task gets the exception once the loop goes on.
            try:
                loop.run_until_complete(asyncio.wait([task]))
            except SystemExit, KeyboardInterrupt:
                if self._is_interrupted:
                    raise
        if task.cancelled():
            raise KeyboardInterrupt
        task.result()

    def stop(self) -> None:
        """Take no more messages, and let the current ones finish."""
        self._is_stopped = True
        if self._stop_consumer is not None:
            self._stop_consumer()
        elif self._is_waiting:
            self._is_waiting = False
            raise _Stopped

    def interrupt(self, frame: FrameType | None) -> None:
        """End the current calls. Only those that are overdue fail their messages. `frame` is the running frame."""
        self._is_interrupted = True
        for guard in self._guards:
            guard.is_interrupted = True
            guard.has_expired = guard.is_overdue
        if self._stop_consumer is not None:  # A call may catch the interruption.
            self._stop_consumer()
        if self._task is None:  # No async handler is running.
            raise KeyboardInterrupt

        import asyncio

        # An exception in the code of the event loop could break the loop, which must still return the messages.
        self._task.get_loop().call_soon_threadsafe(self._task.cancel)
        # If the handler's function is on the current stack, it is blocking the loop, and would not see the
        # cancellation.
        code = getattr(inspect.unwrap(self._handler.function), "__code__", None)
        blocks_loop = any(caller.f_code is code for caller, _ in traceback.walk_stack(frame))
        if blocks_loop:
            # If the blocking call is known, the others are late only because of it.
            blocking_task = asyncio.current_task(self._task.get_loop())
            if any(guard.runner is blocking_task for guard in self._guards):
                for guard in self._guards:
                    guard.has_expired &= guard.runner is blocking_task
            raise asyncio.CancelledError

    def _wait_until_usable(self, client: Client) -> None:
        """Wait until the source and `send_to` are usable, because every message would fail without them."""
        logged_problem = ""
        while problem := self._find_obstacle(client):
            if problem != logged_problem:
                logged_problem = problem
                log.warning("the handler %s is waiting: %s", self._handler.name, problem)
                self._reporter.set_phase("waiting", problem)
            time.sleep(POLL_INTERVAL_S)
        if logged_problem:
            log.info("the handler %s is no longer waiting", self._handler.name)

    def _find_obstacle(self, client: Client) -> str:
        """Return a sentence about a queue or topic that the handler cannot use yet, or ""."""
        for name in filter(None, (self._handler.source, self._handler.send_to)):
            try:
                client.describe(name)
            except NotFound:
                commands = f"`penstock queue create {name}` or `penstock topic create {name}`"
                return f"{name} does not exist: start its reader, or run {commands}"
            except PermissionDenied as error:
                return str(error)

        send_to = self._handler.send_to
        if send_to and not (identity := client.whoami())._has_any_right([PUSH], send_to):
            remedy = f"an admin can give the pool's user the grant push:{send_to}"
            return f"the pool may not push to {send_to}: {identity._explain_denial(PUSH, send_to, remedy)}"
        return ""

    def _begin(self, stop_consumer: Callable[[], object]) -> None:
        self._stop_consumer = stop_consumer
        if self._is_stopped:
            stop_consumer()
        self._reporter.set_phase("running")

    def _consume(self, client: Client) -> None:
        """Handle messages until the consumer is stopped, in as many threads as the handler's concurrency asks for."""
        handler = self._handler
        with ExitStack() as stack:
            consumer = stack.enter_context(client.consumer(handler.source, group=handler.group, lease=self._lease))
            self._unfit_events.announce(consumer)
            producer = stack.enter_context(client.producer(handler.send_to)) if handler.send_to else None

            def run_loop(guard: SlotGuard) -> None:
                guard.runner = threading.get_ident()
                consumer.run(self._observe(handler.bind(producer, guard), consumer))

            self._begin(consumer.stop)
            if handler.concurrency == 1:  # Objects such as an SQLite connection work only in the importing thread.
                run_loop(self._guards[0])
                return

            loops = [_start_thread(partial(run_loop, guard)) for guard in self._guards]
            try:
                wait(loops, return_when="FIRST_COMPLETED")
                consumer.stop()  # If one loop has failed, the others finish their messages first.
                wait(loops)
            except KeyboardInterrupt:
                self._fail_expired_calls(consumer)
                raise
            for loop in loops:
                loop.result()  # This raises the loop's exception, if there is one.

    def _fail_expired_calls(self, consumer: Consumer) -> None:
        """Fail the messages of the threads that have exceeded the time limit. These threads end with the process."""
        for guard in self._guards:
            if guard.has_expired and (message := guard.message) is not None:
                self._reporter.failed += 1
                handling = Handling(consumer, self._label.attach(lambda message: None), is_async=False)
                handling.on_error(message, guard.abandon())

    async def _consume_async(self, options: dict[str, Any]) -> None:
        """Connect with these options, and handle messages in concurrent loops until the consumer is stopped.

        If a loop fails, its exception is raised once all loops have finished.
        """
        import asyncio

        handler = self._handler
        async with AsyncExitStack() as stack:
            enter = stack.enter_async_context
            client = await enter(connect_async(self._endpoints, **options))
            consumer = await enter(client.consumer(handler.source, group=handler.group, lease=self._lease))
            self._unfit_events.announce(consumer)
            producer = await enter(client.producer(handler.send_to)) if handler.send_to else None

            event_loop = asyncio.get_running_loop()
            self._begin(partial(event_loop.call_soon_threadsafe, consumer.stop))
            stack.callback(setattr, self, "_stop_consumer", None)  # The event loop is closed later.

            async def run_loop(guard: SlotGuard) -> None:
                guard.runner = asyncio.current_task()
                try:
                    await consumer.run(self._observe_async(handler.abind(producer, guard), consumer))
                finally:
                    consumer.stop()  # If one loop has failed, the others finish their messages first.

            outcomes = await asyncio.gather(*map(run_loop, self._guards), return_exceptions=True)
            for outcome in outcomes:
                if outcome is not None:
                    raise outcome

    def _observe(self, handle: Callable[[Message], object], consumer: Consumer) -> Callable[[Message], object]:
        """Wrap `handle`, so that its calls are counted, and its outputs continue the trace of their input."""
        for open_scope in around_messages:  # These are the context managers that surround each message.
            handle = partial(_call_in_scope, open_scope, handle)
        reporter = self._reporter
        is_traced = self._is_traced

        def call(message: Message) -> object:
            """Handle a message within its trace, and count it as done or failed."""
            try:
                if is_traced:
                    with message.traced():
                        value = handle(message)
                else:
                    value = handle(message)
            except InputRejected:  # The message is settled, and the next one need not wait.
                reporter.failed += 1
                return None
            except Exception as error:
                if consumer._connection.run(self._unfit_events.hand_on(consumer, message, error)):
                    return None
                self._count_error(error, consumer)
                raise
            if value is None:  # Any other value is one that `Consumer.run` refuses.
                reporter.done += 1
            return value

        return self._label.attach(call)

    def _observe_async(
        self, handle: Callable[[AsyncMessage], Awaitable[object]], consumer: AsyncConsumer
    ) -> Callable[[AsyncMessage], Awaitable[object]]:
        """Wrap an async `handle`, so that its calls are counted, and its outputs continue the trace of their input."""
        for open_scope in around_messages:  # These are the context managers that surround each message.
            handle = partial(_await_in_scope, open_scope, handle)
        reporter = self._reporter
        is_traced = self._is_traced

        async def call(message: AsyncMessage) -> object:
            """Handle a message within its trace, and count it as done or failed."""
            try:
                if is_traced:
                    with message.traced():
                        value = await handle(message)
                else:
                    value = await handle(message)
            except InputRejected:  # The message is settled, and the next one need not wait.
                reporter.failed += 1
                return None
            except Exception as error:
                if await consumer._connection.run(self._unfit_events.hand_on(consumer, message, error)):
                    return None
                self._count_error(error, consumer)
                raise
            if value is None:  # Any other value is one that the consumer's `run` refuses.
                reporter.done += 1
            return value

        return self._label.attach(call)

    def _count_error(self, error: Exception, consumer: Consumer | AsyncConsumer) -> None:
        if may_be_fault_of_message(error, consumer._sources):
            self._reporter.failed += 1


def _call_in_scope(open_scope: Callable[[], Any], handle: Callable[[Message], object], message: Message) -> object:
    with open_scope():
        return handle(message)


async def _await_in_scope(
    open_scope: Callable[[], Any], handle: Callable[[AsyncMessage], Awaitable[object]], message: AsyncMessage
) -> object:
    async with open_scope():
        return await handle(message)


def _start_thread(function: Callable[[], None]) -> Future[None]:
    """Call a function in a thread that does not keep the process alive, and return a future for its end."""
    outcome = Future[None]()

    def call() -> None:
        try:
            function()
        except BaseException as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(None)

    threading.Thread(target=copy_context().run, args=(call,), daemon=True).start()
    return outcome
