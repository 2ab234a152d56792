"""The HTTP API: each kind of resource once, and what is said about all of them."""

import itertools
import json
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from typing import Any

import msgpack
import numpy
import pytest
from starlette.testclient import TestClient

import penstock
from penstock.protocol import values
from penstock.testing import Broker

from .conftest import PASSWORD, Lab

MSGPACK = {"Content-Type": "application/msgpack"}


NUMBERS = itertools.count()


@pytest.fixture
def name() -> str:
    """A name that nothing has yet."""
    return f"thing-{next(NUMBERS)}"


@pytest.fixture
def queue(client: penstock.Client, name: str) -> str:
    return client.create_queue(name).name


def call(web: TestClient, method: str, path: str, status: int = 200, **content: Any) -> Any:
    """The answer, which must have this status."""
    answer = web.request(method, f"/v1{path}", **content)
    assert answer.status_code == status, answer.text
    return answer.json() if answer.content else None


# -- queues, topics and tables -----------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "options", "default"),
    [
        ("queues", {"max_failures": None, "retry_delay_ms": 1500, "rate": [10, 1000]}, {"max_failures": 5}),
        ("topics", {"retention_ms": 60_000}, {"retention_ms": None}),
        ("tables", {"max_rows": 7}, {"max_rows": None}),
    ],
)
def test_put_gives_all_options_and_patch_some(
    web: TestClient, name: str, kind: str, options: dict[str, Any], default: dict[str, Any]
) -> None:
    made = call(web, "PUT", f"/{kind}/{name}", 201, json=options)
    assert made["options"] == made["options"] | options
    assert call(web, "GET", f"/{kind}/{name}") == made
    assert call(web, "PUT", f"/{kind}/{name}", json=made["options"])["options"] == made["options"]
    assert call(web, "PUT", f"/{kind}/{name}")["options"] == made["options"] | default | {
        each: call(web, "PUT", f"/{kind}/{name}")["options"][each] for each in options
    }
    assert call(web, "PATCH", f"/{kind}/{name}", json=options)["options"] == made["options"]
    assert name in [each["name"] for each in call(web, "GET", f"/{kind}?limit=1000")["items"]]
    other = "topics" if kind == "queues" else "queues"
    assert f"/v1/{kind}/{name}" in call(web, "GET", f"/{other}/{name}", 404)["detail"]
    call(web, "DELETE", f"/{other}/{name}", 404)
    call(web, "DELETE", f"/{kind}/{name}", 204)
    call(web, "GET", f"/{kind}/{name}", 404)


@pytest.mark.slow
def test_lists_come_in_parts_and_by_figures(web: TestClient, client: penstock.Client, name: str) -> None:
    for number in range(3):
        client.create_queue(f"{name}.{number}")
        with client.producer(f"{name}.{number}") as producer:
            producer.send_many([b""] * (number + 1))
    path, found = f"/queues?match={name}.*&limit=2", []
    page = call(web, "GET", path)
    found += page["items"]
    page = call(web, "GET", f"{path}&after={page['next']}")
    assert [each["name"] for each in found + page["items"]] == [f"{name}.{number}" for number in range(3)]
    assert page["next"] is None
    assert [each["ready"] for each in call(web, "GET", f"{path}&sort=ready")["items"]] == [3, 2]


def test_actions_on_queues(web: TestClient, client: penstock.Client, queue: str) -> None:
    assert call(web, "POST", f"/queues/{queue}/pause")["paused"] is True
    assert call(web, "POST", f"/queues/{queue}/resume")["paused"] is False
    client.create_queue(f"{queue}.other")
    with client.producer(queue) as producer:
        producer.send_many([b""] * 5)
    once = {"Idempotency-Key": "1"}
    for _ in range(2):
        assert call(web, "POST", f"/queues/{queue}/move?target={queue}.other&limit=2", headers=once) == {"count": 2}
    assert call(web, "POST", f"/queues/{queue}/purge") == {"count": 3}


# -- messages ----------------------------------------------------------------------------------------------------------


