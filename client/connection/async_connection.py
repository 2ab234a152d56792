"""A connection for an event loop, which needs no threads and no asyncio tasks of its own.

ZeroMQ is used only in `_turn`. The event loop calls it soon after a request is added, when one of the socket's file
descriptors is readable, and when a timer is due. These descriptors are edge-triggered, so each turn must drain the
socket before the loop polls again. Requests that are made in the same iteration of the loop are sent together.
"""

import asyncio
import logging
import warnings
import weakref
from collections.abc import Callable, Mapping, Sequence
from sys import audit
from typing import Any

from ...common.errors import Closed, InvalidArgument, PenstockError
from ...common.sockets.shared_context import ContextShare
from ...protocol.reuse import REQUEST_EVENT
from ..session.merging import Submission
from ..session.request import OneWayRequest, Request
from ..session.session import READY
from .base_connection import BaseConnection
from .credentials import Credentials
from .socket import NodeSocket
from .steps import AllOf, Step, Steps, Wait, raise_in

log = logging.getLogger("penstock")


STARVED_MS = 5  # After this time without a turn, sending and receiving let the event loop run.
EARLY_JOBS = 24  # This many jobs are sent at once, so that the broker stores them while other tasks prepare theirs.


class AsyncConnection(BaseConnection):
    """A connection that any number of asyncio tasks can share, in the event loop that created it."""

    def __init__(
        self,
        endpoints: Sequence[str],
        hello: Mapping[str, Any],
        retry_for_ms: int,
        credentials: Credentials | None = None,
    ) -> None:
        super().__init__(endpoints, hello, retry_for_ms, credentials)
        self._loop = asyncio.get_running_loop()
        self._waiters: dict[asyncio.Future[None], Callable[[], object]] = {}  # the condition that each future waits for
        self._polled: list[NodeSocket] = []  # the socket that the loop is polling, if any
        self._scheduled_turn: asyncio.Handle | None = None  # the scheduled call of `_turn`
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ms = 0  # when `_timer` fires
        self._last_turn_ms = 0  # when the last turn began, or a task yielded for the next one
        self._io_loop.before_close = self._unwatch_socket
        # Without this, garbage-collecting an unclosed client would hang on the ZeroMQ context's open sockets.
        weakref.finalize(self, _release, self._io_loop.context_share, self._polled).atexit = False
        self._turn_soon()

    # -- for producers, consumers and the client ----------------------------------------------------------------------

    def ask(self, request: Request) -> None:
        """Pass a request to the session, and schedule the turn that sends it and the timers that watch it."""
        session = self.session
        is_first = not session.outstanding
        now_ms = self.now_ms()
        session.ask(request, now_ms)
        # `hurry` makes the timers run no later than the given time.
        if request.deadline_ms is not None:
            self.hurry(request.deadline_ms)
        # the first outstanding request starts the check for an unresponsive node
        if is_first and session.state is READY:
            self.hurry(now_ms + session.check_ms)
        if not self._io_loop.is_running:  # A turn that is in progress sends the request itself.
            self._turn_soon()

    def listen(self) -> None:
        """Do nothing, because the event loop receives replies."""

    def end_wait(self, request: Request) -> None:
        self._call_threadsafe(lambda: self._end_wait(request))

    def hurry(self, at_ms: int) -> None:
        if at_ms < self._io_loop.tick_ms:
            self._io_loop.tick_ms = at_ms
            if not self._io_loop.is_running and self.dead is None:
                self._set_timer()

    def notify(self) -> None:
        self._call_threadsafe(self._wake)

    def identify_task(self) -> int:
        return id(asyncio.current_task(self._loop))  # Looking up the running loop would cost a system call.

    def request_turn(self) -> bool:
        """Schedule a turn if one is overdue, and return whether the caller should let the event loop run.

        This does not reset the time, so that gathered callers all yield and keep their order.
        """
        if self.now_ms() - self._last_turn_ms < STARVED_MS or asyncio.get_running_loop() is not self._loop:
            return False
        self._turn_soon()
        return True

    def record_yield(self) -> None:
        """Count a scheduled turn as done because the caller is about to yield. Other tasks then need not yield."""
        if self._scheduled_turn is not None:
            self._last_turn_ms = self.now_ms()

    def check_loop(self) -> None:
        if asyncio.get_running_loop() is not self._loop:
            raise InvalidArgument("this client belongs to another event loop", "connect in the loop that uses it")

    def check(self) -> None:
        super().check()
        if self._loop.is_closed():
            raise InvalidArgument("the event loop of this client has ended", "connect in the loop that uses it")

    async def run[T](self, steps: Steps[T]) -> T:
        """Run a generator of requests and waits, and return its result.

        Each step that the generator yields is carried out, and its result or error is passed back into the generator.
        If the asyncio task is cancelled, CancelledError is raised inside the generator.
        """
        self.check_loop()
        audit(REQUEST_EVENT)
        try:
            step = next(steps)
            while True:
                try:
                    # A `Submission` is the request for a single job. It skips `_run_step`, which would abandon the
                    # request after a cancellation. That is safe, because a cancelled task leaves its job alone.
                    if type(step) is Submission:
                        await self._submit(step)
                        step_result: object = self._check_reply(step)
                    else:
                        step_result = await self._run_step(step)
                except GeneratorExit:  # the event loop has shut down, so nothing can be awaited
                    steps.close()
                    raise
                except BaseException as error:
                    step = raise_in(steps, error)
                else:
                    step = steps.send(step_result)
        except StopIteration as stop:
            result: T = stop.value
            return result

    async def close(self) -> None:
        """End the session if the client is connected, and fail unanswered requests with Closed."""
        try:
            await self.run(self.bye())
        finally:
            self.end()

    def end(self) -> None:
        if self.dead is None:
            if self._local is not None:
                self._local.end()
            self._end(Closed("the client is closed", "connect again"))

    # -- steps -----------------------------------------------------------------------------------------------------

    async def _run_step(self, step: Step) -> object:
        """Carry out one step of a generator. Return the step, which now has its replies, or the outcome of a `Wait`."""
        match step:
            case Wait():
                return await self._wait(step.ready, step.timeout_s)
            case AllOf():
                await self._request_all(step.requests)
            case OneWayRequest():
                self.tell(step)
            case Request():
                await self._request_all([step])
        return step

    def _submit(self, job: Submission) -> asyncio.Future[None]:
        """Queue the submission of one job, and return a future that is done when the job has been answered."""
        if self.dead is not None:
            raise self.dead

        future = self._loop.create_future()
        job.then = lambda _: _set_done(future)  # This is called with the answered request.
        self.limit(job)  # Give the request a deadline.
        self.ask(job)

        # The session holds back the jobs for a queue, to send them as one batch. Send a batch early once it is large.
        held_batch = self.session.held.get(job.args["queue"])
        if held_batch is not None and len(held_batch.members) == EARLY_JOBS:
            self.session.send_held(job.asked_ms)
            self._io_loop.send(job.asked_ms)
        return future

    async def _wait(self, ready: Callable[[], object], timeout_s: float | None) -> bool:
        """Wait until `ready()` is true, and return True. Return False if the timeout passes first."""
        end_s = None if timeout_s is None else self._loop.time() + timeout_s
        while not ready():
            self.check()  # This raises Closed if the connection has ended.
            if end_s is not None and self._loop.time() >= end_s:
                return False

            # `_wake` resolves the future when the condition is true or the connection ends, and the timer at the
            # timeout.
            future = self._loop.create_future()
            timer = None if end_s is None else self._loop.call_at(end_s, _set_done, future)
            self._waiters[future] = ready
            try:
                await future
            finally:
                self._waiters.pop(future, None)
                if timer is not None:
                    timer.cancel()
        return True

    async def _request_all(self, requests: Sequence[Request]) -> None:
        """Send all requests at once and wait for all answers. Raises the first error."""
        self.check()
        future = self._loop.create_future()
        unanswered_count = len(requests)

        def on_answer(_: Request) -> None:
            nonlocal unanswered_count
            unanswered_count -= 1
            if not unanswered_count:
                _set_done(future)

        for request in requests:
            request.then = on_answer
            self.limit(request)  # Give the request a deadline.
            self.ask(request)

        try:
            if unanswered_count:
                await future
        except BaseException:
            # The asyncio task has been cancelled, so nobody will use the answers.
            self._abandon(requests)
            raise

        for request in requests:
            self._check_reply(request)

    def _abandon(self, requests: Sequence[Request]) -> None:
        """Abandon a cancelled asyncio task's requests: end their long polls, and undo their effects if possible."""
        for request in requests:
            request.then = self._undo_orphan
            if request.done:
                self._undo_orphan(request)
            elif request.wait_ms and self.dead is None:
                self._end_wait(request)

    def _undo_orphan(self, request: Request) -> None:
        if request.orphaned is not None and request.error is None:
            for undo_request in request.orphaned(request):
                self.ask(undo_request)

    def _end_wait(self, request: Request) -> None:
        self.session.end_wait(request, self.now_ms())
        if not self._io_loop.is_running:
            self._turn_soon()

    def _call_threadsafe(self, callback: Callable[[], None]) -> None:
        """Schedule a function in the event loop. This is safe from other threads and from signal handlers."""
        if self.dead is None:
            self._loop.call_soon_threadsafe(callback)

    # -- turns -----------------------------------------------------------------------------------------------------

    def _turn_soon(self) -> None:
        if self._scheduled_turn is None and self.dead is None:
            self._scheduled_turn = self._loop.call_soon(self._turn)

    def _turn(self, socket: NodeSocket | None = None) -> None:
        """Read connection events, send, receive, run timers, and wake the tasks whose condition is now true.

        `socket` is given if the event loop has found connection events on it.
        """
        if self._scheduled_turn is not None:
            self._scheduled_turn.cancel()
            self._scheduled_turn = None
        if self.dead is not None:
            return

        try:
            now_ms = self._last_turn_ms = self.now_ms()
            if socket is not None:
                self._io_loop.read_events(socket, now_ms)
            has_changed = self._io_loop.turn(now_ms)
            # The turn may have opened a new socket, or changed when the next timer is due.
            self._watch_socket()
            self._set_timer()
            if has_changed:
                self._wake()
        except BaseException as error:
            # Nothing would receive replies or renew leases any more, so make every call fail rather than hang.
            log.exception("the client failed")
            self._end(Closed(f"the client failed: {error!r}", "this is a bug in Penstock"))
            if not isinstance(error, Exception):
                raise

    def _wake(self) -> None:
        for future, ready in list(self._waiters.items()):
            if self.dead is not None or ready():
                self._waiters.pop(future, None)
                _set_done(future)

    def _set_timer(self) -> None:
        """Schedule `_turn` for when the next timer is due.

        If `_turn` runs too early, it just schedules itself again.
        """
        at_ms = self._io_loop.tick_ms
        if self._timer is not None:
            # Keep a timer that fires early enough.
            if self._timer_ms <= at_ms:
                return
            self._timer.cancel()
        self._timer_ms = at_ms
        self._timer = self._loop.call_later(max(1, at_ms - self.now_ms()) / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._turn()

    def _watch_socket(self) -> None:
        """Register the current socket's file descriptors with the event loop."""
        socket = self._io_loop.socket
        if socket is not None and socket not in self._polled:
            self._polled.append(socket)
            message_fd, *event_fds = socket.fds
            self._loop.add_reader(message_fd, self._turn)
            for fd in event_fds:
                self._loop.add_reader(fd, self._turn, socket)

    def _unwatch_socket(self, socket: NodeSocket) -> None:
        """Remove a socket from the event loop before closing it, because its descriptor numbers will be reused."""
        if socket in self._polled:
            self._polled.remove(socket)
            for fd in socket.fds:
                self._loop.remove_reader(fd)

    def _end(self, error: PenstockError) -> None:
        """Close the connection, and fail all requests and waiters with `error`."""
        self.dead = error
        for handle in (self._scheduled_turn, self._timer):
            if handle is not None:
                handle.cancel()
        self._scheduled_turn = self._timer = None

        try:
            # Closing the session fails its requests, and a last turn calls their callbacks.
            self.session.close(error)
            self._io_loop.turn(self.now_ms())
        finally:
            self._wake()
        self._io_loop.end()


def _release(context_share: ContextShare, sockets: list[NodeSocket]) -> None:
    """Free the sockets of a client that was never closed, and emit a ResourceWarning."""
    if context_share.is_used:
        warnings.warn(
            "an AsyncClient was not closed: leave its `async with`, or close it", ResourceWarning, stacklevel=2
        )
        for socket in sockets:
            socket.close()
        context_share.end()


def _set_done(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
