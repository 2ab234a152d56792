"""The console's copies of a job, and jobs from the HTTP API, equal the job that the Python client submits."""

import re
import shlex
from html import unescape
from typing import Any
from uuid import uuid4

import pytest
from kit.command_line import run_command
from starlette.testclient import TestClient

import penstock
from penstock.client.connection.operations import fetch_job_message
from penstock.protocol import wire
from penstock.protocol.headers import BUNDLE, CHECKED, DIGITS, FROM, OLD_CHECKED, REUSE, TYPED
from penstock.protocol.values import pack
from penstock.testing import Broker
from penstock.web.api.jobs import JOB_OPTIONS

from .test_pages import SAME_SITE, page

pytestmark = pytest.mark.slow

TEXT = {FROM: "text"}
OPTIONS: dict[str, Any] = {
    "task": "sum", "key": "a $b's", "priority": 4, "tenant": "acme", "max_failures": 2, "retry_delay": 1.001,
    "retry_backoff": "exponential", "retry_delay_max": 90, "retry_jitter": 0, "time_limit": 61.5, "ranks": 2,
    "cores": 3, "gpus": 1, "memory": 5_000_000_001,
}  # fmt: skip


@pytest.fixture
def queue(client: penstock.Client) -> str:
    return client.create_queue(f"q{uuid4().hex}").name


def stored(client: penstock.Client, id: str) -> tuple[Any, ...]:
    job = client.job(id)
    answer = client._run(fetch_job_message(job.queue, job.offset))
    return *wire.unpack_payload(answer.data), answer.body["properties"]


def commands(web: TestClient, id: str) -> dict[str, str]:
    return {way: unescape(text) for way, text in re.findall(r'id="copy-(\w+)">([^<]*)', page(web, f"/jobs/{id}"))}


def edited(web: TestClient, id: str, arguments: str = '{"x": 1}') -> str:
    ((path, form),) = re.findall(r'action="([^"]*/submit)">(.*?)</form>', page(web, f"/jobs/{id}"), re.S)
    fields = dict(re.findall(r'name="(\w+)" value="([^"]*)"', form)) | {"arguments": arguments}
    return web.post(path, data=fields, headers=SAME_SITE).headers["location"].removeprefix("/jobs/")


def test_every_option_of_the_api_is_copied_or_named_on_the_page() -> None:
    others = {"after", "on_failure"} | {"delay", "due", "ttl", "id"}
    assert {name.removesuffix("_ms") for name in JOB_OPTIONS} == OPTIONS.keys() | others


@pytest.mark.parametrize("way", ["form", "Python", "curl", "Shell"])
@pytest.mark.parametrize("status", ["queued", "done", "dead", "cancelled"])
def test_a_copy_equals_the_job(
    web: TestClient, client: penstock.Client, broker: Broker, queue: str, way: str, status: str
) -> None:
    parents = client.submit_many(queue, range(3))
    parents.cancel()
    options = OPTIONS | ({} if way == "curl" else {"headers": {"mine": "a=b"}, "max_failures": None})
    job = client.submit(queue, {"x": 1}, after=[parents[2], parents[0]], on_failure="release", **options)
    control = stored(client, job.id)
    if status == "cancelled":
        job.cancel()
    elif status != "queued":
        with client.consumer(queue, prefetch=0) as consumer:
            getattr(consumer.receive(timeout=60), "complete" if status == "done" else "reject")("x")
    assert job.status() == status
    text = commands(web, job.id).get(way, "")
    if way == "form":
        edited(web, job.id)
    elif way == "Python":
        eval(text)
    elif way == "curl":
        *_, url, _, body = shlex.split(text)
        assert web.post(url.replace("$U", "/v1"), content=body).status_code == 201
    else:
        done = run_command(shlex.split(text)[1:], b"", {"PENSTOCK_ENDPOINT": broker.endpoints[0]}, 60)
        assert done.returncode == 0, done.stderr
    if way in ("curl", "Shell"):
        control[1][0][FROM] = "text"
    assert stored(client, f"{queue}/4") == control


def test_a_copy_keeps_the_digits_and_the_origin(web: TestClient, client: penstock.Client, queue: str) -> None:
    arguments = '{"note": "2.50", "x": [0.5, 1.10, 7]}'
    (id,) = web.post(f"/v1/queues/{queue}/jobs", content=arguments).json()["ids"]
    assert stored(client, id)[1] == [{FROM: "text", DIGITS: "1:1.10"}]
    assert " 1.10," in page(web, f"/jobs/{id}").partition("<textarea")[2].partition("</textarea")[0]
    assert arguments in commands(web, id)["Shell"]
    assert stored(client, eval(commands(web, id)["Python"]).id) == stored(client, id)
    assert stored(client, edited(web, id, arguments)) == stored(client, id)
    assert stored(client, edited(web, id, '{"x": [0.5, 1.1]}'))[1] == [{FROM: "text"}]

    client.producer(queue).send(pack({"x": 1})).wait()  # This job comes from another language.
    assert not any(stored(client, edited(web, f"{queue}/4"))[1] or ())