def test_a_body_is_a_message_as_it_is(web: TestClient, queue: str) -> None:
    bodies = [b"plain", "ü".encode(), b"\xff\x00", b""]
    for body in bodies:
        call(web, "POST", f"/queues/{queue}/messages", 201, content=body)
    call(web, "POST", f"/queues/{queue}/messages", 201, json={"a": 1})
    found = call(web, "GET", f"/queues/{queue}/messages")["items"]
    assert [each["text"] for each in found] == ["plain", "ü", None, "", '{"a":1}']
    assert found[2]["base64"] == "/wA="
    assert [each["headers"] for each in found] == [{}] * 4 + [{"content-type": "application/json"}]


def test_many_messages_in_one_request(web: TestClient, queue: str) -> None:
    lines = {"Content-Type": "application/x-ndjson"}
    assert call(web, "POST", f"/queues/{queue}/messages", 201, content=b'{"a": 1}\ntwo\n', headers=lines) == {
        "ids": [f"{queue}/0", f"{queue}/1"]
    }
    call(web, "POST", f"/queues/{queue}/messages", 201, content=msgpack.packb([b"a\nb", b""]), headers=MSGPACK)
    found = call(web, "GET", f"/queues/{queue}/messages")["items"]
    assert [each["text"] for each in found] == ['{"a": 1}', "two", "a\nb", ""]
    for wrong in (b"", b"\xc1", msgpack.packb(["text"]), msgpack.packb({"a": 1})):
        call(web, "POST", f"/queues/{queue}/messages", 400, content=wrong, headers=MSGPACK)


def test_a_message_has_the_options_of_the_protocol(web: TestClient, client: penstock.Client, queue: str) -> None:
    call(web, "POST", f"/queues/{queue}/messages?priority=9&ttl_ms=60000&id=one&key=k", 201, content=b"x")
    assert client.peek(queue)[0].key == "k"
    assert call(web, "POST", f"/queues/{queue}/messages?id=one", 409, content=b"x")["code"] == "AlreadyExists"
    call(web, "POST", f"/queues/{queue}/messages?delay_ms=60000", 201, content=b"x")
    assert client.describe(queue).delayed == 1
    wrong = call(web, "POST", f"/queues/{queue}/messages?dealy_ms=60000", 400, content=b"x")
    assert "delay_ms" in wrong["detail"]


def test_a_time_in_seconds_is_not_taken_for_one_in_1970(web: TestClient, client: penstock.Client, queue: str) -> None:
    for written in (1_900_000_000, 1830, 20_301_231):
        for method, path in (("POST", f"/queues/{queue}/messages?due_ms="), ("GET", f"/queues/{queue}/jobs?since_ms=")):
            assert "give milliseconds since 1970" in call(web, method, f"{path}{written}", 400, content=b"x")["detail"]
    assert client.describe(queue).unfinished == 0


