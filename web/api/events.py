"""The API route that streams events as server-sent events."""

import json
from collections.abc import AsyncIterator
from dataclasses import asdict
from typing import Annotated, Final

from fastapi import Header, Query
from fastapi.responses import StreamingResponse

from ...common.errors import PenstockError
from ..access import Caller, Waiting
from ..errors import Problem
from ..plain import json_text
from .answers import Api
from .kinds import QueueName

api = Api("events")

# After this many seconds without an event, the stream sends an SSE comment so that proxies keep the connection open.
QUIET_S: Final = 15.0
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
    """Stream events as server-sent events.

    The stream starts now, or after the event named in the `Last-Event-ID` header, which browsers send when they
    reconnect. `types` selects event types, such as `job.dead` or `queue.*`. An `events.dropped` event means that some
    events were lost.
    """
    watch = await client.watch(types, "now" if last_event_id is None else last_event_id)
    # Read once before streaming, so that an invalid argument can still get an error status.
    first_event = await watch.receive(0)

    async def stream_events() -> AsyncIterator[str]:
        """Yield the matching events in the SSE format, until an error ends the stream."""
        event = first_event
        async with watch:
            while True:
                if event is None:
                    yield ":\n\n"  # an empty SSE comment, which keeps the connection open
                elif queue is None or event.queue == queue:
                    yield f"id: {event.cursor}\ndata: {json_text(event)}\n\n"
                try:
                    event = await watch.receive(QUIET_S)
                except PenstockError as error:
                    yield f"event: error\ndata: {json.dumps(asdict(Problem.of(error)))}\n\n"
                    return

    return StreamingResponse(stream_events(), media_type=STREAM)
