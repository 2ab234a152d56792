"""Folding a topic into tables: each message counts once, also beside others, after a fail-over and with wrong ones."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from kit.waiting import wait_until

import penstock
from penstock.client.tables import fold
from penstock.protocol.values import pack, unpack
from penstock.testing import Broker

pytestmark = pytest.mark.slow

WAIT = "50ms"


@pytest.fixture
def broker() -> Iterator[Broker]:
    with Broker() as broker:
        yield broker


@pytest.fixture
def client(broker: Broker) -> penstock.Client:
    client = broker.connect()
    client.create_topic("payments", max_failures=2)
    client.create_table("balance")
    return client


def pay(client: penstock.Client, *payments: tuple[str, int]) -> None:
    with client.producer("payments") as producer:
        producer.send_many([pack(payment) for payment in payments]).wait()


def balances(client: penstock.Client) -> dict[str, Any]:
    return {row.key: row.value for row in client.table("balance").scan()}


def by_sum(t: Any, message: Any) -> None:
    user, cents = unpack(message.body)
    t.add("balance", user, cents)


def by_reading(t: Any, message: Any) -> None:
    user, cents = unpack(message.body)
    row = t.get("balance", user)
    t.put("balance", user, (0 if row is None else row.value) + cents)


def with_bound(t: Any, message: Any) -> None:
    user, cents = unpack(message.body)
    t.add("balance", user, cents, low=0)


@pytest.mark.parametrize("function", [by_sum, by_reading, with_bound])
def test_all_messages_are_folded_once_and_many_share_a_transaction(
    client: penstock.Client, function: Callable[..., None]
) -> None:
    pay(client, *[("ab"[number % 2], number) for number in range(250)])
    before = client.status()["applied"]
    assert client.fold("payments", "balance", function, wait=WAIT) == 250
    assert balances(client) == {"a": sum(range(0, 250, 2)), "b": sum(range(1, 250, 2))}
    if function is not with_bound:  # the broker has to check each bound
        assert client.status()["applied"] - before < 20
    assert client.describe_group("payments", "balance").lag == 0
    assert client.fold("payments", "balance", function, wait=WAIT) == 0


def test_a_wrong_message_fails_alone_and_is_a_dead_letter_in_the_end(client: penstock.Client) -> None:
    def apply(t: Any, message: Any) -> None:
        user, cents = unpack(message.body)
        t.put("balance", f"last {user}", cents)
        t.add("balance", user, cents, low=0)
        if user == "nobody":
            raise ValueError("nobody pays")

    pay(client, ("a", 5), ("nobody", 1), ("b", -1), ("a", -5), ("c", 3))
    assert client.fold("payments", "balance", apply, wait=WAIT) == 3
    assert balances(client) == {"a": 0, "c": 3, "last a": -5, "last c": 3}
    reasons = sorted(str(letter.all_headers["penstock-error"]) for letter in client.peek("payments.dead"))
    assert [reason.split(":")[0] for reason in reasons] == ["Conflict", "ValueError"]


def test_an_error_that_is_not_of_a_message_ends_the_fold_and_fails_no_message(client: penstock.Client) -> None:
    pay(client, ("a", 1))
    with pytest.raises(penstock.NotFound, match="elsewhere"):
        client.fold("payments", "balance", lambda t, message: t.add("elsewhere", "a", 1), wait=WAIT)
    assert client.fold("payments", "balance", by_sum, wait=WAIT) == 1
    assert client.describe_group("payments", "balance").dead == 0


def test_folds_beside_each_other_and_a_fail_over_count_nothing_twice(
    broker: Broker, client: penstock.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fold, "BATCH", 7)
    pay(client, *[("a", 1)] * 300)
    counts: list[int] = []

    def fold_some(other: penstock.Client) -> bool:
        """Whether all are folded: the fail-over may take longer than a fold waits."""
        counts.append(other.fold("payments", "balance", by_reading, wait="300ms"))
        return other.describe_group("payments", "balance").lag == 0

    def run() -> None:
        with penstock.connect(broker.endpoints) as other:
            wait_until(lambda: fold_some(other), "all messages are folded")

    threads = [threading.Thread(target=run) for _ in range(2)]
    for thread in threads:
        thread.start()
    broker.crash_primary()
    for thread in threads:
        thread.join()
    assert (sum(counts), balances(client)) == (300, {"a": 300})


def test_messages_can_be_sent_and_what_all_groups_have_read_is_deleted(client: penstock.Client) -> None:
    client.create_queue("mails")
    pay(client, ("a", 1), ("b", 2), ("c", 3))
    client.create_group("payments", "other", start=1)
    count = client.fold("payments", "balance", lambda t, it: t.send("mails", it.body), wait=WAIT, trim=True)
    assert (count, client.describe("mails").ready, client.describe("payments").first) == (3, 3, 1)


def test_a_coroutine_folds_with_the_async_client(broker: Broker, client: penstock.Client) -> None:
    async def apply(t: Any, message: Any) -> None:
        user, cents = unpack(message.body)
        row = await t.get("balance", user)
        t.put("balance", user, (0 if row is None else row.value) + cents)

    async def run() -> int:
        async with penstock.connect_async(broker.endpoints) as other:
            return await other.fold("payments", "balance", apply, wait=WAIT)

    pay(client, ("a", 1), ("a", 2))
    assert asyncio.run(run()) == 2
    assert balances(client) == {"a": 3}