def test_a_message_belongs_to_the_trace_of_its_request(web: TestClient, client: penstock.Client, queue: str) -> None:
    trace = {"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "tracestate": "a=b"}
    for path in ("messages", "jobs"):
        call(web, "POST", f"/queues/{queue}/{path}", 201, content=b"1", headers=trace)
        call(web, "POST", f"/queues/{queue}/{path}", 201, content=b"1", headers={"traceparent": "x"})
    assert [message.headers for message in client.peek(queue, 4)] == [trace, {}, trace, {}]


@pytest.mark.slow
def test_an_idempotency_key_publishes_once(
    web: TestClient, broker: Broker, client: penstock.Client, queue: str
) -> None:
    client.create_topic(f"{queue}.topic")
    for path in (f"/queues/{queue}/messages", f"/queues/{queue}/jobs", f"/topics/{queue}.topic/messages"):
        answers = [web.post(f"/v1{path}", content=b"1", headers={"Idempotency-Key": "k" * 300}) for _ in range(3)]
        assert [each.status_code for each in answers] == [201, 200, 200]
        assert [each.headers.get("idempotent-replayed") for each in answers] == [None, "true", "true"]
        assert answers[0].json() == answers[2].json()
        traced = {"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"}
        assert web.post(f"/v1{path}", content=b"1", headers=traced | {"Idempotency-Key": "k" * 300}).status_code == 200
        other = web.post(f"/v1{path}", content=b"2", headers={"Idempotency-Key": "k" * 300})
        assert (other.status_code, "another request" in other.json()["title"]) == (422, True)
    assert client.describe(queue).ready == 2

    broker.advance(0.01)
    client.delete(queue)
    client.create_queue(queue)
    stale = web.post(f"/v1/queues/{queue}/messages", content=b"1", headers={"Idempotency-Key": "k" * 300})
    assert (stale.status_code, "was deleted" in stale.json()["title"]) == (404, True)


def test_leased_messages_are_settled_by_their_tokens(web: TestClient, client: penstock.Client, queue: str) -> None:
    with client.producer(queue) as producer:
        producer.send_many([b"%d" % number for number in range(6)])
    leased = call(web, "POST", f"/queues/{queue}/pull?limit=10&lease_ms=60000")["items"]
    assert [each["text"] for each in leased] == [*"012345"]
    assert call(web, "POST", f"/queues/{queue}/pull?limit=10") == {"items": [], "next": None}
    tokens = [each["lease_token"] for each in leased]
    orders = {
        "ack": tokens[:1], "nack": tokens[1:2], "reject": tokens[2:3], "release": tokens[3:4], "extend": tokens[4:5],
        "complete": {tokens[5]: [1, "two"]}, "error": "no paper", "lease_ms": 90_000,
    }  # fmt: skip
    assert call(web, "POST", "/settle", json=orders) == {"refused": {}}
    again = call(web, "POST", "/settle", json={"ack": tokens[:1]})["refused"]
    assert again[tokens[0]]["code"] == "LeaseLost"
    info = client.describe(queue)
    assert (info.ready, info.leased, info.done, info.dead) == (2, 1, 2, 1)
    assert call(web, "GET", f"/jobs/{queue}/5/result")["value"] == [1, "two"]
    assert "no paper" in client.peek(f"{queue}.dead")[0].all_headers["penstock-reason"]


def test_one_message_may_be_the_whole_answer(web: TestClient, client: penstock.Client, queue: str) -> None:
    raw = {"Accept": "application/octet-stream"}
    assert web.post(f"/v1/queues/{queue}/pull", headers=raw).status_code == 204
    with client.producer(queue) as producer:
        producer.send(b"<p>", headers={"content-type": "text/html; charset=utf-8"})
        producer.send(b"<p>", headers={"content-type": "text/html\r\nSet-Cookie: penstock=stolen"})
    answers = [web.post(f"/v1/queues/{queue}/pull", headers=raw) for _ in range(2)]
    assert [each.content for each in answers] == [b"<p>"] * 2
    assert [each.headers["content-type"] for each in answers] == [
        "text/html; charset=utf-8", "application/octet-stream",
    ]  # fmt: skip
    call(web, "POST", "/settle", json={"ack": [each.headers["penstock-lease-token"] for each in answers]})
    assert client.describe(queue).done == 2


@pytest.mark.slow
def test_a_pull_waits_for_a_message(web: TestClient, client: penstock.Client, queue: str) -> None:
    with ThreadPoolExecutor() as pool:
        pulls = [pool.submit(call, web, "POST", f"/queues/{queue}/pull?wait_ms=30000") for _ in range(3)]
        for _ in pulls:
            call(web, "POST", f"/queues/{queue}/messages", 201, content=b"x")
        assert [len(pull.result()["items"]) for pull in pulls] == [1, 1, 1]


# -- topics ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_topic_is_read_by_offset_and_by_groups(web: TestClient, client: penstock.Client, name: str) -> None:
    client.create_topic(name)
    lines = {"Content-Type": "application/x-ndjson"}
    call(web, "POST", f"/topics/{name}/messages?key=k", 201, content=b"a\nb\nc", headers=lines)
    page = call(web, "GET", f"/topics/{name}/messages?limit=2")
    assert ([each["text"] for each in page["items"]], page["next"]) == (["a", "b"], "1")
    page = call(web, "GET", f"/topics/{name}/messages?after=1")
    assert ([each["text"] for each in page["items"]], page["next"]) == (["c"], "2")
    assert call(web, "GET", f"/topics/{name}/messages?after=2") == {"items": [], "next": "2"}

    group = f"/topics/{name}/groups/readers"
    assert call(web, "PUT", group, 201, json={"offset": 1})["lag"] == 2
    (message,) = call(web, "POST", f"{group}/pull")["items"]
    call(web, "POST", "/settle", json={"ack": [message["lease_token"]]})
    assert call(web, "PUT", group)["lag"] == 1
    assert call(web, "PUT", group, json={"start": "earliest"})["lag"] == 3
    assert call(web, "PUT", group, json={"at_ms": 0})["lag"] == 3
    call(web, "PUT", group, 400, json={"offset": 1, "start": "latest"})
    assert [each["name"] for each in call(web, "GET", f"/topics/{name}/groups")["items"]] == ["readers"]
    call(web, "DELETE", group, 204)
    assert call(web, "POST", f"/topics/{name}/trim?before=2") == {"count": 2}


# -- jobs --------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_one_request_submits_a_job_and_returns_its_result(web: TestClient, client: penstock.Client, queue: str) -> None:
    def post(wait_ms: int, status: int, key: str) -> Any:
        headers = {"Idempotency-Key": f"{queue}-{key}"}
        answer = web.post(f"/v1/queues/{queue}/jobs?wait_ms={wait_ms}", json={"a": 1}, headers=headers)
        assert answer.status_code == status, answer.text
        return answer

    with ThreadPoolExecutor(1) as thread, client.consumer(queue, prefetch=0) as consumer:
        waiting = thread.submit(post, 30_000, 200, "first")
        consumer.receive(30).complete(3)
        answer = waiting.result()
    assert answer.json() == {"id": f"{queue}/0", "status": "done", "value": 3, "error": None, "traceback": None}
    assert web.get(answer.url.join(answer.headers["Location"])).json() == answer.json()
    assert post(0, 200, "first").json() == answer.json()
    assert [*post(0, 202, "late").json().values()][:2] == [f"{queue}/1", "queued"]
    post(30_001, 400, "too long")
    client.delete(queue)
    post(0, 404, "first")
    post(0, 404, "no queue")


def test_a_job_from_its_arguments_to_its_result(web: TestClient, client: penstock.Client, queue: str) -> None:
    (id,) = call(web, "POST", f"/queues/{queue}/jobs?task=add&time_limit_ms=5000&cores=2", 201, json={"a": 1})["ids"]
    assert call(web, "GET", f"/jobs/{id}/result", 202)["status"] == "queued"
    assert call(web, "GET", f"/jobs/{id}/why")[0]["code"] == "no_consumer"
    assert call(web, "GET", f"/jobs/{id}")["arguments"] == {"a": 1}
    (kind,) = call(web, "GET", f"/queues/{queue}/demand")
    assert (kind["task"], kind["cores"], kind["time_s"], kind["ready"]) == ("add", 2, 60, 1)
    (job,) = call(web, "POST", f"/queues/{queue}/pull?jobs=True&task=add")["items"]  # as Python writes it
    assert (job["id"], job["arguments"]) == (id, {"a": 1})
    call(web, "POST", "/settle", json={"complete": {job["lease_token"]: {"sum": 3}}})
    result = call(web, "GET", f"/jobs/{id}/result?wait_ms=30000")
    assert (result["status"], result["value"], result["error"]) == ("done", {"sum": 3}, None)
    call(web, "DELETE", f"/jobs/{id}", 204)
    assert call(web, "GET", f"/jobs/{id}/result")["status"] == "expired"
    call(web, "GET", f"/jobs/{queue}/99/result", 404)


def test_values_that_json_does_not_have(web: TestClient, client: penstock.Client, queue: str) -> None:
    array = numpy.arange(3, dtype="<f4")
    value = {
        "array": array,
        "nan": float("nan"),
        "large": 2**60,
        "bytes": b"\xff",
        "deep": [[1, (2,)]],
        5: {7},
        "day": date(2026, 1, 2),
    }
    client.submit(queue, None)
    with client.consumer(queue) as consumer:
        message = consumer.receive()
        assert message is not None
        message.complete(value).wait()
    found = call(web, "GET", f"/jobs/{queue}/0/result")["value"]
    assert found == {
        "array": {"dtype": "<f4", "shape": [3], "base64": "AAAAAAAAgD8AAABA"},
        "nan": "nan", "large": str(2**60), "bytes": {"base64": "/w=="}, "deep": [[1, [2]]], "5": [7],
        "day": "2026-01-02",
    }  # fmt: skip
    packed = web.get(f"/v1/jobs/{queue}/0/result", headers={"Accept": "application/msgpack"})
    assert values.unpack(packed.content)["array"].tolist() == [0, 1, 2]


def test_dead_jobs_are_searched_retried_and_cancelled(web: TestClient, client: penstock.Client, queue: str) -> None:
    client.submit_many(queue, [{"scene": "harbour"}, {"scene": "forest"}, {"scene": "harbour"}])
    with client.consumer(queue) as consumer:
        for message in consumer.receive_many(2):
            message.reject("no texture").wait()
    found = call(web, "GET", f"/queues/{queue}/jobs?status=dead&text=harbour")["items"]
    assert [each["id"] for each in found] == [f"{queue}/0"]
    (again,) = call(web, "POST", f"/jobs/{queue}/0/retry", 201)["ids"]
    assert call(web, "POST", f"/queues/{queue}/retry-dead") == {"count": 1}
    assert call(web, "POST", f"/jobs/{again}/cancel")["status"] == "cancelled"
    assert "has ended" in call(web, "POST", f"/jobs/{again}/cancel", 422)["title"]
    page = call(web, "GET", f"/queues/{queue}/jobs?limit=1&newest=false")
    assert [page["items"][0]["id"], page["next"] is None] == [f"{queue}/0", False]


def test_the_log_of_a_job_is_text(web: TestClient, client: penstock.Client, queue: str) -> None:
    client.submit(queue, None)
    with client.consumer(queue) as consumer:
        message = consumer.receive()
        assert message is not None
        message.log("tile 1: ok").wait()
        assert web.get(f"/v1/jobs/{queue}/0/log").text == "tile 1: ok\n"


# -- the others --------------------------------------------------------------------------------------------------------


def test_rows_with_versions(web: TestClient, client: penstock.Client, name: str) -> None:
    client.create_table(name)
    version = call(web, "PUT", f"/tables/{name}/rows/a/b?version=0", json={"n": 1})["version"]
    assert call(web, "PUT", f"/tables/{name}/rows/a/b?version=0", 409, json=2)["code"] == "Conflict"
    row = call(web, "GET", f"/tables/{name}/rows/a/b")
    assert (row["value"], row["version"], row["expires"]) == ({"n": 1}, version, None)
    call(web, "PUT", f"/tables/{name}/rows/c?ttl_ms=60000", content=msgpack.packb(b"\xff"), headers=MSGPACK)
    page = call(web, "GET", f"/tables/{name}/rows?limit=1")
    assert [row["key"] for row in page["items"]] == ["a/b"]
    page = call(web, "GET", f"/tables/{name}/rows?after={page['next']}")
    assert [row["value"] for row in page["items"]] == [{"base64": "/w=="}]
    call(web, "DELETE", f"/tables/{name}/rows/a/b?version={version}", 204)
    call(web, "GET", f"/tables/{name}/rows/a/b", 404)


def test_schedules(web: TestClient, broker: Broker, client: penstock.Client, queue: str) -> None:
    made = call(web, "PUT", f"/schedules/{queue}", json={"queue": queue, "every_ms": 60_000, "args": [1], "task": "t"})
    assert (made["every_ms"], made["queue"]) == (60_000, queue)
    wrong = call(web, "PUT", f"/schedules/{queue}", 422, json={"queue": queue, "cron": "61 * * * *"})
    assert "minute" in wrong["title"]
    once = {"Idempotency-Key": "1"}
    (id,) = call(web, "POST", f"/schedules/{queue}/run", 201, headers=once)["ids"]
    assert call(web, "POST", f"/schedules/{queue}/run", 201, headers=once) == {"ids": [id]}
    assert client.job(id).describe().arguments == [1]
    assert call(web, "POST", f"/schedules/{queue}/pause")["paused"] is True
    assert call(web, "POST", f"/schedules/{queue}/resume")["paused"] is False
    assert call(web, "GET", f"/schedules/{queue}")["fired"] == 1
    assert queue in [each["name"] for each in call(web, "GET", "/schedules")["items"]]
    call(web, "DELETE", f"/schedules/{queue}", 204)


def test_the_cluster_its_pools_and_clients(web: TestClient) -> None:
    assert call(web, "GET", "/cluster")["role"] == "primary"
    assert call(web, "GET", "/status")["node"] == 1
    assert call(web, "GET", "/pools") == {"items": [], "next": None}
    mine = [each for each in call(web, "GET", "/clients")["items"] if each["name"] == "penstock web"]
    assert len(mine) == 1
    call(web, "DELETE", f"/clients/{mine[0]['id'] + 10**6}", 404)


def test_events_are_a_stream_that_can_be_continued(web: TestClient, client: penstock.Client, queue: str) -> None:
    def first(after: str) -> tuple[str, dict[str, Any]]:
        path, headers = f"/v1/events?types=queue.*&queue={queue}", {"Last-Event-ID": after}
        with web.stream("GET", path, headers=headers) as answer:
            assert answer.headers["content-type"].startswith("text/event-stream")
            lines = answer.iter_lines()
            id, data = next(lines), next(lines)
            return id.removeprefix("id: "), json.loads(data.removeprefix("data: "))

    client.pause(queue)
    id, event = first("earliest")
    assert event["type"] == "queue.created"
    assert first(id)[1]["type"] == "queue.paused"


@pytest.mark.long
@pytest.mark.slow
def test_users_roles_and_tokens(browser: TestClient, lab: Lab) -> None:
    token = call(browser, "POST", "/login", json={"user": "ana", "password": PASSWORD})["token"]
    ana = {"headers": {"Authorization": f"Bearer {token}"}}
    assert call(browser, "GET", "/whoami", **ana)["user"] == "ana"
    call(browser, "GET", "/users", 403, **ana)
    call(browser, "POST", "/logout", 204, **ana)
    call(browser, "GET", "/whoami", 401, **ana)

    lab.admin.users.add("root", roles=["admin"])
    browser.headers["Authorization"] = f"Bearer {lab.admin.users.add_token('web', user='root')}"
    assert call(browser, "PUT", "/roles/painters", json={"grants": ["push:render"]})["grants"] == ["push:render"]
    assert call(browser, "PUT", "/users/bob", 201, json={"roles": ["painters"]})["roles"] == ["painters"]
    assert call(browser, "PUT", "/users/bob", json={"disabled": True})["disabled"] is True
    bob = {"name": "bob", "roles": ["painters"], "disabled": True, "stopped_schedules": []}
    assert call(browser, "GET", "/users/bob") == bob
    assert {"ana", "bob", "root"} <= {each["name"] for each in call(browser, "GET", "/users")["items"]}
    made = call(browser, "POST", "/tokens", 201, json={"name": "ci", "scope": ["see:*"], "ttl_ms": 60_000})
    assert made["token"].startswith("pstk1_")
    assert {each["name"] for each in call(browser, "GET", "/tokens?user=root")["items"]} == {"ci", "web"}
    denied = browser.put("/v1/queues/new", headers={"Authorization": f"Bearer {made['token']}"})
    assert (denied.status_code, denied.json()["code"]) == (403, "PermissionDenied")
    for path in ("/tokens/ci", "/users/bob", "/roles/painters", "/users/root"):
        call(browser, "DELETE", path, 204)


# -- wrong requests ----------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "path", "content", "status"),
    [
        ("PUT", "/queues/a%00b", {}, 400),
        ("PUT", "/queues/-a", {}, 400),
        ("PUT", "/queues/a", {"json": {"max_failures": "3"}}, 400),
        ("PUT", "/queues/a", {"json": {"max_failurs": 3}}, 400),
        ("PUT", "/queues/a", {"json": [1]}, 400),
        ("PUT", "/queues/a", {"content": b"{", "headers": {"Content-Type": "application/json"}}, 400),
        ("PUT", "/queues/a", {"content": b"\xff", "headers": {"Content-Type": "application/json"}}, 400),
        ("POST", "/queues/a/jobs", {"content": b'"\\ud800"'}, 422),
        ("POST", "/queues/a/jobs", {"content": b"[" * 100_000}, 400),
        ("POST", "/queues/a/jobs", {"content": b""}, 400),
        ("POST", "/queues/a/jobs", {"content": b"9" * 10_000}, 400),
        ("POST", "/queues/a/jobs", {"content": b"\xc7\x00\x4e", "headers": MSGPACK}, 400),
        ("POST", "/queues/a/pull?limit=1e3", {}, 400),
        ("POST", "/queues/a/pull?wait_ms=30001", {}, 400),
        ("POST", "/settle", {"json": {"ack": ["a/1"]}}, 422),
        ("POST", "/settle", {"json": {"ack": "a/1@2"}}, 400),
        ("GET", "/jobs/a/9999999999999999999999", {}, 400),
        ("GET", "/events?types=nonsense", {}, 422),
        ("TRACE", "/queues", {}, 405),
    ],
)
def test_a_wrong_request_is_refused_and_the_connection_goes_on(
    web: TestClient, client: penstock.Client, method: str, path: str, content: dict[str, Any], status: int
) -> None:
    client.create_queue("a", exist_ok=True)
    problem = call(web, method, path, status, **content)
    assert problem["status"] == status
    assert problem["title"]
    assert call(web, "GET", "/queues")["items"] is not None


