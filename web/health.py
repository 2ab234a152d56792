"""The routes that need no authentication: health checks, and the broker's address for logging in."""

import asyncio
import time
from typing import Final

from fastapi import APIRouter, Request, Response
from fastapi.responses import JSONResponse, PlainTextResponse

from ..client import connect_async
from ..client.health import READY_S, find_problems
from ..common.errors import NotFound, PenstockError
from ..common.text.ssh_addresses import is_ssh
from .cluster import Cluster
from .settings import Settings

FRESH_S: Final = 1.0
SSH_TIMEOUT_S: Final = 10.0  # Seconds to allow for connecting if the broker is reached through SSH.
METHODS: Final = ["GET", "HEAD", "OPTIONS"]  # Monitoring tools use any of these methods.

router = APIRouter()


@router.api_route("/healthz", methods=METHODS)
async def healthz() -> Response:
    """Report that the web server is running, without contacting the broker."""
    return _report([])


@router.api_route("/readyz", methods=METHODS)
async def readyz(request: Request) -> Response:
    """Report whether a node can serve clients, and if not, why.

    If the broker has users, the web server has no right to ask for the status, so it only checks that a node answers.
    """
    # This route is unauthenticated, so cache the result and ask the nodes at most once a second.
    state = request.app.state
    now_s = time.monotonic()
    # `state.ready` holds the start time and the task of the latest check.
    checked_s, check = getattr(state, "ready", (-FRESH_S, None))
    if check is None or (check.done() and now_s - checked_s > FRESH_S):
        check = asyncio.create_task(_find_problems(state.settings, state.callers.cluster))
        state.ready = now_s, check
    return _report(await asyncio.shield(check))


@router.get("/address")
async def address(request: Request) -> Response:
    """Return the address of a broker with users, which is not secret. Logins made with this URL follow any move."""
    cluster: Cluster | None = request.app.state.callers.cluster
    if cluster is None:
        raise NotFound("this broker has no users, and so no address", "its clients need the endpoint only")
    return PlainTextResponse(f"{cluster.address}\n")


async def _find_problems(settings: Settings, cluster: Cluster | None) -> list[str]:
    """Return the reasons why no node can serve clients, or an empty list."""
    # With users, the web server may not ask for the status, so only check that a node answers.
    if cluster is not None:
        return [] if await cluster.is_reachable() else [f"no node answers at {', '.join(cluster.address.nodes)}"]
    timeout_s = SSH_TIMEOUT_S if any(map(is_ssh, settings.endpoints)) else READY_S
    try:
        async with connect_async([*settings.endpoints], retry_for=timeout_s, read_only=True) as client:
            return find_problems(await client.status())
    except PenstockError as error:
        return [error.message]


def _report(problems: list[str]) -> Response:
    return JSONResponse({"ok": not problems, "problems": problems}, 503 if problems else 200)
