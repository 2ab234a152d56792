"""Authenticates requests and blocks cross-site requests.

The `Access` middleware runs before all routes. Every path that is not in `OPEN_PATHS` requires authentication, so new
routes are protected by default. A route declares the parameter `client: Caller` to get a broker client with the
caller's rights.
"""

import asyncio
from base64 import b64decode
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from functools import lru_cache
from ipaddress import ip_address
from typing import Annotated, Final
from urllib.parse import urlsplit

from fastapi import Depends, Request, Response
from starlette.exceptions import HTTPException
from starlette.responses import RedirectResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ..client.async_client import AsyncClient
from ..common.errors import PenstockError, PermissionDenied, TooLarge, Unauthenticated
from .callers import LOG_IN_HINT, USE_LINK_HINT, Callers, Credential
from .callers import Caller as _Caller
from .errors import Malformed, Misdirected, Problem, TooSlow
from .paths import unescape_path
from .proxies import Proxies, host_of
from .settings import Settings
from .unzipping import wrap_decompression

READ_METHODS: Final = ("GET", "HEAD", "OPTIONS")
# The health check paths. They are for load balancers, so they need neither a known host name nor credentials.
HEALTH_PATHS: Final = ("/healthz", "/readyz")
OPEN_PATHS: Final = (*HEALTH_PATHS, "/address", "/login", "/v1/login")
STATIC: Final = "/static/"
BODY_MAX: Final = 64 << 20  # The largest request body in bytes, which matches the broker's default limit.
LOGIN_MAX: Final = 64 << 10  # The largest request body, in bytes, from an unauthenticated sender.
LOGIN_TIMEOUT_S: Final = 10.0  # Seconds within which an unauthenticated sender must deliver the body.
# Console pages may run only their own scripts, and no other site may embed them in a frame.
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}
_STATIC_HEADERS: Final = [(name.lower().encode(), value.encode()) for name, value in HEADERS.items()]
_DYNAMIC_HEADERS: Final = [*_STATIC_HEADERS, (b"cache-control", b"no-store")]

type RefusalHandler = Callable[[Request, PenstockError], Awaitable[Response]]


