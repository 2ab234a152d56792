"""A form sends what its user has seen and typed, whatever refreshes, logins and failovers happen meanwhile."""

from contextlib import contextmanager

import pytest

from ..conftest import KEY, PASSWORD
from .conftest import ADMIN

pytestmark = pytest.mark.slow

SENT = "form => [form.getAttribute('action'), ...new FormData(form)]"


def edit_row(tab, table, text):
    """Create a table with the row "a", and type `text` into the row's form."""
    rows = tab.client.create_table(table)
    rows.put("a", "first")
    page = tab.open(f"/tables/{table}/row?id=a")
    page.get_by_text("Edit", exact=True).click()
    page.fill("textarea", text)
    return page, rows


def press(page, label):
    with page.expect_navigation():
        page.get_by_role("button", name=label, exact=True).click()


def press_impatiently(page, label):
    """Press a button three times while the server does not respond, and return the only request that this causes."""
    requests = []
    page.route("**/*", lambda route: requests.append(route) if route.request.method == "POST" else route.continue_())
    with page.expect_console_message(lambda message: message.text == "pressed"):
        page.get_by_role("button", name=label, exact=True).evaluate("""button => {
          for (const delay of [0, 200, 400]) setTimeout(() => button.click(), delay);
          setTimeout(() => console.log("pressed"), 600);
        }""")
    (request,) = requests
    return request


def log_in_again(page, user=ADMIN):
    page.fill("[name=user]", user)
    page.fill("[name=password]", PASSWORD)
    press(page, "Log in")


def end_login(tab):
    """End the login at the broker. Without users, the browser loses its cookie instead."""
    if tab.has_users:
        tab.client.users.log_out(ADMIN)
    else:
        tab.page.context.clear_cookies()


@contextmanager
def logging_in_again(tab):
    """End the login, let the block run into that, and fill in the login form."""
    end_login(tab)
    yield
    if tab.has_users:
        tab.page.get_by_role("button", name="Log in").wait_for()
        log_in_again(tab.page)
    else:
        tab.page.get_by_label("Key", exact=True).fill(KEY)
        press(tab.page, "Log in")


def test_a_row_that_has_changed_since_its_form_was_opened_is_not_overwritten(tab):
    page, rows = edit_row(tab, "changed", '"mine"')
    tab.fail_primary()
    rows.put("a", "theirs")
    page.locator("pre", has_text="theirs").wait_for()
    press(page, "Write")
    assert "somebody else has changed the row a" in page.inner_text(".note.bad")
    assert (rows.get("a").value, page.input_value("textarea")) == ("theirs", '"mine"')

    press(page, "Write")  # Now the user knows of the change.
    assert rows.get("a").value == "mine"
    assert not page.is_visible("textarea")


@pytest.mark.long
def test_a_form_starts_from_what_is_shown_when_it_is_opened(tab):
    page, rows = edit_row(tab, "late", "typed and taken back")
    page.fill("textarea", '"first"')
    rows.put("a", "second")
    page.locator("pre", has_text="second").wait_for()
    assert page.input_value("textarea") == '"first"'

    page.get_by_text("Edit", exact=True).click()
    page.wait_for_function("() => document.querySelector('textarea').value.includes('second')")
    rows.put("a", "third")
    page.locator("pre", has_text="third").wait_for()
    page.get_by_text("Edit", exact=True).click()
    assert page.input_value("textarea") == '"third"'
    page.fill("textarea", '"fourth"')
    press(page, "Write")
    assert rows.get("a").value == "fourth"


@pytest.mark.long
@pytest.mark.parametrize("detour", ["typo", "back"])
def test_old_input_never_meets_a_new_version(tab, detour):
    page, rows = edit_row(tab, detour, '"mine')
    rows.put("a", "theirs")
    if detour == "back":
        tab.open("/tables")
        page.go_back()
        page.locator("pre", has_text="theirs").wait_for()
        assert page.input_value("textarea") == '"theirs"'
        return

    press(page, "Write")
    assert "not valid JSON" in page.inner_text(".note.bad")
    page.fill("textarea", '"mine"')
    press(page, "Write")
    assert "somebody else has changed" in page.inner_text(".note.bad")
    assert rows.get("a").value == "theirs"


