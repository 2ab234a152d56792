"""A job and its retries count once on every page, and an action on many jobs asks first."""

import csv
import re
from collections.abc import Container
from typing import TYPE_CHECKING

import pytest

import penstock

from .conftest import Tab

if TYPE_CHECKING:
    from playwright.sync_api import Page

pytestmark = pytest.mark.slow


def finish(client: penstock.Client, queue: str, count: int, dying: Container[int] = ()) -> None:
    """Finish the next `count` jobs. The jobs with these arguments die, and the others return their arguments."""
    with client.consumer(queue, prefetch=0) as consumer:
        for _ in range(count):
            message = consumer.receive(timeout=20)
            (message.reject("wrong") if message.arguments in dying else message.complete(message.arguments)).wait()


def press(page: Page, label: str) -> None:
    page.get_by_role("button", name=label, exact=True).click()


def wait_for_row(page: Page, id: str, finished: str) -> None:
    row = page.locator("[data-key=studies] tr", has=page.get_by_role("link", name=id, exact=True))
    row.get_by_role("cell", name=finished, exact=True).wait_for()


@pytest.mark.long
def test_a_job_and_its_retries_count_once(tab: Tab) -> None:
    client = tab.client
    jobs = client.submit_many("sums", range(10), create=True)
    finish(client, "sums", 10, dying=(2, 7))
    page = tab.open("/jobs/sums/0-9")
    press(page, "Retry 2 dead")
    page.get_by_role("heading", name="Retry 2 dead jobs of sums?").wait_for()
    assert client.count_jobs("sums")["dead"] == 2
    press(page, "Retry 2 dead jobs")
    page.get_by_text("sums/0-9: 2 submitted.").or_(page.get_by_text("sums/0-9: 2, submitted")).wait_for()
    assert page.url == f"{tab.url}/jobs/sums/0-9"

    wait_for_row(tab.open("/queues/sums"), "sums/0-9", "8 of 10")
    tab.fail_primary()
    finish(client, "sums", 2, dying=(2,))
    wait_for_row(page, "sums/0-9", "10 of 10, 1 dead")
    jobs.retry()
    finish(client, "sums", 1)
    wait_for_row(tab.open("/"), "sums/0-9", "10 of 10")

    for parts, results in ("0-12", [*range(10)]), ("0-9", [*range(10)]), ("10-12", [2, 7]):
        tab.open(f"/jobs/sums/{parts}")
        page.get_by_role("heading", name=f"{len(results)} jobs, with the latest retry of each").wait_for()
        with page.expect_download() as download:
            page.get_by_role("link", name="Save as CSV, with the retries").click()
        rows = csv.DictReader(download.value.path().read_text("utf-8-sig").splitlines())
        assert [int(row["result"]) for row in rows] == results


def test_an_action_on_many_jobs_asks_first_and_enter_does_nothing(tab: Tab) -> None:
    client = tab.client
    client.submit_many("frames", range(120), create=True)
    finish(client, "frames", 1)
    page = tab.open("/jobs?queue=frames")
    page.get_by_label("Select frames/119").check()
    with page.expect_event("load"):
        page.get_by_label("Select frames/119").press("Enter")
    page.get_by_text("nothing was done").wait_for()
    assert page.get_by_label("Select frames/119").is_checked()
    page.get_by_label("all 120 that match").check()
    press(page, "Cancel")
    page.get_by_role("heading", name="Cancel 119 unfinished jobs of frames?").wait_for()
    assert client.count_jobs("frames")["cancelled"] == 0

    late_job = client.submit("frames", 120)
    tab.fail_primary()
    press(page, "Cancel 119 unfinished jobs")
    page.get_by_role("link", name="cancelled 119").wait_for()
    assert (page.url, late_job.status()) == (f"{tab.url}/jobs?queue=frames", "queued")


@pytest.mark.long
def test_a_question_counts_the_selected_jobs_and_can_be_declined(tab: Tab) -> None:
    client = tab.client
    client.submit_many("mails", range(6), create=True)
    finish(client, "mails", 4, dying=(0, 1, 2))
    page = tab.open("/jobs?queue=mails")
    page.get_by_label("Select all rows").check()
    press(page, "Retry")
    page.get_by_role("heading", name="Retry 3 dead jobs of mails?").wait_for()
    page.get_by_role("link", name="Go back").click()
    page.wait_for_url(f"{tab.url}/jobs?queue=mails")
    assert client.count_jobs("mails")["dead"] == 3

    page.get_by_label("Select mails/0").check()
    press(page, "Retry")
    page.get_by_text("Retry jobs of mails: 1 submitted.").wait_for()

    tab.open("/jobs/mails/0-5")
    page.get_by_text("Cancel…").click()
    page.locator("[name=confirm]").fill("mails/0-5")
    page.locator("[name=confirm]").press("Enter")
    press(page, "Cancel")  # After a submission by Enter, this button would be gone.
    page.get_by_text(re.compile("mails/0-5: 3,? cancelled")).wait_for()


@pytest.mark.long
def test_nothing_is_cancelled_if_the_login_ends_during_the_question(tab: Tab) -> None:
    tab.client.submit_many("late", range(3), create=True)
    page = tab.open("/jobs?queue=late")
    page.get_by_label("Select all rows").check()
    press(page, "Cancel")
    page.get_by_role("heading", name="Cancel 3 unfinished jobs of late?").wait_for()
    page.context.clear_cookies()
    with page.expect_response(lambda response: response.status == 401):
        press(page, "Cancel 3 unfinished jobs")
    assert tab.client.count_jobs("late")["queued"] == 3
    assert page.locator("[name=then]").first.input_value().endswith("/jobs?queue=late")


@pytest.mark.long
def test_the_list_of_queues_asks_before_a_retry_and_enter_pauses_nothing(tab: Tab) -> None:
    client = tab.client
    client.submit_many("letters", range(3), create=True)
    finish(client, "letters", 3, dying=range(3))
    page = tab.open("/queues?match=letters")
    page.get_by_label("Select letters", exact=True).check()
    with page.expect_event("load"):
        page.get_by_label("Select letters", exact=True).press("Enter")
    assert not client.describe("letters").paused

    press(page, "Retry dead jobs")
    press(page, "Retry 3 dead jobs")
    page.get_by_text(re.compile("queues: 3( of 3,)? submitted")).wait_for()
    finish(client, "letters", 3, dying=range(3))
    tab.open("/queues/letters").get_by_text("Retry 3 dead…").click()
    press(page, "Retry 3 dead")
    page.get_by_text(re.compile("letters: 3( of 3,)? submitted")).wait_for()
