"""The adapter for beanstalkd. It speaks the text protocol directly, because the Python client cannot pipeline."""

import socket
from collections.abc import Iterator, Sequence
from pathlib import Path

from .broker import Broker, Client, batches


class Beanstalkd(Broker):
    name = "beanstalkd, `-f 0`"
    program = "beanstalkd"
    version_command = ("beanstalkd", "-v")
    durability = "on disk (fsync)"

    def commands(self, folder: Path) -> Sequence[Sequence[str]]:
        return [["beanstalkd", "-l", "127.0.0.1", "-p", str(self.port), "-b", str(folder), "-f", "0"]]

    def create_queue(self) -> None:
        """Do nothing, because the tube `default` always exists."""

    def connect(self) -> Client:
        return BeanstalkdClient(self.port)


class BeanstalkdClient(Client):
    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._replies = self._socket.makefile("rb")
        self._received: list[bytes] = []

    def send(self, body: bytes) -> None:
        self.send_all(iter([body]))

    def send_all(self, bodies: Iterator[bytes]) -> None:
        for batch in batches(bodies):
            self._socket.sendall(b"".join([b"put 0 0 60 %d\r\n%b\r\n" % (len(body), body) for body in batch]))
            for _ in batch:
                self._expect(b"INSERTED")

    def receive(self, count: int) -> Sequence[bytes]:
        # Each `reserve` returns one job. The caller knows that at least `count` jobs will arrive.
        self._socket.sendall(b"reserve\r\n" * count)
        bodies = []
        self._received = []
        for _ in range(count):
            job_id, size = self._expect(b"RESERVED")
            self._received.append(job_id)
            bodies.append(self._replies.read(int(size) + 2)[:-2])
        return bodies

    def ack(self) -> None:
        self._socket.sendall(b"".join([b"delete %b\r\n" % job_id for job_id in self._received]))
        for _ in self._received:
            self._expect(b"DELETED")

    def close(self) -> None:
        self._socket.close()

    def _expect(self, reply: bytes) -> list[bytes]:
        word, *rest = self._replies.readline().split()
        if word != reply:
            raise RuntimeError(f"beanstalkd replied {word!r} instead of {reply!r}")
        return rest
