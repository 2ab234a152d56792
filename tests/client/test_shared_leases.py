"""Messages that are leased by one client and settled by another."""

import asyncio

import pytest

import penstock
from penstock import AsyncClient, Client
from penstock.common.errors import InvalidArgument, LeaseLost, NotFound, TooLarge
from penstock.testing import Broker

from .loops import LIMIT_S, Play
from .programs.patience import PATIENT_S, set_retry_for
from .test_async_cancelling import STEPS, cancelled_after


def sent(client: Client, count: int, **options: object) -> None:
    client.create_queue("q", **options)  # type: ignore[arg-type]  # what a test says
    client.submit_many("q", range(count))


def statuses(client: Client) -> dict[int, str]:
    return {int(row.id.removeprefix("q/")): row.status for row in client.search_jobs("q", newest=False).jobs}


def test_any_client_settles_by_tokens_what_one_that_is_closed_has_leased(broker: Broker) -> None:
    other = broker.connect()
    sent(other, 7, max_failures=1)
    with broker.connect() as client:
        messages = client.lease_messages("q", 7)
    assert [(message.arguments, message.attempt) for message in messages] == [(number, 1) for number in range(7)]
    tokens = [message.lease_token for message in messages]
    refused = other.settle(
        ack=tokens[:1], complete={tokens[1]: "one", tokens[2]: "two"}, nack={tokens[3]: ValueError("three")},
        reject={tokens[4]: "it is four"}, release=tokens[5:6], extend=tokens[6:], lease="2h",
    )  # fmt: skip
    assert refused == {}
    assert statuses(other) == {1: "done", 2: "done", 3: "dead", 4: "dead", 5: "queued", 6: "leased"}
    assert [other.job(f"q/{offset}").result(timeout=0) for offset in (1, 2)] == ["one", "two"]
    assert other.job("q/4").describe().reason == "it is four"
    broker.advance("1h")
    assert other.settle(ack=tokens[6:]) == {}


def test_settle_says_which_of_many_tokens_are_lost_and_settles_all_others(broker: Broker) -> None:
    client = broker.connect()
    sent(client, 300)
    messages = client.lease_messages("q", 200) + client.lease_messages("q", 100, lease="1s")
    tokens = [message.lease_token for message in messages]
    settled_before = tokens[0:200:2][:99] + tokens[199:200]  # as many as an error names
    assert client.settle(ack=settled_before) == {}
    client.job("q/1").cancel()  # and one more
    broker.advance("2s")
    refused = client.settle(complete=dict.fromkeys(tokens, "late"))
    assert [*refused] == sorted([*settled_before, tokens[1], *tokens[200:]], key=tokens.index)
    assert {type(error) for error in refused.values()} == {LeaseLost}
    assert refused[tokens[1]].message == f"lease {messages[1].lease} does not hold q/1"
    assert client.count_jobs("q")["done"] == 300 - len(refused)


def test_a_token_that_is_extended_is_lost_if_its_message_is_not_leased_any_more(broker: Broker) -> None:
    client = broker.connect()
    sent(client, 3)
    tokens = [message.lease_token for message in client.lease_messages("q", 3, lease="10s")]
    client.settle(ack=tokens[:1])
    assert [*client.settle(extend=tokens, lease="1m")] == tokens[:1]
    broker.advance("30s")
    assert client.settle(ack=tokens[1:]) == {}


def test_a_refusal_concerns_the_messages_of_one_lease(broker: Broker) -> None:
    client = broker.connect()
    client.create_topic("news")
    client.create_group("news", "g")
    sent(client, 1)
    with client.producer("news") as producer:
        producer.send(b"a")
    (news,), (job,) = client.lease_messages("news", group="g"), client.lease_messages("q")
    refused = client.settle(complete={news.lease_token: None, job.lease_token: None})
    assert {token: type(error) for token, error in refused.items()} == {news.lease_token: InvalidArgument}
    assert client.settle(ack=[news.lease_token]) == {}


@pytest.mark.slow
def test_wrong_arguments_settle_nothing(broker: Broker) -> None:
    client = broker.connect()
    sent(client, 1)
    (token,) = [message.lease_token for message in client.lease_messages("q")]
    for wrong in ("", "q/0", f"{token}x", f"q/{2**63}@1", 7):
        with pytest.raises(InvalidArgument, match="is no lease token"):
            client.settle(ack=[token, wrong])  # type: ignore[list-item]  # on purpose
    with pytest.raises(InvalidArgument, match="is given twice"):
        client.settle(ack=[token], release=[token])
    with pytest.raises(InvalidArgument, match="which is not a list"):
        client.settle(ack=token)
    with pytest.raises(TooLarge):
        client.settle(complete={token: bytes(client.max_message)})
    with pytest.raises(NotFound):
        client.lease_messages("none")
    assert client.settle(ack=[token]) == {}


def test_leased_messages_of_certain_tasks(broker: Broker) -> None:
    client = broker.connect()
    client.create_queue("q")
    client.submit("q", 1, task="a")
    client.submit("q", 2, task="b")
    assert [message.arguments for message in client.lease_messages("q", 5, tasks=["b"])] == [2]


def test_a_wait_for_messages_to_lease_ends_with_the_first_one_and_is_called_off_if_it_is_cancelled(
    with_client: Play,
) -> None:
    async def play(client: AsyncClient, queue: str) -> None:
        async def parked(number: int) -> None:
            while (await client.status())["parked"] != number:
                await asyncio.sleep(0.001)

        waits = [asyncio.create_task(client.lease_messages(queue, wait=LIMIT_S)) for _ in range(2)]
        await parked(2)
        waits[0].cancel()
        await parked(1)
        await client.submit(queue, "job")
        (message,) = await waits[1]
        assert message.arguments == "job"
        assert await client.settle(ack=[message.lease_token]) == {}
        assert await client.lease_messages(queue) == []

    with_client(play)


@pytest.mark.slow
def test_messages_for_a_task_that_was_cancelled_go_back(with_client: Play) -> None:
    async def play(client: AsyncClient, queue: str) -> None:
        await client.submit(queue, "job")
        for steps in range(STEPS):
            found = await cancelled_after(steps, client.lease_messages(queue))
            if found is not None:
                await client.settle(release=[message.lease_token for message in found])
            async with asyncio.timeout(LIMIT_S):
                while (await client.describe(queue)).ready == 0:
                    await asyncio.sleep(0.001)

    with_client(play)


@pytest.mark.slow
def test_three_hundred_long_polls_of_one_client_do_not_wait_for_each_other(with_client: Play) -> None:
    async def play(client: AsyncClient, queue: str) -> None:
        waits = [asyncio.create_task(client.lease_messages(queue, wait=LIMIT_S)) for _ in range(300)]
        while (await client.status())["parked"] != 300:
            await asyncio.sleep(0.001)
        await client.submit_many(queue, range(300))
        messages = [message for some in await asyncio.gather(*waits) for message in some]
        assert sorted(message.arguments for message in messages) == [*range(300)]

    with_client(play)


@pytest.mark.slow
def test_a_client_that_cannot_reach_the_daemon_does_not_say_that_tokens_are_lost(broker: Broker) -> None:
    client = broker.connect()
    sent(client, 1)
    (message,) = client.lease_messages("q")
    set_retry_for(client, 1)
    broker.crash()
    with pytest.raises(penstock.Timeout):
        client.settle(ack=[message.lease_token])
    set_retry_for(client, PATIENT_S)
    broker.restart()
    assert client.settle(release=[message.lease_token]) == {}
