"""The console in a real browser: its script, its colours, its width and its keys."""

from collections.abc import Iterator
from datetime import datetime
from typing import TYPE_CHECKING
from zoneinfo import ZoneInfo

import pytest

import penstock
from penstock.testing import Broker

from .browser.conftest import PHONE, SCREEN, Site, Tab, chromium, opening_tab, serving_console  # noqa: F401
from .conftest import KEY

if TYPE_CHECKING:
    from playwright.sync_api import Browser

pytestmark = pytest.mark.slow

PAGES = (
    "/", "/queues", "/queues/render", "/jobs", "/jobs?queue=render", "/jobs/render/0", "/jobs/render/0-59",
    "/schedules", "/schedules/nightly", "/topics", "/topics/prices", "/tables", "/tables/rooms",
    "/tables/rooms/row?id=a", "/cluster", "/pools", "/events", "/users", "/nothing",
)  # fmt: skip

# The least contrast of all texts that are seen, by the rule of WCAG: 4.5 is enough for everybody.
LEAST_CONTRAST = """() => {
  const parts = (color) => color.match(/[\\d.]+/g).map(Number);
  const linear = (part) => part <= 10 ? part / 3295 : ((part / 255 + 0.055) / 1.055) ** 2.4;
  const light = (color) => {
    const [r, g, b] = parts(color).map(linear);
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const ground = (element) => {
    for (let at = element; at; at = at.parentElement) {
      const color = getComputedStyle(at).backgroundColor;
      if ((parts(color)[3] ?? 1) === 1) return color;
    }
    return "rgb(255, 255, 255)";
  };
  const seen = [...document.querySelectorAll("body *")].filter((each) =>
    each.checkVisibility() && [...each.childNodes].some((node) => node.nodeType === 3 && node.data.trim()));
  return seen.map((each) => {
    const [a, b] = [light(getComputedStyle(each).color), light(ground(each))].sort((x, y) => y - x);
    return [(a + 0.05) / (b + 0.05), each.outerHTML.slice(0, 100)];
  }).reduce((least, each) => each[0] < least[0] ? each : least, [21, ""]);
}"""


@pytest.fixture(scope="module")
def shop(client: penstock.Client) -> penstock.Client:
    """A broker with some of everything."""
    client.create_queue("render")
    client.submit_many("render", [{"frame": n, "scene": "harbour"} for n in range(60)], task="render_frame")
    with client.consumer("render", prefetch=0) as consumer:
        first, second = consumer.receive_many(2, timeout=60)
        first.reject("ValueError: texture of harbour is missing")
        second.complete({"seconds": 2.5})
    client.create_topic("prices")
    client.create_group("prices", "charts")
    client.producer("prices").send(b"17").wait()
    client.create_table("rooms").put("a", {"beds": 2})
    client.schedules.add("nightly", "render", {"frame": 0}, cron="30 2 * * MON-FRI", tz="Europe/Berlin")
    return client


@pytest.fixture(scope="module")
def tab(chromium: Browser, broker: Broker, shop: penstock.Client) -> Iterator[Tab]:  # noqa: F811
    with serving_console(tuple(broker.endpoints)) as url, opening_tab(chromium, Site(url, shop)) as tab:
        yield tab


@pytest.mark.long
@pytest.mark.parametrize("path", PAGES)
def test_every_page_is_legible_on_screens_and_phones(tab: Tab, path: str) -> None:
    tab.faults.clear()
    page = tab.open(path)
    if path == "/nothing":
        assert tab.faults.pop().startswith("Failed to load resource: the server responded with a status of 404")
    else:
        page.get_by_text("live", exact=True).wait_for()
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)  # type: ignore[arg-type]
        contrast, text = page.evaluate(LEAST_CONTRAST)
        assert contrast >= 4.5, f"{scheme}: {text}"
    page.set_viewport_size({"width": PHONE, "height": 800})
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE
    page.set_viewport_size({"width": SCREEN, "height": 900})
    assert tab.faults == []


@pytest.mark.long
@pytest.mark.parametrize("path", ["/", "/queues", "/jobs", "/topics", "/topics/prices"])
def test_dead_jobs_are_on_the_screen_of_a_phone(tab: Tab, path: str) -> None:
    page = tab.open(path)
    page.set_viewport_size({"width": PHONE, "height": 800})
    box = page.locator("thead th", has_text="Dead").bounding_box()
    page.set_viewport_size({"width": SCREEN, "height": 900})
    assert box is not None
    assert box["x"] + box["width"] <= PHONE


