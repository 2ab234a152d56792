"""Keeps FastAPI from parsing a large JSON body in the server's process, for the routes that declare `Fields`."""

from collections.abc import Callable, Coroutine
from typing import Any

from fastapi import Request, Response
from fastapi.routing import APIRoute
from starlette.exceptions import HTTPException

from ...common.errors import PenstockError
from ..conversions import parse_fields, parse_settlement
from ..errors import Problem
from ..workers import WORKER_MIN_BYTES, run_conversion


class _FieldsRequest(Request):
    async def json(self) -> Any:
        body = await self.body()
        if len(body) < WORKER_MIN_BYTES:
            return await super().json()

        parse = parse_settlement if self.scope["endpoint"].__name__ == "settle" else parse_fields
        try:
            return await run_conversion(len(body), parse, body)
        except PenstockError as error:  # FastAPI passes on only HTTPException at this stage.
            raise HTTPException(Problem.of(error).status, error) from None  # type: ignore[arg-type]


class FieldsRoute(APIRoute):
    """A route whose JSON body, if it declares one, is parsed in a worker if it is large."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        handle = super().get_route_handler()
        if self.body_field is None:
            return handle

        async def handle_fields(request: Request) -> Response:
            return await handle(_FieldsRequest(request.scope, request.receive))

        return handle_fields
