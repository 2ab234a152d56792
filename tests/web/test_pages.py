"""The pages of the console as a browser without JavaScript gets them."""

import csv
import json
import re
from datetime import datetime
from functools import partialmethod
from html import unescape
from urllib.parse import unquote
from zoneinfo import ZoneInfo

import pytest
from kit.waiting import wait_until
from starlette.testclient import TestClient

import penstock
from penstock.broker.rows.row_store import READ_WORK
from penstock.client.connection.operations import report_pool
from penstock.client.types.info import PoolInfo, WorkerInfo
from penstock.protocol import values
from penstock.testing import Broker
from penstock.web.app import new_app
from penstock.web.console.templates import link_job_ids
from penstock.web.console.works import Work
from penstock.web.settings import Settings

from .conftest import HOSTS, KEY, PASSWORD, Lab

SAME_SITE = {"Sec-Fetch-Site": "same-origin"}


@pytest.fixture(autouse=True)
def fresh(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each page asks the broker again."""
    monkeypatch.setattr("penstock.web.console.sampler.FRESH_S", 0)
    monkeypatch.setattr("penstock.web.console.sampler.FIRST_SAMPLE_WAIT_S", 0)


@pytest.fixture(scope="module")
def shop(client: penstock.Client) -> penstock.Client:
    """A broker with some of everything."""
    client.create_queue("orders", max_failures=2)
    client.submit_many("orders", [{"order": n} for n in range(30)], task="bill")
    with client.consumer("orders", prefetch=0) as consumer:
        for message in consumer.receive_many(3, timeout=60):
            message.reject("no such customer")
    return client


def page(web: TestClient, path: str) -> str:
    answer = web.get(path, headers={"Accept": "text/html"})
    assert answer.status_code == 200, answer.text
    return answer.text


def words(html: str) -> str:
    return " ".join(re.sub(r"<[^>]*>", " ", html).split())


def test_the_overview_names_queues_with_dead_jobs(web: TestClient, shop: penstock.Client) -> None:
    text = words(page(web, "/"))
    assert "orders 3 dead" in text
    assert re.search(r"Queued 27 Leased 0 Delayed 0 Done \d+ Dead 3", text)
    page(web, "/")
    assert '<path class="in" d="M' in page(web, "/")


def test_recent_job_arrays_count_their_dead_jobs(web: TestClient, client: penstock.Client) -> None:
    client.submit_many("sweep", [{}] * 6, create=True)[5].cancel()
    with client.consumer("sweep") as consumer:
        for _ in range(5):
            message = consumer.receive(timeout=60)
            (message.reject("wrong") if message.offset < 2 else message.complete(1)).wait()
    for path in ("/", "/queues/sweep"):
        assert re.search(r"sweep/0-5 6 of 6, +2 dead, 1 cancelled", words(page(web, path)))


def test_queues_are_filtered_by_name_and_state(web: TestClient, shop: penstock.Client) -> None:
    shop.create_queue("idle.one", exist_ok=True)
    assert "idle.one" in page(web, "/queues?match=idle")
    assert 'href="/queues/orders"' not in page(web, "/queues?match=idle")
    assert 'href="/queues/idle.one"' not in page(web, "/queues?state=dead")
    assert "No queue matches" in page(web, "/queues?match=nothing")


def test_queues_are_grouped_by_how_their_names_begin(web: TestClient, client: penstock.Client) -> None:
    for name in ("lab.a.one", "lab.a.two", "lab.b.one", "workshop"):
        client.create_queue(name)
    text = words(page(web, "/queues?group=1"))
    assert "lab.* 3 queues" in text
    assert "workshop" in text
    text = words(page(web, "/queues?group=1&match=lab.*"))
    assert "lab.a.* 2 queues" in text
    assert "lab.b.one" in text


def test_the_dead_letters_of_a_queue_are_no_queue_of_their_own(web: TestClient, shop: penstock.Client) -> None:
    assert "orders.dead" not in page(web, "/queues")


@pytest.mark.slow
def test_an_action_says_once_what_it_did(web: TestClient, shop: penstock.Client) -> None:
    headers = SAME_SITE | {"Referer": "http://testserver/queues/orders?x=1"}
    answer = web.post("/queues/orders/pause", headers=headers)
    assert (answer.status_code, answer.headers["location"]) == (303, "/queues/orders?x=1")
    assert shop.describe("orders").paused
    web.get("/queues/orders", headers={"Accept": "text/html", "Sec-Fetch-Dest": "empty"})  # by a script
    assert "paused: it accepts messages" in page(web, "/queues/orders")
    assert "paused: it accepts messages" not in page(web, "/queues/orders")
    web.post("/queues/orders/resume", headers=headers)
    assert not shop.describe("orders").paused


@pytest.mark.slow
def test_all_pages_open(web: TestClient, shop: penstock.Client) -> None:
    """Also of a queue in which nothing has ever happened."""
    shop.create_queue("quiet", exist_ok=True)
    shop.create_topic("prices", exist_ok=True)
    shop.create_group("prices", "charts", exist_ok=True)
    shop.producer("prices").send(b"17").wait()
    shop.create_table("rooms", exist_ok=True).put("a/b?c#d", {"beds": 2})
    shop.schedules.add("nightly", "orders", {"days": 1}, cron="30 2 * * MON-FRI", tz="Europe/Berlin", replace=True)
    for path, text in {
        "/jobs": "orders", "/jobs?queue=orders&status=dead": "no such customer", "/jobs/orders/0": "no such customer",
        "/jobs/orders/9": "Why it is not running", "/queues/quiet": "This queue has no consumers", "/topics": "charts",
        "/topics/prices?from=earliest": "17", "/tables": "rooms", "/tables/rooms?prefix=a/": "a/b?c#d",
        "/tables/rooms/row?id=a/b%3Fc%23d": "beds", "/schedules": "At 02:30 on Monday through Friday",
        "/schedules/nightly": "create one job in total", "/cluster": "Single node", "/pools": "No pool is running",
        "/events?types=all": "queue.created", "/users": "This broker has no users",
    }.items():  # fmt: skip
        assert text in words(page(web, path)), path


def test_the_page_of_pools_shows_on_which_host_each_rank_is(
    web: TestClient, broker: Broker, shop: penstock.Client
) -> None:
    wide = PoolInfo("head", 7, "wide", "ready", ("orders",), 2, 0, 0, 0, 0, "waves", 0)
    wide = wide._replace(workers=(WorkerInfo(0), WorkerInfo(1)), hosts=("n1", "n2"))
    with broker.connect() as pool:
        pool._run(report_pool(wide))
        text = words(page(web, "/pools"))
    assert "Rank Host Job" in text
    assert "0 n1 idle 1 n2 idle" in text


def test_a_host_is_drained_and_resumed_on_the_page_of_pools(web: TestClient, broker: Broker, shop: penstock.Client):
    with broker.connect() as pool:
        pool._run(report_pool(PoolInfo("<n3>", 7, "p", "ready", ("orders",), 2, 0, 0, 0, 0, "t", 0)))
        assert "Drain &lt;n3&gt;" in page(web, "/pools")
        for button, phase in ("drain", "drained"), ("resume", "ready"):
            web.post(f"/pools/{button}", data={"host": "<n3>"}, headers=SAME_SITE)
            assert f"{phase}, up for" in page(web, "/pools")


def test_the_console_names_a_host_that_keeps_failing(web: TestClient, broker: Broker, shop, monkeypatch):
    monkeypatch.setattr("penstock.broker.node.bad_hosts.BadHosts.is_failing", lambda *_: True)
    with broker.connect() as pool:
        pool._run(report_pool(PoolInfo("n3", 7, "p", "ready", ("orders",), 2, 0, 0, 0, 0, "t", 0)))
        for path in "/", "/pools":
            assert "n3 keeps failing jobs of orders" in words(page(web, path))


def test_the_page_of_a_job_says_how_to_submit_it_again(web: TestClient, shop: penstock.Client) -> None:
    shop.submit("orders", {"name": "Bo's"}, task="bill", cores=4, memory="2GiB")
    text = unescape(page(web, f"/jobs/orders/{shop.describe('orders').next - 1}"))
    assert "Needs cores 4 Needs memory 2 GiB" in words(text)
    assert """penstock job submit orders '{"name": "Bo'"'"'s"}' --task bill --cores 4 --memory 2147483648""" in text
    url = "$U/queues/orders/jobs?task=bill&cores=4&memory=2147483648"
    assert f"""curl -H @key "{url}" --json '{{"name": "Bo'"'"'s"}}'""" in text
    assert """client.submit('orders', {'name': "Bo's"}, task='bill', cores=4, memory=2147483648)""" in text


@pytest.mark.slow
def test_the_page_of_a_job_links_to_its_trace(broker: Broker, shop: penstock.Client) -> None:
    id = "4bf92f3577b34da6a3ce929d0e0e4736"
    job = shop.submit("orders", {}, headers={"traceparent": f"00-{id}-00f067aa0ba902b7-01"})
    settings = Settings(tuple(broker.endpoints), key=KEY, hosts=HOSTS, trace_url="https://traces.example/{trace}")
    with TestClient(new_app(settings), headers={"Authorization": f"Bearer {KEY}"}) as web:
        assert f'href="https://traces.example/{id}"' in page(web, f"/jobs/{job.id}")


def test_a_search_for_jobs_is_a_link(web: TestClient, shop: penstock.Client) -> None:
    text = page(web, "/jobs?queue=orders&status=dead&text=customer&since=1h")
    assert text.count('name="offset"') == 3
    assert 'href="/jobs/download?queue=orders&amp;status=dead&amp;text=customer&amp;since=1h"' in text
    lines = web.get("/jobs/download?queue=orders&status=dead").text.splitlines()
    assert [json.loads(line)["id"] for line in lines] == ["orders/2", "orders/1", "orders/0"]
    assert "No job matches" in page(web, "/jobs?queue=orders&text=nothing+of+this+kind")


def test_jobs_are_downloaded_with_arguments_and_results(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("study")
    client.submit_many("study", [{"seed": 1}, {"seed": 2}, {"seed": 3}])
    with client.consumer("study", prefetch=0) as consumer:
        for message in consumer.receive_many(2, timeout=60):
            message.complete({"price": message.arguments["seed"] / 2})
    assert '>{"seed": 3}</code>' in unescape(page(web, "/jobs?queue=study"))
    jobs = [json.loads(line) for line in web.get("/jobs/download?queue=study").text.splitlines()]
    assert [(job["arguments"], job.get("result")) for job in jobs if job["status"] == "queued"] == [({"seed": 3}, None)]
    assert [job["result"] for job in jobs if job["status"] == "done"] == [{"price": 1.0}, {"price": 0.5}]


@pytest.mark.slow
def test_selected_jobs_are_retried_and_all_that_match_cancelled(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("batch", max_failures=1)
    client.submit_many("batch", [{}] * 2_500)
    with client.consumer("batch", prefetch=0) as consumer:
        for message in consumer.receive_many(3, timeout=60):
            message.reject("bad")
    confirmed = {"queue": "batch", "confirmed": "1"}
    web.post("/jobs", data=confirmed | {"do": "retry", "offset": ["0", "2"]}, headers=SAME_SITE)
    assert client.count_jobs("batch")["dead"] == 1
    all_queued = {"all": "1", "status": "queued", "end": "2502", "total": "2499"}
    web.post("/jobs", data=confirmed | all_queued | {"do": "cancel"}, headers=SAME_SITE)
    wait_until(lambda: client.count_jobs("batch")["cancelled"] == 2_499, "all were cancelled")


def die(client: penstock.Client, queue: str, count: int, error: str) -> None:
    """The next jobs of a queue die of this error, in which each {} is another number."""
    with client.consumer(queue, prefetch=0) as consumer:
        for number, message in enumerate(consumer.receive_many(count, timeout=60)):
            message.reject(error.format(number))


@pytest.mark.slow
def test_all_dead_jobs_are_counted_by_their_error(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("mine")
    client.submit_many("mine", [{}] * 432)
    for count, error in ((132, "MemoryError: node {} is full"), (200, "ValueError: dark"), (100, "17")):
        die(client, "mine", count, error)
    text = page(web, "/queues/mine")
    assert "Why jobs died ValueError: dark 200 MemoryError: node … is full 132 … 100" in words(text)
    assert 'href="/jobs?queue=mine&amp;status=dead&amp;text=MemoryError:%20node"' in text
    found = page(web, "/jobs?queue=mine&status=dead&text=MemoryError:%20node")
    assert "all 132 that match" in words(found)
    assert "all 432 that match" in words(page(web, "/jobs?queue=mine&status=dead"))


def test_the_errors_of_very_many_jobs_are_counted_in_part(
    web: TestClient, client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.create_queue("deep")
    client.submit_many("deep", [{}] * 60)
    die(client, "deep", 60, "too deep: {}")
    monkeypatch.setattr("penstock.client.jobs.summaries.ERROR_REQUESTS", 1)
    monkeypatch.setattr("penstock.broker.requests.job_search.SEARCH_WORK", 10 * READ_WORK)
    assert "too deep: … 10 These are the errors of the 10 jobs that died first. There are more." in words(
        page(web, "/queues/deep")
    )
    monkeypatch.setattr("penstock.web.console.pages.jobs.MATCH_REQUESTS", 1)
    assert "or more" in words(page(web, "/jobs?queue=deep&status=dead&text=deep"))


# -- the page of an array ----------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def study(client: penstock.Client) -> penstock.Client:
    """300 jobs: 3 are dead, 1 of 2 that failed was retried with success, and 10 still wait."""
    client.create_queue("study.a", max_failures=1)
    client.submit_many("study.a", [{"seed": n} for n in range(300)])
    with client.consumer("study.a", prefetch=0) as consumer:
        for number, message in enumerate(consumer.receive_many(290, timeout=60)):
            if number % 70 == 17:
                message.reject(f"ValueError: seed {number} is dark")
            else:
                message.complete(number)
    client.job("study.a/17").retry()
    with client.consumer("study.a", prefetch=0) as consumer:
        *others, again = consumer.receive_many(11, timeout=60)
        again.complete(1)
        consumer.release_many(others).wait()
    return client


@pytest.mark.slow
def test_an_array_has_a_page_with_its_dead_jobs(web: TestClient, study: penstock.Client) -> None:
    text = page(web, "/jobs/study.a/0-299")
    assert "300 jobs, with the latest retry of each by status by duration dead 3 queued 10 done 287 " in words(text)
    assert 'data-label="dead" stroke="url(#square-dead)" d="M37 1.5h1M7 3.5h1M27 4.5h1"' in text
    assert "study.a/87" in words(text)
    assert '{"seed": 87}</code>' in unescape(text)
    assert "ValueError: seed 87 is dark" in words(text)
    assert "4 jobs by status by duration dead 1 done 3" in words(page(web, "/jobs/study.a/86-88,90"))
    assert "up to" in words(page(web, "/jobs/study.a/0-299?by=duration"))


@pytest.mark.slow
def test_the_table_of_an_array_is_saved(web: TestClient, study: penstock.Client) -> None:
    assert 'href="/jobs/study.a/86-88/table.csv" download' in page(web, "/jobs/study.a/86-88")
    answer = web.get("/jobs/study.a/86-88/table.csv")
    assert answer.headers["content-disposition"] == 'attachment; filename="study.a-86-88.csv"'
    assert answer.headers["penstock-warning"] == "1 of 3 jobs has no result: 1 dead"
    assert "incomplete, because 1 of 3 jobs has no result: 1 dead" in page(web, "/jobs/study.a/86-88")
    assert "The CSV file may lack" not in page(web, "/jobs/study.a/86-88")  # Only executors leave such gaps.
    rows = [*csv.DictReader(answer.text.removeprefix("\ufeff").splitlines())]
    assert [(row["id"], row["status"], row["result"]) for row in rows] == [
        ("study.a/86", "done", "86"),
        ("study.a/87", "dead", ""),
        ("study.a/88", "done", "88"),
    ]
    assert (rows[1]["seed"], rows[1]["error"]) == ("87", "ValueError: seed 87 is dark")
    assert 'href="/jobs/study.a/16-17/table.csv?latest=1" download' in page(web, "/jobs/study.a/16-17")
    assert "\r\nstudy.a/300,done," in web.get("/jobs/study.a/16-17/table.csv?latest=1").text


@pytest.mark.parametrize(
    ("parts", "status", "text"),
    [
        ("0-301", 404, "there are study.a/0 to 300"),
        ("0-99999999999", 404, "job study.a/99999999999 does not exist"),
        ("some", 422, "is not a job id"),
        ("9-1", 422, "is not a job id"),
    ],
)
def test_a_wrong_id_of_an_array_is_a_clear_error(
    web: TestClient, study: penstock.Client, parts: str, status: int, text: str
) -> None:
    answer = web.get(f"/jobs/study.a/{parts}", headers={"Accept": "text/html"})
    assert (answer.status_code, text in words(answer.text)) == (status, True)


def test_a_square_stands_for_several_of_very_many_jobs(
    web: TestClient, client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("penstock.web.console.pages.job_array.SQUARES_MAX", 2)
    client.create_queue("vast")
    client.submit_many("vast", [{}] * 4_000)
    die(client, "vast", 1, "dark")
    text = page(web, "/jobs/vast/0-3999")
    assert "each square represents up to 2,048 jobs" in words(text)
    assert "dead 1 queued 3,999" in words(text)
    assert 'viewBox="0 0 25 1"' in text


@pytest.mark.slow
def test_the_dead_jobs_of_an_array_are_retried_and_others_cancelled(
    web: TestClient, client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        Work, "wait_briefly", partialmethod(Work.wait_briefly, 60)
    )  # else it may go on after the answer
    client.create_queue("again", max_failures=1)
    client.submit_many("again", [{}] * 9)
    die(client, "again", 3, "dark")
    path = "/jobs/again/1-6"
    answer = web.post(f"{path}/retry", params={"back": path}, data={"confirmed": "1"}, headers=SAME_SITE)
    assert (answer.headers["location"], "/jobs/again/9-10" in unquote(answer.headers["set-cookie"])) == (path, True)
    web.post(f"{path}/cancel", headers=SAME_SITE)
    web.post(f"{path}/cancel", data={"confirm": "again/1-6"}, headers=SAME_SITE)
    found = client.count_jobs("again")
    assert (found["dead"], found["retried"], found["cancelled"], found["queued"]) == (1, 2, 6, 2), "with the retries"


def test_the_page_of_a_cancelled_job_shows_the_first_error_and_retries_the_pipeline(web, client):
    client.create_queue("stages", max_failures=1)
    last = client.submit("stages", {"data": client.submit("stages", {"data": client.submit("stages", {})})})
    with client.consumer("stages", prefetch=0) as consumer:
        consumer.receive(timeout=60).reject(error=ValueError("<no input>")).wait()
    assert last.wait(60) == "cancelled"
    page = web.get(f"/jobs/{last.id}").text
    assert all(text in page for text in ("First error", "ValueError: &lt;no input&gt;", f"/jobs/{last.id}/retry"))
    answer = web.post(f"/jobs/{last.id}/retry", headers=SAME_SITE)
    assert "submitted again as stages/5" in unquote(answer.headers["set-cookie"])


def test_ids_of_jobs_in_texts_are_links() -> None:
    def links(text: str, queues: list[str] | None = None) -> list[str]:
        return re.findall(r'href="([^"]*)"', link_job_ids(text, "/lab", queues))

    assert links("waits for a.b/17, c/0-4,7.") == ["/lab/jobs/a.b/17", "/lab/jobs/c/0-4,7"]
    assert links("3/4 of /var/17/x, and c/17ms") == []
    assert links("HTTP/2 for c/2", ["c"]) == ["/lab/jobs/c/2"]
    assert link_job_ids("<b> c/2", "") == '&lt;b&gt; <a href="/jobs/c/2">c/2</a>'


# -- schedules ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_schedule_is_changed_and_keeps_what_the_form_does_not_have(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("reports")
    client.schedules.add("daily", "reports", {"days": 1}, cron="0 6 * * *", task="sum", priority=7, overlap=False)
    client.schedules.pause("daily")
    text = page(web, "/schedules/daily")
    form = dict(re.findall(r'name="(\w+)" value="([^"]*)"', text[text.index("/schedules/daily/change") :]))
    assert (form["cron"], form["task"], form["queue"]) == ("0 6 * * *", "sum", "reports")
    form = {name: form[name] for name in ("tz", "task", "queue")} | {"missed": "skip", "arguments": '{"days": 1}'}
    web.post("/schedules/daily/change", data=form | {"cron": "0 7 * * *"}, headers=SAME_SITE)
    info = client.schedules.get("daily")
    assert (info.cron, info.missed, info.overlap, info.paused) == ("0 7 * * *", "skip", False, True)
    assert (info.properties["priority"], info.headers["penstock-task"]) == (7, "sum")
    web.post("/schedules/daily/change", data=form | {"every": "2h", "arguments": '{"days": 2}'}, headers=SAME_SITE)
    info = client.schedules.get("daily")
    assert (info.cron, info.every_ms, values.unpack(info.body or b"")) == (None, 7_200_000, {"days": 2})
    answer = web.post("/schedules/daily/change", data=form, headers=SAME_SITE)
    assert "either a cron line or an interval" in unquote(answer.headers["set-cookie"])


@pytest.mark.slow
def test_queues_whose_jobs_are_delayed_or_done_have_jobs_and_topics_are_no_queues(
    web: TestClient, client: penstock.Client
) -> None:
    for name in ("later", "over", "unused"):
        client.create_queue(name)
    client.create_topic("gossip")
    client.submit("later", {}, delay="1h")
    client.submit("over", {})
    with client.consumer("over", prefetch=0) as consumer:
        consumer.receive_many(1, timeout=60)[0].complete(1)
    text = page(web, "/jobs")
    names = ("later", "over", "unused", "gossip")
    assert [name for name in names if f'href="/jobs?queue={name}"' in text] == ["later", "over"]
    counts = client.overview().queues.values()
    queues, topics = (sum(it.kind == kind for it in counts) for kind in ("queue", "topic"))
    assert f"all: {queues} queues , {topics} topics" in words(page(web, "/"))


def test_dangerous_actions_need_the_name(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("precious")
    for name, is_there in (("", True), ("precious", False)):
        web.post("/queues/precious/delete", data={"confirm": name}, headers=SAME_SITE)
        assert ("precious" in {info.name for info in client.list_queues()}) is is_there


def test_options_are_changed_as_they_are_shown(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("tuned", max_bytes="2MiB", rate="10/s", result_ttl="90m")
    text = page(web, "/queues/tuned")
    form = dict(re.findall(r'<input id="option-\w+" name="(\w+)" value="([^"]*)"', text))
    assert (form["max_bytes"], form["rate"], form["result_ttl_ms"]) == ("2MiB", "10/s", "1h30m")
    before = client.describe("tuned").options
    web.post("/queues/tuned/configure", data=form, headers=SAME_SITE)
    assert client.describe("tuned").options == before
    web.post("/queues/tuned/configure", data=form | {"rate": "", "max_failures": "7"}, headers=SAME_SITE)
    assert client.describe("tuned").options == before | {"rate": None, "max_failures": 7}


def test_the_form_sets_an_option_to_its_default_and_unsets_it(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("pinned")
    for box, overrides in (("set", ("max_failures",)), ("unset", ())):
        assert f'name="{box}" value="max_failures"' in page(web, "/queues/pinned")
        web.post("/queues/pinned/configure", data={"max_failures": "5", box: "max_failures"}, headers=SAME_SITE)
        assert client.describe("pinned").overrides == overrides


@pytest.mark.slow
def test_the_api_unsets_options_and_reports_old_times(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("patched", retry_jitter=3)
    client.submit("patched", {}, id="a")
    path = "/v1/queues/patched"
    assert web.put(path, json={"retry_delay_ms": 0}).json()["overrides"] == ["retry_delay_ms"]
    info = web.patch(path, json={"unset": ["retry_delay_ms"], "unique_ms": 5}).json()
    assert info["overrides"] == []
    assert "ids keep their old time" in info["notes"][0]
    assert web.patch(path, json={"unset": ["rate"], "rate": None}).is_client_error
    done = web.post("/queues/patched/configure", data={"unset": "unique_ms"}, headers=SAME_SITE, follow_redirects=True)
    assert "ids keep their old time" in done.text


EVIL = "<script>alert(1)</script>\x00\x1b[2J\u202e"


@pytest.mark.slow
def test_what_others_have_written_is_shown_as_text_and_cut(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("evil")
    client.create_table("evil.rows").put(EVIL, {EVIL: b"\xff"})
    client.submit("evil", {"text": EVIL, "long": "x" * 10_000_000}, task=EVIL)
    client.producer("evil").send(
        b"\xed\xa0\x80" + b"y" * 10_000_000
    ).wait()  # half of a pair, as some programs write it
    with client.consumer("evil", prefetch=0) as consumer:
        first = consumer.receive(timeout=60)
        assert first is not None
        first.log(EVIL, "z" * 60_000)
        first.reject(EVIL)
    for path in (
        "/",
        "/queues/evil",
        "/jobs?queue=evil",
        "/jobs/evil/0",
        "/queues/evil/messages/1",
        "/queues/evil/dead",
        "/queues/evil.dead/messages/0",
        "/tables/evil.rows",
        "/events",
    ):
        text = page(web, path)
        assert len(text) < 200_000, path
        assert not {*"\x00\x1b\u202e"} & {*text}, path
        assert "<script>alert" not in text, path


@pytest.mark.slow
def test_a_user_sees_what_he_may_do(browser: TestClient, lab: Lab) -> None:
    lab.admin.create_queue("prices", exist_ok=True)
    browser.post("/login", data={"user": "ana", "password": PASSWORD})
    text = page(browser, "/queues/prices")
    assert "Delete…" not in text
    answer = browser.post("/queues/prices/delete", data={"confirm": "prices"}, headers=SAME_SITE)
    assert answer.status_code == 303
    assert "may not" in words(page(browser, "/queues/prices"))
    assert browser.get("/cluster", headers={"Accept": "text/html"}).status_code in (200, 403)
    assert "Only admins see other users" in page(browser, "/users")
    secret = browser.post("/users/ana/tokens/new", data={"token": "laptop", "scope": "pull:prices"}, headers=SAME_SITE)
    assert "it cannot be shown again" in secret.text
    assert "pull:prices" in page(browser, "/users/ana")


@pytest.mark.long
@pytest.mark.slow
def test_who_may_only_look_can_look_everywhere(browser: TestClient, lab: Lab) -> None:
    lab.admin.users.add("mia", PASSWORD, ["monitor"])
    lab.admin.create_queue("orders", exist_ok=True)
    lab.admin.create_topic("news", exist_ok=True)
    lab.admin.create_group("news", "readers", exist_ok=True)
    lab.admin.create_table("rooms", exist_ok=True)
    lab.admin.schedules.add("nightly", "orders", {}, every="1d")
    job = lab.admin.schedules.run("nightly")
    browser.post("/login", data={"user": "mia", "password": PASSWORD})
    pages = [
        "/",
        "/queues",
        "/queues/orders",
        "/jobs",
        "/topics",
        "/topics/news",
        "/tables",
        "/tables/rooms",
        "/schedules",
    ]
    for path in [*pages, "/cluster", "/pools", "/events", "/users", "/users/mia"]:
        assert "<button>Delete" not in page(browser, path), path
    for path in (f"/jobs/{job.id}", "/audit", "/users/ana"):
        assert browser.get(path, headers={"Accept": "text/html"}).status_code in (403, 404), path


# -- times in forms ----------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_time_in_a_form_is_read_in_the_zone_that_the_form_names(
    web: TestClient, broker: Broker, client: penstock.Client
) -> None:
    client.create_topic("news")
    with client.producer("news") as producer:
        producer.send(b"one").wait()
    client.create_group("news", "readers")
    now = broker.now.timestamp()

    def lag_from(text: str, **zone: str) -> int:
        """How many messages the group gets that was moved there; -1: the console has refused the time."""
        moved = web.post("/topics/news/groups/readers/seek", data={"start": text} | zone, headers=SAME_SITE)
        assert moved.status_code == 303
        if "error" in unquote(moved.headers["set-cookie"]):
            return -1
        return client.describe_group("news", "readers").lag

    for zone in ("Europe/Berlin", "America/New_York", "Asia/Calcutta", "UTC"):
        before, after = (
            datetime.fromtimestamp(now + 120 * step, ZoneInfo(zone)).strftime("%Y-%m-%dT%H:%M") for step in (-1, 1)
        )
        assert lag_from(before, zone=zone) == 1
        assert lag_from(after, zone=zone) == 0
        assert lag_from(before) == -1  # nobody knows what it means
    assert (
        lag_from("2026-01-31T12:00Z")
        == lag_from("2026-01-31T12:00+01:00")
        == lag_from("0")
        == lag_from("earliest")
        == 1
    )
    for wrong in ("Nowhere", "../../etc/passwd", "Europe", "/etc/passwd"):
        assert lag_from("2026-01-31T12:00", zone=wrong) == -1


def test_pages_read_the_times_of_their_filters_in_that_zone_too(web: TestClient, client: penstock.Client) -> None:
    client.create_topic("older", exist_ok=True)
    page(web, "/topics/older?from=2026-01-31T12:00&zone=Europe/Berlin")
    assert 'name="zone" value="UTC"' in page(web, "/topics/older?from=2026-01-31T12:00Z")
    answer = web.get("/topics/older?from=2026-01-31T12:00", headers={"Accept": "text/html"})
    assert (answer.status_code, "no time zone" in answer.text) == (422, True)


def test_arguments_that_no_page_can_read_are_an_error_of_the_form(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("forms", exist_ok=True)
    answer = web.post("/jobs/forms/submit", data={"arguments": "[" * 5000}, headers=SAME_SITE | {"Referer": "http://["})
    assert (answer.status_code, answer.headers["location"]) == (303, "/")
    assert "this is not valid JSON" in unquote(answer.headers["set-cookie"])


@pytest.mark.slow
def test_a_transfer_tells_which_node_is_the_primary() -> None:
    with Broker(3) as broker:
        settings = Settings(tuple(broker.endpoints), key=KEY, hosts=HOSTS)
        other = next(node for node in (1, 2, 3) if node != broker.primary)
        with TestClient(new_app(settings), follow_redirects=False, headers={"Authorization": f"Bearer {KEY}"}) as web:
            answer = web.post(f"/cluster/{other}/transfer", headers=SAME_SITE)
            assert f"Node {other} is the primary now." in unquote(answer.headers["set-cookie"])
        assert broker.primary == other