@pytest.mark.long
def test_the_form_of_options_changes_only_what_its_user_has_changed(tab):
    tab.client.create_queue("tuned")
    page = tab.open("/queues/tuned")
    page.get_by_text("Change options").click()
    page.fill("[name=max_failures]", "9")
    tab.client.configure("tuned", rate="17/s")
    page.locator("dd", has_text="17/s").first.wait_for()
    press(page, "Change")
    assert "were changed: max_failures." in page.inner_text(".note")
    assert tab.client.describe("tuned").max_failures == 9
    assert page.input_value("[name=rate]") == "17/s"


@pytest.mark.long
def test_a_form_without_a_version_undoes_no_change(tab):
    tab.client.create_queue("reports")
    tab.client.schedules.add("report", "reports", {"days": 1}, every="7d")
    page = tab.open("/schedules/report")
    page.get_by_text("Edit", exact=True).click()
    page.fill("[name=every]", "3d")
    form = page.locator("form[action$=change]")
    before = form.evaluate(SENT)
    tab.client.schedules.add("report", "reports", {"days": 55}, every="7d", missed="skip", overlap=False, replace=True)
    page.locator("code, pre").filter(has_text="55").first.wait_for()
    assert form.evaluate(SENT) == before

    page.get_by_role("button", name="Change").click()
    assert "meanwhile: missed, overlap, arguments." in page.inner_text(".note.bad")
    press(page, "Change")
    info = tab.client.schedules.get("report")
    assert (info.every_ms, info.missed, info.overlap) == (3 * 86_400_000, "skip", False)
    assert "55" in page.input_value("textarea")


@pytest.mark.long
def test_a_selection_stays_while_its_list_goes_on(tab):
    for name in "abc":
        tab.client.create_queue(f"list.{name}")
    page = tab.open("/queues?match=list.&sort=ready")
    page.get_by_label("Select list.a").check()
    page.get_by_label("Select list.b").check()
    form = page.locator("form:has(tbody)")
    before = form.evaluate(SENT)
    tab.client.delete("list.a")
    tab.client.submit_many("list.c", [{}] * 17)
    page.locator("tr", has_text="list.c").get_by_text("17", exact=True).wait_for()
    page.evaluate("sortAgain()")
    page.locator("tbody tr", has_text="list.c").evaluate("row => window.moved = row")
    page.wait_for_function("() => moved.rowIndex < document.querySelector('[data-key=\"list.b\"]').rowIndex")
    assert sorted(form.evaluate(SENT)[1:]) == sorted(before[1:])


@pytest.mark.long
def test_a_button_with_the_focus_keeps_its_meaning(tab):
    tab.client.create_queue("toggled")
    page = tab.open("/queues/toggled")
    page.get_by_role("button", name="Pause").focus()
    tab.client.pause("toggled")
    page.get_by_role("button", name="Resume").wait_for()
    assert page.evaluate("document.activeElement.form.action").endswith("/pause")
    page.evaluate("document.activeElement.blur()")
    page.get_by_role("button", name="Pause").wait_for(state="detached")


@pytest.mark.long
def test_a_form_stays_with_its_item_in_a_list_without_keys(tab):
    page = tab.open("/tables")
    item = '<li>{0}<form method="post" action="/x"><input type="hidden" name="id" value="{0}"><input name="why"></form>'
    page.evaluate("html => { hold(); show(html) }", f"<ul>{item.format('b')}</ul>")
    page.fill("[name=why]", "typed")
    page.evaluate("html => show(html)", f"<ul>{''.join(map(item.format, 'abc'))}</ul>")
    assert page.locator("main li").all_inner_texts() == ["a", "b", "c"]
    assert page.locator("main li", has_text="b").locator("form").evaluate(SENT) == ["/x", ["id", "b"], ["why", "typed"]]
    assert page.evaluate("document.activeElement.value") == "typed"


