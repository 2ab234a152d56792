"""`POST /v1/queues/NAME/call` answers with a plain result, and leaves behind only the jobs that have failed."""

import json
import os
import socket
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import httpx2
import numpy as np
import pytest
from kit.examples import RECIPES, blocks, transcript
from kit.reader import missing_line
from kit.waiting import wait_until
from starlette.testclient import TestClient

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.compute.dispatch.refused_calls import is_http_call
from penstock.compute.pool.config import PoolConfig
from penstock.compute.pool.pool import PoolProcess, spawn_pool
from penstock.compute.tasks.job_metadata import JobMetadata
from penstock.protocol.headers import FIRST_JOB, HTTP_CALL
from penstock.web.app import new_app
from penstock.web.settings import Settings

from .conftest import HOSTS, KEY, Lab, serving

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
StartPool = Callable[..., PoolProcess]


@pytest.fixture
def daemon() -> Iterator[PrivateDaemon]:
    with PrivateDaemon() as daemon:
        yield daemon


@pytest.fixture
def operator(daemon: PrivateDaemon) -> Iterator[penstock.Client]:
    with penstock.connect(daemon.endpoint) as client:
        yield client


@pytest.fixture
def caller(daemon: PrivateDaemon) -> Iterator[TestClient]:
    app = new_app(Settings((daemon.endpoint,), key=KEY, hosts=HOSTS))
    with TestClient(app, headers={"Authorization": f"Bearer {KEY}"}) as web:
        yield web


@pytest.fixture
def start_pool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[StartPool]:
    for directory in HERE.parent, HERE.parent / "compute", HERE, tmp_path:
        monkeypatch.syspath_prepend(directory)
        monkeypatch.setenv("PYTHONPATH", str(directory), prepend=os.pathsep)
    pools: list[PoolProcess] = []

    def start(tasks: str, queue: str, **options: Any) -> PoolProcess:
        config = PoolConfig(tasks=tasks, queue=queue, ranks=1, state_dir=tmp_path, **options)
        pools.append(spawn_pool(config, log=tmp_path / f"pool-{len(pools)}.log"))
        pools[-1].wait_ready(60)
        return pools[-1]

    yield start
    for pool in pools:
        pool.stop()


def list_statuses(client: penstock.Client, queue: str) -> list[str]:
    """Return the statuses of the jobs that have not been forgotten, oldest first."""
    jobs = client.search_jobs(queue, newest=False, limit=100).jobs
    return [job.status for job in jobs if job.status != "expired"]


@contextmanager
def open_call(address: str, queue: str, arguments: dict[str, Any]) -> Iterator[None]:
    """Send a call, and hang up at the end of the block."""
    server = urlsplit(address)
    body = json.dumps(arguments)
    head = f"POST /v1/queues/{queue}/call HTTP/1.1\r\nHost: {server.netloc}\r\nAuthorization: Bearer {KEY}\r\n"
    with socket.create_connection((server.hostname, server.port)) as connection:
        connection.sendall(f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode())
        yield


