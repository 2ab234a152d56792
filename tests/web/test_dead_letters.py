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
