"""Consumers of certain tasks and of several queues, as pools use them."""

import pytest

import penstock
from penstock import AsyncClient, Room
from penstock.protocol.limits import DEMAND_MAX

from .loops import Play

LIMIT_S = 60.0


def test_two_consumers_share_a_queue_and_each_gets_what_it_can_run(client: penstock.Client, queue: str) -> None:
    one, two = (client.submit_many(queue, range(3), task=task) for task in ("one", "two"))
    client.submit(queue, 0)
    with client.consumer(queue, tasks=["two"]) as second, client.consumer(queue, tasks=["one", None]) as first:
        for consumer, count, jobs in ((second, 3, two), (first, 4, one)):
            messages = [consumer.receive(timeout=LIMIT_S) for _ in range(count)]
            assert [message.offset for message in messages if message][:3] == [job.offset for job in jobs]
            consumer.complete_many([message for message in messages if message], [None] * count)
    assert client.describe(queue).done == 7


def test_one_consumer_works_on_several_queues_in_the_order_that_it_prefers(client: penstock.Client, queue: str) -> None:
    other = f"{queue}-other"
    client.create_queue(other)
    for name in (queue, other):
        client.submit_many(name, range(4), task="run")
        client.submit(name, 0, task="something else")
    with client.consumer([queue, other], tasks={queue: ["run"], other: ["run", "rest"]}, prefetch=0) as consumer:
        found = consumer.receive_many(3, timeout=LIMIT_S)
        consumer.queues = [other, queue]
        found += consumer.receive_many(3, timeout=LIMIT_S)
        consumer.queues = [queue]
        found += consumer.receive_many(3, timeout=LIMIT_S)
        assert [message.id for message in found] == [
            *(f"{queue}/{offset}" for offset in range(3)),
            *(f"{other}/{offset}" for offset in range(3)),
            f"{queue}/3",
        ]
        consumer.ack_many(found)
        consumer.queues = [queue, other]
        assert consumer.size() == 3
        (last,) = consumer.receive_many(9, timeout=LIMIT_S)
        assert last.queue == other
        client.job(last.id).cancel()
        consumer.note_cancelled(last.offset, 1, queue)
        assert not last.cancelled, "that was a job of the other queue"
        consumer.note_cancelled(last.offset, 1, other)
        assert last.cancelled
    assert [client.describe(name).done for name in (queue, other)] == [4, 3]


def test_a_consumer_gets_only_jobs_for_which_it_has_room(client: penstock.Client, queue: str) -> None:
    client.submit_many(queue, range(2), task="sim", cores=8, memory="1GiB")
    client.submit(queue, 2, task="sim", time_limit="2h")
    with client.consumer(queue, room=Room(cores=4, time_ms=3_600_000), prefetch=0) as consumer:
        assert consumer.receive_many(3, timeout=0) == []
        consumer.room = Room(cores=8, memory_bytes=1 << 30, time_ms=3_600_000)
        found = consumer.receive_many(3, timeout=LIMIT_S)
        assert [message.offset for message in found] == [0, 1]
        consumer.ack_many(found[:1]).wait(LIMIT_S)
        large, long = client.demand(queue)
        assert large[:8] == (queue, "sim", 0, 8, 0, 1 << 30, 0, 0)
        assert (large.leased, long.time_s, long.ready, long.seconds_each) == (1, 7200, 1, None)
        assert large.seconds_each is not None
        with pytest.raises(penstock.InvalidArgument, match="room is 4"):
            consumer.room = 4  # type: ignore[assignment]


@pytest.mark.slow
def test_the_demand_of_more_queues_than_one_answer_has(client: penstock.Client, queue: str) -> None:
    names = [f"{queue}-{number}" for number in range(DEMAND_MAX + 1)]
    for name in names:
        client.create_queue(name)
        client.submit(name, 0)
    assert [kind.queue for kind in client.demand(*names, names[0])] == names


def test_the_same_for_an_event_loop(with_client: Play) -> None:
    async def play(client: AsyncClient, queue: str) -> None:
        other = f"{queue}-other"
        await client.create_queue(other)
        async with client.consumer([queue, other], tasks=["run"]) as consumer:
            await client.submit(queue, 0, task="something else")
            await client.submit(other, 0, task="run", gpus=1)
            assert [(kind.task, kind.gpus) for kind in await client.demand(queue, other)] == [
                ("something else", 0), ("run", 1),
            ]  # fmt: skip
            message = await consumer.receive(timeout=LIMIT_S)
            assert message is not None
            assert message.id == f"{other}/0"
            await message.ack()

    with_client(play)
