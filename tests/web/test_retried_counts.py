"""The console and the HTTP API count a job and its retries once."""

import re

import pytest
from starlette.testclient import TestClient

import penstock
from penstock.testing import Broker

from .test_pages import SAME_SITE, die, page, words

pytestmark = pytest.mark.slow


def list_recent(web: TestClient, queue: str) -> list[str]:
    panel = page(web, f"/queues/{queue}").partition("Recent job arrays")[2].partition("</section>")[0]
    return [words(row).strip().replace(" ,", ",") for row in re.findall(r'<th scope="row">.*?</td>', panel, re.DOTALL)]


@pytest.fixture(autouse=True)
def fresh_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("penstock.web.console.sampler.FRESH_S", 0)
    monkeypatch.setattr("penstock.web.console.studies.READ_TIMEOUT_S", 60)


def test_retries_are_no_recent_array_of_their_own(web: TestClient, broker: Broker, client: penstock.Client) -> None:
    jobs = client.submit_many("mixed", [{}] * 6, create=True)
    die(client, "mixed", 6, "dark")
    broker.connect(name="other").submit("mixed", {})
    assert jobs.retry().id == "mixed/7-12"
    assert list_recent(web, "mixed") == ["mixed/0-5 0 of 6"]
    client.submit_many("mixed", [{}] * 5)
    assert sorted(list_recent(web, "mixed")) == ["mixed/0-5 0 of 6", "mixed/13-17 0 of 5"]


def test_a_recent_array_follows_jobs_that_ran_again(
    web: TestClient, client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs = client.submit_many("twice", [{}] * 6, create=True)
    jobs.cancel()
    client.job_array("twice/0-2").retry(status="cancelled")
    die(client, "twice", 1, "dark")
    assert list_recent(web, "twice") == ["twice/0-5 4 of 6, 1 dead, 3 cancelled"]
    monkeypatch.setattr("penstock.web.console.studies.FOLLOWED_MAX", 4)
    assert list_recent(web, "twice") == ["twice/0-5 4 of 6, 1 dead, 1 cancelled among the first 4"]


def test_a_grid_of_blocks_counts_each_job_once(
    web: TestClient, client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.web.console.pages.job_array.SQUARES_MAX", 4)
    jobs = client.submit_many("blocks", [{}] * 3_000, create=True)
    die(client, "blocks", 3, "dark")
    jobs.retry()
    cancelled = client.job_array("blocks/1020-1029")
    cancelled.cancel()
    cancelled.retry(status="cancelled")
    for parts in "0-2999", "0-3012":
        text = words(page(web, f"/jobs/blocks/{parts}"))
        assert "3,000 jobs, with the latest retry of each" in text
        assert "worst status queued 3,000 Point" in text


def test_the_api_finds_the_result_of_the_latest_retry(web: TestClient, client: penstock.Client) -> None:
    job = client.submit("mended", {}, create=True)
    die(client, "mended", 1, "dark")
    job.retry()
    with client.consumer("mended") as consumer:
        consumer.receive(timeout=60).complete(7).wait()
    assert web.get("/v1/jobs/mended/0/result").json()["status"] == "dead"
    reply = web.get("/v1/jobs/mended/0/result?latest=true").json()
    assert (reply["id"], reply["value"]) == ("mended/1", 7)


@pytest.mark.parametrize(
    ("fields", "title"),
    [
        ({"do": "retry"}, "Retry 2 dead jobs"),
        ({"do": "retry", "status": "dead", "text": "dark"}, "Retry 2 dead jobs"),
        ({"do": "cancel"}, "Cancel 5 unfinished jobs"),
        ({"do": "cancel", "status": "queued"}, "Cancel 4 unfinished jobs"),
    ],
)
def test_a_question_counts_only_the_matches_that_the_action_takes(
    web: TestClient, client: penstock.Client, request: pytest.FixtureRequest, fields: dict[str, str], title: str
) -> None:
    queue = request.node.callspec.id.replace(" ", "-")
    jobs = client.submit_many(queue, [{}] * 6, create=True)
    die(client, queue, 3, "dark")
    jobs[0].retry()
    client.submit(queue, {}, delay="1h")
    counts = client.count_jobs(queue)
    assert (
        f"{title} of {queue}?" in web.post("/jobs", data={"queue": queue, "all": 1, **fields}, headers=SAME_SITE).text
    )
    assert client.count_jobs(queue) == counts


@pytest.mark.parametrize("back", ["https://example.org", "//example.org//x", "javascript:alert(1)"])
def test_the_way_back_stays_in_the_console(web: TestClient, back: str) -> None:
    assert web.post("/jobs", params={"back": back}, headers=SAME_SITE).headers["location"] == "/"
