"""Keeps one broker connection for each key or token in use, so that only the broker decides on permissions."""

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from secrets import compare_digest
from typing import Any, Final, NamedTuple

from ..client import connect_async
from ..client.async_client import AsyncClient
from ..client.connection.closing import log
from ..client.login.keys import log_in
from ..client.overview import AsyncOverview, QueueCounts
from ..common.errors import InvalidArgument, LimitReached, Unauthenticated, shown
from ..protocol.operations import OTHER_NAME
from ..protocol.users.addresses import TOKEN_PREFIX, Token
from .attempts import Attempts, Refusals, WaitingLine
from .cluster import Cluster
from .settings import Settings

IDLE_S: Final = 60.0  # A connection is closed after it has been unused for this many seconds.
RETRY_FOR: Final = "10s"  # How long to retry the broker. A fail-over takes less time, and people will not wait longer.
CLOSE_TIMEOUT_S: Final = 1.0  # How long a server that is stopping waits for its background work.
CALLERS_MAX: Final = 1_000
CALLERS_PER_USER_MAX: Final = 500  # The most broker connections, out of CALLERS_MAX, that may belong to one user.
PENDING_TOKENS_MAX: Final = 200  # The most tokens from one host that may wait for the broker to check them.
# The most tokens that may wait to be checked for a host that has sent many invalid tokens. Only its newest are checked.
GUESSED_MAX: Final = 10
# A host's tokens are checked one at a time. If a check takes longer than this many seconds, the next one starts anyway,
# since the broker may be down.
TURN_S: Final = 0.5
STARTS_PER_ITERATION: Final = 16  # How many requests of one caller may start in one iteration of the event loop.
OPEN_REQUESTS_MAX: Final = 2_000  # The most HTTP requests in progress for one token or login.
BODY_BYTES_MAX: Final = 256 << 20  # The most bytes of request bodies that may be in memory for one token or login.
# The most blocking requests, such as long polls, for one token or login. By default, the broker allows 1,000 per
# session.
WAITING_MAX: Final = 900
# The name under which `penstock client list` shows the web server's connections to the broker.
NAME: Final = "penstock web"
LOG_IN_HINT: Final = "log in, or send a token: Authorization: Bearer TOKEN"
USE_LINK_HINT: Final = "use the link that `penstock web` has printed, or send its key: Authorization: Bearer KEY"


class Credential(NamedTuple):
    """What a request authenticates with: a token, or a password together with `user`.

    If the broker has no users, it is the access key from the URL that `penstock web` prints.
    """

    secret: str
    user: str = ""

    @property
    def is_password(self) -> bool:
        return bool(self.user) and not self.secret.strip().startswith(TOKEN_PREFIX)


class Turns:
    """Lets one caller's tasks proceed one at a time, so that other callers' tasks run in between.

    Otherwise the event loop would work through thousands of requests from one caller before it served the next caller.
    """

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._started = 0  # How many requests have started without waiting in this iteration of the event loop.

    async def next(self) -> None:
        """Wait until the earlier requests of this caller have had a turn on the event loop."""
        async with self._lock:
            await asyncio.sleep(0)

    async def start(self) -> None:
        """Wait as `next` does, except that a few requests may start together, so that they share a flush."""
        if self._started == STARTS_PER_ITERATION or self._lock.locked():
            await self.next()
            return
        if not self._started:
            asyncio.get_running_loop().call_soon(setattr, self, "_started", 0)
        self._started += 1


