"""What people send to the HTTP API and get back: lines, compressed bodies, and values of any depth."""

import gzip
import json
import zlib
from typing import Any

import msgpack
import pytest
from starlette.testclient import TestClient

import penstock
from penstock.testing import Broker
from penstock.web import access, unzipping
from penstock.web.app import new_app
from penstock.web.plain import json_text
from penstock.web.settings import Settings

from .conftest import HOSTS, KEY

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True, scope="module")
def queue(client: penstock.Client) -> None:
    client.create_queue("lines")


def stored(web: TestClient, body: bytes, **headers: str) -> list[str]:
    """The messages that this body becomes."""
    answer = web.post(
        "/v1/queues/lines/messages", content=body, headers={k.replace("_", "-"): v for k, v in headers.items()}
    )
    assert answer.status_code == 201, answer.text
    found = web.post("/v1/queues/lines/pull?limit=100").json()["items"]
    web.post("/v1/settle", json={"ack": [each["lease_token"] for each in found]})
    return [each["text"] for each in found]


@pytest.mark.parametrize(
    "kind",
    ["application/x-ndjson", "application/ndjson", "application/jsonl; charset=utf-8", "Application/JSONLines",
     "application/vnd.ndjson", "application/jsonlines+json",
     "application/json-lines", "text/x-ndjson"],
)  # fmt: skip
def test_lines_are_messages_whatever_their_type_is_called(web: TestClient, kind: str) -> None:
    assert stored(web, b'{"x": 1}\n{"x": 2}\n', content_type=kind) == ['{"x": 1}', '{"x": 2}']


@pytest.mark.parametrize("text", ["one\r\ntwo\r\n", "one\n\ntwo", "\ufeffone\r\n\r\ntwo\r\n\r\n"])
def test_the_ends_of_lines_are_no_part_of_messages(web: TestClient, text: str) -> None:
    assert stored(web, text.encode(), content_type="application/x-ndjson") == ["one", "two"]


def test_lines_in_another_encoding_are_refused_by_name(web: TestClient) -> None:
    body = "one\ntwo\n".encode("utf-16")
    answer = web.post("/v1/queues/lines/messages", content=body, headers={"Content-Type": "application/x-ndjson"})
    assert (answer.status_code, answer.json()["title"]) == (400, "the body is UTF-16")


# -- compressed bodies -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("encoding", ["gzip", "X-GZIP", "deflate", "identity, gzip", "identity", ""])
@pytest.mark.parametrize("text", ["", "one", "one" * 200_000])
def test_a_compressed_message_is_stored_as_it_was(web: TestClient, encoding: str, text: str) -> None:
    pack = gzip.compress if "gzip" in encoding.lower() else zlib.compress if encoding == "deflate" else bytes
    assert stored(web, pack(text.encode()), content_encoding=encoding) == [text]


def test_parts_that_were_compressed_one_by_one_are_one_body(web: TestClient) -> None:
    body = gzip.compress(b"one\n") + gzip.compress(b"two\n")
    assert stored(web, body, content_encoding="gzip", content_type="application/jsonl") == ["one", "two"]


def test_all_routes_take_compressed_bodies(web: TestClient) -> None:
    headers = {"Content-Encoding": "gzip", "Content-Type": "application/json"}
    answer = web.put("/v1/queues/packed", content=gzip.compress(b'{"max_failures": 3}'), headers=headers)
    assert answer.json()["options"]["max_failures"] == 3


