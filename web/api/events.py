"""Events over HTTP, as a stream (server-sent events)."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from dataclasses import asdict
from typing import Annotated, Final

from fastapi import Header, Query
from fastapi.responses import StreamingResponse

from ...peers.errors import PenstockError
from ..access import Caller, Waiting
from ..errors import Problem
from ..plain import json_text
from .answers import Api
from .kinds import QueueName

api = Api("events")

QUIET_S: Final = 15.0  # then a comment shows proxies that the connection is alive
STREAM: Final = "text/event-stream"


_EVENT: Final = {"type": "object", "properties": {name: {"type": "string"} for name in ("id", "event", "data")}}


@api.get(
    "/events",
    dependencies=[Waiting],
    responses={200: {"content": {STREAM: {"schema": _EVENT}}}},
    response_class=StreamingResponse,
)
async def events(
    client: Caller,
    types: Annotated[list[str], Query()] = ["*"],  # noqa: B006  # it is only read
    queue: QueueName | None = None,
    last_event_id: Annotated[str | None, Header()] = None,
) -> StreamingResponse:
    """What happens from now on, or after the event with this id: browsers send `Last-Event-ID` when they connect again.
    `types`: such as `job.dead` or `queue.*`. The event `events.dropped` means that some were lost."""
    watch = await client.watch(types, "now" if last_event_id is None else last_event_id)
    first = await watch.receive(0)  # a wrong argument shows here, when the answer can still have another status

    async def lines() -> AsyncIterator[str]:
        event = first
        async with watch:
            while True:
                if event is None:
                    yield ":\n\n"
                elif queue is None or event.queue == queue:
                    yield f"id: {event.cursor}\ndata: {json_text(event)}\n\n"
                try:
                    event = await watch.receive(QUIET_S)
                except PenstockError as error:
                    yield f"event: error\ndata: {json.dumps(asdict(Problem.of(error)))}\n\n"
                    return

    return StreamingResponse(lines(), media_type=STREAM)
