"""Helpers for HTTP services in front of the broker.

A service has no permissions of its own. It connects with its caller's token, so the broker decides what is allowed.

    app = new_service("orders")

    @app.post("/orders")
    def order(order: Order, client: Caller) -> ...:
        client.submit("orders", order.model_dump())

Exceptions become responses with a suitable status code and the body {"status": "error", "message", "hint"} (see
`errors.py`). The page /docs describes all endpoints, and works without internet access.
"""

import logging
import sys
from collections import OrderedDict
from pathlib import Path
from threading import Lock
from typing import Annotated, Any

import uvicorn
from fastapi import Depends, FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import FileResponse, JSONResponse
from fastapi.security import HTTPAuthorizationCredentials, HTTPBasic, HTTPBasicCredentials, HTTPBearer
from pydantic import AliasChoices, BaseModel, Field
from starlette.exceptions import HTTPException
from starlette.routing import Match

import penstock

from .advice import drop_pool_advice
from .environment import without_penstock_variables
from .errors import Refused, in_words, told, wrong_arguments

CONNECTIONS_MAX = 200  # Above this limit, the least recently used connection is closed.
log = logging.getLogger(__name__)


class Connections:
    """A cache that holds one connection to the broker for each token in use."""

    def __init__(self) -> None:
        self._clients: OrderedDict[str, penstock.Client] = OrderedDict()
        self._lock = Lock()

    def client(self, token: str) -> penstock.Client:
        """Return the client for a token, connecting if necessary. Raises Unauthenticated if the token is unknown."""
        with self._lock:
            client = self._clients.get(token)
            if client is not None:
                self._clients.move_to_end(token)
                return client
        try:
            client = penstock.connect(token=token, name="web service")
        except penstock.InvalidArgument as error:  # The string is not a well-formed token.
            raise Refused("this is no token", "log in to get one", 401) from error
        with self._lock:
            first = self._clients.setdefault(token, client)  # Another request may have connected in the meantime.
            closing = [client] if first is not client else []
            if len(self._clients) > CONNECTIONS_MAX:
                closing.append(self._clients.popitem(last=False)[1])
        for each in closing:
            each.close()
        return first

    def drop(self, token: str) -> None:
        """Close the connection of a token that is no longer valid."""
        with self._lock:
            client = self._clients.pop(token, None)
        if client is not None:
            client.close()


connections = Connections()
_bearer, _basic = HTTPBearer(auto_error=False), HTTPBasic(auto_error=False)


def _token(
    bearer: Annotated[HTTPAuthorizationCredentials | None, Depends(_bearer)],
    basic: Annotated[HTTPBasicCredentials | None, Depends(_basic)],
) -> str:
    """Return the request's token. With basic authentication (`curl -u USER:TOKEN`), it must belong to that user."""
    if bearer is not None:
        return bearer.credentials
    if basic is None:
        hint = "log in, and send Authorization: Bearer TOKEN, or use curl -u USER:TOKEN"
        raise Refused("the request has no token", hint, 401)
    if connections.client(basic.password).whoami().user != basic.username:
        raise Refused(f"this is no token of {basic.username}", "give the user who has logged in", 401)
    return basic.password


BearerToken = Annotated[str, Depends(_token)]


def _caller(token: BearerToken) -> penstock.Client:
    return connections.client(token)


Caller = Annotated[penstock.Client, Depends(_caller)]  # A client that has the permissions of the request's sender.


class Line(JSONResponse):
    """A JSON response that ends with a newline, so that it displays well in a terminal."""

    def render(self, content: Any) -> bytes:
        return super().render(content) + b"\n"


class Login(BaseModel):
    user: Annotated[str, Field(validation_alias=AliasChoices("user", "username"))]
    password: str


def new_service(title: str, address: str | None = None) -> FastAPI:
    """Create a FastAPI application that turns exceptions into JSON error responses.

    If you pass the broker's `address`, the application also gets endpoints for logging in and out.
    """
    # Redirects are off because curl does not follow them: a path with a trailing slash would fail silently.
    app = FastAPI(title=title, default_response_class=Line, docs_url=None, redoc_url=None, redirect_slashes=False)

    @app.get("/docs", include_in_schema=False)
    @app.get("/redoc", include_in_schema=False)
    def documents() -> FileResponse:
        return FileResponse(Path(__file__).with_name("docs.html"))

    @app.exception_handler(Refused)
    def refused(request: Request, error: Refused) -> JSONResponse:
        fields = {"fields": error.fields} if error.fields else {}
        return answer(error.code, error.message, hint=error.hint, **fields)

    @app.exception_handler(penstock.PenstockError)
    def failed(request: Request, error: penstock.PenstockError) -> JSONResponse:
        reason = told(error)
        if reason.code >= 500:  # Log the details of server errors for the operator.
            drop_pool_advice(error)
            log.warning("%s %s: %s", request.method, request.url.path, error)
        return refused(request, reason)

    @app.exception_handler(RequestValidationError)
    def invalid(request: Request, error: RequestValidationError) -> JSONResponse:
        """Report all invalid fields in one response."""
        mistakes = [
            # Drop the first part of each location, which only says whether it is in the path, the query or the body.
            each | {"loc": ("body",) if each["type"] == "json_invalid" else each["loc"][1:] or ("body",)}
            for each in error.errors()
        ]
        return refused(request, wrong_arguments(mistakes))

    @app.exception_handler(HTTPException)
    def unknown(request: Request, error: HTTPException) -> JSONResponse:
        """Report an unknown path, or a method that the path does not support."""
        headers, message = dict(error.headers or {}), f"{request.method} {request.url.path}: {error.detail}"
        # The exception lists the methods of only one route, which may be DELETE, so collect them from all routes.
        if error.status_code == 405:
            fitting = [each for each in app.routes if each.matches(request.scope)[0] is not Match.NONE]
            methods = {method for each in fitting for method in getattr(each, "methods", None) or ()}
            headers["Allow"] = ", ".join(sorted(methods, key=lambda method: (method == "DELETE", method)))
            message += f", use {headers['Allow'].replace(', ', ' or ')}"
        reply = answer(error.status_code, message, hint="the page /docs has all requests")
        reply.headers.update(headers)
        return reply

    if address is not None:

        @app.post("/login", tags=["Login"])
        def login(login: Login) -> dict[str, Any]:
            """Log in, and return a token to use for all other requests."""
            with in_words(Unauthenticated="the user or the password is wrong"):
                return {"status": "success", "token": penstock.login(address, login.user, login.password)}

        @app.put("/login", tags=["Login"])
        @app.post("/logout", tags=["Login"])
        def logout(token: BearerToken) -> dict[str, Any]:
            """Log out, which revokes the token."""
            with in_words(InvalidArgument="this token comes from no login: an administrator can revoke it"):
                connections.client(token).logout()
            connections.drop(token)
            return {"status": "success"}

    return app


def answer(code: int, message: str, **more: Any) -> JSONResponse:
    """Return an error response with the HTTP status `code`."""
    return Line({"status": "error", "message": message, **more}, code)


def serve(app: FastAPI, port: int) -> None:
    """Serve the application on a local port until the process is stopped."""
    print(f"{app.title}: http://127.0.0.1:{port}", file=sys.stderr)
    with without_penstock_variables():  # PENSTOCK_ENDPOINT would override the address in each caller's token.
        # Uvicorn's default parser skips the body of a request with an `Upgrade` header, which Java's client sends.
        uvicorn.run(app, host="127.0.0.1", port=port, http="h11", log_level="warning", timeout_graceful_shutdown=2)
