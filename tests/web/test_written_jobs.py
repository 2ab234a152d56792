"""JSON and text become jobs that their annotations convert, and /openapi.json describes these annotations."""

# ruff: noqa: F811

import json
import os
import subprocess
import sys
from pathlib import Path

import jsonschema_rs
import msgpack
import pytest
from kit.command_line import run_command
from kit.waiting import wait_until
from starlette.testclient import TestClient

import penstock
from penstock.cli.local.private_daemon import PrivateDaemon
from penstock.web.api.task_routes import with_task_routes

from .conftest import Lab
from .test_calls import StartPool, caller, daemon, operator, start_pool  # noqa: F401
from .test_pages import SAME_SITE

pytestmark = pytest.mark.slow

ARGUMENTS = '{"price": 12345678901234567.89, "weight": 1.10, "other": 2.50}'
SHOWN = "Decimal('12345678901234567.89') float 1.1 float 2.5"


@pytest.mark.long
def test_a_decimal_gets_its_digits_on_every_way(
    daemon: PrivateDaemon,
    operator: penstock.Client,
    caller: TestClient,
    start_pool: StartPool,
    tmp_path: Path,
) -> None:
    start_pool("shop_tasks", "digits", endpoint=daemon.endpoint)

    def run(*words: str, stdin: str = "") -> list[str]:
        done = run_command(words, stdin.encode(), {**os.environ, "PENSTOCK_ENDPOINT": daemon.endpoint}, 60)
        assert done.returncode == 0, done.stderr
        return [json.loads(line) for line in done.stdout.splitlines() if line.startswith(b'"')]

    table = tmp_path / "prices.csv"
    table.write_text("price,weight,other\n12345678901234567.89,1.10,2.50\n1.10,0.5,1.5\n3,0.5,1.5\n")
    rows = [SHOWN, "Decimal('1.10') float 0.5 float 1.5", "Decimal('3') float 0.5 float 1.5"]
    lines = f'{ARGUMENTS}\n{{"weight": 0.5, "price": 1.10, "other": 1.5}}\n'
    for tasks in (), ("--tasks", "shop_tasks"):
        submit = ("job", "submit", "digits", "--wait", *tasks)
        assert run(*submit, "--from", str(table)) == rows
        assert run(*submit, "-", stdin=lines) == rows[:2]
    assert run(*submit, ARGUMENTS, "--array", "1-2") == [SHOWN] * 2
    assert run("job", "call", "digits", ARGUMENTS) == [SHOWN]

    assert caller.post("/v1/queues/digits/call", content=ARGUMENTS).json() == SHOWN
    assert caller.post("/v1/queues/digits/jobs?wait_ms=30000", content=ARGUMENTS).json()["value"] == SHOWN
    caller.post("/jobs/digits/submit", data={"arguments": ARGUMENTS}, headers=SAME_SITE)
    assert operator.job(operator.search_jobs("digits", limit=1).jobs[0].id).result(60) == SHOWN

    run("schedule", "add", "typed", "--queue", "digits", "--every", "1d", "--args", ARGUMENTS)
    schedule = f'{{"queue": "digits", "every_ms": 86400000, "args": {ARGUMENTS}}}'
    caller.put("/v1/schedules/put", content=schedule, headers={"Content-Type": "application/json"})
    assert [operator.schedules.run(name).result(60) for name in ("typed", "put")] == [SHOWN] * 2