def test_a_changed_schedule_keeps_its_digits(web: TestClient, client: penstock.Client, queue: str) -> None:
    form = {"queue": queue, "every": "2h"}
    web.post("/schedules/new", data=form | {"name": queue, "arguments": '{"x": 1.10}'}, headers=SAME_SITE)
    assert "1.10" in page(web, f"/schedules/{queue}").partition("<textarea")[2]
    web.post(f"/schedules/{queue}/change", data=form | {"every": "1h"}, headers=SAME_SITE)
    schedule = client.schedules.get(queue)
    assert (schedule.every_ms, schedule.headers) == (3_600_000, {FROM: "text", DIGITS: "0:1.10"})
    web.post(f"/schedules/{queue}/change", data=form | {"arguments": '{"x": 1.1}'}, headers=SAME_SITE)
    assert client.schedules.get(queue).headers == {FROM: "text"}


def test_commands_that_would_lose_labels_or_types_are_not_offered(
    web: TestClient, client: penstock.Client, queue: str
) -> None:
    (job,) = client.submit_many(queue, [{"x": 1}], labels=[{"well": "A7"}], headers={TYPED: True, BUNDLE: "b"})
    ((way, text),) = commands(web, job.id).items()
    assert way == "Python"
    assert "There is no shell command" in page(web, f"/jobs/{job.id}")
    assert stored(client, edited(web, job.id)) == stored(client, eval(text).id) == stored(client, job.id)


def test_a_copy_does_not_claim_checked_arguments(web: TestClient, client: penstock.Client, queue: str) -> None:
    job = client.submit(queue, {"x": 2}, headers={CHECKED: True, OLD_CHECKED: True, REUSE: "digest"})
    assert stored(client, edited(web, job.id)) == stored(client, client.submit(queue, {"x": 1}, headers=TEXT).id)


def test_a_copy_waits_for_the_retry_of_its_parent(web: TestClient, client: penstock.Client, queue: str) -> None:
    parent = client.submit(f"{queue}-parents", {}, create=True)
    job = client.submit(queue, {}, after=parent)
    with client.consumer(parent.queue, prefetch=0) as consumer:
        consumer.receive(timeout=60).reject("no")
    again = parent.retry()
    copy = client.job(edited(web, job.id)).describe()
    assert (copy.status, copy.parents) == ("waiting", (again.id,))
    client.delete(parent.queue)
    html = page(web, f"/jobs/{job.id}")
    assert "cannot be copied" in html
    assert "Edit and submit" not in html


def test_the_page_says_what_an_older_broker_has_not_kept(
    web: TestClient, client: penstock.Client, queue: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.broker.commands.publish.RESULTS_PROTOCOL", 1_000)
    job = client.submit(queue, {}, after=client.submit(queue, {}), on_failure="release")
    assert "gets the default on_failure" in page(web, f"/jobs/{job.id}")


def test_a_changed_schedule_keeps_its_options(web: TestClient, client: penstock.Client, queue: str) -> None:
    client.schedules.add(queue, queue, {"x": (1, b"2")}, every="1h", ttl=9, headers={TYPED: True}, **OPTIONS)
    old = client.schedules.get(queue)
    web.post(f"/schedules/{queue}/change", data={"queue": queue, "every": "2h", "task": "sum"}, headers=SAME_SITE)
    new = client.schedules.get(queue)
    assert (new.every_ms, new.body, new.headers, new.properties) == (7_200_000, old.body, old.headers, old.properties)


def test_a_schedule_hides_its_variables_and_keeps_them(web: TestClient, client: penstock.Client, queue: str) -> None:
    form = {"queue": queue, "every": "2h", "task": "penstock.command"}
    client.schedules.add(queue, args={"argv": ["true"], "env": {"API_KEY": "hunter2"}}, **form)
    text = page(web, f"/schedules/{queue}")
    assert ("API_KEY" in text, "hunter2" in text, 'name="arguments"' in text) == (True, False, False)
    web.post(f"/schedules/{queue}/change", data=form | {"every": "1h"}, headers=SAME_SITE)
    new = client.schedules.get(queue)
    assert (new.every_ms, b"hunter2" in new.body) == (3_600_000, True)
