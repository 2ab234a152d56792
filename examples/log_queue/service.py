"""The HTTP API of the log queue, for programs in other languages.

It has no authentication, so anyone who can reach its port has full access.
"""

from typing import Annotated, Any

from fastapi import FastAPI, Query
from fastapi.responses import JSONResponse
from pydantic import AliasChoices, BaseModel, Field
from shared.web import answer, new_service

from .client import Client
from .errors import Invalid, LogQueueError, Mismatch, NoBroker

STATUS: dict[type[LogQueueError], int] = {Invalid: 400, Mismatch: 409, NoBroker: 503}


class Topic(BaseModel):
    topic: Annotated[str, Field(min_length=1, validation_alias=AliasChoices("topic", "topic_name"))]


class Produced(Topic):
    producer_id: int
    message: str


class Reader(Topic):
    consumer_id: int


def log_queue(client: Client) -> FastAPI:
    """Create the FastAPI application, which uses `client` for all requests."""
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
        """Register a producer and return its id. The topic is created if it does not exist."""
        return {"status": "success", "producer_id": client.register_producer(new.topic)}

    @app.post("/producer/produce")
    def produce(new: Produced) -> dict[str, Any]:
        """Append a message to a topic. The response is sent once the message is on disk."""
        client.enqueue(new.topic, new.producer_id, new.message)
        return {"status": "success"}

    @app.get("/consumer/consume")
    def consume(reader: Annotated[Reader, Query()]) -> dict[str, Any]:
        """Return the consumer's next message, or null if it has read them all."""
        return {"status": "success", "message": client.dequeue(reader.topic, reader.consumer_id)}

    @app.get("/size")
    def size(reader: Annotated[Reader, Query()]) -> dict[str, Any]:
        """Return the number of messages that the consumer has not read."""
        return {"status": "success", "size": client.size(reader.topic, reader.consumer_id)}

    return app
