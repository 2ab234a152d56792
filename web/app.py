"""Builds the ASGI application, with the middleware and error handling that the HTTP API and the console share."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Final

from fastapi import FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from fastapi.staticfiles import StaticFiles
from starlette.exceptions import HTTPException
from starlette.middleware.cors import CORSMiddleware
from starlette.requests import ClientDisconnect
from starlette.routing import Match

from ..common.errors import Closed, PenstockError, Unauthenticated
from ..protocol.version import VERSION
from . import health
from .access import Access
from .api import openapi
from .api.bodies import REPLAY_HEADERS
from .api.lean import Lean
from .api.messages import MESSAGE_HEADERS
from .callers import Callers
from .console import login, pages
from .console.templates import load_all
from .errors import PROBLEM, Problem
from .settings import Settings
from .workers import stop_workers

METHODS: Final = ("DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT")
# The response headers that scripts from other origins may read.
EXPOSED_HEADERS: Final = (*MESSAGE_HEADERS, *REPLAY_HEADERS, "Retry-After")


def new_app(settings: Settings) -> FastAPI:
    """Create the ASGI application for `settings`."""
    callers = Callers(settings)

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        # Build the routes before serving requests. FastAPI changes the process-wide warning filters while it builds a
        # route, which is not safe in two threads at once.
        await asyncio.to_thread(_prepare, app)
        yield
        await callers.close()
        await stop_workers()

    # This disables FastAPI's documentation pages too, which load scripts from other sites.
    app = FastAPI(title="Penstock", version=VERSION, openapi_url=None, lifespan=lifespan)
    app.state.settings = settings
    app.state.callers = callers

    app.include_router(openapi.api)
    openapi.describe(app)
    for router in (health.router, login.router, pages.router):
        app.include_router(router, include_in_schema=False)
    app.mount("/static", StaticFiles(directory=Path(__file__).parent / "static"), name="static")

    app.add_middleware(Lean, app)  # Middleware that is added later runs earlier.
    app.add_middleware(Access, settings, callers, _on_refusal)
    if settings.origins:
        # Credentials are not allowed, so another site needs a token and cannot use the console's cookie.
        app.add_middleware(
            CORSMiddleware, settings.origins, allow_methods=["*"], allow_headers=["*"], expose_headers=EXPOSED_HEADERS
        )

    app.exception_handler(PenstockError)(_on_refusal)
    app.exception_handler(RequestValidationError)(_on_invalid_request)
    app.exception_handler(HTTPException)(_on_http_error)
    app.exception_handler(ClientDisconnect)(_on_disconnect)
    app.exception_handler(Exception)(_on_unexpected_error)
    return app


def _prepare(app: FastAPI) -> None:
    """Build the routes and compile the templates now. Both are lazy, which would slow down the first request."""
    for route in app.routes:
        route.matches({"type": "http", "method": "GET", "path": "/", "root_path": "", "headers": []})
    load_all()


async def _on_unexpected_error(request: Request, error: Exception) -> Response:
    """Respond to an unexpected exception with status 500. The server logs the traceback."""
    return _respond_with_problem(
        request, Problem.of_status(500, f"see the log of `penstock web` for details: {type(error).__name__}")
    )


async def _on_disconnect(request: Request, error: ClientDisconnect) -> Response:
    """Return a placeholder response for a client that has disconnected."""
    return Response(status_code=400)


async def _on_refusal(request: Request, error: PenstockError) -> Response:
    if isinstance(error, (Closed, Unauthenticated)) and hasattr(request.state, "caller"):
        request.state.caller.is_closed = True  # Make the next request open a new connection to the broker.
    return _respond_with_problem(request, Problem.of(error))


async def _on_invalid_request(request: Request, error: RequestValidationError) -> Response:
    return _respond_with_problem(request, Problem.of_fields(error.errors()))


async def _on_http_error(request: Request, error: HTTPException) -> Response:
    """Respond to an HTTPException: an unknown path, an unsupported method, or an unreadable body."""
    cause: object = error.detail
    # An error from reading the body arrives as a PenstockError that is wrapped in the HTTPException.
    if isinstance(cause, PenstockError):
        problem = Problem.of(cause)
    elif error.status_code == 404:
        problem = Problem.of_status(404, _describe_missing_path(request))
    else:
        problem = Problem.of_status(error.status_code, f"{request.method} {request.url.path}")

    response = _respond_with_problem(request, problem)
    response.headers.update(error.headers or {})
    if error.status_code == 405:  # Starlette's Allow header lists the methods of only one matching route.
        response.headers["Allow"] = ", ".join(method for method in METHODS if _accepts_method(request, method))
    return response


def _describe_missing_path(request: Request) -> str:
    """Return the detail for an unknown path, which says where to find the right one."""
    root = request.scope.get("root_path", "")
    detail = f"{request.method} {request.url.path}: {root}/openapi.json describes all paths of the API"
    if request.method == "POST":
        detail += f". To run a task and get its result, POST its arguments to {root}/v1/queues/QUEUE/call"
    return detail


def _accepts_method(request: Request, method: str) -> bool:
    scope = {**request.scope, "method": method}
    return any(route.matches(scope)[0] is Match.FULL for route in request.app.routes)


def _respond_with_problem(request: Request, problem: Problem) -> Response:
    """Return an HTML error page for browsers, or JSON problem details for programs."""
    is_api = request.url.path.startswith(f"{request.scope.get('root_path', '')}/v1/")
    if not is_api and "text/html" in request.headers.get("accept", ""):
        response = login.render_refusal(request, problem)
    else:
        response = JSONResponse({"type": "about:blank", **asdict(problem)}, problem.status, media_type=PROBLEM)
    response.headers.update(problem.headers)
    return response
