"""Open lists follow the broker, schedules show how their runs have ended, and pools count their handlers' work."""

import subprocess
from contextlib import ExitStack

import pytest
from kit.waiting import wait_until

import penstock
from penstock.cli.local.processes import PENSTOCK, stop

from .conftest import ADMIN, Tab

pytestmark = pytest.mark.slow

HANDLERS = """
import penstock

@penstock.handler("sales", group="billing")
def bill(sale: int) -> None:
    pass
"""


def finish_job(client: penstock.Client, queue: str, error: str = "") -> None:
    with client.consumer(queue, prefetch=0) as consumer:
        (message,) = consumer.receive_many(1, timeout=60)
        if error:
            message.reject(error)
        else:
            message.complete(1)


def names_in(tab: Tab) -> list[str]:
    return tab.page.locator("tbody th a").all_inner_texts()


@pytest.mark.long
@pytest.mark.parametrize(
    ("path", "kind"), [("/", "queue"), ("/queues", "queue"), ("/topics", "topic"), ("/tables", "table")]
)
def test_an_open_list_notices_new_and_deleted_objects(tab: Tab, path: str, kind: str) -> None:
    create = getattr(tab.client, f"create_{kind}")
    page = tab.open(f"{path}?match=new-&sort=name")
    page.get_by_text("live", exact=True).wait_for()
    create("new-b")
    page.locator("tbody").get_by_role("link", name="new-b").wait_for()

    tab.fail_primary()
    create("new-a")
    page.locator("tbody").get_by_role("link", name="new-a").wait_for()
    if path != "/":
        assert names_in(tab) == ["new-a", "new-b"]
        page.get_by_text("2 of ").wait_for()

    for name in ("new-a", "new-b"):
        tab.client.delete(name)
        page.locator("tbody").get_by_text(name).wait_for(state="detached")


@pytest.mark.long
def test_a_group_of_queues_counts_its_new_and_deleted_members(tab: Tab) -> None:
    for name in ("shop-a", "shop-b"):
        tab.client.create_queue(name)
    page = tab.open("/queues?group=1")
    page.get_by_text("live", exact=True).wait_for()
    tab.client.create_queue("shop-c")
    page.locator("tr", has_text="shop-*").get_by_text("3 queues").wait_for()

    tab.client.delete("shop-a")
    tab.client.delete("shop-b")
    page.get_by_role("link", name="shop-c").wait_for()


def test_a_schedule_shows_its_runs_and_a_retry_clears_its_mark(tab: Tab) -> None:
    client = tab.client
    client.create_queue("reports")
    page = tab.open("/schedules")
    client.schedules.add("daily", "reports", {}, every="1d")
    for error in ("", "the disk is full"):
        job = client.schedules.run("daily")
        finish_job(client, "reports", error)
    page.get_by_text("last run died").wait_for()

    tab.fail_primary()
    page.get_by_role("link", name="daily").click()
    runs = page.locator("[data-key=runs] tbody tr")
    runs.first.wait_for()
    assert runs.locator("td.text").all_inner_texts() == ["dead the disk is full", "done"]
    due_ms = runs.locator("time").evaluate_all("times => times.map((time) => Date.parse(time.dateTime))")
    assert due_ms == [run.due_ms for run in client.schedules.get("daily").runs]

    retry = job.retry()
    finish_job(client, "reports")
    runs.filter(has_text=retry.id).get_by_text("done").wait_for()
    assert runs.locator("a").all_inner_texts() == [retry.id, "reports/0"]
    tab.open("/schedules").locator("tr", has_text="daily").get_by_text("done").wait_for()
    assert page.get_by_text("last run died").count() == 0

    if tab.has_users:
        tab.log_in_as("push:reports")  # This user may not read the jobs of others.
        row = tab.open("/schedules").locator("tr", has_text="daily")
        assert (row.count(), row.get_by_text("done").count()) == (1, 0)


@pytest.mark.long
def test_a_pool_counts_the_messages_of_its_handlers_and_names_their_groups(tab: Tab, tmp_path, monkeypatch) -> None:
    client = tab.client
    client.create_topic("sales")
    client.create_group("sales", "billing")
    with client.producer("sales") as producer:
        for sale in range(35):
            producer.send(str(sale).encode())

    (tmp_path / "shop.py").write_text(HANDLERS)
    monkeypatch.setenv("PENSTOCK_STATE_DIR", str(tmp_path / "state"))
    if tab.has_users:
        monkeypatch.setenv("PENSTOCK_TOKEN", client.users.add_token("pool", user=ADMIN))
    else:
        monkeypatch.setenv("PENSTOCK_ENDPOINT", client._connection._endpoints[0])
    page = tab.open("/pools")
    with ExitStack() as stack:
        stack.callback(stop, subprocess.Popen([*PENSTOCK, "pool", "start", "--ranks=1", "--tasks=shop"], cwd=tmp_path))
        wait_until(lambda: [pool.done for pool in client.pools()] == [35], "the pool has counted the messages")
        tab.fail_primary()
        page.locator(".counts div", has_text="Done").get_by_text("35", exact=True).wait_for()
        page.get_by_text("The handler bill of sales, group billing").wait_for()
        page.get_by_role("link", name="sales").click()
        page.wait_for_url("**/topics/sales")
        tab.open("/").get_by_text("0 of 1 rank busy").wait_for()
