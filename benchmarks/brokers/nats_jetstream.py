"""The adapter for NATS JetStream. It uses a work queue stream that is stored on disk."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

import nats
from nats.aio.msg import Msg
from nats.js.api import ConsumerConfig, RetentionPolicy, StorageType

from .broker import WINDOW, Broker, Client, free_port


class NatsJetStream(Broker):
    name = "NATS JetStream, `sync_interval: always`"
    program = "nats-server"
    durability = "on disk (fsync)"
    sync_interval = "always"
    nodes = 1

    def commands(self, folder: Path) -> Sequence[Sequence[str]]:
        self._ports = [self.port, *(free_port() for _ in range(self.nodes - 1))]
        inner = [f"127.0.0.1:{free_port()}" for _ in self._ports]
        routes = ", ".join(f'"nats://{each}"' for each in inner)
        for node, port in enumerate(self._ports):
            cluster = f'cluster {{ name: c, listen: "{inner[node]}", routes: [{routes}] }}\n' if self.nodes > 1 else ""
            (folder / f"{node}.conf").write_text(
                f'server_name: n{node}\nlisten: "127.0.0.1:{port}"\n{cluster}'
                f'jetstream {{ store_dir: "{folder}/{node}", sync_interval: {self.sync_interval} }}\n'
            )
        return [["nats-server", "--config", str(folder / f"{node}.conf")] for node in range(self.nodes)]

    def create_queue(self) -> None:
        how = {"retention": RetentionPolicy.WORK_QUEUE, "storage": StorageType.FILE, "num_replicas": self.nodes}
        with closing(NatsClient(self.port)) as client:
            info = client.run(client.stream.add_stream(name="work", subjects=["work"], **how))
            workers = ConsumerConfig(durable_name="workers", max_ack_pending=10_000)
            client.run(client.stream.add_consumer("work", workers))
        self._leader = int(info.cluster.leader[1:]) if self.nodes > 1 else 0

    def connect(self) -> Client:
        return NatsClient(self._ports[self._leader])


class ReplicatedNats(NatsJetStream):
    name = "NATS JetStream, `sync_interval: always`, three nodes on this machine"
    durability = "on the disks of two nodes (fsync)"
    nodes = 3


class NatsDefault(NatsJetStream):
    name = "NATS JetStream, default settings"
    durability = "in memory, on disk within 2 minutes"
    sync_interval = "2m"


class NatsClient(Client):
    """A blocking wrapper around the asynchronous NATS client. The event loop runs only during method calls."""

    def __init__(self, port: int) -> None:
        self._loop = asyncio.new_event_loop()
        self.run = self._loop.run_until_complete
        self._nats = self.run(nats.connect(f"nats://127.0.0.1:{port}"))
        self.stream = self._nats.jetstream()
        self._subscription: object = None
        self._received: list[Msg] = []

    def send(self, body: bytes) -> None:
        self.run(self.stream.publish("work", body))

    def send_all(self, bodies: Iterator[bytes]) -> None:
        self.run(self._send_all(bodies))

    async def _send_all(self, bodies: Iterator[bytes]) -> None:
        """Publish with a window of unconfirmed messages. The client's own `publish_async` takes twice as long."""
        window, refusals = asyncio.Semaphore(WINDOW), []

        async def on_reply(message: Msg) -> None:
            if b'"error"' in message.data:
                refusals.append(message.data)
            window.release()

        inbox = self._nats.new_inbox()
        await self._nats.subscribe(inbox, cb=on_reply, pending_msgs_limit=-1)
        for body in bodies:
            await window.acquire()
            await self._nats.publish("work", body, reply=inbox)
        for _ in range(WINDOW):  # Once every slot of the semaphore is free, all messages are confirmed.
            await window.acquire()
        if refusals:
            raise RuntimeError(f"NATS refused messages: {refusals[0]!r}")

    def receive(self, count: int) -> Sequence[bytes]:
        if self._subscription is None:
            self._subscription = self.run(self.stream.pull_subscribe_bind("workers", "work"))
        self._received = self.run(self._subscription.fetch(count, timeout=60))
        return [message.data for message in self._received]

    def ack(self) -> None:
        self.run(self._ack())

    async def _ack(self) -> None:
        for message in self._received:
            await message.ack()

    def close(self) -> None:
        self.run(self._nats.flush())
        self.run(self._nats.close())
        self._loop.close()
