"""A connection for threads, in which a thread that waits for a reply does the I/O itself.

This is the leader/followers pattern, which is unrelated to the broker's primary. A thread that has to wait becomes the
*leader*: it sends, polls the socket, and receives the replies for all threads. The other threads wait on a condition
until their reply arrives, or until the leader leaves and one of them takes over. A single thread therefore never needs
a thread switch, which would cost more than the round trip. The background thread `penstock-io` leads when no other
thread has done so for a while, to handle unawaited replies, timers, pings and reconnects.

`lock` guards the session, the socket and the state of all producers and consumers. The leader releases it while it
polls. The file descriptor of a ZeroMQ socket is edge-triggered, and any use of the socket may consume the signal. So a
thread drains the socket before it polls, and a thread that uses the socket while the leader polls drains it before
releasing the lock (`_turn`).
"""

import logging
import math
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from sys import audit
from typing import Any

from ...common.errors import Closed, PenstockError
from ...protocol.reuse import REQUEST_EVENT
from ..session.merging import Submission
from ..session.request import OneWayRequest, Request
from ..session.session import READY
from .base_connection import BaseConnection
from .clock import NS_PER_MS, RealClock
from .credentials import Credentials
from .forks import notice_fork, warn_of_unsafe_forks
from .polling import Poll, new_poll, new_wakeup, watch
from .socket import NodeSocket
from .steps import AllOf, Step, Steps, Wait, raise_in
from .wakeup import Wakeup

USED_MS = 5  # the background thread leaves the I/O to other threads if one used the connection within this time
SLEEP_MAX_MS = 25  # the background thread's longest sleep while other threads do the I/O
# Once another thread has done the I/O for this long, the background thread sleeps until that thread stops.
LONG_LEAD_MS = 50
# For this long after a request, the background thread leaves a connection alone that has nothing to wait for. The next
# request would otherwise have to take the socket back, which costs more than the request itself.
REST_MS = 200

_REQUEST_TYPES = (Request, Submission)  # the usual steps, which `run` recognizes faster than `_run_step` does

log = logging.getLogger("penstock")

IO_THREAD = "penstock-io"  # The name of the background thread, which runs none of the application's code.


