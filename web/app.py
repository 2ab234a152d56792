"""The application: what is common to the HTTP API and the console."""

from __future__ import annotations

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

from ..peers.errors import Closed, PenstockError, Unauthenticated
from ..peers.version import VERSION
from . import health
from .access import Access
from .api import openapi
from .api.bodies import REPEATED
from .api.messages import OF_MESSAGE
from .callers import Callers
from .console import login, pages
from .console.templates import load_all
from .errors import PROBLEM, Problem
from .settings import Settings

METHODS: Final = ("DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT")
EXPOSED: Final = (*OF_MESSAGE, *REPEATED, "Retry-After")  # headers of answers that scripts of other sites may read


def new_app(settings: Settings) -> FastAPI:
    """An ASGI application for these settings."""
    callers = Callers(settings)

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        # Requests wait for that: FastAPI switches warnings off for the whole process while it builds a route, and two
        # threads that do so at a time switch them on for each other.
        await asyncio.to_thread(_prepare, app)
        yield
        await callers.close()

    # FastAPI's own pages load scripts from other sites.
    app = FastAPI(title="Penstock", version=VERSION, docs_url=None, redoc_url=None, lifespan=lifespan)
    app.state.settings, app.state.callers = settings, callers
    app.include_router(openapi.api)
    openapi.describe(app)
    for router in (health.router, login.router, pages.router):
        app.include_router(router, include_in_schema=False)
    app.mount("/static", StaticFiles(directory=Path(__file__).parent / "static"), name="static")
    app.add_middleware(Access, settings, callers, _refused)
    if settings.origins:
        # Without credentials: a page of another site needs a token, and cannot use the cookie of the console.
        app.add_middleware(
            CORSMiddleware, settings.origins, allow_methods=["*"], allow_headers=["*"], expose_headers=EXPOSED
        )
    app.exception_handler(PenstockError)(_refused)
    app.exception_handler(RequestValidationError)(_invalid)
    app.exception_handler(HTTPException)(_unknown)
    app.exception_handler(ClientDisconnect)(_gone)
    app.exception_handler(Exception)(_failed)
    return app


def _prepare(app: FastAPI) -> None:
    """FastAPI builds the routes of the API when it looks for the first one, and jinja2 compiles a template when it is
    needed. Somebody would wait for that, so it is done before."""
    for route in app.routes:
        route.matches({"type": "http", "method": "GET", "path": "/", "root_path": "", "headers": []})
    load_all()


async def _failed(request: Request, error: Exception) -> Response:
    """This process has a bug. The server logs where."""
    return _answer(request, Problem.of_status(500, f"the log of `penstock web` has more: {type(error).__name__}"))


async def _gone(request: Request, error: ClientDisconnect) -> Response:
    """Whoever has sent the request does not wait for the answer."""
    return Response(status_code=400)


async def _refused(request: Request, error: PenstockError) -> Response:
    if isinstance(error, (Closed, Unauthenticated)) and hasattr(request.state, "caller"):
        request.state.caller.is_over = True  # the next request connects again
    return _answer(request, Problem.of(error))


async def _invalid(request: Request, error: RequestValidationError) -> Response:
    return _answer(request, Problem.of_fields(error.errors()))


async def _unknown(request: Request, error: HTTPException) -> Response:
    """There is no such page, or not with this method; or the body cannot be read."""
    cause: object = error.detail
    if isinstance(cause, PenstockError):
        problem = Problem.of(cause)
    else:
        problem = Problem.of_status(error.status_code, f"{request.method} {request.url.path}")
    response = _answer(request, problem)
    response.headers.update(error.headers or {})
    if error.status_code == 405:  # starlette names the methods of one route only
        response.headers["Allow"] = ", ".join(method for method in METHODS if _takes(request, method))
    return response


def _takes(request: Request, method: str) -> bool:
    scope = {**request.scope, "method": method}
    return any(route.matches(scope)[0] is Match.FULL for route in request.app.routes)


def _answer(request: Request, problem: Problem) -> Response:
    """A page for people, problem details for programs."""
    is_api = request.url.path.startswith(f"{request.scope.get('root_path', '')}/v1/")
    if not is_api and "text/html" in request.headers.get("accept", ""):
        response = login.refused(request, problem)
    else:
        response = JSONResponse({"type": "about:blank", **asdict(problem)}, problem.status, media_type=PROBLEM)
    response.headers.update(problem.headers)
    return response