@pytest.mark.long
def test_input_stays_when_its_object_is_deleted(tab):
    page, rows = edit_row(tab, "deleted", '"mine"')
    page.get_by_text("live", exact=True).wait_for()
    rows.delete("a")
    page.get_by_text("no data since").wait_for()
    assert page.input_value("textarea") == '"mine"'


@pytest.mark.long
def test_input_comes_back_if_the_web_server_was_out_of_reach(tab):
    page, rows = edit_row(tab, "unreached", '"mine"')
    page.route("**/put", lambda route: route.abort("connectionrefused"), times=1)
    with page.expect_event("load"):
        page.get_by_role("button", name="Write").click()
    page.go_back()
    assert page.input_value("textarea") == '"mine"'
    press(page, "Write")
    assert rows.get("a").value == "mine"


@pytest.mark.long
def test_input_and_its_version_survive_a_login_that_ends(tab):
    page, rows = edit_row(tab, "expired", '"mine"')
    page.get_by_text("live", exact=True).wait_for()
    with logging_in_again(tab):
        rows.put("a", "theirs")
        tab.fail_primary()
        if not tab.has_users:
            page.evaluate("connect()")  # An open stream needs no cookie.
    assert page.is_visible("textarea")
    assert page.input_value("textarea") == '"mine"'
    press(page, "Write")
    assert "somebody else has changed" in page.inner_text(".note.bad")
    assert rows.get("a").value == "theirs"


def test_a_form_that_is_sent_after_the_login_has_ended_comes_back(tab):
    tab.client.create_queue("once")
    job = tab.client.submit("once", {"n": 1})
    page = tab.open(f"/jobs/{job.id}")
    page.get_by_text("Edit and submit").click()
    page.fill("textarea", '{"n": 2}')
    page.evaluate("hold()")  # The page does not notice the end of the login.
    with logging_in_again(tab):
        press(page, "Submit")
    assert page.url == f"{tab.url}/jobs/{job.id}"
    assert page.is_visible(".note.bad")
    assert (page.input_value("textarea"), tab.client.describe("once").ready) == ('{"n": 2}', 1)

    tab.fail_primary()
    press(page, "Submit")
    assert "once/1 was submitted" in page.inner_text(".note")
    assert tab.client.describe("once").ready == 2


@pytest.mark.long
@pytest.mark.parametrize("site", ["with_users"], indirect=True)
def test_passwords_are_not_stored_and_drafts_belong_to_their_user(tab):
    tab.client.users.add("bea", PASSWORD, ["admin"])
    page = tab.open("/users")
    page.get_by_text("New user…").click()
    page.fill("[name=name]", "carl")
    page.fill("[name=password]", "the secret of carl")
    end_login(tab)
    page.get_by_role("button", name="Log in").wait_for()
    stored = page.evaluate("JSON.stringify(sessionStorage)")
    assert ("carl" in stored, "secret" in stored) == (True, False)
    log_in_again(page, "bea")
    assert page.input_value("[name=name]") == ""


@pytest.mark.long
def test_a_form_is_sent_once_even_if_the_user_is_impatient(tab):
    tab.client.create_queue("impatient")
    job = tab.client.submit("impatient", {})
    page = tab.open(f"/jobs/{job.id}")
    page.get_by_text("Edit and submit").click()
    request = press_impatiently(page, "Submit")

    if tab.cluster:
        tab.cluster.nodes[tab.cluster.settle()].kill()  # The request arrives while there is no primary.
    request.continue_()
    page.get_by_text("impatient/1 was submitted").wait_for()
    assert tab.client.describe("impatient").ready == 2
    if tab.cluster:
        tab.cluster.start()