def test_large_bodies_are_refused_before_they_are_read(web: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.web.access.BODY_MAX", 1000)

    def parts() -> Any:
        yield from [b"x" * 400] * 3

    assert web.post("/v1/queues/a/messages", content=b"x" * 1001).status_code == 413
    assert web.post("/v1/queues/a/messages", content=parts()).status_code == 413  # its length is not known before


def test_what_would_take_long_to_convert_is_refused(
    web: TestClient, client: penstock.Client, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One process answers everybody, so nobody may keep it busy for seconds."""
    monkeypatch.setattr("penstock.web.api.bodies.VALUE_MAX", 100)
    monkeypatch.setattr("penstock.web.api.bodies.MESSAGES_MAX", 3)
    assert web.post(f"/v1/queues/{queue}/jobs", json=["x" * 100]).status_code == 413
    lines = {"Content-Type": "application/x-ndjson"}
    assert web.post(f"/v1/queues/{queue}/messages", content=b"a\n" * 4, headers=lines).status_code == 413
    job = client.submit(queue, 1)
    with client.consumer(queue) as consumer:
        message = consumer.receive()
        assert message is not None
        message.complete(["x" * 100]).wait()
    address = f"/v1/jobs/{job.id}/result"
    assert web.get(address).json()["detail"] == "ask for it with Accept: application/msgpack"
    assert len(web.get(address, headers={"Accept": "application/msgpack"}).content) > 100


def test_a_method_that_does_not_exist_names_all_that_do(web: TestClient) -> None:
    answer = web.post("/v1/queues/mail")
    assert (answer.status_code, answer.headers["allow"]) == (405, "DELETE, GET, PATCH, PUT")


@pytest.mark.slow
def test_openapi_describes_every_answer(web: TestClient) -> None:
    document = web.get("/openapi.json").json()
    assert document["openapi"].startswith("3.1")
    text = json.dumps(document["paths"])
    assert "HTTPValidationError" not in text
    options = document["paths"]["/v1/queues/{name}"]["put"]["requestBody"]["content"]["application/json"]["schema"]
    assert options["properties"]["retry_jitter"] == {"type": "integer", "minimum": 0, "maximum": 100}
