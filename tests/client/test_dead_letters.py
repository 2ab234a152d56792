"""Dead letters are counted for each group, listed by cause, and retried singly."""

from collections.abc import Iterator

import pytest

import penstock
from penstock.testing import Broker


@pytest.fixture
def client() -> Iterator[penstock.Client]:
    """Ten events have died in the group a, and the first two also in the group b."""
    with Broker() as broker:
        client = broker.connect()
        client.create_topic("news")
        with client.transaction() as transaction:
            for number in range(10):
                transaction.send("news", b"event %d" % number)
        for group, count in (("a", 10), ("b", 2)):
            client.create_group("news", group)
            reject(client, group, ["odd 1" if number > 6 else "bad" for number in range(count)])
        yield client


def reject(client: penstock.Client, group: str, errors: list[str]) -> list[int]:
    messages = client.lease_messages("news", len(errors), group=group)
    client.settle(reject={message.lease_token: error for message, error in zip(messages, errors, strict=True)})
    return [message.offset for message in messages]


def count_dead(client: penstock.Client) -> list[int | None]:
    """Return the count of each group, after checking that all ways to ask agree."""
    counts = [group.dead_letters for group in client.list_groups("news")]
    assert counts == [group.dead_letters for group in client.list_topics()[0].groups]
    assert counts == [client.describe_group("news", group).dead_letters for group in "ab"]
    assert counts == [len(client.dead_letters("news", group)) for group in "ab"]
    assert sum(filter(None, counts)) == client.describe("news").dead_letters == client.overview().queues["news"].dead
    return counts


def test_dead_letters_counts_those_that_are_dead_now_and_dead_stays_cumulative(client):
    assert count_dead(client) == [10, 2]
    assert client.retry_group("news", "a", offsets=[8, 1, 2, 99]) == 3
    assert count_dead(client) == [7, 2]
    assert reject(client, "a", ["again"] * 3) == [1, 2, 8]
    assert count_dead(client) == [10, 2]
    assert [(group.dead, group.ready) for group in client.list_groups("news")] == [(13, 0), (2, 8)]


def test_the_counts_follow_an_ack_and_a_purge_of_the_dead_letter_queue(client):
    assert count_dead(client) == [10, 2]
    (letter,) = client.lease_messages("news.dead", 1)
    client.settle(ack=[letter.lease_token])
    assert count_dead(client) == [9, 2]
    client.purge("news.dead")
    reject(client, "b", ["bad"])
    assert count_dead(client) == [0, 1]


def test_many_dead_letters_are_counted_and_listed_over_several_requests(client, monkeypatch):
    monkeypatch.setattr("penstock.broker.requests.job_search.SEARCH_WORK", 6)
    monkeypatch.setattr("penstock.broker.requests.dead_letters.SEARCH_WORK", 6)
    assert client.describe_group("news", "b").dead_letters == 2
    assert client.count_dead_letters("news") == {"bad": 9, "odd …": 3}
    assert [letter.offset for letter in client.dead_letters("news", "b")] == [0, 1]


def test_dead_letters_are_listed_by_cause_and_in_pages(client):
    assert [*client.count_dead_letters("news", "a").items()] == [("bad", 7), ("odd …", 3)]
    first, second = client.dead_letters("news", "a", cause="odd …", limit=2)
    assert (first.queue, first.group, first.offset, first.error, first.body) == ("news", "a", 7, "odd 1", b"event 7")
    (third,) = client.dead_letters("news", "a", cause=first.cause, after=second.position)
    assert (second.body, third.offset, third.body) == (b"event 8", 9, b"event 9")
    with pytest.raises(penstock.NotFound):
        client.dead_letters("news", "nobody")


def test_a_retry_of_offsets_respects_the_limit_the_retention_and_an_empty_list(client):
    client.trim("news", before=2)
    assert client.retry_group("news", "a", offsets=[]) == 0
    assert client.retry_group("news", "a", 2, offsets=[0, 1, 2, 5, 6]) == 2
    assert [message.offset for message in client.peek("news", group="a")] == [2, 5]
    with pytest.raises(penstock.InvalidArgument, match="list of offsets"):
        client.retry_group("news", "a", offsets=7)


def test_a_dead_letter_needs_no_pool(client):
    reasons = [reason.text for reason in client.job("news.dead/0").explain()]
    assert reasons == ["it is a dead letter of news, and stays until you retry or delete it"]
