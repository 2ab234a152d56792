"""The adapters for a single Penstock node, and for three nodes."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import penstock
from penstock.cli.local.private_cluster import PrivateCluster

from .broker import Broker, Client


class Penstock(Broker):
    name = "Penstock"
    program = "penstock"
    durability = "on disk (fsync)"

    def commands(self, folder: Path) -> Sequence[Sequence[str]]:
        listen = f"tcp://127.0.0.1:{self.port}"
        return [[sys.executable, "-m", "penstock.cli", "serve", "--data", str(folder / "data"), "--listen", listen]]

    def create_queue(self) -> None:
        with penstock.connect(f"tcp://127.0.0.1:{self.port}") as client:
            client.create_queue("work")

    def connect(self) -> Client:
        return PenstockClient([f"tcp://127.0.0.1:{self.port}"])


class ReplicatedPenstock(Penstock):
    name = "Penstock, three nodes on this machine"
    durability = "on the disks of two nodes (fsync)"

    @contextmanager
    def running(self) -> Iterator[None]:
        with PrivateCluster(3) as cluster:
            self._endpoints = cluster.endpoints
            with penstock.connect(self._endpoints) as client:
                client.create_queue("work")
            yield

    def connect(self) -> Client:
        return PenstockClient(self._endpoints)


class PenstockClient(Client):
    def __init__(self, endpoints: Sequence[str]) -> None:
        self._client = penstock.connect(endpoints)
        self._producer = self._client.producer("work")
        self._consumer: penstock.Consumer | None = None
        self._received: list[penstock.Message] = []

    def send(self, body: bytes) -> None:
        self._producer.send(body).wait()

    def send_all(self, bodies: Iterator[bytes]) -> None:
        for body in bodies:
            self._producer.send(body)
        self._producer.flush()

    def receive(self, count: int) -> Sequence[bytes]:
        if self._consumer is None:
            self._consumer = self._client.consumer("work")
        self._received = self._consumer.receive_many(count)
        return [message.body for message in self._received]

    def ack(self) -> None:
        assert self._consumer is not None
        self._consumer.ack_many(self._received)

    def close(self) -> None:
        if self._consumer is not None:
            self._consumer.close()
        self._client.close()
