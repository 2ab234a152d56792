"""A job and its retries count once, whichever of them a range includes."""

import pytest

import penstock
from penstock.client.connection.operations import ask
from penstock.testing import Broker

pytestmark = pytest.mark.slow


def finish(client: penstock.Client, count: int, dying: tuple[int, ...] = ()) -> None:
    """Finish the next `count` jobs. The jobs with these arguments die, and the others return their arguments."""
    with client.consumer("work", prefetch=0) as consumer:
        for _ in range(count):
            message = consumer.receive(timeout=20)
            (message.reject("wrong") if message.arguments in dying else message.complete(message.arguments)).wait()


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture
def client(broker: Broker) -> penstock.Client:
    """Job 1 was retried as 5 and then as 7, and job 3 as 6."""
    client = broker.connect()
    client.create_queue("work")
    jobs = client.submit_many("work", range(5))
    finish(client, 5, dying=(1, 3))
    jobs.retry()
    finish(client, 2, dying=(1,))
    jobs.retry()
    finish(client, 1)
    return client


@pytest.mark.parametrize(
    ("parts", "latest"),
    [
        ("0-7", "0,7,2,6,4"),
        ("0-4", "0,7,2,6,4"),
        ("5-7", "7,6"),
        ("7", "7"),
        ("1", "7"),
        ("7,0-1", "0,7"),
        ("1,5", "7"),
        ("1,2,1", "7,2,7"),  # An array that names a job twice stays in step with its inputs.
    ],
)
def test_the_latest_retry_takes_only_the_place_of_its_job(client: penstock.Client, parts: str, latest: str) -> None:
    assert client.job_array(f"work/{parts}").latest().id == f"work/{latest}"


def test_a_job_that_was_done_and_ran_again_counts_once(client: penstock.Client) -> None:
    client.job_array("work/0-1").retry(status="done")
    assert client.job_array("work/0-9").latest().id == "work/8-9,2,6,4"


def test_an_array_includes_retries_only_if_new_jobs_follow(client: penstock.Client) -> None:
    def list_arrays() -> list[tuple[int, int]]:
        return [(array["first"], array["count"]) for array in client._run(ask("job_arrays", queue="work"))["arrays"]]

    assert list_arrays() == [(0, 5)]
    client.submit_many("work", range(5))
    assert list_arrays() == [(0, 13)]
