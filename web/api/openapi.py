"""The HTTP API of Penstock, for jobs, messages, tables, schedules and users.

Each queue that a running pool serves has its own routes `/call` and `/jobs`, if you may push to it. Their schemas leave
out the defaults of parameters, and describe a batch task by its `validate` function. During a deploy, they describe the
pool that has started last. The digits of a number such as `1.10` reach the task in the header `penstock.digits`.
"""

import asyncio
from typing import Any, Final

from fastapi import APIRouter, FastAPI, Request
from fastapi.openapi.utils import get_openapi
from fastapi.responses import JSONResponse
from pydantic import TypeAdapter

from ...client.connection.operations import list_task_schemas
from ...common.errors import PenstockError
from ..access import Caller
from ..errors import Problem
from . import calls, cluster, dead_letters, events, groups, jobs, messages, queues, schedules, tables, users
from .task_routes import with_task_routes

PREFIX: Final = "/v1"
TASKS_TIMEOUT_S: Final = 5  # How long /openapi.json waits for the broker to list the tasks.
SECURITY_SCHEMES: Final = {
    "token": {
        "type": "http",
        "scheme": "bearer",
        "description": "A token, or the link's key if the broker has no users",
    },
    "password": {"type": "http", "scheme": "basic", "description": "A user name with a password or a token"},
}

api = APIRouter(prefix=PREFIX)
for resource_router in (
    queues.queues, messages.api, dead_letters.api, jobs.api, calls.api, queues.topics, groups.api, queues.tables,
    tables.api, schedules.api, events.api, cluster.api, users.api,
):  # fmt: skip
    api.include_router(resource_router)


def describe(app: FastAPI) -> None:
    """Serve /openapi.json, with the error schema and the authentication schemes that all routes share."""
    spec: dict[str, Any] = {}

    def build_spec() -> dict[str, Any]:
        """Return the OpenAPI document, which is built on first use and then cached in `spec`."""
        if not spec:
            spec.update(get_openapi(title=app.title, version=app.version, description=__doc__, routes=app.routes))
            components = spec["components"]
            components["schemas"]["Problem"] = TypeAdapter(Problem).json_schema()
            components["securitySchemes"] = SECURITY_SCHEMES
            spec["security"] = [{name: []} for name in SECURITY_SCHEMES]
        return spec

    app.openapi = build_spec  # type: ignore[method-assign]  # FastAPI documents this way
    app.add_api_route("/openapi.json", _serve_document, methods=["GET", "HEAD"], include_in_schema=False)


async def _serve_document(request: Request, client: Caller) -> JSONResponse:
    """Return the OpenAPI document, with the tasks that the caller may submit to the running pools."""
    document = dict(request.app.openapi())
    if root_path := request.scope.get("root_path", "").rstrip("/"):
        document["servers"] = [{"url": root_path}]

    try:
        async with asyncio.timeout(TASKS_TIMEOUT_S):
            schemas = await client._run(list_task_schemas())
    except (PenstockError, TimeoutError) as error:  # The other routes can be described without the broker.
        note = f"The tasks are not listed: {str(error) or 'the broker does not answer'}."
        document["info"] = {**document["info"], "description": f"{__doc__} {note}"}
        return JSONResponse(document)
    return JSONResponse(with_task_routes(document, PREFIX, schemas))