@pytest.mark.long
def test_a_call_is_converted_or_refused_as_the_document_says(
    daemon: PrivateDaemon,
    caller: TestClient,
    start_pool: StartPool,
    tmp_path: Path,
) -> None:
    start_pool("shop_tasks", "shop", endpoint=daemon.endpoint)
    wait_until(lambda: "/v1/queues/shop/call" in caller.get("/openapi.json").json()["paths"], "the schemas")
    document = caller.get("/openapi.json").json()
    route = document["paths"]["/v1/queues/shop/call"]["post"]
    assert route["parameters"][0]["schema"]["enum"] == ["double", "total"]
    schema = route["requestBody"]["content"]["application/json"]["schema"] | {"components": document["components"]}

    log = tmp_path / "calls"
    for order, status in (
        ({"items": [{"howMany": 2, "price": "1.10"}], "speed": "express"}, 200),
        ({"items": [{"howMany": -1}]}, 422),
        ({"items": [], "speed": "slow"}, 422),
        ({"itms": []}, 422),
    ):
        arguments = {"order": order, "log": str(log)}
        reply = caller.post("/v1/queues/shop/call?task=total", json=arguments)
        assert reply.status_code == status, reply.text
        assert status == 422 or reply.json() == "2.20"
        assert jsonschema_rs.is_valid(schema, arguments) == (status == 200)
    assert log.read_text() == "EXPRESS"

    url = "/v1/queues/shop/call?task=double"
    assert caller.post(url, json={"row": [1.5, 2.5]}).json() == {"row": [3.0, 5.0], "mean": 2.0}
    packed = caller.post(url, json={"row": [1.5, 2.5]}, headers={"Accept": "application/msgpack"}).content
    assert msgpack.unpackb(packed)["mean"] == 2.0, "a client in another language gets a plain number"


@pytest.mark.long
def test_the_document_has_only_the_tasks_that_the_caller_may_submit(
    lab: Lab,
    browser: TestClient,
    start_pool: StartPool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fetch(grant: str) -> str:
        return browser.get("/openapi.json", headers={"Authorization": f"Bearer {tokens[grant]}"}).text

    lab.admin.create_queue("digits")
    grants = ("push:digits", "see:digits", "push:other")
    tokens = {grant: lab.admin.users.add_token(f"for {grant}", user="ana", scope=[grant]) for grant in grants}
    monkeypatch.setenv("PENSTOCK_TOKEN", lab.admin.users.add_token("pool of digits", user="ana"))
    start_pool("shop_tasks", "digits", endpoint=lab.admin._connection._endpoints[0])

    wait_until(lambda: "digits.show" in fetch("push:digits"), "the schemas")
    schema = json.loads(fetch("push:digits"))["components"]["schemas"]["digits.show"]
    assert (schema["required"], schema["properties"]["weight"]) == (["price", "weight"], {"type": "number"})
    assert "private" not in json.dumps(schema)
    assert ["digits.show" in fetch(grant) for grant in grants] == [True, False, False]


def test_plain_annotations_are_described_without_pydantic() -> None:
    script = """if True:
        import sys, penstock
        from penstock.compute.tasks.schemas import format_schemas
        @penstock.task
        def f(xs: list[float], n: int | None = None, names: dict[str, tuple[str, ...]] = {}, other=1): pass
        print(*format_schemas([f], 0))
        assert "pydantic" not in sys.modules
    """
    schema = json.loads(subprocess.run([sys.executable, "-Pc", script], stdout=subprocess.PIPE, check=True).stdout)
    assert jsonschema_rs.is_valid(schema, {"xs": [1.5], "n": None, "names": {"a": ["b"]}, "other": []})
    for wrong in {}, {"xs": ["a"]}, {"xs": [], "n": 0.5}, {"xs": [], "names": {"a": [1]}}, {"xs": [], "x": 1}:
        assert not jsonschema_rs.is_valid(schema, wrong)


def test_the_document_is_served_during_an_outage(
    daemon: PrivateDaemon, caller: TestClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert "not listed" not in caller.get("/openapi.json").json()["info"]["description"]
    monkeypatch.setattr("penstock.web.api.openapi.TASKS_TIMEOUT_S", 0.1)
    daemon.stop()
    document = caller.get("/openapi.json").json()
    assert "/v1/queues/{name}/call" in document["paths"]
    assert "The tasks are not listed" in document["info"]["description"]


@pytest.mark.parametrize("text", ["{", "[]", '{"$defs": 3}', '{"maximum": NaN}', '{"title": "\\ud800"}'])
def test_an_invalid_schema_hides_only_its_task(web: TestClient, text: str) -> None:
    document = with_task_routes(web.app.openapi(), "/v1", [("q", "bad", False, text), ("q", "a b", True, "{}")])
    body = document["paths"]["/v1/queues/q/jobs"]["post"]["requestBody"]
    assert body["content"]["application/json"]["schema"] == {"$ref": "#/components/schemas/q.a_b"}
