"""Tables, transactions, watches, mirrors, holds and locks through the client."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
from kit.waiting import wait_until

import penstock
from penstock import Client, Table
from penstock.client.connection import operations
from penstock.client.session.request import Request
from penstock.client.tables import rows
from penstock.protocol import wire
from penstock.testing import Broker

from .conftest import FakeDaemon
from .loops import Play

LIMIT_S = 20.0


@pytest.fixture
def table(timed: Client) -> Table:
    return timed.create_table("table")


def told(watch: penstock.RowWatch, count: int) -> list[tuple[str, str, Any]]:
    """The next changes of a watch."""
    changes = [watch.receive(LIMIT_S) for _ in range(count)]
    return [(change.kind, change.key, change.value) for change in changes if change is not None]


def settle(client: Client, *messages: penstock.Message, **values: Any) -> None:
    """Ack messages and write new rows in one transaction."""
    with client.transaction() as t:
        for message in messages:
            t.ack(message)
        for key, value in values.items():
            t.put("table", key, value() if callable(value) else value, version=0)


# -- rows --------------------------------------------------------------------------------------------------------------


def test_a_row_has_the_value_that_was_written(table: Table) -> None:
    value = {"price": 9.5, "tags": ("hot", b"\x00"), "sold": np.arange(3)}
    version = table.put("pizza", value)
    row = table.get("pizza")
    assert row is not None
    assert (row.key, row.version, row.created, row.expires) == ("pizza", version, version, None)
    assert row.value["sold"].tolist() == [0, 1, 2]
    assert row.value["tags"] == ("hot", b"\x00")
    assert table.get_many(["none", "pizza"])[0] is None
    assert table.describe().rows == 1


def test_a_change_with_an_old_version_is_refused(table: Table) -> None:
    first = table.put("pizza", 1, version=0)
    second = table.put("pizza", 2, version=first)
    with pytest.raises(penstock.Conflict, match="'pizza'") as refusal:
        table.put("pizza", 3, version=first)
    assert (refusal.value.table, refusal.value.key, refusal.value.version) == ("table", "pizza", second)
    with pytest.raises(penstock.Conflict):
        table.add("pizza", -3, low=0)
    assert table.add("pizza", -2, low=0) == 0
    table.delete("pizza")
    assert table.get("pizza") is None


@pytest.mark.slow
def test_a_scan_reads_all_pages(timed: Client, table: Table) -> None:
    keys = [f"n/{number:04}" for number in range(2_500)]
    for first in range(0, len(keys), 1_000):
        with timed.transaction() as t:
            for key in keys[first : first + 1_000]:
                t.put("table", key, key)
    table.put("other", 1)
    assert [row.key for row in table.scan("n/")] == keys
    assert [row.value for row in table.scan("n/", reverse=True, limit=1_001)] == keys[::-1][:1_001]
    assert [row.key for row in table.scan("n/", after=keys[-2], consistency="local")] == keys[-1:]


def test_a_row_expires(broker: Broker, table: Table) -> None:
    table.put("cart", 1, ttl="1h")
    row = table.get("cart")
    assert row is not None
    assert row.expires == pytest.approx(broker.now.timestamp() + 3600)
    broker.advance("2h")
    assert table.get("cart") is None


@pytest.mark.parametrize(
    ("wrong", "says"),
    [
        (lambda table: table.put("", 1), "key is ''"),
        (lambda table: table.put("ä" * 201, 1), "400 bytes"),
        (lambda table: table.put("a", object()), "cannot be packed"),
        (lambda table: table.put("a", 1, version="new"), "version is 'new'"),
        (lambda table: table.put("a", 1, ttl=0), "ttl is 0"),
        (lambda table: table.put("a", 1, lease=5), "give a hold, a lock or a received message"),
        (lambda table: table.add("a", 1.5), "amount is 1.5"),
        (lambda table: table.get_many("key"), "not a list"),
        (lambda table: table.get_many(["a"] * 1_001), "use scan"),
        (lambda table: table.scan(limit=-1), "limit is -1"),
        (lambda table: table.watch(key=""), "key is ''"),
        (lambda table: table.lock("a" * 390), "key is"),
        (lambda table: table.lock("a", permits=0), "permits is 0"),
    ],
)
def test_wrong_arguments_are_refused_before_anything_is_sent(
    fake: FakeDaemon, wrong: Callable[[Table], Any], says: str
) -> None:
    with penstock.connect(fake.endpoint) as client:
        fake.heard.clear()
        with pytest.raises(penstock.InvalidArgument, match=says):
            wrong(client.table("table"))
        assert fake.heard == []


# -- transactions ------------------------------------------------------------------------------------------------------


def test_a_transaction_settles_messages_and_sends_others(broker: Broker, timed: Client, table: Table) -> None:
    timed.create_queue("kitchen")
    timed.submit_many("q", [1, 2, 3])
    with timed.consumer("q", lease="10s") as consumer:
        first, second, third = consumer.receive_many(3, LIMIT_S)
        with timed.transaction() as t:
            t.put("table", "order", "cooking", version=0)
            t.add("table", "orders", 2)
            t.complete(first, "cooked")
            t.ack(second)
            t.send("kitchen", {"order": 1}, priority=3)
            t.send("kitchen", b"bytes")
        assert (t.sums, t.sent, t.repeated) == ([2], ["kitchen/0", "kitchen/1"], False)
        assert timed.job("q/0").result() == "cooked"
        assert timed.peek("kitchen")[1].body == b"bytes"
        with pytest.raises(penstock.LeaseLost, match="q/0"):
            settle(timed, first)
        with pytest.raises(penstock.Conflict):
            settle(timed, third, order="again")
        third.ack().wait(LIMIT_S)  # the refused transaction has not settled it
        broker.advance("1m")
    assert consumer.lost == 0


def test_what_was_cancelled_does_not_keep_others_from_being_settled(timed: Client, table: Table) -> None:
    timed.submit_many("q", [1, 2])
    with timed.consumer("q") as consumer:
        first, second = consumer.receive_many(2, LIMIT_S)
        timed.job("q/0").cancel()
        with pytest.raises(penstock.LeaseLost):
            settle(timed, first, second)
        assert (first.cancelled, second.cancelled) == (True, False)
        settle(timed, second)


def test_a_block_that_raises_changes_nothing(timed: Client, table: Table) -> None:
    with pytest.raises(ZeroDivisionError):
        settle(timed, a=1, b=lambda: 1 // 0)
    assert [*table.scan()] == []


def test_a_transaction_with_once_is_carried_out_once(broker: Broker, timed: Client, table: Table) -> None:
    for client, repeated in ((timed, False), (broker.connect(), True)):
        with client.transaction(once="request 1") as t:
            t.add("table", "sold", 1)
        assert (t.sums, t.repeated) == ([1], repeated)
        assert client.submit("q", 1, once="request 2").id == "q/0"
        with client.producer("q") as producer:
            assert producer.send(b"", once="request 3").wait(LIMIT_S) == 1
    answer = timed.answered("request 1")
    assert answer is not None
    assert answer["version"] == t.version
    assert timed.answered("request 4") is None


def test_messages_of_a_topic_are_sent_once_by_a_transaction_with_once(broker: Broker, timed: Client) -> None:
    timed.create_topic("news")
    ends = []
    for client, body in ((timed, b"a"), (broker.connect(), b"a"), (timed, b"b")):
        with client.transaction(once="key") as t:
            t.send("news", body, headers={"content-type": "text"})
            t.send("news", b"more")
        ends.append((t.sent, t.repeated, t.differs))
    sent = ["news/0", "news/1"]
    assert ends == [(sent, False, False), (sent, True, False), (sent, True, True)]
    assert [message.body for message in timed.replay("news")] == [b"a", b"more"]


def test_moves_retries_and_runs_with_once_are_done_once(
    broker: Broker, timed: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operations, "RETRY_MAX", 2)  # so each of these takes several requests
    timed.configure("q", max_failures=1)
    timed.create_queue("target")
    timed.submit_many("q", range(9))
    timed.settle(reject=[message.lease_token for message in timed.lease_messages("q", 6)])
    timed.schedules.add("nightly", "target", every="1d")
    for client in (timed, broker.connect()):
        assert client.move("q", "target", once="key 1") == 3
        assert client.job("q/0").retry(once="key 2").id == "q/9"
        assert client.retry_dead("q", once="key 3").id == "q/10-14"
        assert client.schedules.run("nightly", once="key 4").id == "target/3"
    assert (timed.describe("q").next, timed.describe("target").next) == (15, 4)
    with pytest.raises(penstock.InvalidArgument, match="'key 1' was used for another request"):
        timed.move("target", "q", once="key 1")
    with pytest.raises(penstock.InvalidArgument, match="1 to 90"):
        timed.move("target", "q", once="k" * 91)


@pytest.mark.slow
def test_what_a_function_reads_still_holds_when_it_writes(broker: Broker, table: Table) -> None:
    """Four clients count up by reading and writing."""

    def count(client: Client) -> None:
        def step(t: penstock.Transaction) -> None:
            row = t.get("table", "count")
            t.put("table", "count", 1 if row is None else row.value + 1)

        for _ in range(5):
            client.transact(step)

    threads = [threading.Thread(target=count, args=(broker.connect(),)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(LIMIT_S)
    row = table.get("count")
    assert row is not None
    assert row.value == 20


def test_a_function_with_once_is_carried_out_once(broker: Broker, timed: Client, table: Table) -> None:
    calls: list[str] = []

    def sell(t: penstock.Transaction) -> str:
        calls.append("sell")
        t.add("table", "sold", 1)
        return "sold"

    def late(t: penstock.Transaction) -> str:
        """Another process is quicker, after this one has looked whether the id is known."""
        assert broker.connect().transact(sell, once="request 2") == "sold"
        return sell(t)

    assert timed.transact(sell, once="request 1") == "sold"
    assert broker.connect().transact(sell, once="request 1") is None
    assert calls == ["sell"]
    assert timed.transact(late, once="request 2") is None
    row = table.get("sold")
    assert row is not None
    assert row.value == 2


def test_a_function_is_not_called_again_for_a_bound(timed: Client, table: Table) -> None:
    calls: list[Any] = []

    def order(t: penstock.Transaction) -> None:
        calls.append(t.get("table", "pizza"))
        t.add("table", "pizza", -1, low=0)

    with pytest.raises(penstock.Conflict, match="below 0"):
        timed.transact(order)
    assert calls == [None]


# -- local reads -------------------------------------------------------------------------------------------------------


def test_a_local_read_never_goes_back(fake: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    """It waits for a node that lags behind what the client has written, but not forever."""
    applied = iter([5, 6, 7])

    def handle(request: wire.Request) -> tuple[str, dict[str, Any], bytes | None]:
        if request.op == "transact":
            return "ok", {"version": 7, "sums": [], "offsets": []}, None
        at = next(applied, 6) if request.op == "rows_get" else 0
        return "ok", {"rows": [None], "at": at, "applied": at, "lag_ms": 0}, wire.pack_payload([])

    fake.handle = handle
    with penstock.connect(fake.endpoint) as client:
        table = client.table("table")
        table.put("a", 1)
        assert table.get("a", consistency="local") is None
        assert client.staleness == (7, 0)
        monkeypatch.setattr(rows, "BEHIND_MAX_S", 0.02)
        with pytest.raises(penstock.Timeout, match="up to entry 6, and this client has seen entry 7"):
            table.get("a", consistency="local")


def test_a_client_reads_its_own_writes_from_a_replica() -> None:
    with Broker(nodes=3) as broker:
        table = broker.connect().create_table("table")
        replica = next(endpoint for node, endpoint in enumerate(broker.endpoints, 1) if node != broker.primary)
        with penstock.connect(replica) as client:
            for number in range(5):
                client.table("table").put("a", number)
                row = client.table("table").get("a", consistency="local")
                assert row is not None
                assert row.value == number
        assert table.describe().rows == 1


# -- watches and mirrors -----------------------------------------------------------------------------------------------


def test_a_watch_tells_what_is_there_and_then_what_changes(table: Table) -> None:
    assert told(table.watch(), 1) == [("current", "", None)]
    table.put("a/1", 1)
    table.put("b", 2)
    everything, some, one = table.watch(), table.watch("a/"), table.watch(key="a/1")
    assert told(everything, 3) == [("put", "a/1", 1), ("put", "b", 2), ("current", "", None)]
    assert told(some, 2) == told(one, 2) == [("put", "a/1", 1), ("current", "", None)]
    table.put("a/10", 3)
    table.delete("a/1")
    assert told(everything, 2) == told(some, 2) == [("put", "a/10", 3), ("delete", "a/1", None)]
    assert told(one, 1) == [("delete", "a/1", None)]
    assert everything.receive(timeout=0) is None


def test_a_watch_tells_what_it_missed(broker: Broker, timed: Client, table: Table) -> None:
    """The broker has forgotten the changes: it began again from a checkpoint."""
    for key in ("gone", "changed", "same"):
        table.put(key, 1)
    watch = table.watch()
    assert told(watch, 4)[-1] == ("current", "", None)
    table.delete("gone")
    table.put("changed", 2)
    timed.snapshot_node()
    broker.crash()
    broker.restart()
    assert told(watch, 2) == [("put", "changed", 2), ("delete", "gone", None)]
    table.put("new", 3)
    assert told(watch, 1) == [("put", "new", 3)]


def test_a_mirror_follows_its_table(broker: Broker, timed: Client, table: Table) -> None:
    table.put("pizza", {"price": 9})
    with table.mirror() as menu:
        menu["pizza"]["price"] = 1  # a value of its own
        assert dict(menu) == {"pizza": {"price": 9}}
        version = broker.connect().table("table").put("pasta", 8)
        menu.wait(version, LIMIT_S)
        assert [*menu] == ["pasta", "pizza"]
        assert menu.row("pasta") == table.get("pasta")
        menu.wait(table.delete("pizza"), LIMIT_S)
        assert "pizza" not in menu
        timed.delete("table")
        with pytest.raises(penstock.NotFound):
            wait_until(lambda: not len(menu), "the mirror learns that the table is gone")
    with pytest.raises(penstock.NotFound):
        table.mirror()


# -- holds and locks ---------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_rows_live_as_long_as_their_hold(broker: Broker, timed: Client, table: Table) -> None:
    with timed.hold("1h") as hold:
        table.put("worker", "me", lease=hold)
        assert (hold.lost, table.get("worker") is None) == (False, False)
    assert table.get("worker") is None
    hold = timed.hold("300ms")
    table.put("worker", "me", lease=hold)
    broker.advance("1m")  # nobody renews it meanwhile
    assert table.get("worker") is None
    wait_until(lambda: hold.lost, "the client learns that the lease has ended")
    hold.release()


def test_a_queue_lives_as_long_as_its_hold(timed: Client) -> None:
    with timed.hold("1h") as hold:
        assert timed.create_queue("replies", lease=hold).name == "replies"
    with pytest.raises(penstock.NotFound):
        timed.describe("replies")
    with pytest.raises(penstock.InvalidArgument, match="lease is 7"):
        timed.create_queue("replies", lease=7)  # type: ignore[arg-type]


@pytest.mark.slow
def test_a_lock_goes_to_whoever_asked_first(broker: Broker, timed: Client, table: Table) -> None:
    owners: list[tuple[int, int]] = []

    def work(number: int, table: Table) -> None:
        with table.lock("master") as lock:
            owners.append((number, lock.token))

    threads = []
    with table.lock("master") as lock:
        with pytest.raises(penstock.Timeout, match="test has it"):
            table.lock("master", timeout=0)
        for number in range(3):
            threads.append(threading.Thread(target=work, args=(number, broker.connect().table("table"))))
            threads[-1].start()
            wait_until(lambda count=number + 2: table.describe().rows == count, "it waits for the lock")
        with timed.transaction() as t:
            t.expect(lock)
        assert owners == []
    for thread in threads:
        thread.join(LIMIT_S)
    assert [number for number, _ in owners] == [0, 1, 2]
    assert lock.token < owners[0][1] < owners[1][1] < owners[2][1]
    with pytest.raises(penstock.Conflict), timed.transaction() as t:  # a late writer
        t.expect(lock)


@pytest.mark.slow
def test_a_lock_is_lost_when_somebody_deletes_its_row(broker: Broker, table: Table) -> None:
    lock = table.lock("db", lease="1s")
    table.delete(lock.row)
    with broker.connect().table("table").lock("db", timeout=0):
        wait_until(lambda: lock.lost, "the first owner learns that it has lost the lock")
    assert not lock._is_over, "its lease goes on until the release"
    lock.release()


@pytest.mark.slow
def test_a_lock_with_permits_has_so_many_owners(table: Table) -> None:
    first, second = table.lock("db", permits=2), table.lock("db", permits=2)
    table.lock("db/other").release()  # the name of one lock may begin with that of another
    with pytest.raises(penstock.Timeout):
        table.lock("db", permits=2, timeout=0)
    first.release()
    table.lock("db", permits=2, timeout=0).release()
    second.release()
    assert table.describe().rows == 0


# -- for an event loop -------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_tables_for_an_event_loop(with_client: Play) -> None:
    async def play(client: penstock.AsyncClient, name: str) -> None:
        table = await client.create_table(f"{name}-table")
        async with client.transaction() as t:
            t.put(table.name, "a", 1)
            t.send(name, b"message")

        async def double(t: penstock.AsyncTransaction) -> Any:
            row = await t.get(table.name, "a")
            assert row is not None
            t.put(table.name, "a", 2 * row.value)
            return row.value

        once = f"{name} doubled"
        assert [await client.transact(double, once) for _ in range(2)] == [1, None]
        assert [row.value async for row in table.scan()] == [2]
        async with table.watch() as watch, table.mirror() as mirror:
            assert [(await watch.receive(LIMIT_S)).kind for _ in range(2)] == ["put", "current"]  # type: ignore[union-attr]
            await mirror.wait(await table.put("b", 3), LIMIT_S)
            assert dict(mirror) == {"a": 2, "b": 3}
        async with table.lock("lock") as lock:
            waiting = asyncio.create_task(table.lock("lock")._open_resource())
            while (await table.describe()).rows < 4:
                await asyncio.sleep(0)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
            assert not lock.lost
        assert (await table.describe()).rows == 2  # no candidate is left

    with_client(play)


def test_a_row_whose_bytes_are_no_value_is_named_and_can_be_deleted(timed: Client, table: Table) -> None:
    table.put("good", 1)
    put = {"put": [["table", "odd", None, None, None]]}
    timed._connection.do_all([Request("transact", put, wire.pack_payload([b"\xc1"]))])
    with pytest.raises(penstock.ProtocolError, match="the row 'odd' cannot be read"):
        list(table.scan())
    table.delete("odd")
    assert [row.key for row in table.scan()] == ["good"]
