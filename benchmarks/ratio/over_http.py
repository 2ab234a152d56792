"""Measures the HTTP API: `publish` sends one message at a time, and `submits` sends jobs over 16 connections."""

import json
import re
import selectors
import socket
import subprocess
import sys
from contextlib import ExitStack
from http import HTTPStatus
from http.client import HTTPConnection
from time import monotonic

from penstock import connect
from penstock.cli.local.ports import ReservedPorts
from penstock.cli.local.private_daemon import PrivateDaemon

MESSAGES = 700
CONNECTIONS = 16
WARM_UP_S = 0.3
SUBMIT_S = 1.5
ANSWER_S = 30.0
LENGTH = re.compile(rb"content-length: *(\d+)", re.IGNORECASE)


def publish(connection: HTTPConnection, key: str) -> None:
    connection.request("POST", "/v1/queues/work/messages", bytes(100), {"Authorization": f"Bearer {key}"})
    answer = connection.getresponse()
    if (said := answer.read()) and answer.status >= HTTPStatus.BAD_REQUEST:
        sys.exit(said.decode())


def publish_rate(listen: str, key: str) -> float:
    connection = HTTPConnection(listen)
    publish(connection, key)
    began_s = monotonic()
    for _ in range(MESSAGES):
        publish(connection, key)
    return MESSAGES / (monotonic() - began_s)


def submit_rate(listen: str, key: str, seconds: float) -> float:
    """Keep one request under way on each connection, and return the number of confirmed jobs per second.

    This uses bare sockets, because an HTTP library would take much of the CPU time that the server needs.
    """
    body = '{"x": 1, "y": 2}'
    request = (
        f"POST /v1/queues/work/jobs HTTP/1.1\r\nHost: {listen}\r\nAuthorization: Bearer {key}\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    ).encode()
    host, _, port = listen.rpartition(":")
    answers: list[bytes] = []
    with selectors.DefaultSelector() as selector, ExitStack() as closing:
        began_s = monotonic()
        for _ in range(CONNECTIONS):
            connection = closing.enter_context(socket.create_connection((host, int(port))))
            selector.register(connection, selectors.EVENT_READ, (connection, bytearray()))
            connection.sendall(request)
        while selector.get_map():
            for ready, _ in selector.select(ANSWER_S) or sys.exit("the web process does not answer"):
                connection, received = ready.data
                received += connection.recv(65536) or sys.exit("the web process closed a connection")
                head, complete, answer = received.partition(b"\r\n\r\n")
                if not complete or len(answer) < int(LENGTH.findall(head)[0]):
                    continue
                if not head.startswith(b"HTTP/1.1 20"):
                    sys.exit(received.decode())
                answers.append(bytes(answer))
                received.clear()
                if monotonic() - began_s < seconds:
                    connection.sendall(request)
                else:
                    selector.unregister(connection)
        took_s = monotonic() - began_s
    if len({json.loads(answer)["ids"][0] for answer in answers}) != len(answers):
        sys.exit("two requests got the same job id")
    return len(answers) / took_s


ports = ReservedPorts()
listen = ports.endpoint().removeprefix("tcp://")
with PrivateDaemon() as daemon, connect(daemon.endpoint) as client:
    client.create_queue("work")
    command = [sys.executable, "-m", "penstock.cli", "web", "--listen", listen, "--endpoint", daemon.endpoint]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as web:
        try:
            key = next(found[1] for line in web.stdout or () if (found := re.search(r"key=([\w-]+)", line)))
            if sys.argv[1] == "submits":
                submit_rate(listen, key, WARM_UP_S)
                rate = submit_rate(listen, key, SUBMIT_S)
            else:
                rate = publish_rate(listen, key)
            json.dump({"rate": rate}, sys.stdout)
        finally:
            web.terminate()
