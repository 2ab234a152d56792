"""The log queue over HTTP, for programs in other languages. It has no users: whoever reaches its port may do
everything."""

from typing import Annotated, Any

from fastapi import FastAPI, Query
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field
from shared.web import answer, new_service

from .client import Client
from .errors import Invalid, LogQueueError, Mismatch, NoBroker

STATUS: dict[type[LogQueueError], int] = {Invalid: 400, Mismatch: 409, NoBroker: 503}


class Topic(BaseModel):
    topic: Annotated[str, Field(min_length=1)]


class Produced(Topic):
    producer_id: int
    message: str


class Reader(Topic):
    consumer_id: int


def log_queue(client: Client) -> FastAPI:
    """`client`: what serves all requests."""
    app = new_service("log_queue")

    @app.exception_handler(LogQueueError)
    def refused(request: object, error: LogQueueError) -> JSONResponse:
        return answer(STATUS.get(type(error), 404), str(error))

    @app.get("/status")
    def status() -> dict[str, Any]:
        return {"status": "success"}

    @app.get("/broker")
    def broker() -> dict[str, Any]:
        """Return the broker's endpoints. The SDK asks for them when you give it the address of this service."""
        return {"status": "success", "endpoints": client.endpoints}

    @app.post("/topics", response_model=None)
    def create_topic(new: Topic) -> dict[str, Any] | JSONResponse:
        if not client.create_topic(new.topic):
            return answer(409, f"topic {new.topic!r} exists already")
        return {"status": "success", "message": f"topic {new.topic!r} is created"}

    @app.get("/topics")
    def list_topics() -> dict[str, Any]:
        return {"status": "success", "topics": client.list_topics()}

    @app.post("/consumer/register")
    def register_consumer(new: Topic) -> dict[str, Any]:
        return {"status": "success", "consumer_id": client.register_consumer(new.topic)}

    @app.post("/producer/register")
    def register_producer(new: Topic) -> dict[str, Any]:
        """Creates the topic if it does not exist."""
        return {"status": "success", "producer_id": client.register_producer(new.topic)}

    @app.post("/producer/produce")
    def produce(new: Produced) -> dict[str, Any]:
        """The message is on disk when the answer comes."""
        client.enqueue(new.topic, new.producer_id, new.message)
        return {"status": "success"}

    @app.get("/consumer/consume")
    def consume(reader: Annotated[Reader, Query()]) -> dict[str, Any]:
        """The next message; null: this consumer has seen all."""
        return {"status": "success", "message": client.dequeue(reader.topic, reader.consumer_id)}

    @app.get("/size")
    def size(reader: Annotated[Reader, Query()]) -> dict[str, Any]:
        """How many messages this consumer has not seen."""
        return {"status": "success", "size": client.size(reader.topic, reader.consumer_id)}

    return app
