"""What holds for every page: odd names work, counts are grammatical, and a phone shows everything."""

import re
from collections.abc import Iterator
from urllib.parse import parse_qs, urlsplit

import pytest
from starlette.routing import Match

import penstock
from penstock.client.connection.operations import report_pool
from penstock.client.types.info import HandlerInfo, PoolInfo, WorkerInfo
from penstock.web.console.pages import router
from penstock.web.paths import escape_path

from .conftest import PASSWORD, PHONE, ROOT, Tab

pytestmark = pytest.mark.slow

SMALL_PHONE = 360
LONG_NAME = "customer_invoices_of_the_northern_warehouses_2030"
ODD_KEY = "../a b?c#d%2F+&e"
JOBS = 200
PAGES_MAX = 100
WRONG_NUMBER = re.compile(r"(?<![\w.,:/-])1 (?:more |dead |ready |unfinished )?(?!has|was|is|does)[a-z]{3,}[^su\W]s\b")

# Open each menu and each folded part in turn, and return the elements that reach beyond the screen or their container.
CUT_OFF = """() => {
  const cut = new Set();
  const check = () => {
    for (const element of document.querySelectorAll("main *:not(svg *, h1.quiet, input, textarea, select, option)")) {
      const box = element.getBoundingClientRect();
      if (!element.checkVisibility() || !box.width) continue;
      const isBounded = getComputedStyle(element).overflowX !== "visible" || element.matches("dt, dd, button");
      const clips = isBounded && element.scrollWidth > element.clientWidth + 1;
      if (clips || box.left < -1 || box.right > innerWidth + 1) cut.add(element.outerHTML.slice(0, 150));
    }
    if (document.documentElement.scrollWidth > innerWidth) cut.add("the page");
  };
  check();
  for (const details of document.querySelectorAll("details:not([open])")) {
    details.open = true;
    check();
    details.open = false;
  }
  return [...cut].slice(0, 3);
}"""
TARGETS = "elements => elements.map((element) => element.getAttribute('href') ?? element.getAttribute('action'))"


def create_one_of_each(tab: Tab, queue: str, topic: str, table: str) -> None:
    client = tab.client
    client.create_queue(queue)
    client.submit_many(queue, [{"customer": LONG_NAME, "number": number} for number in range(JOBS)], task=LONG_NAME)
    client.schedules.add(queue, queue, {}, cron="30 2 1 1 *", tz="America/Argentina/Buenos_Aires")
    client.schedules.run(queue)
    with client.consumer(queue, prefetch=0) as consumer:
        dead, *others = consumer.receive_many(JOBS - 10, timeout=60)
        dead.reject(f"FileNotFoundError: /data/{LONG_NAME}/{LONG_NAME}.csv")
        for message in others:
            message.complete(1)

    client.create_topic(topic)
    client.create_group(topic, queue)
    with client.producer(topic) as producer:
        producer.send(LONG_NAME.encode(), key=LONG_NAME)
    with client.consumer(topic, group=queue, prefetch=0) as consumer:
        consumer.receive_many(1, timeout=60)[0].reject(f"KeyError: {LONG_NAME}")

    client.create_table(table).put(ODD_KEY, {"customer": LONG_NAME})
    if tab.has_users:
        client.users.add(queue, PASSWORD, ["monitor"])
        client.users.add_token(LONG_NAME, user=queue)


def report_busy_pool(client: penstock.Client, queue: str, topic: str) -> None:
    worker = WorkerInfo(0, 1, queue, 2, LONG_NAME, 1, 0.5, "reading the invoices of March", 100, 2**30)
    handler = HandlerInfo("bill", topic, queue, "running", "", 1, 1)
    pool = PoolInfo(LONG_NAME, 1, LONG_NAME, "ready", (queue, topic), 1, 1, 1, 1, 1, "shop", 1)
    client._run(report_pool(pool._replace(workers=(worker,), handlers=(handler,))))


def find_kind(path: str) -> tuple[str, bool] | None:
    """Return the route of the console that serves a path, and whether the path chooses a queue in its query."""
    url = urlsplit(path)
    scope = {"type": "http", "method": "GET", "path": url.path}
    route = next((route for route in router.routes if route.matches(scope)[0] is Match.FULL), None)
    return route and (route.path, "queue" in parse_qs(url.query))


