"""The adapter for RabbitMQ. It uses a quorum queue on one node or on three nodes."""

import secrets
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Any

import pika

from .broker import WINDOW, Broker, Client, free_port, program_path

PREFETCH = 2000
PERSISTENT = pika.BasicProperties(delivery_mode=2)


class RabbitMq(Broker):
    name = "RabbitMQ, quorum queue"
    program = "rabbitmq-server"
    # The server reports its version later. Asking `rabbitmqctl` would leave an epmd that listens on all interfaces.
    version = "unknown"
    durability = "on disk (fsync)"
    nodes = 1

    def __init__(self) -> None:
        super().__init__()
        self._ports = [self.port, *(free_port() for _ in range(self.nodes - 1))]
        # Erlang uses these ports to find its nodes.
        self._epmd_port, self._erlang_ports = free_port(), [free_port() for _ in self._ports]
        self._names = [f"penstock-brokers-{port}@localhost" for port in self._ports]

    def commands(self, folder: Path) -> Sequence[Sequence[str]]:
        erl = Path(program_path("erl") or "/usr/bin/erl").resolve()
        epmd = next(erl.parents[1].glob("erts-*/bin/epmd"), "epmd")  # Conda does not put epmd on the PATH.
        (folder / "plugins").write_text("[].")
        (folder / ".erlang.cookie").write_text(secrets.token_hex())  # Nodes that start together would each write one.
        (folder / ".erlang.cookie").chmod(0o400)
        members = [f"cluster_formation.classic_config.nodes.{at} = {name}\n" for at, name in enumerate(self._names, 1)]
        (folder / "rabbitmq.conf").write_text("".join(members))
        return [
            [str(epmd), "-address", "127.0.0.1", "-port", str(self._epmd_port)],
            *[["rabbitmq-server"]] * self.nodes,
        ]

    def environment(self, folder: Path, number: int) -> Mapping[str, str]:
        node = max(0, number - 1)
        return {
            "HOME": str(folder), "ERL_EPMD_PORT": str(self._epmd_port), "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODENAME": self._names[node], "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(self._ports[node]), "RABBITMQ_DIST_PORT": str(self._erlang_ports[node]),
            "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq"),
            "RABBITMQ_MNESIA_BASE": str(folder), "RABBITMQ_LOG_BASE": str(folder),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "plugins"), "RABBITMQ_CONF_ENV_FILE": "/dev/null",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
        }  # fmt: skip

    def create_queue(self) -> None:
        arguments = {"x-queue-type": "quorum", "x-quorum-initial-group-size": self.nodes}
        for port in self._ports:  # A node accepts clients once it has joined, and the queue spans only those nodes.
            pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port)).close()
        with pika.BlockingConnection(self.parameters) as connection:
            connection.channel().queue_declare("work", durable=True, arguments=arguments)
        for port in self._ports:  # This fails if the nodes have not formed one cluster.
            with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port)) as connection:
                connection.channel().queue_declare("work", passive=True)
                self.version = connection._impl.server_properties["version"]

    @property
    def parameters(self) -> pika.ConnectionParameters:
        return pika.ConnectionParameters("127.0.0.1", self.port, heartbeat=0)

    def connect(self) -> Client:
        return RabbitClient(self.parameters)


class ReplicatedRabbitMq(RabbitMq):
    """Three nodes. The clients connect to the node that has declared the queue, which is its leader."""

    name = "RabbitMQ, three nodes on this machine"
    durability = "on the disks of two nodes (fsync)"
    nodes = 3


class RabbitClient(Client):
    def __init__(self, parameters: pika.ConnectionParameters) -> None:
        self._parameters = parameters
        self._connection = pika.BlockingConnection(parameters)
        self._channel = self._connection.channel()
        self._channel.confirm_delivery()
        self._channel.basic_qos(prefetch_count=PREFETCH)
        self._deliveries: Any = None
        self._last_tag = 0

    def send(self, body: bytes) -> None:
        self._channel.basic_publish("", "work", body, PERSISTENT)

    def send_all(self, bodies: Iterator[bytes]) -> None:
        Publishing(self._parameters, bodies).run()

    def receive(self, count: int) -> Sequence[bytes]:
        if self._deliveries is None:
            self._deliveries = self._channel.consume("work")
        bodies = []
        for delivery, _, body in self._deliveries:
            self._last_tag = delivery.delivery_tag
            bodies.append(body)
            if len(bodies) == count or not self._channel.get_waiting_message_count():
                break
        return bodies

    def ack(self) -> None:
        self._channel.basic_ack(self._last_tag, multiple=True)

    def close(self) -> None:
        self._connection.close()


class Publishing:
    """A publisher that keeps many unconfirmed messages in flight.

    It uses pika's callback-based connection, because the blocking connection waits for each confirmation.
    """

    def __init__(self, parameters: pika.ConnectionParameters, bodies: Iterator[bytes]) -> None:
        self._bodies = bodies
        self._sent = 0
        self._unconfirmed: set[int] = set()
        self._channel: Any = None
        self._connection = pika.SelectConnection(
            parameters,
            on_open_callback=lambda connection: connection.channel(on_open_callback=self._begin),
            on_close_callback=lambda connection, _: connection.ioloop.stop(),
        )

    def run(self) -> None:
        self._connection.ioloop.start()
        assert not self._unconfirmed

    def _begin(self, channel: Any) -> None:
        self._channel = channel
        channel.confirm_delivery(self._on_confirmed, self._publish)

    def _publish(self, _: Any = None) -> None:
        for body in islice(self._bodies, WINDOW - len(self._unconfirmed)):
            self._sent += 1
            self._unconfirmed.add(self._sent)
            self._channel.basic_publish("", "work", body, PERSISTENT)
        if not self._unconfirmed:
            self._connection.close()

    def _on_confirmed(self, frame: Any) -> None:
        if not isinstance(frame.method, pika.spec.Basic.Ack):
            raise RuntimeError("RabbitMQ refused a message")
        tag = frame.method.delivery_tag
        if frame.method.multiple:
            self._unconfirmed = {other for other in self._unconfirmed if other > tag}
        else:
            self._unconfirmed.discard(tag)
        if len(self._unconfirmed) <= WINDOW // 2:
            self._publish()
