"""The HTTP API of Penstock, for jobs, messages, tables, schedules and users."""

from typing import Any, Final

from fastapi import APIRouter, FastAPI
from fastapi.openapi.utils import get_openapi
from pydantic import TypeAdapter

from ..errors import Problem
from . import calls, cluster, events, groups, jobs, messages, queues, schedules, tables, users

PREFIX: Final = "/v1"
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
    queues.queues, messages.api, jobs.api, calls.api, queues.topics, groups.api, queues.tables, tables.api,
    schedules.api, events.api, cluster.api, users.api,
):  # fmt: skip
    api.include_router(resource_router)


def describe(app: FastAPI) -> None:
    """Extend /openapi.json with what all routes share: the error schema and the authentication schemes."""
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