class Access:
    """ASGI middleware that authenticates each request. `on_refusal` builds the response for a rejected request."""

    def __init__(self, app: ASGIApp, settings: Settings, callers: Callers, on_refusal: RefusalHandler) -> None:
        self._app = app
        self._settings = settings
        self._callers = callers
        self._on_refusal = on_refusal
        self._proxies = Proxies(settings)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Check and authenticate a request, and pass it to the application, or send a refusal instead."""
        if scope["type"] == "lifespan":
            await self._app(scope, receive, send)
        if scope["type"] != "http":  # Other protocols, such as WebSocket, are not supported.
            return

        path = scope["path"]
        root = self._settings.root_path
        # The reverse proxy has stripped the root path, so put it back.
        if root and path != root and not path.startswith(f"{root}/"):
            scope["path"] = root + path
        scope["root_path"] = root
        path = scope["path"].removeprefix(root)

        self._proxies.apply_forwarded_headers(scope)
        request = Request(scope)
        body = _Body(receive, path in OPEN_PATHS)

        async def send_with_headers(message: Message) -> None:
            """Send a message, adding the default headers that the response does not set itself."""
            if message["type"] == "http.response.start":
                app_headers = dict(message["headers"])
                defaults = _STATIC_HEADERS if path.startswith(STATIC) else _DYNAMIC_HEADERS
                message["headers"] = [
                    *message["headers"],
                    *[header for header in defaults if header[0] not in app_headers],
                ]
            await send(message)

        # `app` is whatever answers the request: the application, a redirect or a refusal. Responses are ASGI apps too.
        async with AsyncExitStack() as stack:
            app = self._app
            try:
                _check_address(request)
                if path not in HEALTH_PATHS:
                    self._check_origin(request)
                    # The HTTP server has already checked that this header is a number.
                    body.check(int(request.headers.get("content-length", 0)))
                    body.unzip(request.headers.get("content-encoding", ""))
                # A broker without users is opened with the key in a link. All protected paths need a credential.
                if path == "/" and "key" in request.query_params and not self._callers.has_users:
                    app = await self._take_key(request)
                elif path not in OPEN_PATHS and not path.startswith(STATIC):
                    # Authenticate the sender. Until the response is sent, the body counts against that caller's memory
                    # quota.
                    body.caller = await stack.enter_async_context(
                        self._callers.using(credential_of(request), host_of(scope))
                    )
                    stack.callback(body.release)
                    scope.setdefault("state", {})["caller"] = body.caller
                    scope["path"] = root + unescape_path(path)
            except PenstockError as error:
                app = await self._on_refusal(request, error)
            await app(scope, body.receive, send_with_headers)

    def _check_origin(self, request: Request) -> None:
        """Raise an error if the request is for an unknown host or is a cross-site request."""
        if not _is_known_host(request.headers.get("host", ""), self._settings.hosts):
            # This prevents DNS rebinding, where another site points its name at this machine to pass as the same
            # origin.
            raise Misdirected(
                f"this server does not accept the host name {request.headers.get('host')!r}",
                f"use {' or '.join(sorted(self._settings.hosts))}, or start it with --host NAME",
            )
        if not _is_bearer(request) and _is_cross_site(request):
            raise PermissionDenied("this request came from another web site", "use a page of the console, or a token")

    async def _take_key(self, request: Request) -> Response:
        """Handle the console URL that `penstock web` prints, which contains an access key.

        Store the key in a cookie, and redirect so that the key does not stay in the address bar.
        """
        key = request.query_params["key"]
        async with self._callers.using(Credential(key), host_of(request.scope)):
            url = request.url.remove_query_params("key")
            response = RedirectResponse(url.path + (f"?{url.query}" if url.query else ""), 303)
            set_cookie(request, response, key)
            return response


class _Body:
    """Streams a request body and enforces its limits. `is_open` selects the stricter limits for anonymous senders."""

    def __init__(self, receive: Receive, is_open: bool) -> None:
        self._receive = receive
        self._size_max = LOGIN_MAX if is_open else BODY_MAX
        self._deadline_s = asyncio.get_running_loop().time() + LOGIN_TIMEOUT_S if is_open else None
        self._received_bytes = 0
        self.caller: _Caller | None = None

    def check(self, size: int) -> None:
        """Raise TooLarge if `size` exceeds the limit for this body."""
        if size > self._size_max:
            raise TooLarge(f"the body is larger than {self._size_max} bytes", "send several requests")

    def unzip(self, encoding: str) -> None:
        """Decompress the request body, so that the size limits apply to the decompressed data.

        Raise Unsupported for an unknown encoding.
        """
        self._receive = wrap_decompression(self._receive, encoding)

    async def receive(self) -> Message:
        """Return the next chunk of the body as an ASGI message, and count its bytes against the caller's memory quota.

        Raises HTTPException if the body is too large or too slow, or if the quota is used up.
        """
        try:
            if self._deadline_s is None:  # Even a timeout that never expires costs CPU time.
                message = await self._receive()
            else:
                async with asyncio.timeout_at(self._deadline_s):
                    message = await self._receive()
            size = len(message.get("body", b""))
            # Check the running total, because the request may have had no Content-Length.
            self.check(self._received_bytes + size)
            if self.caller is not None:
                self.caller.reserve_bytes(size)
        except TimeoutError:
            raise _wrap_body_error(
                TooSlow(f"the body did not come within {LOGIN_TIMEOUT_S:.0f} s", "send the body without pausing")
            ) from None
        except PenstockError as error:
            raise _wrap_body_error(error) from None

        self._received_bytes += size
        return message

    def release(self) -> None:
        """Release the body's bytes from the caller's memory quota once the request has been answered."""
        if self.caller is not None:
            self.caller.reserve_bytes(-self._received_bytes)


def _wrap_body_error(error: PenstockError) -> HTTPException:
    """Wrap an error from reading the body in HTTPException, the only type that FastAPI passes on at that stage.

    The response closes the connection, because the rest of the body is not read.
    """
    return HTTPException(Problem.of(error).status, error, {"Connection": "close"})  # type: ignore[arg-type]


def _check_address(request: Request) -> None:
    """Raise Malformed if the request's URL is not valid UTF-8."""
    if request.scope["query_string"].isascii():  # The server has already decoded the path.
        return
    try:
        request.url  # noqa: B018  # all answers need it
    except ValueError as error:
        request.scope["query_string"] = b""
        raise Malformed("the URL is not valid UTF-8", "percent-encode other bytes, such as %FF") from error


