"""Converts the Python client's return values to JSON responses, and describes them for OpenAPI."""

import dataclasses
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache, wraps
from inspect import cleandoc
from types import NoneType
from typing import Any, Final, TypeAliasType, Union, get_args, get_origin, get_type_hints

from fastapi import APIRouter, Depends, Request, Response
from fastapi.datastructures import DefaultPlaceholder
from fastapi.dependencies.models import Dependant
from fastapi.routing import APIRoute
from pydantic import BaseModel, create_model

from ...common.errors import shown
from ..conversions import format_json
from ..errors import PROBLEM, Malformed
from .field_bodies import FieldsRoute


@dataclass(frozen=True)
class Page[T]:
    """One page of a list. Pass `next` as `after` to get the following page. `next` is null on the last page."""

    items: list[T]
    next: str | None = None


def page_of[T](items: Iterable[T], limit: int, after: str) -> Page[T]:
    """Return the first `limit` items, sorted by name, whose names come after `after`."""
    remaining = sorted((item for item in items if _get_name(item) > after), key=_get_name)
    return Page(remaining[:limit], _get_name(remaining[limit - 1]) if len(remaining) > limit else None)


def _get_name(item: Any) -> str:
    name: str = item.name
    return name


class Answer(Response):
    """A response that serializes any client value as JSON."""

    media_type = "application/json"

    def __init__(self, value: Any, status: int = 200, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(value, status, headers)

    def render(self, value: Any) -> bytes:
        return format_json(value)


# -- OpenAPI -----------------------------------------------------------------------------------------------------------


class Packed(BaseModel):
    """Binary data, encoded as base64."""

    base64: str


def to_schema_type(kind: Any) -> Any:
    """Return the pydantic type that documents `kind` in OpenAPI. Dataclasses and named tuples become objects."""
    if kind is bytes:
        return Packed

    if isinstance(kind, TypeAliasType):
        return to_schema_type(kind.__value__)

    origin = get_origin(kind)
    args = get_args(kind)
    if origin is Page:
        (item,) = args
        return _build_model(f"{item.__name__}Page", Page, item)
    if origin is Union:
        return Union[tuple(map(to_schema_type, args))]  # noqa: UP007  # The union is built at run time.
    if origin in (list, tuple) and args:
        return list[to_schema_type(args[0])]  # type: ignore[misc]  # The type is built at run time.
    if origin is dict:
        return dict[str, to_schema_type(args[1])]  # type: ignore[misc]  # The type is built at run time.
    if dataclasses.is_dataclass(kind) or hasattr(kind, "_fields"):
        return _build_model(kind.__name__, kind, None)
    return kind


@cache
def _build_model(name: str, kind: Any, item: Any) -> type[BaseModel]:
    hints = get_type_hints(kind)
    if kind is Page:
        hints["items"] = list[item]
    names = [field.name for field in dataclasses.fields(kind)] if dataclasses.is_dataclass(kind) else kind._fields
    fields: dict[str, Any] = {field_name: (to_schema_type(hints[field_name]), ...) for field_name in names}
    model: type[BaseModel] = create_model(name, __doc__=cleandoc(kind.__doc__ or ""), **fields)
    return model


_PROBLEM: Final = {PROBLEM: {"schema": {"$ref": "#/components/schemas/Problem"}}}
ERRORS: Final[dict[int | str, dict[str, Any]]] = {
    "4XX": {"description": "The request is invalid or was refused", "content": _PROBLEM},
    "5XX": {"description": "The broker is unavailable or had an internal error", "content": _PROBLEM},
}


async def _check_names(request: Request) -> None:
    """Raise Malformed for an unknown query parameter, so that a typo in a name such as `delay_ms` is not ignored."""
    if request.scope["query_string"]:
        valid_names = request.scope["endpoint"].parameters
        for name in request.query_params:
            if name not in valid_names:
                raise Malformed(
                    f"there is no parameter {shown(name)}", f"valid parameters: {', '.join(valid_names) or 'none'}"
                )


def _walk_dependants(dependant: Dependant) -> Iterator[Dependant]:
    """Yield a FastAPI `Dependant` and all its dependencies, recursively."""
    yield dependant
    for dependency in dependant.dependencies:
        yield from _walk_dependants(dependency)


class Api(APIRouter):
    """A router whose routes' return values become JSON, and whose return types describe the responses in OpenAPI."""

    def __init__(self, tag: str) -> None:
        super().__init__(tags=[tag], responses=ERRORS, dependencies=[Depends(_check_names)], route_class=FieldsRoute)

    def add_api_route(self, path: str, endpoint: Callable[..., Any], **options: Any) -> None:
        """Add a route whose return value is sent as JSON, and document its responses and parameters in OpenAPI."""
        # Unless the route names a response model, use its return type. A raw response or None has no model.
        if isinstance(options.get("response_model"), DefaultPlaceholder):
            options["response_model"] = get_type_hints(endpoint)["return"]
        response_type = options["response_model"]
        is_response = isinstance(response_type, type) and issubclass(response_type, (Response, NoneType))
        options["response_model"] = None if is_response else to_schema_type(response_type)
        for response in (options.get("responses") or {}).values():
            if "model" in response:
                response["model"] = to_schema_type(response["model"])

        # Register a wrapper that turns the return value into a response. The new route is the last one in the list.
        wrapper: Any = _wrap_endpoint(endpoint, options.get("status_code") or 200)
        super().add_api_route(path, wrapper, **options)
        route = self.routes[-1]
        assert isinstance(route, APIRoute)

        # Dependencies such as `QueryOptions` read their own query parameters, so FastAPI does not know about these.
        dependants = [*_walk_dependants(route.dependant)]
        extra_parameters = [
            parameter for dependant in dependants for parameter in getattr(dependant.call, "parameters", ())
        ]
        if extra_parameters:
            route.openapi_extra = {**(route.openapi_extra or {}), "parameters": extra_parameters}

        # Store the names of all valid query parameters, for `_check_names`.
        names = {parameter.alias for dependant in dependants for parameter in dependant.query_params} | {
            parameter["name"] for parameter in extra_parameters
        }
        wrapper.parameters = sorted(names)


def _wrap_endpoint(endpoint: Callable[..., Any], status: int) -> Callable[..., Any]:
    @wraps(endpoint)
    async def respond(*args: Any, **kwargs: Any) -> Response:
        value = await endpoint(*args, **kwargs)
        if value is None:
            return Response(status_code=status)
        return value if isinstance(value, Response) else Answer(value, status)

    return respond
