"""The HTTP API counts, lists and retries dead letters."""

import pytest
from starlette.testclient import TestClient

import penstock

pytestmark = pytest.mark.slow


def kill_messages(client: penstock.Client, name: str, group: str) -> None:
    with client.transaction() as transaction:
        for body in (b"7", b"\xff", b"three"):
            transaction.send(name, body)
    tokens = [message.lease_token for message in client.lease_messages(name, 3, group=group)]
    client.settle(reject=dict(zip(tokens, ("no row 1", "no row 2", "\x1b[red"), strict=True)))


def test_the_dead_letters_of_a_group_are_counted_listed_and_retried(web: TestClient, client: penstock.Client) -> None:
    client.create_topic("news")
    client.create_group("news", "g")
    kill_messages(client, "news", "g")
    path = "/v1/topics/news/groups/g"

    assert web.get(f"{path}/dead-letters/causes").json() == {"no row …": 2, "\x1b[red": 1}
    first = web.get(f"{path}/dead-letters", params={"limit": 1}).json()
    assert [(it["offset"], it["error"], it["text"]) for it in first["items"]] == [(0, "no row 1", "7")]
    rest = web.get(f"{path}/dead-letters", params={"after": first["next"], "cause": "no row …"}).json()
    assert ([it["base64"] for it in rest["items"]], rest["next"]) == (["/w=="], None)

    assert web.post(f"{path}/retry-dead?offset=0&offset=2").json() == {"count": 2}
    group = web.get(path).json()
    assert (group["dead"], group["dead_letters"], group["ready"]) == (3, 1, 2)


def test_the_console_retries_only_the_dead_letters_that_it_has_shown(web: TestClient, client: penstock.Client) -> None:
    client.create_queue("work")
    kill_messages(client, "work", "")
    kill_messages(client, "work", "")
    assert web.get("/v1/queues/work/dead-letters/causes").json() == {"no row …": 4, "\x1b[red": 2}

    web.post("/queues/work/dead/retry", data={"first": "0", "end": "3", "cause": "\\u001b[red"})
    assert [it["offset"] for it in web.get("/v1/queues/work/dead-letters").json()["items"]] == [0, 1, 3, 4, 5]


def reject_one(client: penstock.Client, name: str, group: str, error: str) -> None:
    (message,) = client.lease_messages(name, 1, group=group)
    client.settle(reject={message.lease_token: error})


@pytest.mark.parametrize("group", ["", "g"])
def test_the_letter_of_a_deleted_source_never_retries_the_message_at_its_offset(web, client, group) -> None:
    name = f"again{group}"
    for body in b"old", b"new":
        (client.create_topic if group else client.create_queue)(name)
        if group:
            client.create_group(name, group)
        client.producer(name).send(body).wait()
        reject_one(client, name, group, "bad")
        if body == b"old":
            client.delete(name)

    path = f"/{'topics' if group else 'queues'}/{name}/dead/retry"
    web.post(path, data={"first": "0", "end": "1"})
    assert [letter.body for letter in client.dead_letters(name)] == [b"old", b"new"]
    web.post(path, data={"first": "1", "end": "2"})
    assert [letter.body for letter in client.dead_letters(name)] == [b"old"]


def test_an_event_that_has_died_again_after_a_rewind_is_sent_back_once(web, client) -> None:
    client.create_topic("rewound")
    client.create_group("rewound", "g")
    client.producer("rewound").send(b"7").wait()
    reject_one(client, "rewound", "g", "first")
    client.seek_group("rewound", "g", "earliest")
    reject_one(client, "rewound", "g", "\nsecond")
    assert client.count_dead_letters("rewound") == {"first": 1, "no reason was given": 1}

    web.post("/topics/rewound/dead/retry", data={"first": "1", "end": "2", "group": "g"})
    group = client.describe_group("rewound", "g")
    assert (group.dead_letters, group.ready) == (0, 1)


def test_the_list_of_jobs_shows_plain_messages_as_they_were_sent(web, client) -> None:
    client.create_queue("plain")
    client.producer("plain").send(b"hello world").wait()
    assert "hello world" in web.get("/jobs?queue=plain").text


def test_a_retry_asks_again_if_more_jobs_have_died_since_the_question(web, client) -> None:
    client.create_queue("growing")
    jobs = client.submit_many("growing", [{"n": n} for n in range(3)])
    for _ in range(3):
        reject_one(client, "growing", "", "bad")
    path = f"/jobs/{jobs.id}/retry"
    assert "Retry 3 dead jobs" in web.post(path, data={"confirmed": "1", "asked": "2"}).text
    assert web.post(path, data={"confirmed": "1", "asked": "3"}).status_code == 303
    assert client.describe("growing").ready == 3
