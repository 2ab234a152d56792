"""Dead events can be repaired in a browser, and messages can be sent and read."""

from pathlib import Path
from typing import Any

import pytest
from kit.waiting import wait_until

import penstock

pytestmark = pytest.mark.slow

ORDERS = [b'{"id": 0}', b'{"id": 1}', b"<b>two</b>", b'{"id": 3}', b'{"id": 4}']
ERRORS = ["no customer 17", "no customer 18", "not JSON", "no customer 19", "timeout"]


def send(client: penstock.Client, name: str, bodies: list[bytes]) -> None:
    with client.transaction() as transaction:
        for body in bodies:
            transaction.send(name, body)


def settle(client: penstock.Client, name: str, group: str, errors: list[str | None]) -> list[bytes]:
    """Reject the next messages with these errors, or ack them for None, and return their bodies."""
    messages = client.lease_messages(name, len(errors), group=group, wait=10)
    by_token = {message.lease_token: error for message, error in zip(messages, errors, strict=True)}
    acks = [token for token, error in by_token.items() if error is None]
    assert client.settle(ack=acks, reject={token: error for token, error in by_token.items() if error}) == {}
    return [message.body for message in messages]


def press(page: Any, scope: Any, label: str) -> None:
    with page.expect_navigation():
        scope.get_by_role("button", name=label, exact=True).last.click()


def read_figure(page: Any, label: str) -> str:
    return str(page.locator(f".figures div:has(dt:text-is('{label}')) dd").inner_text())


@pytest.mark.long
def test_dead_events_are_listed_by_cause_and_sent_back_to_their_group(tab):
    client = tab.client
    client.create_topic("orders")
    for group in ("billing", "mail"):
        client.create_group("orders", group)
    send(client, "orders", ORDERS)
    settle(client, "orders", "billing", [*ERRORS])
    settle(client, "orders", "mail", [None, "no address", None, None, None])
    tab.fail_primary()

    assert read_figure(tab.open("/"), "Dead") == "6"
    page = tab.open("/topics/orders")
    assert read_figure(page, "Dead") == "6"
    page.locator("tr[data-key=billing]").get_by_role("link", name="5").click()
    causes = page.locator("[data-key=causes] tr")
    letters = page.locator("[data-key=letters] tbody tr")
    letters.first.wait_for()
    assert causes.locator("th").all_inner_texts() == ["no customer …", "not JSON", "timeout"]
    assert letters.locator("code").all_inner_texts() == [body.decode() for body in ORDERS]
    assert letters.locator(".bad").all_inner_texts() == ERRORS

    # One event goes back, and dies again. It still counts once.
    press(page, letters.nth(2), "Retry")
    assert "1 message was sent back to billing." in page.inner_text("body")
    assert settle(client, "orders", "billing", ["still not JSON"]) == [ORDERS[2]]
    assert tab.open("/topics").locator("tr[data-key='orders/billing'] a").inner_text() == "5"

    # The events of one cause go back together, but only after the question.
    tab.open("/topics/orders/dead?group=billing")
    causes.first.locator("summary").click()
    assert "3 messages with this cause back to the group billing only" in causes.first.inner_text()
    assert client.describe_group("orders", "billing").ready == 0
    press(page, causes.first.locator("form"), "Retry")
    assert settle(client, "orders", "billing", [None] * 3) == [ORDERS[0], ORDERS[1], ORDERS[3]]

    # A dead letter has a page, which is also reached as a job.
    position = client.dead_letters("orders", "billing")[0].position
    for path in (f"/jobs/orders.dead/{position}", "/queues/orders.dead"):
        text = tab.open(path).inner_text("main")
        assert '{"id": 4}' in text
        assert "pool" not in text
    press(page, tab.open(f"/jobs/orders.dead/{position}"), "Retry")
    assert "has been retried or deleted" in page.inner_text("main")

    tab.open("/topics/orders/dead?group=billing").get_by_text("Retry all…").click()
    press(page, page.locator(".bar form"), "Retry all")
    assert "There are no dead letters." in page.inner_text("main")
    assert sorted(settle(client, "orders", "billing", [None] * 2)) == [ORDERS[2], ORDERS[4]]

    tab.open("/topics/orders")
    assert read_figure(page, "Dead") == "1"
    assert "Retry dead" not in page.inner_text("tr[data-key=billing]")
    assert "Retry dead" in page.inner_text("tr[data-key=mail]")
    assert [(group.dead, group.dead_letters, group.ready) for group in client.list_groups("orders")] == [
        (6, 0, 0),
        (1, 1, 0),
    ]
    assert read_figure(tab.open("/"), "Dead") == "1"

    if tab.has_users:
        tab.log_in_as("read:orders")
        assert "no address" in tab.open("/topics/orders/dead").inner_text("main")
        assert "Retry" not in page.inner_text("main")
        tab.log_in_as("push:orders")
        assert "no address" not in tab.open("/topics/orders/dead").inner_text("body")