class Connection(BaseConnection):
    """A connection that any number of threads can share. Some methods require the caller to hold `lock`."""

    def __init__(
        self,
        endpoints: Sequence[str],
        hello: Mapping[str, Any],
        retry_for_ms: int,
        credentials: Credentials | None = None,
    ) -> None:
        """Set up the connection, and start its background thread, which the attribute names call "io"."""
        super().__init__(endpoints, hello, retry_for_ms, credentials)
        self._polled_socket: NodeSocket | None = None  # the socket that the cached poll objects in `_polls` watch
        self._changed = threading.Condition(self.lock)
        self._follower_count = 0
        self._leader: int | None = None  # the ident of the thread that is doing the I/O
        # When the leader began to lead, when a thread other than the background thread last used the connection, and
        # when `_turn` last ran.
        self._led_since_ms = self._used_ms = self._turn_ms = 0
        self._has_other_led = False  # true if another thread has done the I/O since the background thread last checked
        self._is_io_asleep = False  # true while the background thread sleeps until the leader stops
        self._is_io_resting = False  # true while the background thread relies on being woken if there is work for it
        self._is_io_done = False  # true once the background thread no longer needs the lock
        self._io_check_ms = 0  # when the background thread next checks whether it must take over the I/O

        # These interrupt the poll of an application thread and of the background thread, respectively.
        self._wake_app = new_wakeup()
        self._wake_io = new_wakeup()
        self._polls: dict[Wakeup, Poll] = {}  # cached, since creating a poll object costs as much as using it
        self._io_thread = threading.Thread(target=self._run_io_thread, name=IO_THREAD, daemon=True)
        self._io_ident: int | None = None
        warn_of_unsafe_forks()
        self._io_thread.start()

    # -- for producers, consumers and the client ----------------------------------------------------------------------

    def ask(self, request: Request) -> None:
        self._ask(request)
        self._end_rest()

    def _end_rest(self) -> None:
        """Wake the resting background thread if the connection is no longer idle."""
        if self._is_io_resting and (self.session.outstanding or self.session.state is not READY or self.timers):
            self._is_io_resting = False
            self._wake_io.set()

    def _ask(self, request: Request) -> None:
        """Add a request to the session and send it, without waiting for the reply. The lock must be held."""
        session = self.session
        io_loop = self._io_loop
        is_first = not session.outstanding
        self._used_ms = now_ms = RealClock.monotonic_ns() // NS_PER_MS
        session.ask(request, now_ms)
        if request.deadline_ms is not None:
            self.hurry(request.deadline_ms)  # Make sure that the timers run by then.

        if io_loop.is_running:
            # The caller is a callback inside the I/O loop, which sends the request itself.
            return

        # The first outstanding request starts the check for an unresponsive node, which is due after `check_ms`.
        if is_first and session.state is READY:
            if now_ms + session.check_ms < io_loop.tick_ms:
                self.hurry(now_ms + session.check_ms)
            if self._leader is None:
                io_loop.send(now_ms)  # only send: no reply can have arrived yet, and no thread is polling
                return
        # Send now, unless the session is only holding jobs back (`held`) so that further jobs can join them. It does
        # that while other requests are outstanding, and the next reply releases the jobs.
        if session.sends or not (session.held and session.outstanding):
            self._turn_for_others()

    def listen(self) -> None:
        if self._leader is None and not self._io_loop.is_running:
            self._turn()

    def end_wait(self, request: Request) -> None:
        # Leave the sending to the thread that does the I/O, because the caller may be a signal handler that has
        # interrupted a send.
        self._io_loop.ended_waits.append(request)
        (self._wake_io if self._leader in (None, self._io_ident) else self._wake_app).set()

    def run[T](self, steps: Steps[T]) -> T:
        """Run a generator of requests and waits in this thread, and return its result. The lock must not be held."""
        notice_fork()
        audit(REQUEST_EVENT)
        try:
            step = next(steps)
            while True:
                try:
                    # Each step's result is sent back into the generator, and its error is raised there.
                    step_result = self.do(step) if type(step) in _REQUEST_TYPES else self._run_step(step)  # type: ignore[arg-type]
                except BaseException as error:
                    step = raise_in(steps, error)
                else:
                    step = steps.send(step_result)
        except StopIteration as stop:
            result: T = stop.value
            return result

    def _run_step(self, step: Step) -> object:
        """Carry out one step that a generator has yielded, and return the value to send back into the generator."""
        match step:
            case Wait():
                with self.lock:
                    return self.wait(step.ready, step.timeout_s)
            case AllOf():
                self.do_all(step.requests)
                return None
            case OneWayRequest():
                self.tell(step)
                return step
            case Request():
                return self.do(step)

    def wait(self, ready: Callable[[], object], timeout_s: float | None) -> bool:
        """Do the I/O, or wait for the thread that does, until `ready()`. Return False if the timeout passes first.

        The caller must hold the lock exactly once, because it is released while this thread polls.
        """
        deadline_ms = None if timeout_s is None else self.now_ms() + math.ceil(timeout_s * 1000)
        thread_id = threading.get_ident()
        while not ready():
            if self.dead is not None:
                raise self.dead
            # Lead if no thread does, or take over from the background thread. If this thread is already the leader,
            # the caller is a signal handler that has interrupted it, and the handler must do the I/O itself.
            if self._leader is None or self._leader in (thread_id, self._io_ident):
                outcome = self._lead(thread_id, ready, deadline_ms)
                if outcome is not None:  # With None, another thread has taken over or the connection has closed.
                    return outcome
            elif not self._follow(deadline_ms):  # Another application thread leads, so wait for it.
                return False
        return True

    def blocks_application(self) -> bool:
        from .sole_thread import is_sole_thread  # Only large submissions need it.

        return is_sole_thread(harmless_name=IO_THREAD)

    def call(
        self,
        op: str,
        args: Mapping[str, Any],
        payload: bytes | None = None,
        *,
        wait_ms: int = 0,
        single: bool = False,
    ) -> Request:
        """Build a request from these arguments, send it, and wait for the reply."""
        return self.do(Request(op, args, payload, wait_ms=wait_ms, single=single))

    def do(self, request: Request) -> Request:
        """Send a request, wait for the reply, and raise its error if it has one. The lock must not be held."""
        self.check()
        self.limit(request)
        with self.lock:
            self._ask(request)
            self.wait(lambda: request.done, None)
        return self._check_reply(request)

    def do_all(self, requests: Sequence[Request]) -> None:
        """Send all requests at once, wait for all replies, and raise the first error. The lock must not be held."""
        self.check()
        with self.lock:
            for request in requests:
                self.limit(request)
                self.ask(request)
            self.wait(lambda: all(request.done for request in requests), None)
        for request in requests:
            self._check_reply(request)

    def hurry(self, at_ms: int) -> None:
        if at_ms < self._io_loop.tick_ms:
            self._io_loop.tick_ms = at_ms
            if self._leader is not None:
                self._wake_leader()
            elif at_ms < self._io_check_ms:
                self._wake_io.set()

    def notify(self) -> None:
        # Wake the thread that does the I/O even if it is this thread, because a signal handler may have interrupted its
        # poll.
        (self._wake_io if self._leader == self._io_ident else self._wake_app).set()
        if self._follower_count:
            self._changed.notify_all()

    def close(self) -> None:
        """End the session if connected, fail unanswered requests with Closed, and stop the background thread."""
        try:
            self.run(self.bye())
        finally:
            self.end()

    def end(self) -> None:
        """Disconnect, fail unanswered requests with Closed, and wait for the background thread to exit.

        This also ends `_local`, the second connection for local reads. Repeated calls do nothing. The lock must not be
        held.
        """
        if self.dead is not None:
            return
        if self._local is not None:
            self._local.end()
        with self.lock:
            self._end(Closed("the client is closed", "connect again"))
            if sys.is_finalizing():  # A `__del__` closes the client. The thread can no longer run, or be joined.
                return
            must_wait = threading.get_ident() != self._io_ident and self._io_thread.is_alive()
            if must_wait:
                # The thread needs the lock to finish, and a condition releases it however often it is held. On Python
                # 3.14, an interrupt at the start of a `with` statement leaves it held (CPython's gh-148874).
                self._changed.wait_for(lambda: self._is_io_done)
        if must_wait:
            self._io_thread.join()
        self._io_loop.end()

    # -- the leader ------------------------------------------------------------------------------------------------

    def _lead(self, thread_id: int, ready: Callable[[], object], deadline_ms: int | None) -> bool | None:
        """Do the I/O until `ready()`. The lock must be held, and is released while polling.

        Returns True when ready, False after the deadline, and None if another thread took over or the connection
        closed.
        """
        is_io_thread = thread_id == self._io_ident
        wakeup = self._wake_io if is_io_thread else self._wake_app
        if self._leader not in (None, thread_id):
            self._wake_io.set()  # this thread takes over from the background thread
        is_nested = self._leader == thread_id  # a signal handler has interrupted this thread's own I/O
        self._leader = thread_id

        try:
            # A turn sends, receives and runs the timers. It also stores the current time in `_turn_ms`.
            has_changed = self._turn()
            if not is_nested:
                self._led_since_ms = self._turn_ms
            while self._leader == thread_id and self.dead is None:
                if has_changed and ready():
                    return True

                # Poll until the next timer is due or the deadline passes, whichever comes first.
                end_ms = self._io_loop.tick_ms
                if deadline_ms is not None:
                    if deadline_ms <= self._turn_ms:
                        return False
                    end_ms = min(end_ms, deadline_ms)
                timeout_ms = end_ms - self._turn_ms if end_ms > self._turn_ms else 0

                socket = self._io_loop.socket
                # A poll object is not reentrant, so a nested call from a signal handler gets a new poll object.
                needs_new_poll = is_nested or wakeup not in self._polls
                poll = self._new_poll(wakeup) if needs_new_poll else self._polls[wakeup]
                try:
                    self.lock.release()  # An interrupt may be raised as soon as this call returns.
                    readable = poll.poll(timeout_ms)
                finally:
                    self.lock.acquire()

                # Handle whatever has ended the poll.
                was_woken = self._read_events(readable, socket, wakeup)
                has_changed = self._turn() or was_woken
                if self._leader != thread_id:
                    self._wake_leader()  # another thread has taken over the I/O, and its reply may just have arrived
                if is_io_thread and self._turn_ms - self._used_ms < USED_MS:
                    break  # another thread is using the connection, so leave the I/O to it
        finally:
            self._stop_leading(thread_id, wakeup, is_nested)
        return None

    def _stop_leading(self, thread_id: int, wakeup: Wakeup, is_nested: bool) -> None:
        """Hand the I/O back to the interrupted wait of this thread, or else to any thread that needs it."""
        if is_nested:
            wakeup.set()  # the wait that the signal handler interrupted may be over, so make it check again
            return
        if self._leader != thread_id:  # another thread has already taken over
            return

        self._leader = None
        if self._follower_count:
            self._changed.notify_all()
        # If an application thread has led, wake the background thread if it is resting (see `REST_MS`) and has work
        # now, or if it has been sleeping until this thread stops. It then takes over when needed.
        if thread_id != self._io_ident:
            self._used_ms = self._turn_ms
            self._has_other_led = True
            self._end_rest()
            if self._is_io_asleep:
                self._is_io_asleep = False
                self._wake_io.set()

    def _follow(self, deadline_ms: int | None) -> bool:
        """Wait until the thread that does the I/O receives something or stops doing the I/O.

        Return False after the deadline. The lock must be held.
        """
        remaining_ms = None if deadline_ms is None else deadline_ms - self.now_ms()
        if remaining_ms is not None and remaining_ms <= 0:
            return False

        self._follower_count += 1
        try:
            self._changed.wait(None if remaining_ms is None else remaining_ms / 1000)
        finally:
            self._follower_count -= 1
        return True

    def _new_poll(self, wakeup: Wakeup) -> Poll:
        poll = self._polls[wakeup] = new_poll()
        watch(poll, wakeup.fd)
        if self._io_loop.socket is not None:
            self._io_loop.socket.watch(poll)
        return poll

    def _read_events(self, readable: list[tuple[int, int]], socket: NodeSocket | None, wakeup: Wakeup) -> bool:
        """Handle wake-ups and connection events after a poll. Return whether `wakeup` was set."""
        was_woken = False
        for fd, _ in readable:
            if fd == wakeup.fd:
                wakeup.clear()
                was_woken = True
            # The socket's first descriptor signals messages, which `_turn` receives. The others signal connection
            # events.
            elif socket is not None and fd in socket.fds[1:]:
                self._io_loop.read_events(socket, self.now_ms())
        return was_woken

    def _turn(self) -> bool:
        """Send, receive, and run timers.

        Return whether a waiting thread may be able to continue. The lock must be held.
        """
        io_loop = self._io_loop
        self._turn_ms = now_ms = RealClock.monotonic_ns() // NS_PER_MS
        has_changed = io_loop.turn(now_ms)
        if io_loop.socket is not self._polled_socket:
            self._polled_socket = io_loop.socket
            self._polls.clear()
            self._wake_leader()  # the thread that does the I/O is still polling the old, closed socket
        if has_changed and self._follower_count:
            self._changed.notify_all()
        return has_changed

    def _turn_for_others(self) -> None:
        """Send and receive once, although another thread may be doing the I/O, and wake that thread if needed.

        The lock must be held.
        """
        if self._turn() and self._leader != self._io_ident:
            self._wake_leader()

    def _wake_leader(self) -> None:
        leader = self._leader
        if leader is not None and leader != threading.get_ident():
            (self._wake_io if leader == self._io_ident else self._wake_app).set()

    # -- the background thread -------------------------------------------------------------------------------------

    def _run_io_thread(self) -> None:
        """Do the I/O whenever no other thread does, until the connection ends. Runs in the background thread."""
        self._io_ident = threading.get_ident()
        sleep_ms: int | None = USED_MS
        try:
            while self.dead is None:
                with self.lock:
                    # `sleep_ms` is None if this thread is to sleep until it is woken.
                    sleep_ms = self._lead_if_needed(sleep_ms or USED_MS)
                    # `hurry` wakes this thread if a timer is due before this time.
                    self._io_check_ms = self.now_ms() + (sleep_ms or LONG_LEAD_MS)
                if self.dead is None:
                    self._wake_io.wait(sleep_ms)
        except BaseException as error:
            # Nothing would receive replies or renew leases any more, so make every call fail rather than hang.
            log.exception("the background thread of the client failed")
            with self.lock:
                self._end(Closed(f"the client failed: {error!r}", "this is a bug in Penstock"))
        finally:
            with self.lock:
                self._is_io_done = True
                self._changed.notify_all()

    def _lead_if_needed(self, sleep_ms: int) -> int | None:
        """Do the I/O in the background thread if no other thread is doing it.

        Return how many milliseconds to sleep afterwards, or None to sleep until the other thread stops doing the I/O.
        `sleep_ms` is the length of the previous sleep.
        """
        now_ms = self.now_ms()
        has_other_led = self._has_other_led
        self._has_other_led = False

        # Leave an idle connection alone for a while after its last use (see `REST_MS`), but not beyond the next timer.
        rest_ms = min(self._used_ms + REST_MS, self._io_loop.tick_ms) - now_ms
        is_idle = self.session.state is READY and not (self.session.outstanding or self.timers)
        self._is_io_resting = is_idle and self._leader is None and rest_ms > 0
        if self._is_io_resting:
            return rest_ms

        if self._leader is None and now_ms - self._used_ms >= USED_MS:
            # Lead until another thread uses the connection or takes over.
            self._lead(threading.get_ident(), lambda: False, None)
        elif self._leader is not None and now_ms - self._led_since_ms > LONG_LEAD_MS:
            # Another thread has been leading for a long time. `_stop_leading` wakes this thread afterwards.
            self._is_io_asleep = True
            return None
        elif has_other_led:
            # Other threads keep doing the I/O, so check less and less often.
            return min(2 * sleep_ms, SLEEP_MAX_MS)
        return USED_MS

    def _end(self, error: PenstockError) -> None:
        """Close the connection, and fail all requests and waiters with `error`. The lock must be held."""
        self.session.close(error)
        self._turn_for_others()
        self.dead = error
        self._wake_io.set()
        self._wake_app.set()
        self._changed.notify_all()