def test_a_job_is_found_among_10_000_squares(tab: Tab, shop: penstock.Client) -> None:
    shop.create_queue("study", max_failures=1)
    study = shop.submit_many("study", [{"seed": n} for n in range(10_000)])
    with shop.consumer("study", prefetch=0) as consumer:
        messages = consumer.receive_many(10_000, timeout=60)
        messages.pop(4_321).reject("ValueError: seed 4321 is dark")
        consumer.complete_many(messages, [None] * len(messages)).wait()
    tab.faults.clear()
    page = tab.open(f"/jobs/{study.id}")
    page.get_by_text("live", exact=True).wait_for()
    assert page.evaluate("document.querySelectorAll('*').length") < 400, "it draws neighbours together"
    page.locator("a.squares").evaluate("link => link.scrollIntoView({block: 'center'})")
    box = page.locator("a.squares svg").bounding_box()
    assert box is not None
    size = box["width"] / 100
    page.mouse.move(box["x"] + 21.5 * size, box["y"] + 42.5 * size)
    page.get_by_text("4221: done").wait_for()
    page.mouse.click(box["x"] + 21.5 * size, box["y"] + 43.5 * size)
    page.wait_for_url("**/jobs/study/4321")
    page.get_by_text("seed 4321 is dark").first.wait_for()
    page.go_back()
    page.locator("a.squares").focus()
    page.keyboard.press("ArrowLeft")  # the first step leads to the worst job
    page.get_by_text("4321: dead").wait_for()
    page.keyboard.press("ArrowRight")
    page.keyboard.press("Enter")
    page.wait_for_url("**/jobs/study/4322")
    page.go_back()
    page.get_by_role("button", name="Retry 1 dead").click()
    page.locator("[data-key=squares] .marks").get_by_text("queued 1").wait_for()
    assert tab.faults == []


@pytest.mark.long
def test_the_log_of_a_running_job_opens_at_its_end_and_follows(tab: Tab, shop: penstock.Client) -> None:
    shop.create_queue("talk")
    job = shop.submit("talk", {})
    at_end = """() => {
      const it = document.querySelector("pre[data-follow]");
      return it.scrollTop > 0 && it.scrollTop + it.clientHeight >= it.scrollHeight - 4;
    }"""
    with shop.consumer("talk", prefetch=0) as consumer:
        (message,) = consumer.receive_many(1, timeout=60)
        message.log(*[f"line {number}" for number in range(200)]).wait()
        page = tab.open(f"/jobs/{job.id}")
        page.wait_for_function(at_end)
        message.log(*[f"more {number}" for number in range(50)]).wait()
        page.get_by_text("more 49").wait_for()
        page.wait_for_function(at_end)
        message.complete(None).wait()


@pytest.mark.long
def test_focus_and_selected_text_survive_refreshes_and_no_row_moves(tab: Tab, shop: penstock.Client) -> None:
    for name in ("a", "b", "c"):
        shop.create_queue(f"busy.{name}")
    page = tab.open("/queues?match=busy&sort=ready")
    page.focus("text=busy.b")
    page.evaluate("getSelection().selectAllChildren([...document.querySelectorAll('tbody a')].at(-1))")
    page.evaluate("window.rows = [...document.querySelectorAll('tbody tr')]")
    for number in range(5):
        shop.submit_many("busy.c", [{}] * 3)
        page.locator("tr", has_text="busy.c").get_by_text(str(3 * number + 3), exact=True).wait_for()
    assert page.evaluate("document.activeElement.textContent") == "busy.b"
    assert page.evaluate("getSelection().toString()") == "busy.c"
    assert page.evaluate("[...document.querySelectorAll('tbody tr')].every((row, at) => row === window.rows[at])")
    page.keyboard.press("r")
    page.locator("tbody tr:first-child", has_text="busy.c").wait_for()


@pytest.mark.long
def test_what_somebody_types_and_opens_survives_refreshes(tab: Tab, shop: penstock.Client) -> None:
    shop.create_queue("tuned")
    page = tab.open("/queues/tuned")
    page.get_by_text("Change options").click()
    page.get_by_label("max failures").fill("9")
    shop.submit_many("tuned", [{}] * 17)
    page.locator("dl.figures").get_by_text("17").wait_for()
    assert page.get_by_label("max failures").input_value() == "9"
    page.keyboard.press("Enter")
    page.get_by_text("The options of tuned were changed: max_failures").wait_for()
    assert shop.describe("tuned").max_failures == 9


@pytest.mark.long
def test_the_console_is_used_by_keys_alone(tab: Tab) -> None:
    page = tab.open("/")
    page.keyboard.press("g")
    page.keyboard.press("q")
    page.wait_for_url("**/lab/queues")
    page.keyboard.press("/")
    page.keyboard.type("rend")
    page.keyboard.press("Enter")
    page.wait_for_url("**/lab/queues?*match=rend*")
    page.keyboard.press("j")
    page.keyboard.press("x")
    assert page.get_by_role("button", name="Retry dead jobs").is_visible()
    page.keyboard.press("Enter")
    page.wait_for_url("**/lab/queues/render")
    page.keyboard.press("?")
    assert page.get_by_role("dialog").is_visible()
    page.keyboard.press("Escape")
    assert not page.get_by_role("dialog").is_visible()