def visit_pages(tab: Tab, queue: str, topic: str, starts: list[str]) -> Iterator[str]:
    """Open one page of each kind that links lead to, beginning with `starts`, and yield the paths."""
    paths = [*starts, f"/queues/{escape_path(queue)}/dead", "/"]
    seen = {find_kind(path) for path in paths}
    for path in paths:
        assert len(paths) < PAGES_MAX
        if path in ("/", "/pools", f"/queues/{queue}"):  # The broker forgets a pool after some seconds.
            report_busy_pool(tab.client, queue, topic)
        response = tab.page.goto(tab.url + path)
        assert response.status == 200, path
        yield path

        for link in tab.page.locator("a[href^='/']:not([download])").evaluate_all(TARGETS):
            link = link.removeprefix(ROOT).partition("#")[0]
            if (kind := find_kind(link)) is not None and kind not in seen:
                seen.add(kind)
                paths.append(link)

    unvisited = {route.path for route in router.routes if route.name == "show"} - {route for route, _ in seen}
    assert unvisited == (set() if tab.has_users else {"/users/{name}", "/audit"})


@pytest.mark.long
def test_no_page_is_cut_off_on_a_phone_or_has_a_wrong_plural(tab: Tab) -> None:
    queue, topic, table = (f"{LONG_NAME}_{kind}" for kind in "qtb")
    create_one_of_each(tab, queue, topic, table)
    tab.fail_primary()
    faults = {}
    for path in visit_pages(tab, queue, topic, [f"/jobs/{queue}/0-{JOBS - 1}", f"/jobs/{queue}/0", f"/topics/{topic}"]):
        faults[path] = WRONG_NUMBER.findall(tab.page.inner_text("main"))
        for width in (SMALL_PHONE, PHONE):
            tab.page.set_viewport_size({"width": width, "height": 700})
            faults[path] += tab.page.evaluate(CUT_OFF)
    assert not any(faults.values()), "\n".join(f"{path}: {texts}" for path, texts in faults.items() if texts)


def press(tab: Tab, label: str, result: str) -> None:
    tab.page.get_by_role("button", name=label, exact=True).click()
    tab.page.locator(".note:not(.bad)", has_text=result).wait_for()


def delete(tab: Tab, label: str, name: str) -> None:
    menu = tab.page.locator("details", has_text=f"Type {name} to confirm").last
    menu.locator("summary").click()
    menu.locator("[name=confirm]").fill(name)
    menu.get_by_role("button", name=label, exact=True).click()
    tab.page.locator(".note:not(.bad)", has_text=re.compile("was (deleted|removed)")).wait_for()


@pytest.mark.long
@pytest.mark.parametrize(("queue", "topic"), [("..", "."), (".", "..")])
def test_objects_that_are_named_with_dots_can_be_opened_and_acted_on(tab: Tab, queue: str, topic: str) -> None:
    page = tab.page
    table = f"dots{len(queue)}"
    create_one_of_each(tab, queue, topic, table)
    tab.fail_primary()
    starts = [f"/queues/~{queue}", f"/topics/~{topic}", f"/schedules/~{queue}", f"/jobs?queue={queue}"]
    starts += [f"/jobs/~{queue}/0", f"/jobs/~{queue}/0-3", *([f"/users/~{queue}"] if tab.has_users else [])]
    for path in visit_pages(tab, queue, topic, starts):
        targets = page.locator("a[href], form[action]").evaluate_all(TARGETS)
        assert [url for url in targets if {".", ".."} & {*urlsplit(url).path.split("/")}] == [], path
    assert page.request.get(f"{tab.url}/v1/queues/~{queue}").json()["name"] == queue

    tab.open("/schedules").get_by_role("link", name=queue, exact=True).first.click()
    press(tab, "Run now", "has created")
    page.get_by_role("link", name="View", exact=True).click()
    page.wait_for_url(f"**/jobs/~{queue}/{JOBS + 1}")
    tab.open(f"/schedules/~{queue}")
    delete(tab, "Remove", queue)

    tab.open("/queues").get_by_role("link", name=queue, exact=True).click()
    press(tab, "Pause", "is paused")
    assert tab.client.describe(queue).paused
    delete(tab, "Delete", queue)

    tab.open("/topics").get_by_role("link", name=topic, exact=True).click()
    delete(tab, "Delete", queue)  # The group has the queue's name.
    assert not tab.client.describe(topic).groups
    delete(tab, "Delete", topic)

    tab.client.create_table(queue).put(ODD_KEY, 1)
    tab.open("/tables").get_by_role("link", name=queue, exact=True).click()
    page.get_by_role("link", name=ODD_KEY).click()
    delete(tab, "Delete", ODD_KEY)
    assert tab.client.table(queue).get(ODD_KEY) is None
    delete(tab, "Delete", queue)

    if tab.has_users:
        tab.open("/users").get_by_role("link", name=queue, exact=True).click()
        delete(tab, "Remove", queue)