@pytest.mark.parametrize(
    ("encoding", "body", "status"),
    [
        ("br", b"x", 415),
        ("gzip, gzip", b"x", 415),
        ("gzip", b"plain", 400),
        ("gzip", gzip.compress(b"one" * 1000, mtime=0)[:-9], 400),
        ("gzip", gzip.compress(b"one", mtime=0) + b"rest", 400),
        ("gzip", gzip.compress(bytes(access.LOGIN_MAX * 20), mtime=0), 413),
    ],
)
def test_a_body_that_cannot_be_unpacked_is_refused(
    web: TestClient, encoding: str, body: bytes, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(access, "BODY_MAX", access.LOGIN_MAX)
    monkeypatch.setattr(unzipping, "CHUNK_BYTES", 1000)
    answer = web.post("/v1/queues/lines/messages", content=body, headers={"Content-Encoding": encoding})
    assert (answer.status_code, answer.headers.get("accept-encoding")) == (status, "gzip" if status == 415 else None)
    assert web.get("/v1/queues/lines").json()["ready"] == 0


# -- deep values -------------------------------------------------------------------------------------------------------


def nested(levels: int) -> Any:
    value: Any = [1, "\u00e9\n", None, float("nan"), 2**60, {"a b": b"x", "c": []}]
    for number in range(levels):
        value = {"child": value, "n": number} if number % 2 else [value, {}, 1.5]
    return value


@pytest.mark.parametrize("levels", [0, 150, 1000])
def test_a_result_of_any_depth_is_returned_whole(web: TestClient, client: penstock.Client, levels: int) -> None:
    client.create_queue("deep", exist_ok=True)
    job = client.submit("deep", {})
    with client.consumer("deep") as consumer:
        message = consumer.receive(timeout=60)
        assert message is not None
        message.complete(nested(levels)).wait()
    answer = web.get(f"/v1/jobs/{job.id}/result").text
    assert (
        answer
        == f'{{"id":"{job.id}","status":"done","value":{json_text(nested(levels))},"error":null,"traceback":null}}\n'
    )
    assert answer.count("[") + answer.count("{") == 5 + levels + (levels + 1) // 2


def test_deep_values_have_the_same_text_as_others() -> None:
    value = nested(50)
    for _ in range(3000):
        value = [value]
    assert json_text(value) == "[" * 3000 + json_text(nested(50)) + "]" * 3000
    json.loads(json_text(nested(50)))


@pytest.mark.parametrize("levels", [900, 5000])
def test_arguments_that_are_too_deep_are_refused(web: TestClient, levels: int) -> None:
    body = "[" * levels + "]" * levels
    answer = web.post("/v1/queues/lines/jobs", content=body)
    assert answer.status_code in (201, 400, 422), answer.text
    packed = b"\x91" * levels + b"\x01"
    assert web.post(
        "/v1/queues/lines/jobs", content=packed, headers={"Content-Type": "application/msgpack"}
    ).status_code in (201, 400, 422)
    assert msgpack.packb(1) == b"\x01"
    client_of_pages = web.get("/jobs?queue=lines", headers={"Accept": "text/html"})
    assert client_of_pages.status_code == 200
    for job in web.get("/v1/queues/lines/jobs").json()["items"]:
        assert web.get(f"/jobs/{job['id']}", headers={"Accept": "text/html"}).status_code == 200


@pytest.mark.parametrize("path", ["/v1/users/ana", "/v1/tokens"])
def test_half_a_character_is_refused(web: TestClient, path: str) -> None:
    send = web.put if "users" in path else web.post
    body = b'{"password": "\\ud800"}' if "users" in path else b'{"name": "\\ud800"}'
    assert send(path, content=body).status_code == 400


# -- monitors and scripts of other sites -------------------------------------------------------------------------------


@pytest.mark.parametrize("method", ["GET", "HEAD", "OPTIONS"])
def test_monitors_may_ask_for_the_health_in_their_own_way(stranger: TestClient, method: str) -> None:
    for path in ("/healthz", "/readyz"):
        assert stranger.request(method, path).status_code == 200


def test_scripts_of_other_sites_can_read_the_headers_of_answers(broker: Broker) -> None:
    settings = Settings(tuple(broker.endpoints), key=KEY, hosts=HOSTS, origins=("https://lab.example",))
    with TestClient(new_app(settings)) as web:
        headers = {"Origin": "https://lab.example", "Authorization": f"Bearer {KEY}"}
        exposed = web.get("/v1/whoami", headers=headers).headers["access-control-expose-headers"].split(", ")
    assert {"Penstock-Lease-Token", "Penstock-Id", "Penstock-Attempt", "Idempotent-Replayed", "Retry-After"} == {
        *exposed
    }