@lru_cache(maxsize=128)
def _is_known_host(host: str, names: frozenset[str]) -> bool:
    try:
        name = urlsplit(f"//{host}").hostname or ""
        if name in names:
            return True
        ip_address(name)
    except ValueError:
        return False
    return True  # An IP address is always safe, because DNS rebinding needs a name.


def _is_bearer(request: Request) -> bool:
    return request.headers.get("authorization", "").lower().startswith("bearer ")


def _is_cross_site(request: Request) -> bool:
    """Return whether a browser sent this request on behalf of another site. Plain links from other sites are allowed.

    Browsers add cookies and Basic credentials to cross-site requests automatically, but never bearer tokens. Clients
    that are not browsers send neither Sec-Fetch-Site nor Origin.
    """
    site = request.headers.get("sec-fetch-site")
    if site is not None:
        is_link = request.method in READ_METHODS and request.headers.get("sec-fetch-mode", "navigate") == "navigate"
        return site not in ("same-origin", "none") and not is_link  # "none" means that the user entered the URL.
    origin = request.headers.get("origin")  # Without TLS, browsers send only Origin and not Sec-Fetch-Site.
    return origin is not None and _netloc_of(origin) != request.headers.get("host")


def _netloc_of(url: str) -> str | None:
    """Return the host and port of `url`, or None if it is malformed."""
    try:
        return urlsplit(url).netloc
    except ValueError:
        return None


# -- who sends a request -----------------------------------------------------------------------------------------------


def credential_of(request: Request) -> Credential:
    """Return the credential from the Authorization header or the cookie. Raise Unauthenticated if there is none."""
    scheme, _, value = request.headers.get("authorization", "").partition(" ")
    match scheme.lower():
        case "bearer":
            return Credential(value.strip())
        case "basic":
            try:
                user, separator, secret = b64decode(value, validate=True).decode().partition(":")
            except ValueError:  # The value is not valid base64 or not valid UTF-8.
                separator = ""
            if not separator:
                raise Unauthenticated("the Authorization header is malformed", "with curl, use -u USER:PASSWORD")
            return Credential(secret, user)

    cookie = request.cookies.get(cookie_name(request))
    if not cookie:
        callers: Callers = request.app.state.callers
        raise Unauthenticated("the request has no token", LOG_IN_HINT if callers.has_users else USE_LINK_HINT)
    return Credential(cookie)


def cookie_name(request: Request) -> str:
    """Return the name of the session cookie. It includes the port, because browsers share cookies between ports."""
    return f"penstock-{(request.scope.get('server') or ('', 0))[1]}"


def set_cookie(request: Request, response: Response, secret: str) -> None:
    """Store a token or key in a session cookie, which lasts until the browser is closed."""
    response.set_cookie(
        cookie_name(request),
        secret,
        path=request.scope.get("root_path") or "/",
        httponly=True,
        secure=request.url.scheme == "https",
        samesite="strict",
    )


def caller_of(request: Request) -> _Caller:
    caller: _Caller = request.state.caller
    return caller


async def client_of(request: Request) -> AsyncClient:
    """Return a broker client that has the rights of the request's sender."""
    return caller_of(request).client


async def _count_as_waiting(request: Request) -> AsyncIterator[None]:
    with caller_of(request).waiting():
        yield


Caller = Annotated[AsyncClient, Depends(client_of)]
Waiting = Depends(
    _count_as_waiting
)  # Add this dependency to routes that may block while they wait for something to happen.