def test_arrays_become_lists_in_strict_json(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("arrays")
    with ThreadPoolExecutor(1) as threads, client.consumer("arrays") as consumer:
        call = threads.submit(web.post, "/v1/queues/arrays/call", json={})
        next(iter(consumer)).complete({"rows": np.array([[np.nan, 0.5]], "f4"), "count": np.array([2**60])})
        assert call.result().json() == {"rows": [["nan", 0.5]], "count": [str(2**60)]}
    wait_until(lambda: not list_statuses(client, "arrays"), "the job to be forgotten")


def test_a_result_that_is_too_large_for_json_is_kept(
    web: TestClient, client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.web.api.bodies.VALUE_MAX", 100)
    client.create_queue("verbose")
    with ThreadPoolExecutor(1) as threads, client.consumer("verbose") as consumer:
        call = threads.submit(web.post, "/v1/queues/verbose/call", json={})
        next(iter(consumer)).complete("x" * 200)
        assert call.result().status_code == 500
    assert client.job("verbose/0").result() == "x" * 200


def test_a_request_that_cannot_be_a_call_submits_nothing(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("untouched")
    assert web.post("/v1/queues/untouched/call", json=[1]).status_code == 422
    assert web.post("/v1/queues/missing/call", json={}).status_code == 404
    assert client.job("untouched/0").status() == "unknown"


def test_a_late_call_with_a_key_is_repeated_without_a_second_run(
    web: TestClient, client: penstock.Client, url: str
) -> None:
    client.create_queue("keyed")
    key = {"Idempotency-Key": "a"}
    late = web.post("/v1/queues/keyed/call?wait_ms=1", json={"x": 1}, headers=key)
    assert late.status_code == 504
    assert "same Idempotency-Key" in late.json()["detail"]
    with client.consumer("keyed") as consumer:
        next(iter(consumer)).complete(7).wait()

    for server in "/v1", url:
        post = web.post if server == "/v1" else httpx2.post
        answer = post(f"{server}/queues/keyed/call", json={"x": 1}, headers={**key, "Authorization": f"Bearer {KEY}"})
        assert (answer.json(), answer.headers["Idempotent-Replayed"]) == (7, "true")
    assert web.post("/v1/queues/keyed/call", json={"x": 2}, headers=key).status_code == 422
    assert list_statuses(client, "keyed") == ["done"]


def test_a_caller_that_stops_sending_is_dropped(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.web.connections.BODY_TIMEOUT_S", 0.05)
    server = urlsplit(url)
    head = f"POST /v1/queues/any/call HTTP/1.1\r\nHost: {server.netloc}\r\nAuthorization: Bearer {KEY}\r\n"
    with socket.create_connection((server.hostname, server.port), timeout=20) as connection:
        connection.sendall(f"{head}Content-Length: 10\r\n\r\n{{".encode())
        assert connection.recv(100) == b""


def test_a_caller_that_waits_for_its_result_is_not_dropped(
    url: str, client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.web.connections.BODY_TIMEOUT_S", 0.05)
    client.create_queue("patient")
    server = urlsplit(url)
    head = f"POST /v1/queues/patient/call?wait_ms=200 HTTP/1.1\r\nHost: {server.netloc}\r\nAuthorization: Bearer {KEY}"
    with socket.create_connection((server.hostname, server.port), timeout=20) as connection:
        connection.sendall(f"{head}\r\nContent-Length: 2\r\n\r\n{{}}".encode())
        assert connection.recv(12) == b"HTTP/1.1 504"


def test_a_late_call_gets_504_and_its_waiting_job_is_cancelled(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("unserved")
    assert web.post("/v1/queues/unserved/call?wait_ms=1", json={}).status_code == 504
    wait_until(lambda: client.job("unserved/0").status() == "expired", "the job to be forgotten")
    assert client.describe("unserved").ready == 0


def test_a_retried_dead_letter_is_no_longer_a_call() -> None:
    assert is_http_call(JobMetadata("work", 0, 1, {HTTP_CALL: True}))
    assert not is_http_call(JobMetadata("work", 1, 1, {HTTP_CALL: True, FIRST_JOB: "work/0"}))


def test_bad_requests_spare_their_batch_and_only_failures_stay(
    lab: Lab, browser: TestClient, start_pool: StartPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab.admin.create_queue("measure")
    token = lab.admin.users.add_token("calls", user="ana", scope=["push:measure"])
    browser.headers["Authorization"] = f"Bearer {token}"
    monkeypatch.setenv("PENSTOCK_TOKEN", lab.admin.users.add_token("pool of calls", user="ana"))
    start_pool("called_tasks", "measure", endpoint=lab.admin._connection._endpoints[0])
    good = [{"text": "x" * length} for length in range(1, 9)]
    bad = [{"txt": "x"}, {"text": 3}, {"text": ""}, {"text": "rude"}]
    bodies = [*good[:4], *bad, {"text": "boom"}, *good[4:]]

    lab.admin.pause("measure")
    with ThreadPoolExecutor(len(bodies)) as threads:
        calls = [threads.submit(browser.post, "/v1/queues/measure/call", json=body) for body in bodies]
        wait_until(lambda: len(list_statuses(lab.admin, "measure")) == len(bodies), "all calls to wait")
        lab.admin.resume("measure")
    replies = [call.result() for call in calls]

    assert [reply.status_code for reply in replies] == [200] * 4 + [422] * 4 + [500] + [200] * 4
    rows = [reply.json() for reply in replies if reply.status_code == 200]
    assert [length for length, _ in rows] == [*range(1, 9)]
    assert len({pid for _, pid in rows}) == 1
    for reply, word in zip(replies[4:8], ("txt", "str", "empty", "rude"), strict=True):
        assert word in reply.json()["title"]
    assert not any("private" in reply.text or "Traceback" in reply.text for reply in replies)
    wait_until(lambda: list_statuses(lab.admin, "measure") == ["dead"], "only the failed job to stay")
    assert lab.admin.describe("measure.dead").ready == 1


@pytest.mark.long
def test_callers_who_leave_do_not_cost_the_worker(
    daemon: PrivateDaemon, operator: penstock.Client, start_pool: StartPool, tmp_path: Path
) -> None:
    operator.create_queue("hold")
    start_pool("called_tasks", "hold", endpoint=daemon.endpoint, cancel_grace_s=0)
    (tmp_path / "open").touch()
    worker_pid = operator.call("hold", {"gate": str(tmp_path / "open")}, timeout=60)
    gate = tmp_path / "gate"

    with serving(Settings((daemon.endpoint,), key=KEY)) as address:
        with open_call(address, "hold", {"gate": str(gate)}):
            wait_until(gate.with_suffix(".started").exists, "the first call to start")
            operator.pause("hold")
        with open_call(address, "hold", {"gate": str(tmp_path / "never")}):
            wait_until(lambda: operator.job("hold/2").status() == "queued", "the second call to wait")
        wait_until(lambda: operator.job("hold/2").status() == "expired", "the waiting job to be forgotten")
        assert operator.job("hold/1").status() in ("leased", "running")
        gate.touch()
        wait_until(lambda: not list_statuses(operator, "hold"), "the finished job to be forgotten")

    operator.resume("hold")
    assert operator.call("hold", {"gate": str(gate)}, timeout=60) == worker_pid
    assert not (tmp_path / "never.started").exists()


@pytest.mark.long
def test_a_running_job_outlasts_the_timeout_of_its_call(
    daemon: PrivateDaemon, operator: penstock.Client, caller: TestClient, start_pool: StartPool, tmp_path: Path
) -> None:
    operator.create_queue("hold")
    start_pool("called_tasks", "hold", endpoint=daemon.endpoint, cancel_grace_s=0)
    (tmp_path / "open").touch()
    worker_pid = caller.post("/v1/queues/hold/call", json={"gate": str(tmp_path / "open")}).json()
    arguments = {"gate": str(tmp_path / "gate")}

    assert caller.post("/v1/queues/hold/call?wait_ms=3000", json=arguments).status_code == 504
    operator.pause("hold")
    assert caller.post("/v1/queues/hold/call?wait_ms=1000", json=arguments).status_code == 504
    wait_until(lambda: list_statuses(operator, "hold") == ["running"], "only the running job to stay")
    (tmp_path / "gate").touch()
    wait_until(lambda: not list_statuses(operator, "hold"), "the finished job to be forgotten")
    operator.resume("hold")
    assert caller.post("/v1/queues/hold/call", json=arguments).json() == worker_pid


VERSION = """
from penstock import task

def check({parameter}: str): ...

@task(batch=8, validate=check)
def greet(jobs):
    return ["{parameter}"] * len(jobs)
"""


@pytest.mark.long
def test_a_refused_call_goes_to_a_pool_with_another_version(
    daemon: PrivateDaemon, operator: penstock.Client, caller: TestClient, start_pool: StartPool, tmp_path: Path
) -> None:
    operator.create_queue("greet")
    for parameter in "old", "new":
        (tmp_path / f"greet_{parameter}.py").write_text(VERSION.format(parameter=parameter))
    for parameter in "old", "new":
        start_pool(f"greet_{parameter}", "greet", endpoint=daemon.endpoint, name=parameter)
    wait_until(lambda: len(operator.pools()) == 2, "both pools to report")

    for parameter in ["old"] * 4 + ["new"] * 4:
        assert caller.post("/v1/queues/greet/call", json={parameter: "Ana"}).json() == parameter
    assert caller.post("/v1/queues/greet/call", json={"neither": "Ana"}).status_code == 422
    wait_until(lambda: not list_statuses(operator, "greet"), "all jobs to be forgotten")


@pytest.mark.long
def test_the_example_of_the_manual_serves_a_real_model(
    daemon: PrivateDaemon, operator: penstock.Client, caller: TestClient, start_pool: StartPool, tmp_path: Path
) -> None:
    pytest.importorskip("onnxruntime")
    from sentence_model import encode

    texts = [f"Order {number} is {'very ' * (number % 3)}late" for number in range(64)]
    expected = encode(texts)
    # These are the blocks of examples/recipes.md that name this file.
    module, console = [block for block in blocks(RECIPES) if block.note("tested by ") == "tests/web/test_calls.py"]
    (tmp_path / "embedding.py").write_text(module.text)
    (tmp_path / "key").write_text(f"Authorization: Bearer {KEY}\n")
    operator.create_queue("embed")
    start_pool("embedding", "embed", endpoint=daemon.endpoint)

    with serving(Settings((daemon.endpoint,), key=KEY)) as address:
        variables = os.environ | {"U": f"{address}/v1", "no_proxy": "*"}
        for command, shown in transcript(console):
            curl = subprocess.run(command, shell=True, cwd=tmp_path, env=variables, capture_output=True, text=True)
            assert missing_line(shown, curl.stdout) is None, curl.stdout
    with ThreadPoolExecutor(32) as threads:
        rows = [*threads.map(lambda text: caller.post("/v1/queues/embed/call", json={"text": text}).json(), texts)]
    np.testing.assert_allclose(rows, expected, atol=1e-5)