@pytest.mark.long
def test_the_dead_letters_of_a_handlers_queue_are_repaired_in_the_same_way(tab):
    client = tab.client
    client.create_queue("invoices")
    send(client, "invoices", ORDERS)
    settle(client, "invoices", "", [*ERRORS])
    tab.fail_primary()

    page = tab.open("/queues/invoices")
    page.get_by_role("link", name="no customer …").click()
    letters = page.locator("[data-key=letters] tbody tr")
    letters.first.wait_for()
    assert letters.count() == 3
    press(page, letters.nth(1), "Retry")
    assert settle(client, "invoices", "", [None]) == [ORDERS[1]]

    assert tab.open("/jobs/invoices/2").inner_text("[data-key=body] pre") == "<b>two</b>"
    assert "not JSON" in page.inner_text("[data-key=error]")
    press(page, page, "Retry")
    assert settle(client, "invoices", "", [None]) == [ORDERS[2]]

    tab.open("/queues/invoices").get_by_text("Retry 3 dead…").click()
    assert client.describe("invoices").ready == 0
    press(page, page.locator("form.box:visible"), "Retry 3 dead")
    wait_until(lambda: client.describe("invoices").ready == 3, "the dead letters are back")


@pytest.mark.parametrize("kind", ["queue", pytest.param("topic", marks=pytest.mark.long)])
def test_a_message_is_sent_and_read_as_it_was_typed(tab, kind):
    name = f"notes-{kind}"
    getattr(tab.client, f"create_{kind}")(name)
    page = tab.page

    def submit(body: str, format: str) -> None:
        tab.open(f"/{kind}s/{name}").get_by_text("Send a message").click()
        page.get_by_label("Body").fill(body)
        page.get_by_role("radio", name=format).check()
        page.fill("[name=key]", "k")
        press(page, page, "Send")

    bodies = {"7": "JSON", '{"price": 1.10}': "JSON", "\nGrüße,\n  <i>Ada</i> " + "x" * 5_000: "Text"}
    for offset, (body, format) in enumerate(bodies.items()):
        submit(body, format)
        assert f"{name}/{offset} was sent." in page.inner_text("body")
    submit("{'id': NaN}", "JSON")
    assert "this is not valid JSON" in page.inner_text("body")
    tab.fail_primary()

    messages = tab.client.peek(name) if kind == "queue" else [*tab.client.replay(name)]
    assert [(message.body.decode(), message.key) for message in messages] == [(body, "k") for body in bodies]
    assert [message.headers.get("content-type") for message in messages] == ["application/json"] * 2 + [None]
    for offset, body in enumerate(bodies):
        tab.open(f"/{kind}s/{name}").locator(f"tr[data-key='{offset}'] th a").click()
        assert page.text_content("[data-key=body] pre") == body

    for offset, data in enumerate([bytes(range(256)), b"long " * 100_000], len(bodies)):
        send(tab.client, name, [data])
        assert "only a preview" in tab.open(f"/{kind}s/{name}/messages/{offset}").inner_text("main")
        with page.expect_download() as download:
            page.get_by_role("link", name="Download").click()
        assert Path(download.value.path()).read_bytes() == data

    if tab.has_users:
        tab.log_in_as(f"read:{name}")
        assert "Send a message" not in tab.open(f"/{kind}s/{name}").inner_text("main")
        tab.log_in_as(f"push:{name}")
        submit("mine", "Text")
        assert f"{name}/5 was sent." in page.inner_text("body")
        assert page.request.get(f"{tab.url}/{kind}s/{name}/messages/0/body").status == 403


@pytest.mark.long
def test_a_job_with_a_number_keeps_the_page_of_a_job(tab):
    tab.client.create_queue("numbers")
    job = tab.client.submit("numbers", 55)
    assert tab.open("/queues/numbers").inner_text("[data-key=next] code") == "55"
    assert tab.open(f"/jobs/{job.id}").inner_text("[data-key=arguments] pre") == "55"