class Caller:
    """An authenticated sender of requests. `client` is a broker client with this caller's rights."""

    client: AsyncClient

    connecting: asyncio.Task[AsyncClient]

    def __init__(self, credential: Credential, secret: Credential) -> None:
        self.credential = credential
        self.secret = secret  # The secret part of the credential, which identifies this caller.
        self.user: str | None = None  # The user who owns the credential, as reported by the broker.
        self.is_closed = False  # True once the broker connection can no longer be used.
        self.open_requests = 0  # The number of requests in progress.
        self.turns = Turns()
        self._body_bytes = 0  # The bytes of request bodies that this caller has in memory.
        self._waiting_requests = 0  # The number of blocking requests, such as long polls, in progress.
        self.idle_since = 0.0  # When this caller's last request finished, on the event loop's clock.
        self.timer: asyncio.TimerHandle | None = None  # Closes the connection when it has been idle for too long.
        self._overview: AsyncOverview | None = None  # The statistics of all queues, once `queues` has been called.
        self._overview_lock = asyncio.Lock()

    async def queues(self) -> Mapping[str, QueueCounts]:
        """Return the statistics of all queues and topics. Only the changes since the last call are fetched."""
        async with self._overview_lock:
            if self._overview is None:
                self._overview = await self.client.overview()
            else:
                await self._overview.refresh()
            return self._overview.queues

    def reserve_bytes(self, size: int) -> None:
        """Add `size` to the bytes of request bodies that this caller has in memory. A negative `size` subtracts.

        Raise LimitReached if the total would exceed `BODY_BYTES_MAX`.
        """
        if size > 0 and self._body_bytes + size > BODY_BYTES_MAX:
            raise LimitReached(
                f"the bodies of your open requests have more than {BODY_BYTES_MAX} bytes",
                "send fewer large requests at a time",
                retryable=True,
            )
        self._body_bytes += size

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Count one blocking request, such as a long poll, within the block.

        Raise LimitReached if this caller already has too many.
        """
        if self._waiting_requests == WAITING_MAX:
            raise LimitReached(
                f"you have {self._waiting_requests} waiting requests", "wait for their responses first", retryable=True
            )
        self._waiting_requests += 1
        try:
            yield
        finally:
            self._waiting_requests -= 1


class Callers:
    """The authenticated senders that have made requests within the last minute, each with its own broker connection."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        # The broker's current address, or None if the broker has no users.
        self.cluster = None if settings.address is None else Cluster(settings.address, settings.read_address)
        self._attempts = Attempts()  # Throttles password attempts.
        self._line = WaitingLine(PENDING_TOKENS_MAX)  # Lets the broker check each host's tokens one at a time.
        self._refusals = Refusals()  # The hosts that have recently sent invalid tokens.
        # Keyed by a token's secret alone, because the rest of a token can be written in many different ways.
        self._callers: dict[Credential, Caller] = {}
        self._pending: dict[Credential, Caller] = {}  # Callers whose keys the broker is still checking.
        self._closing: set[asyncio.Task[None]] = set()  # The tasks that are closing broker connections.
        self._background: set[asyncio.Task[None]] = set()  # The tasks that `run_in_background` has started.

    @property
    def has_users(self) -> bool:
        return self.cluster is not None

    @asynccontextmanager
    async def using(self, credential: Credential, host: str) -> AsyncIterator[Caller]:
        """Yield the caller for `credential` for the duration of one request. `host` is where the request comes from.

        Raise Unauthenticated or LimitReached if the caller is refused, and Timeout or NoQuorum if the broker is
        unavailable.
        """
        caller = self._get_or_create_caller(credential, host)
        if caller.open_requests == OPEN_REQUESTS_MAX:
            raise LimitReached(
                f"you have {OPEN_REQUESTS_MAX} open requests", "wait for their answers first", retryable=True
            )

        caller.open_requests += 1
        if caller.timer is not None:
            # The caller is no longer idle, so keep its connection open.
            caller.timer.cancel()

        try:
            # Shield the connection attempt, because other requests may still need it if this request is cancelled.
            caller.client = await asyncio.shield(caller.connecting)
            if self.cluster is not None:
                self.cluster.update_address(caller.client)
            await caller.turns.start()
            yield caller
        finally:
            self._release(caller)

    def run_in_background(self, caller: Caller, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start work that may outlast the current request. It counts as an open request, so the connection stays."""
        caller.open_requests += 1
        task = asyncio.create_task(work)
        self._background.add(task)
        task.add_done_callback(self._background.discard)
        task.add_done_callback(lambda _: self._release(caller))
        return task

    def _release(self, caller: Caller) -> None:
        """Count one of the caller's requests as finished, and schedule the end of an idle connection."""
        caller.open_requests -= 1
        if caller.is_closed:
            self._forget(caller)
        if not caller.open_requests:
            loop = asyncio.get_running_loop()
            caller.idle_since = loop.time()
            caller.timer = loop.call_later(0 if caller.is_closed else IDLE_S, self._close_soon, caller)

    async def log_in(self, user: str, password: str, host: str) -> str:
        """Exchange a password for a token that lasts several hours. Raise Unauthenticated or LimitReached."""
        if self.cluster is None:
            raise InvalidArgument("this broker has no users", USE_LINK_HINT)
        user = _check_user_name(user)
        async with self._attempts.attempt(user, host):
            token = await self.cluster.reach(lambda address: asyncio.to_thread(log_in, address, user, password, 10_000))
            return str(token)

    async def log_out(self, caller: Caller) -> None:
        """Revoke the caller's key if it came from a login. Tokens for programs stay valid."""
        caller.is_closed = True
        # A caller who sends a password uses a temporary key, which is revoked anyway when the connection closes.
        if self.has_users and not caller.credential.is_password and Token.parse(caller.credential.secret).is_login:
            await caller.client.logout()

    async def close(self) -> None:
        """Wait briefly for the background work, cancel what remains, and close all broker connections."""
        if self._background:
            _, unfinished = await asyncio.wait(self._background, timeout=CLOSE_TIMEOUT_S)
            for task in unfinished:
                task.cancel()
            await asyncio.gather(*unfinished, return_exceptions=True)

        for caller in [*self._callers.values(), *self._pending.values()]:
            self._close_soon(caller)
        await asyncio.gather(*self._closing)

    def _get_or_create_caller(self, credential: Credential, host: str) -> Caller:
        """Return the `Caller` for `credential`, and start connecting to the broker if it is new.

        Raise Unauthenticated if the credential is obviously invalid.
        """
        if credential.user and self.has_users:
            credential = credential._replace(user=_check_user_name(credential.user))
        secret = self._extract_secret(credential)
        caller = self._callers.get(secret) or self._pending.get(secret)
        if caller is None:
            caller = self._pending[secret] = Caller(credential, secret)
            caller.connecting = asyncio.create_task(self._admit(caller, host))
        return caller

    def _extract_secret(self, credential: Credential) -> Credential:
        """Return the secret part of a credential, without the broker address that a token contains.

        Raise Unauthenticated if the credential is malformed or belongs to another broker.
        """
        # A broker without users has no tokens. The only valid secret is the web server's access key.
        if self.cluster is None:
            if not compare_digest(credential.secret.encode(), self._settings.key.encode()):
                raise Unauthenticated("this is not the key of this web server", USE_LINK_HINT)
            return Credential(self._settings.key)

        if credential.is_password:
            return credential

        try:
            token = Token.parse(credential.secret)
        except InvalidArgument as error:
            raise Unauthenticated(error.message, LOG_IN_HINT) from error
        # The realm is a random string that identifies a cluster.
        if token.address.realm != self.cluster.address.realm:
            raise Unauthenticated("this token belongs to another broker", LOG_IN_HINT)
        return Credential(token.secret, credential.user)

    async def _admit(self, caller: Caller, host: str) -> AsyncClient:
        """Connect a new caller to the broker, and return its client.

        If the broker accepts the credential, move the caller from `_pending` to `_callers`. Otherwise mark the caller
        as closed and raise the error.
        """
        try:
            client = await self._connect(caller.credential, host)
            try:
                if self.has_users:
                    await self._verify_user(caller, client)
                    self._evict_if_full(caller)
            except BaseException:
                await client.close()
                raise
        except BaseException:
            caller.is_closed = True
            raise
        finally:
            del self._pending[caller.secret]

        self._callers[caller.secret] = caller
        return client

    async def _connect(self, credential: Credential, host: str) -> AsyncClient:
        """Open a broker connection with `credential`, throttling the password and token guesses from `host`.

        Raise Unauthenticated if the broker refuses the credential, and LimitReached if the host has tried too often.
        """
        if self.cluster is None:  # The broker has no users.
            return await connect_async([*self._settings.endpoints], name=NAME, retry_for=RETRY_FOR)

        # Ignore the address inside the token. This process must not connect to hosts that a stranger chooses.
        connect = partial(connect_async, name=NAME, retry_for=RETRY_FOR)
        if credential.is_password:
            async with self._attempts.attempt(credential.user, host):
                return await self.cluster.reach(partial(connect, user=credential.user, password=credential.secret))

        # Check the host's tokens one at a time, but let the next check start after `TURN_S` at the latest.
        async with self._line.turn(host):
            if self._line.size(host) > GUESSED_MAX and self._refusals.has_many(host):
                raise LimitReached(f"too many wrong tokens came from {host}", "try again in a minute", retryable=True)
            connecting = asyncio.ensure_future(self.cluster.reach(partial(connect, token=credential.secret)))
            await asyncio.wait((connecting,), timeout=TURN_S)

        try:
            return await connecting
        # Count LimitReached as an invalid token too, because a broker that is rate limiting does not say whether it was
        # valid.
        except Unauthenticated, LimitReached:
            self._refusals.add(host)
            raise

    async def _verify_user(self, caller: Caller, client: AsyncClient) -> None:
        """Ask the broker which user is connected. Raise Unauthenticated if the caller claimed to be another user."""
        caller.user = (await client.whoami()).user
        if caller.secret.user not in ("", caller.user):
            raise Unauthenticated(
                f"this token does not belong to {caller.secret.user}", "give the name of the token's owner"
            )

    def _evict_if_full(self, caller: Caller) -> None:
        """Evict the longest-idle caller if a limit is reached, or raise LimitReached if no caller is idle.

        An evicted caller simply gets a new connection with its next request.
        """
        callers = [*self._callers.values()]
        user_callers = [candidate for candidate in callers if candidate.user == caller.user]
        if len(user_callers) < CALLERS_PER_USER_MAX and len(callers) < CALLERS_MAX:
            return

        # If this user has too many connections, evict one of them. Otherwise evict any user's connection.
        candidates = user_callers if len(user_callers) >= CALLERS_PER_USER_MAX else callers
        idle = [candidate for candidate in candidates if not candidate.open_requests]
        if not idle:
            raise LimitReached(
                "too many users are connected to this web server", "try again in a minute", retryable=True
            )
        self._close_soon(min(idle, key=lambda candidate: candidate.idle_since))

    def _forget(self, caller: Caller) -> None:
        if self._callers.get(caller.secret) is caller:
            del self._callers[caller.secret]

    def _close_soon(self, caller: Caller) -> None:
        self._forget(caller)
        if caller.timer is not None:
            caller.timer.cancel()
        task = asyncio.create_task(_close(caller))
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)


async def _close(caller: Caller) -> None:
    try:
        await (await caller.connecting).close()
    # If the connection failed, each of the caller's requests has already received the error.
    except Exception as error:
        log.debug("closing the connection of a caller: %s", error)


def _check_user_name(user: str) -> str:
    """Return a typed user name without the spaces that phone keyboards add. Raise Unauthenticated if it is invalid."""
    user = user.strip()
    if not OTHER_NAME.fits(user):
        raise Unauthenticated(f"no user is called {shown(user)}", f"give {OTHER_NAME.words}")
    return user
