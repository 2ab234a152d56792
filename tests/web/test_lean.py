"""The lean path for publishing and submitting gives the same responses as FastAPI's router."""

import gzip
from collections.abc import Iterator
from typing import Any

import pytest
from fastapi import FastAPI
from opentelemetry import trace
from starlette.testclient import TestClient
from starlette.types import Receive, Scope, Send

from penstock.testing import Broker
from penstock.web.api import jobs, lean
from penstock.web.app import new_app
from penstock.web.settings import Settings

# The @ stands for a prefix that gives each path its own queues.
JOBS, MESSAGES, TOPIC = "/v1/queues/@q/jobs", "/v1/queues/@m/messages", "/v1/topics/@t/messages"
LEAN, ROUTER, ACCESS = "lean", "router", "access"
ONCE = {"Idempotency-Key": "k"}
TRACE = {"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}
# Each row has the part that answers, the status, and the URL, headers and body of a POST request.
TABLE: list[tuple[str, int, str, dict[str, str], bytes]] = [
    (LEAN, 201, JOBS, {}, b"[1]"),
    (LEAN, 201, f"/root{JOBS}?task=a&task=b&delay_ms=0", TRACE, b"[2]"),
    (LEAN, 201, JOBS, {"Content-Type": "application/msgpack", "Origin": "https://a.example"}, b"\x91\x03"),
    (LEAN, 201, JOBS, {"Content-Encoding": "gzip"}, gzip.compress(b"[4]")),
    (LEAN, 201, JOBS, ONCE, b"[5]"),
    (LEAN, 200, JOBS, ONCE, b"[5]"),
    (LEAN, 422, JOBS, ONCE, b"[6]"),
    (LEAN, 400, JOBS, {"Accept": "text/html"}, b"{"),
    (LEAN, 400, JOBS, {"Content-Encoding": "gzip"}, b"not gzip"),
    (LEAN, 404, "/v1/queues/missing/jobs", {}, b"1"),
    (LEAN, 201, f"{MESSAGES}?key=%C3%A4", {"Content-Type": "text/plain"}, b"a"),
    (LEAN, 201, MESSAGES, {"Content-Type": "application/x-ndjson", **ONCE}, b"1\n2\n"),
    (LEAN, 400, MESSAGES, {"Content-Type": "application/msgpack"}, b"\x01"),
    (LEAN, 201, TOPIC, {}, b""),
    (LEAN, 201, f"{TOPIC}?key=a&key=b", {}, b"b"),
    (ROUTER, 400, f"{TOPIC}?key={'k' * 5000}", {}, b"b"),
    (ROUTER, 400, f"{TOPIC}?delay_ms=1", {}, b"b"),
    (ROUTER, 400, f"{JOBS}?delay=1", {}, b"1"),
    (ROUTER, 400, f"{JOBS}?delay_ms=soon", {}, b"1"),
    (ROUTER, 400, JOBS, {"Idempotency-Key": ""}, b"1"),
    (ROUTER, 400, JOBS, {"Idempotency-Key": "k" * 1001}, b"1"),
    (ROUTER, 400, "/v1/queues/a%20b/jobs", {}, b"1"),
    (ROUTER, 400, "/v1/queues/a%20b/jobs?delay_ms=soon", {"Idempotency-Key": ""}, b"{"),
    (ROUTER, 404, "/v1/queues/a%2Fb/jobs", {}, b"1"),
    (ROUTER, 307, f"{JOBS}/", {}, b"1"),
    (ACCESS, 401, JOBS, {"Authorization": "Bearer wrong"}, b"1"),
    (ACCESS, 421, JOBS, {"Host": "other.example"}, b"1"),
    (ACCESS, 415, JOBS, {"Content-Encoding": "other"}, b"1"),
]


@pytest.fixture(scope="module")
def web(broker: Broker) -> Iterator[TestClient]:
    hosts, origins = frozenset(["testserver"]), ("https://a.example",)
    app = new_app(Settings(tuple(broker.endpoints), key="key", hosts=hosts, root_path="/root", origins=origins))
    with TestClient(app, headers={"Authorization": "Bearer key"}, follow_redirects=False) as web:
        yield web


def outcome(web: TestClient, prefix: str, routed: list[str]) -> tuple[list[Any], list[bool]]:
    """Send the table to new queues whose names start with `prefix`.

    Return the responses and the stored messages, and which requests have reached the router.
    """
    found: list[Any] = []
    reached = []
    places = [f"/v1/queues/{prefix}q", f"/v1/queues/{prefix}m", f"/v1/topics/{prefix}t"]
    for place in places:
        web.put(place, json={}).raise_for_status()
    for _, _, url, headers, body in TABLE:
        routed.clear()
        response = web.post(url.replace("@", prefix), headers=headers, content=body)
        found.append((response.status_code, f"{response.headers.raw} {response.text}".replace(prefix, "@")))
        reached.append(bool(routed))
    for place in places:
        items = web.get(f"{place}/messages").json()["items"]
        assert items
        found.append([{**each, "id": each["id"].removeprefix(prefix), "published_at": None} for each in items])
    return found, reached


@pytest.mark.slow
def test_both_paths_give_the_same_responses_and_store_the_same_messages(
    web: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Another test may have turned tracing on, and traced requests always go through the router.
    monkeypatch.setattr(trace, "get_tracer_provider", trace.ProxyTracerProvider)
    app: Any = web.app
    router, routed = app.router.middleware_stack, []

    async def watched(scope: Scope, receive: Receive, send: Send) -> None:
        routed.append(scope["path"])
        await router(scope, receive, send)

    monkeypatch.setattr(app.router, "middleware_stack", watched)
    found, reached = outcome(web, "one_", routed)
    assert [each[0] for each in found[: len(TABLE)]] == [row[1] for row in TABLE]
    assert reached == [row[0] == ROUTER for row in TABLE]
    monkeypatch.setattr(lean, "ROUTES", ())
    monkeypatch.setattr(app, "middleware_stack", app.build_middleware_stack())
    expected, reached = outcome(web, "two_", routed)
    assert reached == [row[0] != ACCESS for row in TABLE]
    assert found == expected


def test_an_unexpected_exception_gives_status_500(web: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jobs, "send", lambda *args, **options: 1 / 0)
    with pytest.raises(ZeroDivisionError):  # The server gets the exception for its log.
        web.post("/v1/queues/q/jobs", json=1)
    tolerant = TestClient(web.app, headers=dict(web.headers), raise_server_exceptions=False)
    tolerant.portal = web.portal
    response = tolerant.post("/v1/queues/q/jobs", json=1)
    assert response.status_code == 500
    assert "ZeroDivisionError" in response.text


def test_a_route_that_needs_more_of_fastapi_is_refused_at_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    app = FastAPI()

    @app.post("/")
    async def with_body(values: list[int]) -> None: ...

    monkeypatch.setattr(lean, "ROUTES", (with_body,))
    with pytest.raises(TypeError, match="only FastAPI can call"):
        lean.Lean(app, app)
