"""What scripts get from `job list` and `job retry` for a queue with a dead job."""

from typing import Any

import pytest

import penstock
from penstock import Client, Message

pytestmark = pytest.mark.slow


@pytest.fixture
def ended(shell: Any, queue: str) -> str:
    """A queue with a job that is done, one that is dead, and one that waits."""

    def received(message: Message | None) -> Message:
        assert message is not None
        return message

    with penstock.connect(shell.endpoint) as client:
        assert isinstance(client, Client)
        client.submit_many(queue, [1, 2, 3])
        with client.consumer(queue, prefetch=1) as consumer:
            received(consumer.receive(10)).complete(1).wait()
            received(consumer.receive(10)).reject("no disk", error={"type": "OSError", "message": "no disk"}).wait()
    return queue


def test_listed_jobs_have_their_reason_and_dead_offset(shell: Any, ended: str) -> None:
    rows = shell.json("job", "list", ended, "--oldest")
    assert [(row["id"], row["reason"], row["dead_offset"]) for row in rows] == [
        (f"{ended}/0", None, None),
        (f"{ended}/1", "OSError: no disk", 0),
        (f"{ended}/2", None, None),
    ]


def test_the_dead_jobs_of_a_queue_are_retried_with_all(shell: Any, ended: str) -> None:
    assert shell.json("job", "retry", ended, "--all", "--limit", "5") == [
        {"queue": ended, "retried": 1, "retried_as": f"{ended}/3"}
    ]


@pytest.mark.parametrize("words", [(), ("--all",), ("--queue", "q"), ("q", "q/1", "--all")])
def test_a_retry_that_names_no_jobs_is_refused(shell: Any, words: tuple[str, ...]) -> None:
    assert shell("job", "retry", *words).returncode == 2
