"""Calls the busiest routes without FastAPI's router, which costs more CPU time than the routes themselves.

This module has no rules of its own. It calls the functions, dependencies and validators that each route declares, and
it leaves a request to FastAPI if any of them objects to a parameter.
"""

from collections.abc import Awaitable, Callable
from inspect import iscoroutinefunction, unwrap
from typing import Any, Final

from fastapi import FastAPI, Request, Response
from fastapi.dependencies.models import Dependant
from fastapi.routing import iter_route_contexts
from starlette.middleware.exceptions import ExceptionMiddleware
from starlette.routing import compile_path
from starlette.types import ASGIApp, Receive, Scope, Send

from ...common.errors import PenstockError
from ...common.signatures import read_signature
from . import jobs, messages

# The parameters of these POST routes must be single, immutable values. Their dependencies must not read the body or
# change anything, because FastAPI calls them again if a request is left to it.
ROUTES: Final = (jobs.submit, messages.publish, messages.publish_to_topic)


class _InvalidParameter(Exception):
    """A parameter is missing or invalid, so FastAPI has to describe the error."""


class _Call:
    """A route function or a dependency, together with the sources of its arguments."""

    def __init__(self, dependant: Dependant) -> None:
        """Read the sources of the arguments from FastAPI's description of a function (its `Dependant`).

        Raise TypeError if the function is not a coroutine function, or has a parameter with any other source.
        """
        assert dependant.call is not None
        self.function: Callable[..., Awaitable[Any]] = dependant.call
        self._request = dependant.request_param_name  # the name of the parameter that gets the request, or None
        self._dependencies = [(dependency.name, _Call(dependency)) for dependency in dependant.dependencies]
        # For each parameter, keep the attribute of `Request` that has its value, FastAPI's field, its name in the
        # request, whether it is required, and its default.
        self._fields = [
            (source, field, field.validation_alias or field.alias, field.field_info.is_required(), field.default)
            for source, fields in (
                ("path_params", dependant.path_params),
                ("query_params", dependant.query_params),
                ("headers", dependant.header_params),
            )
            for field in fields
        ]

        # Check that these sources cover every parameter. A dependency may be an object whose `__call__` is a coroutine.
        supplied = {
            self._request,
            *(name for name, _ in self._dependencies),
            *(entry[1].name for entry in self._fields),  # `entry[1]` is the field.
        }
        is_coroutine = iscoroutinefunction(self.function) or iscoroutinefunction(type(self.function).__call__)
        if not is_coroutine or not supplied.issuperset(read_signature(self.function).parameters):
            raise TypeError(f"only FastAPI can call {self.function!r}: remove its route from ROUTES in {__name__}")

    async def build_arguments(self, request: Request) -> dict[str, Any]:
        """Return the function's arguments. For a bad request, raise `_InvalidParameter` or a dependency's error."""
        arguments: dict[str, Any] = {self._request: request} if self._request else {}
        for name, dependency in self._dependencies:
            value = await dependency.function(**await dependency.build_arguments(request))
            if name is not None:
                arguments[name] = value

        # Validate the parameters from the path, the query and the headers. `source` names an attribute of the request.
        for source, field, alias, is_required, default in self._fields:
            text = getattr(request, source).get(alias)
            if text is not None:
                arguments[field.name], errors = field.validate(text)
                if errors:
                    raise _InvalidParameter
            elif is_required:
                raise _InvalidParameter
            else:
                arguments[field.name] = default
        return arguments


class Lean:
    """ASGI middleware that answers requests for `ROUTES`. It must be the innermost middleware of `owner`."""

    def __init__(self, app: ASGIApp, owner: FastAPI) -> None:
        """Find the routes of `owner` that are in ROUTES, and keep the regular expression and the `_Call` for each."""
        self._app = app
        self._routes = [
            (compile_path(route.path_format)[0], _Call(route.dependant))
            for route in iter_route_contexts(owner.routes)
            if route.path_format and route.endpoint and unwrap(route.endpoint) in ROUTES
        ]
        # The handler for Exception belongs to the outermost middleware, which also lets the server log the error.
        handlers: dict[Any, Any] = {
            kind: handler for kind, handler in owner.exception_handlers.items() if kind is not Exception
        }
        self._respond = ExceptionMiddleware(self._call_endpoint, handlers)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a valid POST request for one of the ROUTES directly, and pass any other request on to FastAPI."""
        # If FastAPI's telemetry is on, its router has to name the route in the traces.
        if scope["type"] == "http" and scope["method"] == "POST" and "fastapi.telemetry" not in scope:
            path = scope["path"].removeprefix(scope["root_path"])
            for pattern, call in self._routes:
                if match := pattern.match(path):
                    route_scope = {**scope, "endpoint": call.function, "path_params": match.groupdict()}
                    try:
                        route_scope["penstock.arguments"] = await call.build_arguments(
                            Request(route_scope, receive, send)
                        )
                    except _InvalidParameter, PenstockError:
                        break  # FastAPI finds the same error, and decides which of several errors to report.
                    try:
                        await self._respond(route_scope, receive, send)  # `_call_endpoint`, with error handlers
                    finally:
                        route_scope.clear()  # Break the cycle through the request, so that its body is freed now.
                    return
        await self._app(scope, receive, send)

    @staticmethod
    async def _call_endpoint(scope: Scope, receive: Receive, send: Send) -> None:
        response: Response = await scope["endpoint"](**scope["penstock.arguments"])
        await response(scope, receive, send)
