"""Ports that stay ours while nobody listens there."""

import random
import socket

import pytest
import zmq

from penstock.cli.local.ports import ReservedPorts
from penstock.common.errors import LimitReached


def listen(endpoint: str) -> None:
    """As a broker does, and end again."""
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.linger = 0
        router.bind(endpoint)
        with pytest.raises(zmq.ZMQError, match="Address already in use"), context.socket(zmq.ROUTER) as other:
            other.bind(endpoint)


def test_a_daemon_can_listen_on_a_reserved_port_repeatedly_and_no_other_process_gets_it() -> None:
    ports = ReservedPorts()
    endpoint = ports.endpoint()
    port = int(endpoint.rpartition(":")[2])
    for _ in range(3):
        listen(endpoint)
        with socket.socket() as other, pytest.raises(OSError, match="Address already in use"):
            other.bind(("127.0.0.1", port))
        with socket.socket() as other, pytest.raises(ConnectionRefusedError):
            other.connect(("127.0.0.1", port))
    ports.close()
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # what listened a moment ago is not quite gone
        other.bind(("127.0.0.1", port))


def test_held_ports_are_different_ones() -> None:
    ports = ReservedPorts()
    assert len({ports.endpoint() for _ in range(100)}) == 100
    ports.close()


def test_a_lasting_port_is_given_once_and_can_be_listened_on(monkeypatch: pytest.MonkeyPatch) -> None:
    ports, others = ReservedPorts(), ReservedPorts()
    endpoint = ports.lasting_endpoint()
    monkeypatch.setattr(random, "sample", lambda *_: [int(endpoint.rpartition(":")[2])])
    for again in (ports, others):
        with pytest.raises(LimitReached):
            again.lasting_endpoint()
    listen(endpoint)
    ports.close()
    others.close()
