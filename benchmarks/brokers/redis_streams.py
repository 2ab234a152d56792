"""The adapter for Redis. It uses a stream with a consumer group as the queue."""

from collections.abc import Iterator, Sequence
from pathlib import Path

import redis

from .broker import Broker, Client, batches


class RedisStreams(Broker):
    name = "Redis Streams, `appendfsync always`"
    program = "redis-server"
    durability = "on disk (fsync)"

    def commands(self, folder: Path) -> Sequence[Sequence[str]]:
        return [[
            "redis-server", "--bind", "127.0.0.1", "--port", str(self.port), "--dir", str(folder), "--save", "",
            "--appendonly", "yes", "--appendfsync", "always",
        ]]  # fmt: skip

    def create_queue(self) -> None:
        redis.Redis(port=self.port).xgroup_create("work", "workers", id="0", mkstream=True)

    def connect(self) -> Client:
        return RedisClient(self.port)


class RedisClient(Client):
    def __init__(self, port: int) -> None:
        self._redis = redis.Redis(port=port)
        self._received: list[bytes] = []

    def send(self, body: bytes) -> None:
        self._redis.xadd("work", {"body": body})

    def send_all(self, bodies: Iterator[bytes]) -> None:
        for batch in batches(bodies):
            pipeline = self._redis.pipeline(transaction=False)
            for body in batch:
                pipeline.xadd("work", {"body": body})
            pipeline.execute()

    def receive(self, count: int) -> Sequence[bytes]:
        ((_, entries),) = self._redis.xreadgroup("workers", "worker", {"work": ">"}, count=count, block=0)
        self._received = [entry_id for entry_id, _ in entries]
        return [fields[b"body"] for _, fields in entries]

    def ack(self) -> None:
        pipeline = self._redis.pipeline(transaction=False)
        pipeline.xack("work", "workers", *self._received)
        pipeline.xdel("work", *self._received)  # Otherwise, the stream would keep the messages forever.
        pipeline.execute()

    def close(self) -> None:
        self._redis.close()