@pytest.mark.long
def test_a_question_leads_back_to_its_selection_after_a_login_and_is_answered_once(tab):
    tab.client.submit_many("asked", range(3), create=True)
    page = tab.open("/jobs?queue=asked")
    for offset in (0, 1):
        page.get_by_label(f"Select asked/{offset}").check()
    press(page, "Cancel")
    with logging_in_again(tab):
        press(page, "Cancel 2 unfinished jobs")
    assert page.is_visible(".note.bad")
    assert tab.client.describe("asked").ready == 3

    press(page, "Cancel")
    with page.expect_navigation():
        press_impatiently(page, "Cancel 2 unfinished jobs").continue_()
    assert tab.client.job("asked/2").status() == "queued"
    assert tab.client.describe("asked").ready == 1


@pytest.mark.long
def test_a_message_and_its_format_survive_a_login(tab):
    tab.client.create_queue("letters")
    page = tab.open("/queues/letters")
    page.get_by_text("Send a message").click()
    page.get_by_label("Body", exact=True).fill("</textarea>\nDear all")
    page.get_by_label("Text", exact=True).check()
    page.evaluate("hold()")
    with logging_in_again(tab):
        press(page, "Send")
    assert page.input_value("textarea") == "</textarea>\nDear all"
    press(page, "Send")
    assert [message.body for message in tab.client.peek("letters")] == [b"</textarea>\nDear all"]


@pytest.mark.long
def test_an_open_question_about_dead_events_leaves_later_events_alone(tab):
    def let_one_die(error):
        tab.client.producer("orders").send(b"order").wait()
        (message,) = tab.client.lease_messages("orders", 1, group="billing", wait=10)
        tab.client.settle(reject={message.lease_token: error})

    tab.client.create_topic("orders")
    tab.client.create_group("orders", "billing")
    let_one_die("early")
    page = tab.open("/topics/orders/dead?group=billing")
    page.get_by_text("Retry all…").click()
    tab.fail_primary()
    let_one_die("late")
    page.locator("[data-key=letters]").get_by_text("late").wait_for()
    assert "sends 1 message back" in page.inner_text("details[open] form")
    press(page, "Retry all")
    assert "1 message was sent back" in page.inner_text(".note")


@pytest.mark.long
def test_input_is_shown_even_if_the_page_has_lost_its_form(tab):
    tab.client.create_topic("news")
    tab.client.create_group("news", "readers")
    page = tab.open("/topics/news")
    page.get_by_text("Move…").click()
    page.fill("form[action$=seek] [name=start]", "earliest")
    tab.client.delete_group("news", "readers")
    press(page, "Move")
    page.get_by_text("live", exact=True).wait_for()
    assert page.is_visible(".note.bad")
    assert page.input_value("main > form [name=start]") == "earliest"


@pytest.mark.long
def test_a_page_works_again_after_its_user_has_stopped_waiting(tab):
    page, rows = edit_row(tab, "stopped", '"mine"')
    page.route("**/put", lambda route: None, times=1)  # The request never arrives.
    with page.expect_console_message(lambda message: message.text == "stopped"):
        page.get_by_role("button", name="Write").evaluate("""button => {
          setTimeout(() => button.click());
          setTimeout(() => { stop(); console.log("stopped"); }, 200);
        }""")
    press(page, "Write")
    assert rows.get("a").value == "mine"


@pytest.mark.long
@pytest.mark.parametrize("site", ["three_nodes"], indirect=True)
def test_input_survives_a_broker_that_does_not_answer(tab, monkeypatch):
    monkeypatch.setattr("penstock.web.callers.RETRY_FOR", "2s")
    tab.log_in()  # The new connection has the short patience.
    page, rows = edit_row(tab, "outage", '"mine"')
    for node in tab.cluster.nodes.values():
        node.kill()
    page.get_by_text("no data since").wait_for()
    press(page, "Write")
    tab.cluster.start()
    page.locator(".note.bad", has_text="Nothing was done").wait_for()
    assert (page.input_value("textarea"), rows.get("a").value) == ('"mine"', "first")
    press(page, "Write")
    assert rows.get("a").value == "mine"
