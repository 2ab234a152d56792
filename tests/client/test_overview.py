"""What `client.overview()` shows: dead letters belong to their queue, and rates to the time between refreshes."""

from kit.waiting import wait_until

import penstock
from penstock import AsyncClient
from penstock.testing import Broker

from .loops import Play


def test_dead_letters_are_shown_with_their_queue(timed: penstock.Client) -> None:
    overview = timed.overview()
    timed.submit_many("q", [1, 2, 3])
    with timed.consumer("q") as consumer:
        for message in consumer.receive_many(2):
            message.reject()
    overview.refresh()
    assert [*overview.queues] == ["q"]
    counts = overview.queues["q"]
    assert (counts.ready, counts.dead, counts.settled, counts.published) == (1, 2, 2, 3)
    assert (timed.describe("q").dead_letters, timed.describe("q").dead) == (2, 2)
    timed.move("q.dead", "q", 1)
    overview.refresh()
    assert (overview.queues["q"].ready, overview.queues["q"].dead) == (2, 1)
    assert (timed.describe("q").dead_letters, timed.describe("q").dead) == (1, 2), "the one falls, the other never does"
    timed.delete("q")
    overview.refresh()
    assert [(it.name, it.ready) for it in overview.queues.values()] == [("q.dead", 1)], "nothing else would show it"
    timed.create_queue("q")
    overview.refresh()
    assert [(it.name, it.dead) for it in overview.queues.values()] == [("q", 1)]
    timed.delete("q.dead")
    overview.refresh()
    assert overview.queues["q"].dead == overview.totals.dead == 0


def test_ages_and_rates(broker: Broker, timed: penstock.Client) -> None:
    timed.create_topic("t")
    overview = timed.overview()
    timed.submit_many("q", range(20))
    broker.advance("10s")
    overview.refresh()
    queues = overview.queues
    assert (queues["q"].published_rate, queues["q"].oldest_s, queues["t"].oldest_s) == (2.0, 10.0, None)
    assert overview.at == broker.now.timestamp()
    broker.advance("10s")
    overview.refresh()
    assert (overview.queues["q"].published_rate, overview.queues["q"].oldest_s) == (0.0, 20.0)
    assert (overview.totals.ready, overview.totals.oldest_s) == (20, 20.0)
    assert queues["q"].oldest_s == 10.0, "whoever reads the former copy is not disturbed"


def test_another_primary_and_a_replica_tell_the_same() -> None:
    with Broker(nodes=3) as broker, broker.connect() as client:
        for name in "abc":
            client.create_queue(name)
        overview = client.overview()
        client.submit("a", None)
        client.delete("c")
        broker.crash()
        overview.refresh()
        assert {it.name: it.ready for it in overview.queues.values()} == {"a": 1, "b": 0}
        local = client.overview(consistency="local")
        wait_until(lambda: local.refresh() or local.queues == overview.queues, "the replica has applied it")
        assert client.staleness is not None


def test_it_can_be_awaited(with_client: Play) -> None:
    async def play(client: AsyncClient, queue: str) -> None:
        overview = await client.overview()
        await client.submit(queue, None)
        await overview.refresh()
        assert overview.queues[queue].ready == 1

    with_client(play)
