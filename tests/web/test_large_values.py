"""Large values are converted in workers, so that they hold up no other request, and arrive as small ones do."""

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgpack
import pytest
from starlette.testclient import TestClient

import penstock
from penstock.protocol.headers import DIGITS
from penstock.web import conversions, workers

pytestmark = pytest.mark.slow

VALUE = {"rows": [[]] * 70_000}
JSON = {"Content-Type": "application/json"}
MSGPACK = {"Content-Type": "application/msgpack"}


@pytest.fixture(autouse=True)
def forbid_large_conversions_in_the_server(monkeypatch: pytest.MonkeyPatch) -> None:
    parse_value = conversions.parse_value
    json_text = conversions.json_text

    def parse_small(body: bytes, *arguments: Any) -> Any:
        assert len(body) < workers.WORKER_MIN_BYTES
        return parse_value(body, *arguments)

    def format_small(*arguments: Any) -> str:
        text = json_text(*arguments)
        assert len(text) < workers.WORKER_MIN_BYTES
        return text

    monkeypatch.setattr(conversions, "parse_value", parse_small)
    monkeypatch.setattr(conversions, "json_text", format_small)


def test_a_call_keeps_its_arguments_digits_and_result(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("called")
    body = json.dumps(VALUE).replace("{", '{"price": 1.10, ')
    with ThreadPoolExecutor(1) as threads, client.consumer("called") as consumer:
        call = threads.submit(web.post, "/v1/queues/called/call", content=body)
        message = consumer.receive(20)
        assert (message.arguments, message.all_headers[DIGITS]) == ({"price": 1.1, **VALUE}, "0:1.10")
        message.complete(VALUE)
        assert call.result().json() == VALUE
    assert web.post("/v1/queues/called/call", json=[VALUE]).status_code == 422
    assert web.post("/v1/queues/called/call", content=body[:-1]).status_code == 400


@pytest.mark.long
def test_a_job_is_submitted_found_pulled_completed_and_read(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("pulled", max_kept_arguments="1MiB")
    assert web.post("/v1/queues/pulled/jobs", content=msgpack.packb(VALUE), headers=MSGPACK).status_code == 201
    assert web.get("/v1/queues/pulled/jobs").json()["items"][0]["arguments"] == VALUE
    (job,) = web.post("/v1/queues/pulled/pull?jobs=true").json()["items"]
    assert job["arguments"] == VALUE

    orders = {"complete": {job["lease_token"]: VALUE}}
    assert web.post("/v1/settle", json={**orders, "ack": [job["lease_token"]]}).status_code == 422
    assert web.post("/v1/settle", json=orders).json() == {"refused": {}}
    assert web.get("/v1/jobs/pulled/0/result").json()["value"] == VALUE
    assert web.get("/jobs/download?queue=pulled").json()["result"] == VALUE


def test_a_row_is_written_and_read(web: TestClient, client: penstock.Client) -> None:
    client.create_table("wide", max_value="1MiB")
    assert web.put("/v1/tables/wide/rows/a", json=VALUE).status_code == 200
    assert web.get("/v1/tables/wide/rows/a").json()["value"] == VALUE
    assert web.get("/v1/tables/wide/rows").json()["items"][0]["value"] == VALUE


def test_bodies_that_the_server_would_have_to_walk_are_refused(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("refusing")
    schedule = {"queue": "refusing", "cron": "@daily"}
    assert web.put("/v1/schedules/s", json={**schedule, "args": VALUE}).status_code == 413
    assert web.put("/v1/schedules/s", json={**schedule, "args": {"text": "x" * 70_000}}).status_code == 200
    assert web.put("/v1/schedules/s", content=json.dumps(VALUE)[:-1], headers=JSON).status_code == 400
    nested = msgpack.packb([VALUE["rows"]])
    assert web.post("/v1/queues/refusing/messages", content=nested, headers=MSGPACK).status_code == 400


def test_a_worker_that_dies_is_replaced(web: TestClient) -> None:
    size = workers.WORKER_MIN_BYTES
    with pytest.raises(penstock.PenstockError, match="has died"):
        web.portal.call(workers.run_conversion, size, os._exit, 1)
    assert web.portal.call(workers.run_conversion, size, os.getpid) != os.getpid()


def test_a_conversion_succeeds_after_a_signal_has_stopped_the_workers(web: TestClient) -> None:
    size = workers.WORKER_MIN_BYTES
    os.kill(web.portal.call(workers.run_conversion, size, os.getpid), signal.SIGTERM)
    assert web.portal.call(workers.run_conversion, size, abs, -1) == 1


def test_a_worker_starts_after_the_working_directory_was_deleted(web: TestClient, tmp_path, monkeypatch) -> None:
    web.portal.call(workers.stop_workers)
    monkeypatch.chdir(tmp_path)
    tmp_path.rmdir()
    assert web.portal.call(workers.run_conversion, workers.WORKER_MIN_BYTES, abs, -1) == 1