@pytest.mark.long
def test_a_list_of_running_jobs_follows_them(tab: Tab, shop: penstock.Client) -> None:
    shop.create_queue("film")
    shop.submit_many("film", [{}] * 2)
    with shop.consumer("film", prefetch=0) as consumer:
        for number in range(2):
            message = consumer.receive(timeout=60)
            assert message is not None
            message.progress(0.5, f"scene {number}").wait()
            if number == 0:
                page = tab.open("/jobs?queue=film&status=running")
            page.get_by_text(f"scene {number}").wait_for()
            message.complete(None).wait()


@pytest.mark.long
def test_space_holds_the_list_of_events(tab: Tab, shop: penstock.Client) -> None:
    page = tab.open("/events")
    page.get_by_text("live", exact=True).wait_for()
    page.keyboard.press("Space")
    page.get_by_text("frozen at", exact=True).wait_for()
    shop.create_queue("later")
    page.keyboard.press("Space")
    page.locator("tbody").get_by_text("later").wait_for()


@pytest.mark.long
def test_dangerous_actions_need_the_name(tab: Tab, shop: penstock.Client) -> None:
    shop.create_queue("precious")
    page = tab.open("/queues/precious")
    page.get_by_text("Delete…").click()
    page.keyboard.press("Tab")
    page.keyboard.type("else")
    page.get_by_role("button", name="Delete", exact=True).click()
    page.get_by_text("nothing was done").wait_for()
    assert shop.describe("precious")
    page.get_by_text("Delete…").click()
    page.keyboard.press("Tab")
    page.keyboard.type("precious")
    page.get_by_role("button", name="Delete", exact=True).click()
    page.get_by_text("The queue precious was deleted").wait_for()
    with pytest.raises(penstock.NotFound):
        shop.describe("precious")


@pytest.mark.long
def test_a_form_that_was_refused_still_has_what_was_typed(tab: Tab) -> None:
    page = tab.open("/schedules")
    page.click("text=New schedule…")
    for name, text in {"name": "weekly", "queue": "render", "cron": "0 2 * * 1", "arguments": "{frame: 1}"}.items():
        page.fill(f"[name={name}]", text)
    page.click("text=Create")
    page.get_by_text("this is not valid JSON").wait_for()
    page.fill("[name=arguments]", '{"frame": 1}')
    page.click("text=Create")
    page.get_by_text("At 02:00 on Monday").wait_for()


def test_the_page_of_a_queue_that_somebody_deletes_says_so(tab: Tab, shop: penstock.Client) -> None:
    shop.create_queue("short.lived")
    page = tab.open("/queues/short.lived")
    page.get_by_text("live", exact=True).wait_for()
    shop.delete("short.lived")
    page.get_by_text("there is no queue").first.wait_for()


@pytest.mark.long
def test_html_of_others_is_text(tab: Tab, shop: penstock.Client) -> None:
    evil = "<img src=x onerror='document.title=1'><script>document.title=1</script>" + "W" * 2_000
    job = shop.submit("render", {"scene": evil}, task=evil[:100])
    tab.faults.clear()
    page = tab.open(f"/jobs/{job.id}")
    page.get_by_text("<img src=x").first.wait_for()
    assert page.title() == f"{job.id} · Penstock"
    assert page.evaluate("document.documentElement.scrollWidth") <= SCREEN
    assert tab.faults == []


@pytest.mark.long
def test_a_page_says_since_when_it_has_no_data(tab: Tab) -> None:
    page = tab.open("/")
    page.get_by_text("live", exact=True).wait_for()
    page.route("**/*", lambda route: route.abort())
    page.evaluate("connect()")
    page.get_by_text("no data since", exact=True).wait_for()
    assert page.evaluate("document.body.className") == "lost"
    page.unroute("**/*")
    page.evaluate("connect()")
    page.get_by_text("live", exact=True).wait_for()


@pytest.mark.long
def test_times_are_typed_as_they_are_shown(chromium: Browser, tab: Tab, shop: penstock.Client) -> None:  # noqa: F811
    page = chromium.new_page(timezone_id="Asia/Calcutta", locale="en-GB")
    page.goto(f"{tab.url}/?key={KEY}")
    page.goto(f"{tab.url}/topics/prices")
    time = page.locator("td time").first
    shown, at = time.inner_text(), datetime.fromisoformat(time.get_attribute("datetime") or "")
    assert shown.endswith(at.astimezone(ZoneInfo("Asia/Kolkata")).strftime("%H:%M:%S"))
    page.get_by_placeholder("an offset, earliest, or a time").fill(shown)
    page.get_by_placeholder("an offset, earliest, or a time").press("Enter")
    page.wait_for_url("**zone=Asia*")
    page.locator("td time", has_text=shown).wait_for()
    page.goto(f"{tab.url}/schedules")
    page.get_by_text("New schedule").click()
    shop.schedules.add("in-the-meantime", "render", {}, every="7d")
    page.get_by_text("in-the-meantime", exact=True).wait_for()  # the page was renewed
    assert page.get_by_label("Time zone").input_value() == "Asia/Calcutta"
    page.close()
