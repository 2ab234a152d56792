"""The server reads the whole of a request that offers to switch protocols."""

import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from http.client import parse_headers
from pathlib import Path
from typing import BinaryIO
from urllib.parse import urlsplit

import pytest

import penstock
from penstock.testing import Broker
from penstock.web import connections
from penstock.web.settings import Settings

from .conftest import KEY, serving

pytestmark = pytest.mark.slow

H2C = "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"
OFFERS = {"none": "", "h2c": H2C, "websocket": "Connection: Upgrade\r\nUpgrade: websocket\r\n"}
JAVA = """
import java.net.URI;
import java.net.http.*;
public class Post {
    public static void main(String[] args) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(args[0])).header("Authorization", args[1])
            .POST(HttpRequest.BodyPublishers.ofString("Dear Ana")).build();
        HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.discarding());
    }
}
"""


@pytest.fixture(scope="module")
def address(broker: Broker) -> Iterator[str]:
    with serving(Settings(tuple(broker.endpoints), key=KEY)) as address:
        yield address


@pytest.fixture(autouse=True)
def empty_queue(client: penstock.Client) -> Iterator[None]:
    client.create_queue("mail")
    yield
    client.delete("mail")


@pytest.fixture
def connection(address: str) -> Iterator[socket.socket]:
    with socket.create_connection(("127.0.0.1", urlsplit(address).port), timeout=20) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        yield connection


def build_head(headers: str) -> bytes:
    start = f"POST /v1/queues/mail/messages HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {KEY}\r\n"
    return f"{start}{headers}\r\n".encode()


def build_request(offer: str, body: bytes, is_chunked: bool = False) -> bytes:
    if not is_chunked:
        return build_head(f"{offer}Content-Length: {len(body)}\r\n") + body
    chunks = [b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in (body[:2], body[2:], b"")]
    return build_head(f"{offer}Transfer-Encoding: chunked\r\n") + b"".join(chunks)


def read_status(responses: BinaryIO) -> int:
    status = int(responses.readline().split()[1])
    responses.read(int(parse_headers(responses).get("Content-Length", 0)))
    return status


def list_bodies(client: penstock.Client) -> list[bytes]:
    return [message.body for message in client.peek("mail", limit=10)]


@pytest.mark.parametrize("offer", OFFERS.values(), ids=OFFERS)
@pytest.mark.parametrize("is_chunked", [False, True])
@pytest.mark.parametrize("packet_bytes", [7, 10_000])
def test_requests_in_a_row_keep_their_bodies(connection, client, offer, is_chunked, packet_bytes):
    bodies = [b"first", build_request("", b"a body that looks like a request"), b"third"]
    data = b"".join(build_request(offer, body, is_chunked) for body in bodies) + build_request("", b"last")
    for start in range(0, len(data), packet_bytes):
        connection.sendall(data[start : start + packet_bytes])
        time.sleep(0.0005)  # This lets the server read most packets singly. The outcome does not depend on it.
    with connection.makefile("rb") as responses:
        assert [read_status(responses) for _ in range(4)] == [201] * 4
    assert list_bodies(client) == [*bodies, b"last"]


def test_a_large_body_is_read_after_waiting_for_its_turn(connection, client):
    bodies = [b"first", b"x" * 500_000, b"third"]
    connection.sendall(b"".join(build_request(H2C, body) for body in bodies))
    with connection.makefile("rb") as responses:
        assert [read_status(responses) for _ in bodies] == [201] * 3
    assert list_bodies(client) == bodies


def test_a_client_that_expects_100_continue_gets_it_once(connection, client):
    connection.sendall(build_head(f"{H2C}Expect: 100-continue\r\nContent-Length: 3\r\n"))
    with connection.makefile("rb") as responses:
        assert read_status(responses) == 100
        connection.sendall(b"one")
        assert read_status(responses) == 201
    assert list_bodies(client) == [b"one"]


def test_the_last_request_of_a_connection_keeps_a_large_body(connection, client):
    body = b"x" * 500_000
    connection.sendall(build_request("Connection: Upgrade, close\r\nUpgrade: h2c\r\n", body))
    with connection.makefile("rb") as responses:
        assert read_status(responses) == 201
        assert responses.read() == b""
    assert list_bodies(client) == [body]


@pytest.mark.parametrize("is_chunked", [False, True])
def test_a_body_that_is_cut_off_is_not_stored(connection, client, is_chunked):
    connection.sendall(build_request(H2C, b"Dear Ana", is_chunked)[:-5])
    connection.shutdown(socket.SHUT_WR)
    assert connection.recv(100) == b""
    assert list_bodies(client) == []


def test_an_invalid_chunk_is_refused(connection, client):
    connection.sendall(build_head(f"{H2C}Transfer-Encoding: chunked\r\n") + b"Dear Ana\r\n")
    with connection.makefile("rb") as responses:
        assert read_status(responses) == 400
    assert list_bodies(client) == []


def test_a_body_does_not_count_as_headers_of_the_next_request(connection, client, monkeypatch):
    monkeypatch.setattr(connections, "HEADERS_MAX", 1000)
    second = build_request(H2C, b"second")
    connection.sendall(build_request(H2C, b"x" * 2000) + second[:20])
    with connection.makefile("rb") as responses:
        assert read_status(responses) == 201
        connection.sendall(second[20:])
        assert read_status(responses) == 201
    assert list_bodies(client) == [b"x" * 2000, b"second"]


@pytest.mark.long
@pytest.mark.skipif(shutil.which("javac") is None, reason="needs a JDK")
def test_the_standard_client_of_java_publishes_its_body(address, client, tmp_path: Path):
    (tmp_path / "Post.java").write_text(JAVA)
    command = ["java", tmp_path / "Post.java", f"{address}/v1/queues/mail/messages", f"Bearer {KEY}"]
    subprocess.run(command, check=True, timeout=80)
    assert list_bodies(client) == [b"Dear Ana"]
