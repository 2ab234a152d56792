"""Listing the jobs of a queue with `Client.jobs`."""

import asyncio

import pytest

import penstock


@pytest.mark.slow
def test_jobs_are_listed_by_position_with_a_limit_and_their_infos(client: penstock.Client, queue: str) -> None:
    submitted = client.submit_many(queue, range(1100))
    submitted[1].cancel()
    page = client.jobs(queue, "queued", 2)
    assert [job.offset for job in page] == [0, 2]
    assert [job.info.status for job in page if job.info is not None] == ["queued", "queued"]
    assert [job.offset for job in client.jobs(queue, "queued", 2, page[-1].offset)] == [3, 4]
    assert [job.offset for job in client.jobs(queue, limit=1, after=0)] == [1]
    assert len(client.jobs(queue, after=0)) == 100
    assert len(client.jobs(queue, limit=1050)) == 1050
    assert client.jobs(queue, "done", 10) == []
    assert client.jobs(queue, None, 10, 1099) == []
    assert client.jobs(queue, limit=0) == []
    every = client.jobs(queue, consistency="primary")
    assert len(every) == 1100
    assert all(job.info is not None and job.info.offset == job.offset for job in every[:1000])


def test_infos_of_dead_jobs_name_the_dead_letter_also_the_first_one(client: penstock.Client, queue: str) -> None:
    client.submit(queue, 1)
    with client.consumer(queue) as consumer:
        message = consumer.receive(timeout=20)
        assert message is not None
        message.reject("no").wait()
    (job,) = client.jobs(queue, "dead")
    assert job.info is not None
    assert (job.info.dead_offset, job.info.reason) == (0, "no")


def test_async_clients_list_jobs_in_the_same_way(client: penstock.Client, queue: str) -> None:
    client.submit_many(queue, range(3))

    async def listed() -> list[str | None]:
        async with penstock.connect_async(client._connection.session.endpoint) as other:
            return [job.info and job.info.status for job in await other.jobs(queue, "queued", 2)]

    assert asyncio.run(listed()) == ["queued", "queued"]


@pytest.mark.parametrize("limit", [-1, "2", True])
def test_a_wrong_limit_is_refused(client: penstock.Client, queue: str, limit: object) -> None:
    with pytest.raises(penstock.InvalidArgument, match="limit is"):
        client.jobs(queue, limit=limit)  # type: ignore[arg-type]  # on purpose
